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

// maxOutput limits the stdout of commandOutput, in bytes.
const maxOutput = 16 << 20

// commandOutput runs a command and returns its trimmed stdout.
func (b *Builder) commandOutput(ctx context.Context, c command) (string, error) {
	var out bytes.Buffer
	c.stdout = &limitedWriter{w: &out, left: maxOutput}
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

// runCommand runs Nix under a supervisor, and returns when all its processes have ended.
func (b *Builder) runCommand(ctx context.Context, c command) error {
	supervisorEnd, daemonEnd, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("%s: %w", c.what, err)
	}
	defer supervisorEnd.Close()
	defer daemonEnd.Close()

	stderr := &stderrTail{log: c.log}
	cmd := b.supervisorCommand(ctx, c)
	cmd.Stderr = stderr
	cmd.ExtraFiles = []*os.File{supervisorEnd, b.guard} // cancelFD and guardFD
	cmd.Cancel = daemonEnd.Close

	input, err := c.start(cmd)
	if err != nil {
		return b.explainFailure(ctx, c, stderr, fmt.Errorf("start: %w", err))
	}
	waitErr := cmd.Wait()
	stderr.close()
	inputErr := input.finishCopy()
	if waitErr == nil {
		return nil
	}

	// A broken input stream is the real cause of the process's failure.
	if inputErr != nil && ctx.Err() == nil {
		return fmt.Errorf("%s: %w", c.what, inputErr)
	}
	return b.explainFailure(ctx, c, stderr, waitErr)
}

const (
	// determinateReserveMiB is the address space that Determinate Nix reserves for the names of attributes, and hardly uses.
	determinateReserveMiB = 1024
	// determinateOutOfMemory is the exit code of Determinate Nix after a failed allocation. The others exit with 1.
	determinateOutOfMemory = 12
)

func (b *Builder) isDeterminate() bool { return strings.Contains(b.version, "Determinate") }

// supervisorCommand returns the command that runs c under a supervisor.
func (b *Builder) supervisorCommand(ctx context.Context, c command) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Env = append(b.commandEnv(), c.env...)
	addressSpaceMiB := c.memoryMiB
	if c.memoryMiB > 0 {
		// Nix reserves 384 MiB for its heap at the start, and Determinate Nix half of the free memory of the host.
		cmd.Env = append(cmd.Env, fmt.Sprint("GC_INITIAL_HEAP_SIZE=", min(384, c.memoryMiB/4)<<20))
		if b.isDeterminate() {
			addressSpaceMiB += determinateReserveMiB
		}
	}
	cmd.Args = append([]string{supervisorName, strconv.FormatUint(addressSpaceMiB, 10), c.program}, c.args...)
	cmd.Dir = c.dir
	if cmd.Dir == "" {
		cmd.Dir = b.cfg.Dir
	}
	cmd.Stdout = c.stdout
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}

	// Longer than the supervisor's own timeouts. After this delay the supervisor is killed, and nix with it.
	cmd.WaitDelay = stopGrace + killTimeout + 10*time.Second
	return cmd
}

// input copies a stream to a process's stdin.
type input struct {
	from   io.ReadCloser
	to     io.WriteCloser
	done   atomic.Bool // the process has ended
	result chan error
}

// start starts cmd, and the copy of c.stdin. The input is nil for a command without stdin.
func (c command) start(cmd *exec.Cmd) (*input, error) {
	if c.stdin == nil {
		return nil, cmd.Start()
	}

	pipe, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}

	in := &input{from: c.stdin, to: pipe, result: make(chan error, 1)}
	go in.runCopy()
	return in, nil
}

// runCopy copies the stream. Its result is an error only if a read has failed while the process was running. The
// process's own error explains a broken pipe.
func (in *input) runCopy() {
	_, err := io.Copy(in.to, sourceReader{in.from})
	var readErr *sourceError
	if !errors.As(err, &readErr) || in.done.Load() {
		err = nil
	}

	_ = in.to.Close() // Wait may have closed the pipe already
	in.result <- err
}

// sourceError marks an error from reading the stream, as opposed to writing the pipe.
type sourceError struct{ error }

func (e *sourceError) Unwrap() error { return e.error }

// sourceReader wraps the errors of a stream in sourceError.
type sourceReader struct{ stream io.Reader }

func (r sourceReader) Read(p []byte) (int, error) {
	n, err := r.stream.Read(p)
	if err != nil && err != io.EOF {
		err = &sourceError{err}
	}
	return n, err
}

// finishCopy closes the stream, and returns its read error, if any. The receiver may be nil.
func (in *input) finishCopy() error {
	if in == nil {
		return nil
	}

	in.done.Store(true)
	_ = in.from.Close() // only to end a Read in progress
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
	env = append(env, "LC_ALL=C.UTF-8", "NO_COLOR=1", "GIT_TERMINAL_PROMPT=0")
	return append(env, b.cfg.Env...)
}

// These phrases in the output of Nix, Determinate Nix and Lix show that a resource is exhausted. Without a match, the
// error has the output itself.
var (
	// Nix reports a stack that can't grow as an overflow. For a real recursion it names its max-call-depth instead.
	outOfMemoryPhrases = []string{"out of memory", "bad_alloc", "cannot allocate memory", "stack overflow (possible"}
	diskFullPhrases    = []string{"no space left on device", "database or disk is full", "disk quota exceeded"}
)

// explainFailure converts a command's error into a message with the cause and, if known, a remedy.
func (b *Builder) explainFailure(ctx context.Context, c command, stderr *stderrTail, err error) error {
	if ctx.Err() != nil {
		cause := context.Cause(ctx)
		if errors.Is(cause, ErrTimeout) {
			return fmt.Errorf("%w: %s did not end within %s; its last output:\n%s",
				ErrTimeout, c.what, b.cfg.Timeout, stderr.lastLines())
		}
		return fmt.Errorf("%s: %w", c.what, cause)
	}

	var exit *exec.ExitError
	if !errors.As(err, &exit) {
		return fmt.Errorf("%s: %w", c.what, err)
	}

	code := exit.ExitCode()
	lacksMemory := code == determinateOutOfMemory || stderr.containsAny(outOfMemoryPhrases...)
	switch {
	case c.memoryMiB > 0 && lacksMemory:
		return fmt.Errorf("%w: %s used more than %d MiB; make its imports smaller, or raise the limit of this host",
			ErrMemory, c.what, c.memoryMiB)
	case stderr.containsAny(diskFullPhrases...):
		return fmt.Errorf("%w: %s: free disk space for the Nix store and for %s, for example with nix-collect-garbage:\n%s",
			ErrFull, c.what, b.cfg.Dir, stderr.lastLines())
	case code == codeSignal+int(syscall.SIGKILL):
		return fmt.Errorf("%s was killed, perhaps because the host has no free memory; its last output:\n%s", c.what, stderr.lastLines())
	case stderr.lastLines() == "":
		return fmt.Errorf("%s failed with exit code %d and no output", c.what, code)
	}
	return fmt.Errorf("%s failed: %s\n%s", c.what, stderr.lastError(), stderr.lastLines())
}
