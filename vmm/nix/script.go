package nix

import (
	"bytes"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// maxScript is far larger than any real microvm-run.
const maxScript = 4 << 20

// scriptContains reports whether a runner's microvm-run contains a string.
func scriptContains(runner, word string) bool {
	return bytes.Contains(readScript(runner), []byte(word))
}

// readScript returns the script that starts the hypervisor, or nil.
func readScript(runner string) []byte {
	return readSmallFile(filepath.Join(runner, "bin", "microvm-run"), 0)
}

// readSmallFile returns at most maxScript bytes of a regular file, or nil.
func readSmallFile(path string, flags int) []byte {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK|flags, 0) // a FIFO must not block the open
	if err != nil {
		return nil
	}
	defer f.Close()

	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() {
		return nil
	}
	text, _ := io.ReadAll(io.LimitReader(f, maxScript))
	return text
}
