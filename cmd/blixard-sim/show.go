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
	flags := flag.NewFlagSet("show", flag.ContinueOnError)
	which := worldFlags(flags)
	out := flags.String("o", "", "file for the page (default: a temporary file)")
	files, err := parseFlags(flags, args)
	if err != nil {
		return exitError
	}

	cfg, err := which.loadConfig(files)
	if err != nil {
		return reportError(err)
	}
	timeline := report.Record(cfg)
	if len(files) == 1 {
		timeline.Command = "blixard-sim run " + files[0]
	}

	if *out == "" {
		*out = filepath.Join(os.TempDir(), fmt.Sprintf("blixard-sim-%d.html", cfg.Seed))
	}
	if err := writePage(*out, timeline); err != nil {
		return reportError(err)
	}
	fmt.Println(*out)
	return exitOK
}

func writePage(path string, timeline *report.Timeline) error {
	timeline.Commit = gitCommit()
	file, err := os.Create(path)
	if err != nil {
		return fmt.Errorf("create the page: %w", err)
	}
	if err := timeline.WritePage(file); err != nil {
		_ = file.Close()
		return fmt.Errorf("write the page: %w", err)
	}
	if err := file.Close(); err != nil {
		return fmt.Errorf("write the page: %w", err)
	}
	return nil
}
