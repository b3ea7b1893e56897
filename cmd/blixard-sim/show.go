package main

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/sim"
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
	film := sim.RecordFilm(cfg)
	if f.NArg() == 1 {
		film.Command = "blixard-sim run " + f.Arg(0)
	}
	if *out == "" {
		*out = filepath.Join(os.TempDir(), fmt.Sprintf("blixard-sim-%d.html", cfg.Seed))
	}
	if err := writePage(*out, film); err != nil {
		return reportError(err)
	}
	fmt.Println(*out)
	return 0
}

func writePage(path string, film *sim.Film) error {
	film.Commit = gitCommit()
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := film.Page(file); err != nil {
		return err
	}
	return file.Close()
}
