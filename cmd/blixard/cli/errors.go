package cli

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// printError prints the error of a command, which may be nil, and returns the exit code.
func printError(t *output.Terminal, command *kong.Node, err error, requestID string) int {
	code := t.PrintError(err, requestID)
	if command != nil && err != nil && !errors.As(err, new(failure.ProgramExit)) {
		if _, ok := command.Target.Addr().Interface().(programRunner); ok {
			return failure.ExitNotRun
		}
	}
	return code
}

// adviseStale recommends --stale if a command that has this flag failed without a quorum.
func adviseStale(command *kong.Node, err error) error {
	if err == nil || !slices.ContainsFunc(command.Flags, func(f *kong.Flag) bool { return f.Name == "stale" }) {
		return err
	}
	f := *failure.AsFailure(err)
	if f.Code != failure.ExitNoQuorum {
		return err
	}
	f.Next += "; --stale shows the copy of one server, which may be old"
	return &f
}

// usageError converts a parse error of kong to a failure, with a pointer to --help instead of the
// full usage.
func usageError(args []string, err error) *failure.Failure {
	f := failure.Usagef("%s", err.Error())
	path := []string{"blixard"}
	var p *kong.ParseError
	if errors.As(err, &p) && p.Context != nil {
		for _, n := range p.Context.Path {
			if n.Command != nil {
				path = append(path, n.Command.Name)
			}
		}
	}
	f.Next = strings.Join(path, " ") + " --help"
	if len(args) > 0 && dockerCommands[args[0]] != "" {
		f.What, f.Next = fmt.Sprintf("there is no command %q", args[0]), dockerCommands[args[0]]
	}
	return f
}

// dockerCommands are the replacements of Docker's commands that have another name here.
var dockerCommands = map[string]string{
	"pull": "blixard image pull IMAGE", "images": "blixard image list", "load": "blixard image import FILE", "rmi": "blixard image delete IMAGE",
	"restart": "blixard vm restart NAME", "kill": "blixard stop NAME", "pause": "blixard vm pause NAME", "unpause": "blixard vm resume NAME",
	"inspect": "blixard vm get NAME -o json", "stats": "blixard vm top",
}
