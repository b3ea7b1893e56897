package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/signal"
	"reflect"
	"strings"
	"sync"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/cluster"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/cli/vm"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// Run runs a command line, and returns the exit code. A signal or the end of ctx interrupts the command.
func Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	if main := childMain(); main != nil {
		return main()
	}

	ctx, stop := signal.NotifyContext(ctx, session.EndSignals(args)...)
	defer stop()
	var root rootCmd
	exitCode := -1
	args = shortenCommand(args)
	parser := newParser(&root, kong.IgnoreFields(otherCommands(reflect.TypeOf(root), args)...), kong.Writers(stdout, stderr), kong.Exit(func(code int) {
		if exitCode < 0 {
			exitCode = code
		}
	}))
	if runCompletion(parser) {
		return 0
	}
	args = prepareHelp(parser, args)
	t := &output.Terminal{In: stdin, Out: stdout, Err: stderr}
	k, err := parser.Parse(args)
	if exitCode >= 0 { // --help
		return exitCode
	}
	if err != nil {
		var command *kong.Node
		if p := (*kong.ParseError)(nil); errors.As(err, &p) && p.Context != nil {
			command = p.Context.Selected()
		}
		return printUsageError(t, command, usageError(args, command, err))
	}
	t.Format = output.Format(root.Output)
	t.Yes = root.Yes
	if _, writesDir := k.Selected().Target.Addr().Interface().(dirWriter); !writesDir && !t.Format.IsValid() {
		if f := explainFlag(k.Selected(), "-o"); f != nil && strings.Contains(root.Output, "=") {
			f.What = "-o " + root.Output + " is not supported"
			return t.PrintError(f, "")
		}
		return t.PrintError(failure.Usagef("--output must be one of table, wide, json, yaml, name, not %q", root.Output), "")
	}
	if t.Format == output.FormatTable && k.Selected().Tag.Has("names") {
		t.Format = output.FormatName
	}
	err = runCommand(ctx, k, &root.Flags, t)
	if ctx.Err() != nil && failure.IsUnanswered(err) {
		if _, isChange := errors.AsType[*failure.RequestError](err); isChange {
			fmt.Fprintln(stderr, "blixard: interrupted; the cluster may still make the change")
		} else {
			fmt.Fprintln(stderr, "blixard: interrupted")
		}
		return failure.ExitInterrupted
	}
	return printError(t, k.Selected(), adviseForce(k.Selected(), adviseStale(k.Selected(), err)), root.RequestID)
}

// Grammar returns the tree of all commands and flags. The caller must not change it.
var Grammar = sync.OnceValue(func() *kong.Application { return newParser(new(rootCmd)).Model })

func newParser(root *rootCmd, options ...kong.Option) *kong.Kong {
	return kong.Must(root, append(options,
		kong.Name("blixard"),
		kong.Description(description),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, NoExpandSubcommands: true, WrapUpperBound: 100}),
		kong.Help(printHelp),
		session.LongHelp, cluster.LongHelp, hostHelp, vm.LongHelp,
	)...)
}

// runCommand runs the selected command. kong passes its Run method the arguments that it declares. A
// session is opened only on demand, and is closed afterwards.
func runCommand(ctx context.Context, k *kong.Context, g *session.Flags, t *output.Terminal) error {
	var node session.Demand
	if c, ok := k.Selected().Target.Addr().Interface().(localStarter); ok {
		node = c.LocalNode()
	}
	var s *session.Session
	defer func() {
		if s != nil {
			s.Close()
		}
	}()
	open := func() (_ *session.Session, err error) {
		s, err = session.Open(ctx, g, t, node, findLocalNode)
		return s, err
	}
	if err := k.BindSingletonProvider(open); err != nil {
		return err
	}
	k.BindTo(ctx, (*context.Context)(nil))
	return k.Run(g, t, session.Opener(open), deploy.BuilderOpener(openBuilder))
}

// localStarter is a command that starts the node of this machine in more cases than others.
type localStarter interface{ LocalNode() session.Demand }

// programRunner is a command that exits with the exit code of a program in a VM. The command's own
// errors have the exit code failure.ExitNotRun.
type programRunner interface{ RunsProgram() }

// A dirWriter is a command whose -o is an output directory instead of a format.
type dirWriter interface{ WritesDirectory() }
