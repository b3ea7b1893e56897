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
			lines := stderr.lastLines()
			return "", fmt.Errorf("%s failed: %s\n%s", c.What, Cause(lines, err.Error()), strings.Join(lines, "\n"))
		}
		return strings.TrimSpace(stdout.String()), nil
	}
}

// Cause returns the last error in the messages of Nix as one line, or else fallback.
func Cause(lines []string, fallback string) string {
	for i, line := range slices.Backward(lines) {
		line = strings.TrimSpace(line)
		switch {
		case line == "Failed assertions:": // NixOS lists them below an empty "error:"
			return strings.Join(strings.Fields(strings.Join(lines[i:], " ")), " ")
		case strings.HasPrefix(line, "error: "):
			return line
		}
	}
	return fallback
}

// tail keeps the end of what is written to it.
type tail struct{ text []byte }

func (t *tail) Write(p []byte) (int, error) {
	const maxBytes = 64 << 10
	t.text = append(t.text, p...)
	t.text = t.text[max(0, len(t.text)-maxBytes):]
	return len(p), nil
}

func (t *tail) lines() (lines []string) {
	for line := range strings.Lines(strings.ToValidUTF8(string(t.text), "?")) {
		if strings.TrimSpace(line) != "" {
			lines = append(lines, strings.TrimRight(line, " \n"))
		}
	}
	return lines
}

func (t *tail) lastLines() []string {
	const maxLines = 20
	lines := t.lines()
	return lines[max(0, len(lines)-maxLines):]
}

// warnings returns the first warnings that Nix code has printed, such as those of NixOS.
func (t *tail) warnings() (list []string) {
	const maxWarnings = 20
	for _, line := range t.lines() {
		// Older versions of nixpkgs print them as coloured traces.
		_, text, isWarning := strings.Cut(line, "warning: ")
		isFromCode := strings.HasPrefix(line, "evaluation warning: ") || strings.HasPrefix(line, "trace: ")
		text = fmt.Sprintf("%.400s", strings.TrimSuffix(strings.TrimPrefix(text, "\x1b[0m"), "\x1b[0m"))
		if isWarning && isFromCode && !slices.Contains(list, text) {
			list = append(list, text)
		}
	}
	return list[:min(len(list), maxWarnings)]
}

// nixOptions precede the arguments of each nix command. The lock file has all inputs, so no registry is needed.
var nixOptions = []string{
	"--extra-experimental-features", "nix-command flakes",
	"--log-format", "raw",
	"--option", "accept-flake-config", "false",
	"--option", "eval-cache", "false",
	"--option", "pure-eval", "true",
	"--option", "use-registries", "false",
	"--option", "flake-registry", "",
	"--option", "warn-dirty", "false",
}

func nixCommand(what string, args ...string) Command {
	return Command{What: what, Program: "nix", Args: slices.Concat(nixOptions, args)}
}

// Build builds a derivation, or fetches its result from a binary cache. link becomes a GC root of the result.
func (run Run) Build(ctx context.Context, name, derivation, link string, log io.Writer) error {
	c := nixCommand("the build of the VM "+name, "build", "--print-build-logs", "--out-link", link, derivation+"^out")
	c.Stderr = log
	_, err := run(ctx, c)
	return err
}

// Error is a refusal for which there is a remedy.
type Error struct{ What, Next string }

func (e *Error) Error() string { return e.What }
