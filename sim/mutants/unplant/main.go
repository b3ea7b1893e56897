// Command unplant removes planted bugs from Go files, for 'scripts/mutants save'. The command
// replaces each mutant.On("Name") by false and simplifies the surrounding code, which restores the
// original file.
//
//	go run ./sim/mutants/unplant FILE...
package main

import (
	"fmt"
	"os"
)

func main() {
	for _, path := range os.Args[1:] {
		if err := unplantFile(path); err != nil {
			fmt.Fprintf(os.Stderr, "unplant: %s: %v\n", path, err)
			os.Exit(1)
		}
	}
}

func unplantFile(path string) error {
	src, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	clean, err := removeBugs(src)
	if err != nil {
		return err
	}
	return os.WriteFile(path, clean, 0o644)
}
