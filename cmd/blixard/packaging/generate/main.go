// Command generate writes the units and the man pages of a package below a prefix, such as usr.
//
//	generate PREFIX VERSION DATE
package main

import (
	"errors"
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
	for dir, files := range map[string]map[string]string{
		"lib/systemd/system": packaging.Units("", false),
		"lib/systemd/user":   packaging.Units("", true),
		"share/man/man1":     manPages(cli.Grammar(), os.Args[2], os.Args[3]),
	} {
		dir = filepath.Join(os.Args[1], dir)
		for name, text := range files {
			if err := errors.Join(os.MkdirAll(dir, 0o755), durable.WriteFile(filepath.Join(dir, name), []byte(text), 0o644)); err != nil {
				log.Fatal(err)
			}
		}
	}
}
