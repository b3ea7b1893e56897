package nix

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// programs holds the paths of nix and nix-store.
type programs struct{ nix, store string }

// command is one run of Nix.
type command struct {
	what      string // describes the command in errors
	program   string
	args      []string
	env       []string      // added to commandEnv
	dir       string        // where it runs; empty: the builder's directory
	memoryMiB uint64        // 0: not bounded
	stdin     io.ReadCloser // closed at the end
	stdout    io.Writer
	log       *log
}

// commandOutput runs a command and returns its trimmed stdout.
func (b *Builder) commandOutput(ctx context.Context, c command) (string, error) {
	var out bytes.Buffer
	c.stdout = &limitedWriter{&out, 16 << 20}
	if err := b.runCommand(ctx, c); err != nil {
		return "", err
	}
	return strings.TrimSpace(out.String()), nil
}

// limitedWriter is a writer that fails after a number of bytes.
type limitedWriter struct {
	w    io.Writer
	left int
}

func (l *limitedWriter) Write(p []byte) (int, error) {
	l.left -= len(p)
	if l.left < 0 {
		return 0, errors.New("too much output")
	}
	return l.w.Write(p)
}

// runCommand runs Nix under a keeper, and returns when all its processes have ended.
func (b *Builder) runCommand(ctx context.Context, c command) error {
	cancelPipe, owned, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("%s: %w", c.what, err)
	}
	defer cancelPipe.Close()
	defer owned.Close()
	v := &stderrTail{log: c.log}
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args = append([]string{keeperName, strconv.FormatUint(c.memoryMiB, 10), c.program}, c.args...)
	cmd.Env = append(b.commandEnv(), c.env...)
	cmd.Dir = c.dir
	if cmd.Dir == "" {
		cmd.Dir = b.cfg.Dir
	}
	cmd.Stdout = c.stdout
	cmd.Stderr = v
	cmd.ExtraFiles = []*os.File{cancelPipe, b.guard}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = owned.Close
	// Longer than the keeper's own timeouts. After this delay the keeper is killed, and nix with it.
	cmd.WaitDelay = stopGrace + killTimeout + 10*time.Second
	input, err := c.newInput(cmd)
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return b.explainFailure(ctx, c, v, fmt.Errorf("start: %w", err))
	}
	input.startCopy()
	err = cmd.Wait()
	v.close()
	// A broken input stream is the real cause of the process's failure.
	if broken := input.finishCopy(); broken != nil && err != nil && ctx.Err() == nil {
		return fmt.Errorf("%s: %w", c.what, broken)
	}
	return b.explainFailure(ctx, c, v, err)
}

// input copies a stream to a process's stdin. The methods accept a nil receiver.
type input struct {
	from   io.ReadCloser
	to     io.WriteCloser
	done   atomic.Bool // the process has ended
	result chan error
}

func (c command) newInput(cmd *exec.Cmd) (*input, error) {
	if c.stdin == nil {
		return nil, nil
	}
	pipe, err := cmd.StdinPipe()
	return &input{from: c.stdin, to: pipe, result: make(chan error, 1)}, err
}

func (in *input) startCopy() {
	if in == nil {
		return
	}
	go func() {
		_, err := io.Copy(in.to, reader{in})
		var own *sourceError
		if !errors.As(err, &own) || in.done.Load() {
			err = nil // the process's own error explains a broken pipe
		}
		in.to.Close()
		in.result <- err
	}()
}

// sourceError marks an error from reading the stream, as opposed to writing the pipe.
type sourceError struct{ error }

func (e *sourceError) Unwrap() error { return e.error }

type reader struct{ in *input }

func (r reader) Read(p []byte) (int, error) {
	n, err := r.in.from.Read(p)
	if err != nil && err != io.EOF {
		err = &sourceError{err}
	}
	return n, err
}

// finishCopy closes the stream, and returns its read error, if any.
func (in *input) finishCopy() error {
	if in == nil {
		return nil
	}
	in.done.Store(true)
	in.from.Close()
	select {
	case err := <-in.result:
		return err
	case <-time.After(5 * time.Second):
		return nil // Close did not unblock the Read
	}
}

// commandEnv returns the environment for Nix: the daemon's own, with a HOME if that is missing.
func (b *Builder) commandEnv() []string {
	env := os.Environ()
	if os.Getenv("HOME") == "" {
		env = append(env, "HOME="+b.homeDir())
	}
	// explainFailure needs untranslated messages without colours.
	return append(append(env, "LC_ALL=C.UTF-8", "NO_COLOR=1", "GIT_TERMINAL_PROMPT=0"), b.cfg.Env...)
}

// explainFailure converts a command's error into a message with the cause and, if known, a remedy.
func (b *Builder) explainFailure(ctx context.Context, c command, v *stderrTail, err error) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		cause := context.Cause(ctx)
		if errors.Is(cause, ErrTimeout) {
			return fmt.Errorf("%w: %s did not end within %s; its last output:\n%s",
				ErrTimeout, c.what, b.cfg.Timeout, v.lastLines())
		}
		return fmt.Errorf("%s: %w", c.what, cause)
	}
	var exit *exec.ExitError
	if !errors.As(err, &exit) {
		return fmt.Errorf("%s: %w", c.what, err)
	}
	code := exit.ExitCode()
	switch {
	// Nix reports a stack that can't grow as an overflow. For a real recursion it names its max-call-depth instead.
	case c.memoryMiB > 0 && v.containsAny("out of memory", "bad_alloc", "cannot allocate memory", "stack overflow (possible"):
		return fmt.Errorf("%w: %s used more than %d MiB; make its imports smaller, or raise the limit of this host",
			ErrMemory, c.what, c.memoryMiB)
	case v.containsAny("no space left on device", "database or disk is full", "disk quota exceeded"):
		return fmt.Errorf("%w: %s: free disk space for the Nix store and for %s, for example with nix-collect-garbage:\n%s",
			ErrFull, c.what, b.cfg.Dir, v.lastLines())
	case code == codeSignal+int(syscall.SIGKILL):
		return fmt.Errorf("%s was killed, perhaps because the host has no free memory; its last output:\n%s", c.what, v.lastLines())
	case v.lastLines() == "":
		return fmt.Errorf("%s failed with exit code %d and no output", c.what, code)
	}
	return fmt.Errorf("%s failed: %s\n%s", c.what, v.lastError(), v.lastLines())
}
