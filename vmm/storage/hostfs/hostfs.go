package hostfs

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/blixard/blixard/vmm/durable"
)

// List returns the paths in a directory, which may be missing. Unlike filepath.Glob, it reports a directory that can't be read.
func List(dir string) (paths []string, _ error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) {
		return nil, err
	}

	for _, entry := range entries {
		paths = append(paths, filepath.Join(dir, entry.Name()))
	}
	return paths, nil
}

// LinkTarget returns the target of a symbolic link, or "" if the path is missing or is something else.
func LinkTarget(path string) (string, error) {
	target, err := os.Readlink(path)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.EINVAL) {
		return "", nil
	}
	return target, err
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

// IsUnknown reports whether an error leaves open what a file is or has, as EIO and EMFILE do. Each other error shows that
// the file is missing or damaged, so that a second attempt would find the same.
func IsUnknown(err error) bool {
	number, isOfKernel := errors.AsType[syscall.Errno](err)
	lasting := []syscall.Errno{syscall.ENOENT, syscall.ENOTDIR, syscall.EISDIR, syscall.ELOOP, syscall.ENXIO, syscall.EACCES}
	return isOfKernel && !slices.Contains(lasting, number)
}
