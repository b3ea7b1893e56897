package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/signal"
	"slices"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/local"
	"github.com/blixard/blixard/vmm/shim/shims"
)

// Run runs a command line, and returns the exit code. A signal or the end of ctx interrupts the command.
func Run(ctx context.Context, args []string, in io.Reader, out, err io.Writer) int {
	if shims.Called() { // the daemon starts this program again as the parent of each VM
		return shims.Main()
	}
	ctx, stop := signal.NotifyContext(ctx, session.EndSignals(args)...)
	defer stop()
	var root rootCmd
	exited := -1
	parser := newParser(&root, kong.Writers(out, err), kong.Exit(func(code int) {
		if exited < 0 {
			exited = code
		}
	}))
	if runCompletion(parser) {
		return 0
	}
	if len(args) == 0 {
		args = []string{"--help"}
	}
	k, e := parser.Parse(args)
	if exited >= 0 { // --help
		return exited
	}
	if e != nil {
		var command *kong.Node
		if p := (*kong.ParseError)(nil); errors.As(e, &p) && p.Context != nil {
			command = p.Context.Selected()
		}
		return explainError(err, command, failure.UsageError(args, e), "")
	}
	t := &output.Terminal{In: in, Out: out, Err: err, Format: output.Format(root.Output), Yes: root.Yes}
	if _, folder := k.Selected().Target.Addr().Interface().(folderWriter); !folder && !t.Format.IsValid() {
		return failure.Explain(err, failure.Usagef("--output must be one of table, wide, json, yaml, name, not %q", root.Output), "")
	}
	e = runCommand(ctx, k, &root.Flags, t)
	if ctx.Err() != nil && failure.IsUnanswered(e) {
		fmt.Fprintln(err, "blixard: interrupted")
		return failure.ExitInterrupted
	}
	return explainError(err, k.Selected(), adviseStale(k.Selected(), e), root.RequestID)
}

// Grammar returns the tree of all commands and flags.
func Grammar() *kong.Application { return newParser(new(rootCmd)).Model }

func newParser(root *rootCmd, options ...kong.Option) *kong.Kong {
	return kong.Must(root, append(options,
		kong.Name("blixard"),
		kong.Description(description),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, NoExpandSubcommands: true, WrapUpperBound: 100}),
		kong.Help(printHelp),
	)...)
}

// explainError prints the error of a command, which may be nil, and returns the exit code.
func explainError(w io.Writer, command *kong.Node, err error, requestID string) int {
	code := failure.Explain(w, err, requestID)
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

// runCommand runs the selected command. kong passes its Run method the arguments that it declares. A
// session is opened only on demand, and is closed afterwards.
func runCommand(ctx context.Context, k *kong.Context, g *session.Flags, t *output.Terminal) error {
	var node local.Demand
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
		s, err = session.Open(ctx, g, t, node)
		return s, err
	}
	if err := k.BindSingletonProvider(open); err != nil {
		return err
	}
	k.BindTo(ctx, (*context.Context)(nil))
	return k.Run(g, t, session.Opener(open))
}

// localStarter is a command that starts the node of this machine in more cases than others.
type localStarter interface{ LocalNode() local.Demand }

// programRunner is a command that exits with the exit code of a program in a VM. The command's own
// errors have the exit code failure.ExitNotRun.
type programRunner interface{ RunsProgram() }

// A folderWriter is a command whose -o is an output directory instead of a format.
type folderWriter interface{ WritesFolder() }
