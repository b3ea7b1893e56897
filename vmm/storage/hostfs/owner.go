package hostfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// SetOwnerAndMode changes a regular file, and rejects a symlink or any other file type.
func SetOwnerAndMode(path string, uid, gid uint32, mode uint32) error {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(fd)

	var stat unix.Stat_t
	if err := unix.Fstat(fd, &stat); err != nil {
		return &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	if stat.Mode&unix.S_IFMT != unix.S_IFREG {
		return fmt.Errorf("%s is not a regular file", path)
	}

	if stat.Uid != uid || stat.Gid != gid {
		if err := unix.Fchown(fd, int(uid), int(gid)); err != nil {
			return &fs.PathError{Op: "chown", Path: path, Err: err}
		}
	}
	if stat.Mode&0o7777 != mode {
		if err := unix.Fchmod(fd, mode); err != nil {
			return &fs.PathError{Op: "chmod", Path: path, Err: err}
		}
	}
	return nil
}

// ReclaimFile makes the daemon's user the owner of an unused disk image. A directory is left
// unchanged.
func ReclaimFile(file string) error {
	info, err := os.Lstat(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return nil
	}
	return makePrivate(file)
}

// ReclaimDir makes the daemon's user the owner of a directory that a hypervisor has written, and of
// its files. It continues after an error.
func ReclaimDir(dir string) error {
	entries, err := os.ReadDir(dir)
	errs := []error{err}

	// The directory comes first, so that the hypervisor can no longer add files.
	errs = append(errs, os.Lchown(dir, os.Geteuid(), os.Getegid()))
	for _, entry := range entries {
		errs = append(errs, makePrivate(filepath.Join(dir, entry.Name())))
	}
	return errors.Join(errs...)
}

// makePrivate gives a regular file to the daemon's user alone.
func makePrivate(path string) error {
	return SetOwnerAndMode(path, uint32(os.Geteuid()), uint32(os.Getegid()), 0o600)
}
