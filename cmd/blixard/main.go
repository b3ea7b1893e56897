// Command blixard runs microVMs on a cluster of machines. Package cli has its commands.
package main

import (
	"context"
	"os"

	"github.com/blixard/blixard/cmd/blixard/cli"
)

func main() {
	os.Exit(cli.Run(context.Background(), os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}
