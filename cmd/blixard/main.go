// Command blixard runs microVMs on a cluster of machines.
//
// Most commands are ordinary clients of the public API. grammar.go declares the commands and flags,
// and commands_*.go implement them. They share these parts:
//   - client.go connects to the cluster, and applies the time limit and request ids.
//   - spec.go and specfile.go turn flags and YAML into a VMSpec.
//   - artifact.go uploads the local files that a spec refers to.
//   - changes.go and wait.go wait for changes, and show the progress.
//   - output.go prints tables, JSON and YAML.
//   - Package failure turns errors into messages and exit codes.
//
// The other commands run nodes. serve.go builds the configuration for package daemon, which runs one
// node. local.go starts a single node on demand, and up.go starts a development cluster on one
// machine.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/shim/shims"
)

// version is set by the linker (-X main.version=...).
var version = "dev"

func main() {
	if shims.Called() {
		os.Exit(shims.Main())
	}
	os.Exit(runMain(os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}

// runMain is main with explicit arguments and standard files, for tests, and returns the exit code.
func runMain(args []string, in io.Reader, out, err io.Writer) int {
	ctx, stop := signal.NotifyContext(context.Background(), endSignals(args)...)
	defer stop()
	return runUntil(ctx, args, in, out, err)
}

// runUntil runs a command line. Canceling ctx interrupts the command.
func runUntil(ctx context.Context, args []string, in io.Reader, out, err io.Writer) int {
	var cli CLI
	exited := -1
	parser, e := kong.New(&cli,
		kong.Name("blixard"),
		kong.Description(description),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, NoExpandSubcommands: true, WrapUpperBound: 100}),
		kong.Help(printHelp),
		kong.Writers(out, err),
		kong.Exit(func(code int) {
			if exited < 0 {
				exited = code
			}
		}),
	)
	if e != nil {
		panic(e) // the grammar itself is wrong
	}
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
	if _, folder := k.Selected().Target.Addr().Interface().(folderWriter); !folder && !slices.Contains(outputFormats, cli.Output) {
		return failure.Explain(err, failure.Usagef("--output must be one of %s, not %q", strings.Join(outputFormats, ", "), cli.Output), "")
	}
	t := &terminal{in: in, out: out, err: err, tty: isTerminal(err)}
	e = runCommand(k, &cli.Globals, t, &runContext{ctx})
	if ctx.Err() != nil && failure.IsUnanswered(e) {
		fmt.Fprintln(err, "blixard: interrupted")
		return failure.ExitInterrupted
	}
	return explainError(err, k.Selected(), adviseStale(k.Selected(), e), cli.Globals.RequestID)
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

// runCommand runs the selected command. If its Run method takes a session, one is opened before and
// closed afterwards.
func runCommand(k *kong.Context, g *Globals, t *terminal, ctx *runContext) error {
	if c, ok := k.Selected().Target.Addr().Interface().(localStarter); ok {
		g.local = c.startsLocal()
	}
	if c, ok := k.Selected().Target.Addr().Interface().(interface{ nodeFlags() *NodeFlags }); ok {
		g.node = c.nodeFlags()
	}
	var s *session
	defer func() {
		if s != nil {
			s.close()
		}
	}()
	err := k.BindSingletonProvider(func() (*session, error) {
		var err error
		s, err = openSession(g, t, ctx)
		return s, err
	})
	if err != nil {
		return err
	}
	return k.Run(g, t, ctx)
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

// endSignals returns the signals that end a command. They include SIGHUP, except for the daemon and
// under nohup.
func endSignals(args []string) []os.Signal {
	ends := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !slices.Contains(args, "serve") && !signal.Ignored(syscall.SIGHUP) {
		ends = append(ends, syscall.SIGHUP)
	}
	return ends
}

// runContext hands the context to kong's Run methods.
type runContext struct{ context.Context }

// terminal holds the standard files of a command.
type terminal struct {
	in       io.Reader
	out, err io.Writer
	tty      bool // err is a terminal: progress may be drawn
	// onAnswer is called when the user has answered a question; it may be nil.
	onAnswer func()
}
