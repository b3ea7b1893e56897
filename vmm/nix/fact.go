package nix

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// Fact reads a small metadata file below a runner's share/microvm. A user controls the runner, so
// symlinks must stay inside the world-readable store. A missing file gives os.ErrNotExist.
func Fact(runner string, name ...string) (string, error) {
	relative := filepath.Join(name...)
	path, err := filepath.EvalSymlinks(filepath.Join(runner, "share", "microvm", relative))
	if err != nil {
		return "", fmt.Errorf("read the runner's %s: %w", relative, err)
	}
	store, err := filepath.EvalSymlinks(filepath.Dir(runner))
	if err != nil {
		return "", fmt.Errorf("find the store of the runner: %w", err)
	}
	if !strings.HasPrefix(path, store+"/") {
		return "", fmt.Errorf("%w: %s is a link to a path outside of the store", ErrShape, relative)
	}

	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0) // a FIFO must not block the open
	if err != nil {
		return "", fmt.Errorf("read the runner's %s: %w", relative, err)
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return "", fmt.Errorf("%w: %s is not a regular file", ErrShape, relative)
	}

	content, err := io.ReadAll(io.LimitReader(f, maxFact+1))
	if err != nil {
		return "", fmt.Errorf("%w: %s: %w", ErrShape, relative, err)
	}
	if len(content) > maxFact {
		return "", fmt.Errorf("%w: %s: the file is too large", ErrShape, relative)
	}
	return strings.TrimSpace(string(content)), nil
}

// maxFact limits the file of a Fact, in bytes.
const maxFact = 4096
