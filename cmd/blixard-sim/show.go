package main

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/sim/report"
)

// showCommand runs a world, and writes its timeline as an HTML page.
func showCommand(args []string) int {
	f := flag.NewFlagSet("show", flag.ContinueOnError)
	which := worldFlags(f)
	out := f.String("o", "", "file for the page (default: a temporary file)")
	files, err := parseFlags(f, args)
	if err != nil {
		return 2
	}
	cfg, err := which.loadConfig(files)
	if err != nil {
		return reportError(err)
	}
	timeline := report.Record(cfg)
	if f.NArg() == 1 {
		timeline.Command = "blixard-sim run " + f.Arg(0)
	}
	if *out == "" {
		*out = filepath.Join(os.TempDir(), fmt.Sprintf("blixard-sim-%d.html", cfg.Seed))
	}
	if err := writePage(*out, timeline); err != nil {
		return reportError(err)
	}
	fmt.Println(*out)
	return 0
}

func writePage(path string, timeline *report.Timeline) error {
	timeline.Commit = gitCommit()
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := timeline.WritePage(file); err != nil {
		return err
	}
	return file.Close()
}
