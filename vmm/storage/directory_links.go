package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	nixStore = "/nix/store/"
	maxLinks = 40 // in one path, as in Linux
)

// CheckLinks returns an error if the symbolic links in a relative path lead out of dir, except into the Nix store.
// A missing element counts as a directory, because a start may create it.
func CheckLinks(dir, name string) error {
	errLeaves := fmt.Errorf("%.200q leaves the directory of the VM through a symbolic link: replace the link with the file", name)

	// The path is resolved one element at a time, as by the kernel. The target of a link takes the place of its element.
	at := "." // relative to dir
	rest := strings.Split(name, "/")
	links := 0
	for len(rest) > 0 {
		at = filepath.Join(at, rest[0])
		rest = rest[1:]
		if !filepath.IsLocal(at) {
			return errLeaves
		}

		target, err := os.Readlink(filepath.Join(dir, at))
		isNoLink := errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR)
		if isNoLink {
			continue
		}
		if err != nil {
			return err
		}

		links++
		if links > maxLinks {
			return fmt.Errorf("%.200q: %w", name, unix.ELOOP)
		}

		target, isInStore := strings.CutPrefix(target, nixStore)
		switch {
		case isInStore: // from here on, the path must stay in the store
			dir = nixStore
			at = "."
		case filepath.IsAbs(target):
			return errLeaves
		default:
			at = filepath.Dir(at)
		}
		rest = append(strings.Split(target, "/"), rest...)
	}
	return nil
}

// checkTopLinks applies CheckLinks to the entries of a runner's directory. Links inside of a share belong to the guest.
func checkTopLinks(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		if err := CheckLinks(dir, entry.Name()); err != nil {
			return err
		}
	}
	return nil
}
