package driver

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// ErrNoAnswer means that the test of a program has no result, usually because the host is busy. The
// caller must draw no conclusion, and repeat the test later.
var ErrNoAnswer = errors.New("the program did not answer")

// RunTest runs a command that tests a program, and returns its standard output. The command must end
// with ctx. The error is ErrNoAnswer unless the program itself has failed.
func RunTest(ctx context.Context, cmd *exec.Cmd) (string, error) {
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	var exit *exec.ExitError
	switch exited := errors.As(err, &exit); {
	case err == nil:
		return string(out), nil
	case ctx.Err() != nil:
		return "", fmt.Errorf("%w in time", ErrNoAnswer)
	case exited && exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL:
		return "", fmt.Errorf("%w: %s", err, LastLines(string(exit.Stderr), 1, 200))
	case exited, errors.Is(err, exec.ErrWaitDelay), IsShortage(err):
		return "", fmt.Errorf("%w: %w", ErrNoAnswer, err)
	}
	return "", err
}

// IsShortage reports whether err is a temporary lack of memory, processes or descriptors.
func IsShortage(err error) bool {
	var errno syscall.Errno
	return errors.As(err, &errno) && (errno.Temporary() || errno == syscall.ENOMEM)
}

// FindProgram returns the absolute path of a program, and the version that --version prints. The query
// also proves that the program runs. A program may hang, so ctx needs a deadline.
func FindProgram(ctx context.Context, name string) (path, version string, err error) {
	if path, err = exec.LookPath(name); err != nil {
		return "", "", err
	}
	if path, err = filepath.Abs(path); err != nil {
		return "", "", err
	}
	out, err := RunTest(ctx, exec.CommandContext(ctx, path, "--version"))
	if err != nil {
		return "", "", fmt.Errorf("%s --version: %w", path, err)
	}
	if version = ParseVersion(out); version == "" {
		return "", "", fmt.Errorf("%s --version prints no version: %.100q", path, out)
	}
	return path, version, nil
}

// ParseVersion returns the first line of a --version output, from its first digit on. Examples:
// "QEMU emulator version 7.2.22 (Debian 1:7.2)", "cloud-hypervisor v53.0", "Firecracker v1.16.1".
func ParseVersion(out string) string {
	line, _, _ := strings.Cut(strings.TrimSpace(out), "\n")
	at := strings.IndexAny(line, "0123456789")
	if at < 0 {
		return ""
	}
	if version := strings.TrimSpace(line[at:]); len(version) <= 100 {
		return strings.ToValidUTF8(version, "?")
	}
	return ""
}
