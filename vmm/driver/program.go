package driver

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// VersionTimeout limits a call with --version.
const VersionTimeout = 10 * time.Second

// FindProgram returns the absolute path of a program, and the version that --version prints. The query
// also proves that the program runs. A program may hang, so ctx needs a deadline.
func FindProgram(ctx context.Context, name string) (path, version string, err error) {
	if path, err = exec.LookPath(name); err != nil {
		return "", "", err
	}
	if path, err = filepath.Abs(path); err != nil {
		return "", "", err
	}
	cmd := exec.CommandContext(ctx, path, "--version")
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	if err != nil {
		return "", "", fmt.Errorf("%s --version: %w", path, err)
	}
	if version = ParseVersion(string(out)); version == "" {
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
