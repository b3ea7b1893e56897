// Command generate writes the units and the man pages of a package below a prefix, such as usr.
//
//	generate PREFIX VERSION DATE
package main

import (
	"log"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/cmd/blixard/cli"
	"github.com/blixard/blixard/cmd/blixard/packaging"
	"github.com/blixard/blixard/vmm/durable"
)

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: generate PREFIX VERSION DATE")
	}
	prefix := os.Args[1]
	version := os.Args[2]
	date := os.Args[3]

	const (
		forSystem = false
		forUser   = true
	)
	mustWrite(filepath.Join(prefix, "lib/systemd/system"), packaging.Units("", forSystem))
	mustWrite(filepath.Join(prefix, "lib/systemd/user"), packaging.Units("", forUser))
	mustWrite(filepath.Join(prefix, "share/man/man1"), manPages(cli.Grammar(), version, date))
}

// mustWrite creates a directory with files, or exits.
func mustWrite(dir string, textByName map[string]string) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		log.Fatal(err)
	}
	for name, text := range textByName {
		if err := durable.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			log.Fatal(err)
		}
	}
}
