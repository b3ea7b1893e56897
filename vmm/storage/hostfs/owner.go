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
	f, err := unix.Open(path, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(f)
	var st unix.Stat_t
	if err := unix.Fstat(f, &st); err != nil {
		return &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	if st.Mode&unix.S_IFMT != unix.S_IFREG {
		return fmt.Errorf("%s is not a regular file", path)
	}
	if st.Uid != uid || st.Gid != gid {
		if err := unix.Fchown(f, int(uid), int(gid)); err != nil {
			return &fs.PathError{Op: "chown", Path: path, Err: err}
		}
	}
	if st.Mode&0o7777 != mode {
		if err := unix.Fchmod(f, mode); err != nil {
			return &fs.PathError{Op: "chmod", Path: path, Err: err}
		}
	}
	return nil
}

// ReclaimFile makes the daemon's user the owner of an unused disk image. A directory is left
// unchanged.
func ReclaimFile(file string) error {
	st, err := os.Lstat(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil || !st.Mode().IsRegular() {
		return err
	}
	return SetOwnerAndMode(file, uint32(os.Geteuid()), uint32(os.Getegid()), 0o600)
}

// ReclaimDir makes the daemon's user the owner of a directory that a hypervisor has written, and of
// its files.
func ReclaimDir(dir string) error {
	names, err := os.ReadDir(dir)
	errs := []error{err, os.Lchown(dir, os.Geteuid(), os.Getegid())}
	for _, n := range names { // the hypervisor can no longer add files
		errs = append(errs, SetOwnerAndMode(filepath.Join(dir, n.Name()), uint32(os.Geteuid()), uint32(os.Getegid()), 0o600))
	}
	return errors.Join(errs...)
}
