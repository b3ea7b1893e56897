package cli

import (
	"context"
	"fmt"
	"io"
	"os/signal"
	"reflect"
	"strings"
	"sync"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/cluster"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/composecmd"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Run runs a command line, and returns the exit code. A signal or the end of ctx interrupts the command.
func Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	if main := childMain(); main != nil {
		return main()
	}

	ctx, stop := signal.NotifyContext(ctx, cmdclient.EndSignals(args)...)
	defer stop()

	args = composecmd.SpellOutFlags(shortenCommand(args))
	var root rootCmd
	exitCode := -1 // until kong wants to exit, as it does after --help
	recordExit := func(code int) {
		if exitCode < 0 {
			exitCode = code
		}
	}
	unneeded := otherCommands(reflect.TypeOf(root), args)
	parser := newParser(&root, kong.IgnoreFields(unneeded...), kong.Writers(stdout, stderr), kong.Exit(recordExit))
	if runCompletion(parser) {
		return 0
	}

	if text := fixedHelp(args); text != "" {
		fmt.Fprint(stdout, text)
		return 0
	}

	args = prepareHelp(parser, args)
	t := &output.Terminal{In: stdin, Out: stdout, Err: stderr, Done: ctx.Done()}
	parsed, err := parser.Parse(args)
	if exitCode >= 0 {
		return exitCode
	}
	if err != nil {
		command := selectedBefore(err)
		return printUsageError(t, command, usageError(parser.Model.Node, command, err))
	}

	command := parsed.Selected()
	if err := configureTerminal(t, command, &root.Flags); err != nil {
		return t.PrintError(err, "")
	}

	err = runCommand(ctx, parsed, &root.Flags, t)
	if ctx.Err() != nil && failure.IsUnanswered(err) {
		printInterruption(stderr, err)
		return failure.ExitInterrupted
	}
	err = adviseStale(command, err)
	err = adviseForce(command, err)
	return printError(t, command, err, root.RequestID)
}

// configureTerminal applies -o and -y. It returns an error if -o is not a format.
func configureTerminal(t *output.Terminal, command *kong.Node, flags *cmdclient.Flags) error {
	t.Format = output.Format(flags.Output)
	t.Yes = flags.Yes

	if !implements[dirWriter](command) && !t.Format.IsValid() {
		// Some of Docker's commands have -o KEY=VALUE with another meaning.
		if f := explainFlag(command, "-o"); f != nil && strings.Contains(flags.Output, "=") {
			f.What = "-o " + flags.Output + " is not supported"
			return f
		}
		return failure.Usagef("--output must be one of table, wide, json, yaml, name, not %q", flags.Output)
	}

	if t.Format == output.FormatTable && command.Tag.Has("names") {
		t.Format = output.FormatName
	}
	return nil
}

// Grammar returns the tree of all commands and flags. The caller must not change it.
var Grammar = sync.OnceValue(func() *kong.Application { return newParser(new(rootCmd)).Model })

func newParser(root *rootCmd, options ...kong.Option) *kong.Kong {
	return kong.Must(root, append(options,
		kong.Name("blixard"),
		kong.Description(description),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, NoExpandSubcommands: true, WrapUpperBound: 100}),
		kong.Help(printHelp),
		cmdclient.LongHelp,
		cluster.LongHelp,
		hostHelp,
		vm.LongHelp,
	)...)
}

// runCommand runs the selected command. kong passes its Run method the arguments that it declares. A
// client is opened only on demand, and is closed afterwards.
func runCommand(ctx context.Context, parsed *kong.Context, flags *cmdclient.Flags, t *output.Terminal) error {
	var demand cmdclient.Demand
	if starter, ok := structOf(parsed.Selected()).(localStarter); ok {
		demand = starter.LocalNode()
	}

	var cli *cmdclient.Client
	defer func() {
		if cli != nil {
			cli.Close()
		}
	}()
	open := func() (*cmdclient.Client, error) {
		if cli != nil {
			return cli, nil
		}
		var err error
		cli, err = cmdclient.Open(ctx, flags, t, demand, findLocalNode)
		if err != nil {
			return nil, err
		}
		return cli, resolveNames(cli, parsed.Selected())
	}

	if err := parsed.BindSingletonProvider(open); err != nil {
		return err
	}
	parsed.BindTo(ctx, (*context.Context)(nil))
	return parsed.Run(flags, t, cmdclient.Opener(open))
}

// resolveNames lets Docker's commands accept the names of services.
func resolveNames(cli *cmdclient.Client, command *kong.Node) error {
	taker, takesNames := structOf(command).(vm.NameTaker)
	if !takesNames || !command.Tag.Has("docker") {
		return nil
	}
	return taker.ResolveNames(vm.NewResolver(cli))
}

// structOf returns a pointer to the struct that declares a command.
func structOf(command *kong.Node) any { return command.Target.Addr().Interface() }

// implements reports whether a command has the optional methods of the interface T.
func implements[T any](command *kong.Node) bool {
	_, ok := structOf(command).(T)
	return ok
}

// localStarter is a command that starts the node of this machine in more cases than others.
type localStarter interface{ LocalNode() cmdclient.Demand }

// programRunner is a command that exits with the exit code of a program in a VM. The command's own
// errors have the exit code failure.ExitNotRun.
type programRunner interface{ RunsProgram() }

// A dirWriter is a command whose -o is an output directory instead of a format.
type dirWriter interface{ WritesDirectory() }
