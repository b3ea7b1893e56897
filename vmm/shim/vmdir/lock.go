package vmdir

import (
	"errors"
	"fmt"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// ErrLocked means that a process of a VM still uses the directory.
var ErrLocked = errors.New("the VM's directory is locked")

func openLock(dir string, flags int) (int, error) {
	fd, err := unix.Open(filepath.Join(dir, LockFile), unix.O_RDWR|unix.O_CLOEXEC|unix.O_NOFOLLOW|flags, 0o600)
	if err != nil {
		return -1, fmt.Errorf("open the lock of %s: %w", dir, err)
	}
	return fd, nil
}

// Lock takes the directory's lock, or fails with ErrLocked at once. The lock is
// held until every copy of the descriptor is closed; it is not passed on to a
// program that is executed.
func Lock(dir string) (fd int, err error) {
	fd, err = openLock(dir, unix.O_CREAT)
	if err != nil {
		return -1, err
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
func Held(dir string) (bool, error) {
	fd, err := openLock(dir, 0)
	if errors.Is(err, unix.ENOENT) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer unix.Close(fd)

	query := unix.Flock_t{Type: unix.F_WRLCK}
	if err := unix.FcntlFlock(uintptr(fd), unix.F_OFD_GETLK, &query); err != nil {
		return false, fmt.Errorf("test the lock of %s: %w", dir, err)
	}
	return query.Type != unix.F_UNLCK, nil
}
