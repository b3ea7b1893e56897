package cli

import (
	"fmt"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

const description = `Runs microVMs on a cluster of machines.

Examples:
  blixard run -it debian:12
  blixard run -d --name web -p 8080:80 nginx
  blixard vm explain web

` + failure.ExitCodes

// printHelp prints the help of a command. The flags of every command are listed only by
// 'blixard --help'.
func printHelp(options kong.HelpOptions, ctx *kong.Context) error {
	if !slices.ContainsFunc(ctx.Path, func(p *kong.Path) bool { return p.Command != nil }) {
		return kong.DefaultHelpPrinter(options, ctx)
	}
	for _, f := range ctx.Model.Flags {
		f.Hidden = f.Name != "help"
	}
	if err := kong.DefaultHelpPrinter(options, ctx); err != nil {
		return err
	}
	_, err := fmt.Fprintln(ctx.Stdout, "\nFlags of every command: blixard --help")
	return err
}
