package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/hostfs"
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

// mayBeInUse reports whether the error of a check shows a lock, or leaves that open.
func mayBeInUse(err error) bool { return errors.Is(err, ErrInUse) || hostfs.IsUnknown(err) }

func inUseError(locked string) error {
	return fmt.Errorf("%w, and has locked %s: stop its VM, or end the process that 'fuser %s' shows on that host", ErrInUse, locked, advice.Word(locked))
}

// LockDir takes the lock of a directory as a shim does, or returns ErrInUse.
func LockDir(fsys vfs.FS, dir string) (unlock func(), _ error) {
	lock, err := fsys.Open(filepath.Join(dir, vmdir.LockFile), os.O_CREATE|unix.O_NOFOLLOW)
	if err != nil {
		return nil, err
	}
	unlock = func() {
		lock.UnlockBytes() // closing is not enough: a child that is being forked has a copy of the descriptor until its exec
		_ = lock.Close()   // nothing was written
	}

	if err := lock.TryLockBytes(); err != nil {
		unlock()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, inUseError(lock.Name())
		}
		return nil, fmt.Errorf("take the lock of %s: %w", dir, err)
	}
	return unlock, nil
}

// CheckDirUnlocked returns ErrInUse if a writer has locked the directory of a VM or a volume.
func CheckDirUnlocked(fsys vfs.FS, dir string) error {
	isHeld, err := vmdir.Held(fsys, dir)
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
func CheckDisksUnlocked(fsys vfs.FS, root string) (first error) {
	walkErr := vfs.Walk(fsys, root, func(path string, info vfs.Info) error {
		isDisk := info.IsRegular && (path == root || info.Size >= minDiskBytes)
		if isDisk && first == nil {
			first = checkLocks(fsys, path, vfs.File.AreBytesLocked, vfs.File.IsLocked)
		}
		return nil
	})

	// A missing or damaged disk must remain deletable.
	if first == nil && hostfs.IsUnknown(walkErr) {
		return walkErr
	}
	return first
}

// checkLocks opens a file, and returns ErrInUse if one of the tests finds a lock. A missing or damaged file passes.
func checkLocks(fsys vfs.FS, path string, tests ...func(vfs.File) (bool, error)) error {
	f, err := fsys.OpenRead(path)
	if hostfs.IsUnknown(err) {
		return err
	}
	if err != nil {
		return nil
	}
	defer f.Close()

	for _, test := range tests {
		isLocked, err := test(f)
		if err != nil {
			return fmt.Errorf("test the lock of %s: %w", path, err)
		}
		if isLocked {
			return inUseError(path)
		}
	}
	return nil
}

// checkNoHypervisor returns ErrInUse if a process other than a block server has locked a volume.
func (v *Volumes) checkNoHypervisor(uid string) error {
	if err := CheckDirUnlocked(v.sys, v.dirOf(uid)); err != nil {
		return err
	}
	return checkLocks(v.sys, v.DiskPath(uid), vfs.File.AreBytesLocked)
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
	return checkLocks(v.sys, v.DiskPath(uid), vfs.File.IsLocked)
}
