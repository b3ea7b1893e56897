package vmdir

import (
	"errors"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable/vfs"
)

// ErrLocked means that a process of a VM still uses the directory.
var ErrLocked = errors.New("the VM's directory is locked")

// Lock takes the directory's lock, or fails with ErrLocked at once. The lock is
// held until every copy of the descriptor is closed; it is not passed on to a
// program that is executed.
func Lock(dir string) (fd int, err error) {
	fd, err = unix.Open(filepath.Join(dir, LockFile), unix.O_RDWR|unix.O_CLOEXEC|unix.O_NOFOLLOW|unix.O_CREAT, 0o600)
	if err != nil {
		return -1, fmt.Errorf("open the lock of %s: %w", dir, err)
	}

	err = unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})
	if err == nil {
		return fd, nil
	}

	_ = unix.Close(fd)
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES) {
		return -1, fmt.Errorf("%w: %s", ErrLocked, dir)
	}
	return -1, fmt.Errorf("take the lock of %s: %w", dir, err)
}

// Unlock releases the lock at once. Closing is not enough: a child that is being forked has a copy
// of the descriptor until its exec.
func Unlock(fd int) {
	_ = unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK})
	_ = unix.Close(fd)
}

// IsLockDeleted reports whether the file of a lock has been deleted, as it is with its directory.
func IsLockDeleted(fd int) bool {
	var st unix.Stat_t
	return unix.Fstat(fd, &st) == nil && st.Nlink == 0
}

// Held reports whether a process holds the lock, without taking it.
func Held(fsys vfs.FS, dir string) (bool, error) {
	lock, err := fsys.Open(filepath.Join(dir, LockFile), unix.O_NOFOLLOW)
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("test the lock of %s: %w", dir, err)
	}
	defer lock.Close()

	isHeld, err := lock.AreBytesLocked()
	if err != nil {
		return false, fmt.Errorf("test the lock of %s: %w", dir, err)
	}
	return isHeld, nil
}
