// Command blixard-disk is the block server of one copy of a volume. Only a daemon or a shim starts it.
//
// The program blixard can be a block server too, but then initializes all its packages in each process.
package main

import (
	"fmt"
	"os"

	"github.com/blixard/blixard/vmm/storage/blockserver"
)

func main() {
	if !blockserver.IsReexec() {
		fmt.Fprintf(os.Stderr, "%s serves a disk of a VM, and only Blixard's daemon starts it: see blixard volume --help\n", blockserver.Name)
		os.Exit(2)
	}
	os.Exit(blockserver.Main())
}
