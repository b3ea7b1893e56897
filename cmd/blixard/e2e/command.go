package e2e

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli"
	"github.com/blixard/blixard/cmd/blixard/cli/clitest"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// result is the exit code and the output of a command.
type result struct {
	code     int
	out, err string
}

func (r result) String() string { return fmt.Sprintf("exit %d\n%s%s", r.code, r.out, r.err) }

// Command returns a blixard command for the cluster, without starting it.
func (c *Cluster) Command(ctx context.Context, args ...string) *exec.Cmd {
	args = slices.Concat(c.wrapper, []string{filepath.Join(cmp.Or(c.programs, bin), "blixard")}, args)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env = append(os.Environ(), "BLIXARD_SERVER="+c.serverList(), "BLIXARD_TIMEOUT="+stretch(time.Minute).String(), "BLIXARD_TOKEN="+c.tls.Bearer())
	cmd.Env = append(cmd.Env, c.env...)
	return cmd
}

// Run runs a command line against the cluster.
func (c *Cluster) Run(args ...string) result { return c.RunInput("", args...) }

// RunInput is like Run, with a standard input.
func (c *Cluster) RunInput(input string, args ...string) result {
	c.t.Helper()
	limited, cancel := context.WithTimeout(context.Background(), cmp.Or(c.commandLimit, bootTimeout)) // a command has its own --timeout
	defer cancel()
	return runAndCapture(c.t, c.Command(limited, args...), input)
}

func runAndCapture(t testing.TB, cmd *exec.Cmd, input string) result {
	t.Helper()
	var out, errs bytes.Buffer
	cmd.Stdin = strings.NewReader(input)
	cmd.Stdout = &out
	cmd.Stderr = &errs
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatalf("%v: %v", cmd.Args, err)
	}
	checkAdvice(t, cmd.Args[1:], errs.String())
	if i := slices.Index(cmd.Args, "-o"); i > 0 && cmd.Args[i+1] == "json" && out.Len() > 0 {
		checkOutput(t, cmd.Args[1:], out.String())
	}
	return result{cmd.ProcessState.ExitCode(), out.String(), errs.String()}
}

// Must runs a command line that has to succeed, and returns what it printed.
func (c *Cluster) Must(args ...string) string {
	c.t.Helper()
	r := c.Run(stretchTimeoutFlag(args)...)
	if r.code != 0 {
		c.t.Fatalf("blixard %s: %v", strings.Join(args, " "), r)
	}
	return r.out
}

// Fails runs a command line that must exit with code, and print all of words to standard error.
func (c *Cluster) Fails(code int, words []string, args ...string) result {
	c.t.Helper()
	r := c.Run(args...)
	if r.code != code {
		c.t.Errorf("blixard %s: want exit %d, got %v", strings.Join(args, " "), code, r)
	}
	for _, w := range words {
		if !strings.Contains(r.err, w) {
			c.t.Errorf("blixard %s: %q is not in the error:\n%s", strings.Join(args, " "), w, r.err)
		}
	}
	return r
}

// AwaitOutput waits until a command succeeds and prints a text, and returns that output.
func (c *Cluster) AwaitOutput(want string, args ...string) string {
	c.t.Helper()
	return c.awaitResult(0, want, args...)
}

// AwaitNoQuorum waits until 'cluster status' prints a text and exits with ExitNoQuorum, and returns that output.
func (c *Cluster) AwaitNoQuorum(want string, flags ...string) string {
	c.t.Helper()
	return c.awaitResult(failure.ExitNoQuorum, want, append(flags, "cluster", "status")...)
}

func (c *Cluster) awaitResult(code int, want string, args ...string) string {
	c.t.Helper()
	var r result
	c.Eventually(time.Minute, fmt.Sprintf("%v prints %q, and exits with %d", args, want, code), func() error {
		r = c.Run(args...)
		if r.code != code || !strings.Contains(r.out, want) {
			return errors.New(r.String())
		}
		return nil
	})
	return r.out
}

// checkAdvice fails the test when a command prints a next step that doesn't exist.
func checkAdvice(t testing.TB, args []string, stderr string) {
	t.Helper()
	root := grammar().Node
	ran := root
	for _, a := range args {
		if c := clitest.FindSubcommand(ran, a); c != nil {
			ran = c
		} else if ran != root && !strings.HasPrefix(a, "-") { // before the command, it's the value of a flag
			break
		}
	}
	if d := ran.DefaultCmd; d != nil && d.Tag.Default == "withargs" {
		ran = d
	}
	for line := range strings.Lines(stderr) {
		if next, ok := strings.CutPrefix(strings.TrimSpace(line), "next:"); ok {
			for _, wrong := range clitest.WrongAdvice(root, ran, next) {
				t.Errorf("%q: %s: %s", args, wrong, line)
			}
		}
	}
}

var grammar = sync.OnceValue(cli.Grammar)

// asError returns nil if the command has succeeded.
func (r result) asError() error {
	if r.code == 0 {
		return nil
	}
	return errors.New(r.String())
}
