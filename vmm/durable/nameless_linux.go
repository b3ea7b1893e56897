package durable

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// The flags for opening a path that a hypervisor may have replaced with a symlink or a FIFO.
const (
	fileFlags = unix.O_NOFOLLOW | unix.O_NONBLOCK
	dirFlags  = unix.O_DIRECTORY
)

// openNameless returns a new file on the file system of path, or nil if linkNameless would not work.
func openNameless(path string, perm fs.FileMode) *os.File {
	fd, err := unix.Open(filepath.Dir(path), unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, uint32(perm))
	if err != nil {
		return nil
	}

	// linkNameless needs /proc, which may not be mounted.
	if _, err := os.Lstat(procPath(fd)); err != nil {
		_ = unix.Close(fd)
		return nil
	}
	return os.NewFile(uintptr(fd), path)
}

// linkNameless names a file of openNameless. The data are written first, so that a crash rarely leaves the name behind.
func linkNameless(f *os.File, name string) error {
	fd := int(f.Fd())
	err := unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT) // a length of 0 is the whole file
	if err != nil && !errors.Is(err, unix.ENOSYS) {                          // the link also works on a kernel without this call
		return err
	}
	return unix.Linkat(unix.AT_FDCWD, procPath(fd), unix.AT_FDCWD, name, unix.AT_SYMLINK_FOLLOW)
}

func procPath(fd int) string { return "/proc/self/fd/" + strconv.Itoa(fd) }
