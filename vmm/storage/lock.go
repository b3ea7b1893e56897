package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// A daemon may not know every process that writes to its disks. So each writer holds a lock, which the kernel releases
// when the writer has ended:
//
//	writer                            lock
//	an instance, under its shim       the file "lock" in the directory of its VM, and of each volume that it writes itself
//	an upload, or another creation    the file "lock" in the directory of the new volume
//	a block server                    flock on the disk
//	a program that a user has run     whatever it takes on the disk: QEMU locks bytes, and crosvm uses flock
//
// A shim does not lock the disk itself, because that would exclude the hypervisors that do. A NixOS runner or a program
// also creates its files only after the start.
//
// These locks are checked before a disk is deleted, moved, attached, grown or replaced.

// ErrInUse means that a process holds a lock on a disk.
var ErrInUse = errors.New("another process uses the disk")

func inUseError(locked string) error {
	return fmt.Errorf("%w, and has locked %s: stop its VM, or end the process that 'fuser %s' shows on that host", ErrInUse, locked, advice.Word(locked))
}

// CheckDirUnlocked returns ErrInUse if a writer has locked the directory of a VM or a volume.
func CheckDirUnlocked(dir string) error {
	isHeld, err := vmdir.Held(dir)
	if err != nil {
		return err
	}
	if isHeld {
		return inUseError(filepath.Join(dir, vmdir.LockFile))
	}
	return nil
}

// minDiskBytes separates the disks in a directory from lock files and the like, which have their own users.
const minDiskBytes = 1 << 20

// CheckDisksUnlocked returns ErrInUse if a process has a lock on a disk, or on any disk below a directory.
func CheckDisksUnlocked(root string) error {
	return filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return nil // a missing or damaged disk must remain deletable
		}

		info, err := entry.Info()
		isLarge := err == nil && info.Size() >= minDiskBytes
		isDisk := path == root || isLarge
		if !isDisk {
			return nil
		}
		return checkFile(path, checkUnlocked, checkNoFlock)
	})
}

// checkFile opens a file, and returns the first error of the checks. A file that can't be opened passes.
func checkFile(path string, checks ...func(*os.File) error) error {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil
	}
	defer f.Close()

	for _, check := range checks {
		if err := check(f); err != nil {
			return err
		}
	}
	return nil
}

// checkUnlocked returns ErrInUse if a process has locked any bytes of f.
func checkUnlocked(f *os.File) error {
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock); err != nil {
		return fmt.Errorf("test the lock of %s: %w", f.Name(), err)
	}
	if lock.Type != unix.F_UNLCK {
		return inUseError(f.Name())
	}
	return nil
}

// checkNoFlock returns ErrInUse if a process has an exclusive flock on f. Such a lock can only be tested by taking one.
func checkNoFlock(f *os.File) error {
	err := unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return inUseError(f.Name())
	}
	if err != nil {
		return fmt.Errorf("test the lock of %s: %w", f.Name(), err)
	}

	// Closing is not enough: a child that is being forked has a copy of the descriptor until its exec.
	return unix.Flock(int(f.Fd()), unix.LOCK_UN)
}

// checkNoHypervisor returns ErrInUse if a process other than a block server has locked a volume.
func (v *Volumes) checkNoHypervisor(uid string) error {
	if err := CheckDirUnlocked(v.dirOf(uid)); err != nil {
		return err
	}
	return checkFile(v.DiskPath(uid), checkUnlocked)
}

// checkUnused returns ErrInUse if a process has locked a volume. The block servers of this daemon don't count, because
// they follow the same desired state as the caller.
func (v *Volumes) checkUnused(uid string) error {
	if err := v.checkNoHypervisor(uid); err != nil {
		return err
	}

	if v.servers != nil && v.servers.Supervises(uid) {
		return nil
	}
	return checkFile(v.DiskPath(uid), checkNoFlock)
}
