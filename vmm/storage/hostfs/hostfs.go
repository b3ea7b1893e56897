package hostfs

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/durable"
)

// Exists reports whether path exists. A dangling symlink does.
func Exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// IsWithin reports whether path is dir, or below it. Both must be clean.
func IsWithin(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

// RemoveStale removes files of an earlier attempt. A hypervisor cannot listen on an existing socket.
func RemoveStale(dir string, names ...string) error {
	for _, name := range names {
		err := os.Remove(filepath.Join(dir, name))
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// ShortHash returns the first hex digits of a hash of words. Socket paths are limited to 107 bytes.
func ShortHash(digits int, words ...string) string {
	sum := sha256.New()
	for _, word := range words {
		fmt.Fprintf(sum, "%d:%s", len(word), word)
	}
	return hex.EncodeToString(sum.Sum(nil))[:digits]
}

// EmptyDir removes the contents of a directory, but keeps the directory and its owner. It continues after an error.
func EmptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}

// MoveAll durably moves the contents of a directory to another one on the same file system. It continues after an error.
func MoveAll(from, to string) error {
	entries, err := os.ReadDir(from)
	for _, e := range entries {
		renameErr := durable.Rename(filepath.Join(from, e.Name()), filepath.Join(to, e.Name()))
		err = errors.Join(err, renameErr)
	}
	return err
}
