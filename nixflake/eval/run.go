package eval

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Command is one run of Nix.
type Command struct {
	// What is the subject of an error.
	What string
	// Program is "nix" or "nix-store".
	Program string
	Args    []string
	// Env is added to the environment.
	Env []string
	// Stderr gets the messages of Nix, and may be nil.
	Stderr io.Writer
	// ShowsTrace asks for all messages of Nix in an error, and not only the last ones.
	ShowsTrace bool
}

// Run runs a command without input, and returns its output. The first line of an error has the cause, and the others
// have the last messages of Nix. Several goroutines call it at once.
type Run func(context.Context, Command) (string, error)

// Local returns the Run for the programs in the directory of a nix program, with the environment of this process.
func Local(nix string) Run {
	return func(ctx context.Context, c Command) (string, error) {
		program := nix
		if c.Program != "nix" {
			program = filepath.Join(filepath.Dir(nix), c.Program)
		}

		var stdout bytes.Buffer
		stderr := &tail{}
		cmd := exec.CommandContext(ctx, program, c.Args...)
		cmd.Env = slices.Concat(os.Environ(), []string{"NO_COLOR=1"}, c.Env)
		cmd.Stdout = &stdout
		cmd.Stderr = stderr
		if c.Stderr != nil {
			cmd.Stderr = io.MultiWriter(stderr, c.Stderr)
		}
		cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // Nix then ends its children
		cmd.WaitDelay = 5 * time.Second

		err := cmd.Run()
		if ctx.Err() != nil {
			return "", fmt.Errorf("%s: %w", c.What, context.Cause(ctx))
		}
		if err != nil {
			const maxLines = 20
			lines := stderr.lines()
			if !c.ShowsTrace {
				lines = lines[max(0, len(lines)-maxLines):]
			}
			return "", fmt.Errorf("%s failed: %s\n%s", c.What, Cause(lines, err.Error()), strings.Join(lines, "\n"))
		}
		return strings.TrimSpace(stdout.String()), nil
	}
}

// Build builds a derivation, or fetches its result from a binary cache. link becomes a GC root of the result.
func (f *Flake) Build(ctx context.Context, name, derivation, link string, log io.Writer) error {
	args := []string{"--extra-experimental-features", "nix-command", "--log-format", "raw", "build", "--print-build-logs", "--out-link", link, derivation + "^out"}
	_, err := f.nix.run(ctx, Command{What: "the build of the VM " + name, Program: "nix", Args: append(args, f.nix.flags.args()...), Stderr: log})
	return err
}

// Error is a refusal for which there is a remedy. After its first line, What may have messages of Nix.
type Error struct{ What, Next string }

func (e *Error) Error() string { return e.What }
