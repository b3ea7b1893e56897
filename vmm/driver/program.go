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
	if err == nil {
		return string(out), nil
	}
	if ctx.Err() != nil {
		return "", fmt.Errorf("%w in time", ErrNoAnswer)
	}

	if exit, exited := errors.AsType[*exec.ExitError](err); exited {
		// SIGKILL comes from outside, for example for lack of memory, so it proves nothing about the program.
		if exit.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL {
			return "", fmt.Errorf("%w: %w", ErrNoAnswer, err)
		}
		return "", fmt.Errorf("%w: %s", err, LastLines(string(exit.Stderr), 1, 200))
	}

	if errors.Is(err, exec.ErrWaitDelay) || IsShortage(err) {
		return "", fmt.Errorf("%w: %w", ErrNoAnswer, err)
	}
	return "", err
}

// IsShortage reports whether err is a temporary lack of memory, processes or descriptors.
func IsShortage(err error) bool {
	errno, ok := errors.AsType[syscall.Errno](err)
	if !ok {
		return false
	}
	return errno.Temporary() || errno == syscall.ENOMEM
}

// FindProgram returns the absolute path of a program, and the version that --version prints. The query
// also proves that the program runs. A program may hang, so ctx needs a deadline.
func FindProgram(ctx context.Context, name string) (path, version string, err error) {
	path, err = exec.LookPath(name)
	if err != nil {
		return "", "", err
	}
	path, err = filepath.Abs(path)
	if err != nil {
		return "", "", fmt.Errorf("find the absolute path of %s: %w", name, err)
	}

	out, err := RunTest(ctx, exec.CommandContext(ctx, path, "--version"))
	if err != nil {
		return "", "", fmt.Errorf("%s --version: %w", path, err)
	}
	version = ParseVersion(out)
	if version == "" {
		return "", "", fmt.Errorf("%s --version prints no version: %.100q", path, out)
	}
	return path, version, nil
}

// ParseVersion returns the first line of a --version output, from its first digit on. Examples:
// "QEMU emulator version 7.2.22 (Debian 1:7.2)", "cloud-hypervisor v53.0", "Firecracker v1.16.1".
// The result is "" if the line has no digit, or if the version has more than 100 bytes.
func ParseVersion(out string) string {
	line, _, _ := strings.Cut(strings.TrimSpace(out), "\n")
	firstDigit := strings.IndexAny(line, "0123456789")
	if firstDigit < 0 {
		return ""
	}

	const maxVersionBytes = 100
	version := strings.TrimSpace(line[firstDigit:])
	if len(version) > maxVersionBytes {
		return ""
	}
	return strings.ToValidUTF8(version, "?")
}
