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
  blixard help undo

` + failure.ExitCodes

// overview is the text of 'blixard --help'. It must fit a screen of 24 lines and 80 columns.
const overview = `Usage: blixard COMMAND [flags]       Runs containers and NixOS in small VMs.

As in Docker:
  run  ps  logs  exec  cp  stop  start  restart  rm  inspect  stats  events
  images  pull  load  rmi    volume|network|secret ls|create|rm    system df
  compose up|down|ls|ps|logs|exec|restart|pull|cp  container|image|volume prune

Applications:
  status    Show the health of nodes, projects and backups. See also alert.
  deploy    Create or update the project of a compose file or a flake.
  project   List, roll back or delete projects.
  vm        List VMs with their machines (list), or update, migrate, explain.
  ingress   Serve domains with HTTPS.
  backup    Back up each night (enable) or now (create). See also snapshot.

Machines and people:
  node      List machines, add one (invite), or empty one (drain).
  cluster   Join a cluster, predict a failure (rehearse), or change settings.
  user      Give people access (invite), for login. Scripts use a token.
  web       Open the web console.
  doctor    Check whether this machine can run VMs.

Details: blixard COMMAND --help       All commands: blixard help
Undo a change or get data back: blixard help undo
`

// fixedHelp returns the text for a command line that asks for the overview or for a topic, or else "".
func fixedHelp(args []string) string {
	switch {
	case len(args) == 0, args[0] == "--help", args[0] == "-h":
		return overview
	case slices.Equal(args, []string{"help", "undo"}):
		return undoHelp()
	}
	return ""
}

// prepareHelp translates 'help COMMAND', and a group without a command, to --help.
func prepareHelp(parser *kong.Kong, args []string) []string {
	if i := slices.Index(args, "-h"); i > 0 {
		hasValue := i+1 < len(args)
		if hasValue && asksForHelpOfRun(parser, args[:i+1]) {
			return slices.Concat(args[:i], []string{"--hostname"}, args[i+1:]) // as in Docker
		}
	}

	if namesOnlyGroup(parser.Model.Node, args) {
		return append(slices.Clone(args), "--help")
	}
	if args[0] == "help" {
		return append(slices.Clone(args[1:]), "--help")
	}
	return args
}

// namesOnlyGroup reports whether the words lead from a node to a group that has no default command.
func namesOnlyGroup(node *kong.Node, words []string) bool {
	for _, word := range words {
		node = findChild(node, word)
		if node == nil {
			return false
		}
	}
	return len(node.Children) > 0 && node.DefaultCmd == nil
}

// asksForHelpOfRun reports whether a command line has the flag for help, and its command has --hostname.
func asksForHelpOfRun(parser *kong.Kong, args []string) bool {
	traced, err := kong.Trace(parser, args)
	if err != nil {
		return false
	}
	asksForHelp := slices.ContainsFunc(traced.Path, func(p *kong.Path) bool { return p.Flag == parser.Model.HelpFlag })
	return asksForHelp && hasFlagNamed(traced.Flags(), "hostname")
}

// printHelp prints the help of a command. The flags of every command are listed only by
// 'blixard help'.
func printHelp(options kong.HelpOptions, ctx *kong.Context) error {
	command := ctx.Selected()
	if !slices.ContainsFunc(ctx.Path, func(p *kong.Path) bool { return p.Command != nil }) {
		return kong.DefaultHelpPrinter(options, ctx)
	}

	for _, f := range ctx.Model.Flags {
		f.Hidden = true
	}
	prepareCommandList(command)
	if err := kong.DefaultHelpPrinter(options, ctx); err != nil {
		return err
	}

	footer := "\nFlags of every command, such as -o json: blixard help\n"
	if isUndoCommand(pathOf(command)) {
		footer += "Which command undoes what: blixard help undo\n"
	}
	_, err := fmt.Fprint(ctx.Stdout, footer)
	return err
}

// prepareCommandList changes the model for the help of a group.
func prepareCommandList(group *kong.Node) {
	// The commands would inherit the title that their group has in 'blixard help'.
	for node := group; node != nil; node = node.Parent {
		node.Group = nil
	}

	// Docker's rm is a hidden command instead of an alias where it has Docker's exit codes.
	if rm := findChild(group, "rm"); rm != nil && rm.Hidden {
		deletion := findChild(group, "delete")
		deletion.Aliases = append(deletion.Aliases, rm.Name)
	}
}
