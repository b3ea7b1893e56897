package durable

import (
	"math"
	"os"

	"golang.org/x/sys/unix"
)

// draftLock covers one byte beyond the end of any file. The lock is not a flock, because block servers use those,
// and because Sweep can query this kind without taking it.
func draftLock(kind int16) *unix.Flock_t {
	return &unix.Flock_t{Type: kind, Start: math.MaxInt64 - 1, Len: 1}
}

// lockDraft protects a new file from Sweep.
func lockDraft(f *os.File) {
	_ = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, draftLock(unix.F_WRLCK)) // on a file system without locks, Sweep deletes nothing
}

// unlockDraft precedes the close, because a forked child would keep the lock until its exec, and a disk would seem in use.
func unlockDraft(f *os.File) {
	_ = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, draftLock(unix.F_UNLCK)) // the close also releases the lock
}

func mayHaveWriter(f *os.File) bool {
	query := draftLock(unix.F_RDLCK)
	err := unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, query)
	return err != nil || query.Type != unix.F_UNLCK
}
