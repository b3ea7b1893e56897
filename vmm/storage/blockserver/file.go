package blockserver

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// errDisk marks a failure of this host's disk.
var errDisk = errors.New("the disk of this host has failed")

func diskError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", errDisk, err)
}

// copyFile gives package replica access to the data and the label of a copy, through the block server's open
// descriptors.
type copyFile struct {
	disk, label *os.File
	saved       *os.File // the archive of saved.go; nil if the daemon has failed to open it
	savedBytes  int64    // its size after the last entry of this process
	fd          int      // of disk, which is never closed
	labelNumber uint64   // of the newest slot
	stored      *logv1.CopyLabel
	onLabel     func()        // follows the store of a label that is news for the cluster
	maxSize     atomic.Uint64 // the limit of Grow
}

// openCopy returns the copy with the descriptors of a begin command, and its label.
func openCopy(files []*os.File, onLabel func()) (*copyFile, *logv1.CopyLabel, error) {
	if len(files) < 2 {
		return nil, nil, fmt.Errorf("the daemon has passed %d files instead of the disk and the label", len(files))
	}
	label, number, err := readSlots(files[1])
	if err != nil {
		return nil, nil, diskError(err)
	}

	f := &copyFile{disk: files[0], label: files[1], fd: int(files[0].Fd()), labelNumber: number, stored: label, onLabel: onLabel}
	if len(files) > 2 {
		f.saved = files[2]
	}
	return f, label, nil
}

func (f *copyFile) Read(offset, length uint64) ([]byte, error) {
	defer diskWatchdog.end(diskWatchdog.begin())
	if at, err := unix.Seek(f.fd, int64(offset), unix.SEEK_DATA); err == unix.ENXIO || err == nil && uint64(at) >= offset+length {
		return nil, nil
	}
	data := make([]byte, length)
	return data, f.readAt(data, offset)
}

func (f *copyFile) readAt(data []byte, offset uint64) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	_, err := f.disk.ReadAt(data, int64(offset))
	return diskError(err)
}

// readCached reports whether it could fill data without waiting for the disk.
func (f *copyFile) readCached(data []byte, offset uint64) bool {
	n, err := unix.Preadv2(f.fd, [][]byte{data}, int64(offset), unix.RWF_NOWAIT)
	return err == nil && n == len(data)
}

func (f *copyFile) Write(offset, length uint64, data []byte) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	if data != nil || length == 0 {
		_, err := f.disk.WriteAt(data, int64(offset))
		return diskError(err)
	}
	err := unix.Fallocate(f.fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(offset), int64(length))
	if err != unix.EOPNOTSUPP && err != unix.EINTR {
		return diskError(os.NewSyscallError("fallocate", err))
	}
	zeros := make([]byte, min(length, 1<<20))
	for end := offset + length; offset < end; offset += uint64(len(zeros)) {
		if _, err := f.disk.WriteAt(zeros[:min(end-offset, uint64(len(zeros)))], int64(offset)); err != nil {
			return diskError(err)
		}
	}
	return nil
}

func (f *copyFile) Sync() error { return syncFile(f.disk) }

// syncFile makes a file durable. After a failure, Linux marks the unwritten pages as clean, and a later comparison
// would take them for the content of the disk. So they are dropped.
func syncFile(f *os.File) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	err := unix.Fdatasync(int(f.Fd()))
	if err != nil {
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) // fails only for pipes
	}
	return diskError(os.NewSyscallError("fdatasync", err))
}

func (f *copyFile) DropCache(offset, length uint64) {
	defer diskWatchdog.end(diskWatchdog.begin())
	_ = unix.Fadvise(f.fd, int64(offset), int64(length), unix.FADV_DONTNEED) // fails only for pipes
}

func (f *copyFile) Size() (uint64, error) {
	var st unix.Stat_t
	err := unix.Fstat(f.fd, &st)
	return uint64(st.Size), diskError(err)
}

func (f *copyFile) Grow(size uint64) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	if limit := f.maxSize.Load(); size > limit {
		return fmt.Errorf("the writer has %d bytes, and the volume only %d", size, limit)
	}
	if now, err := f.Size(); err != nil || now >= size {
		return err
	}
	return diskError(f.disk.Truncate(int64(size)))
}

func (f *copyFile) StoreLabel(label *logv1.CopyLabel) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	// A new label would hide that somebody has put an earlier state of the files back.
	if _, number, err := readSlots(f.label); err == nil && number < f.labelNumber {
		return diskError(errors.New("the label has gone back in time"))
	}

	next := f.labelNumber + 1
	slot, err := encodeSlot(next, label)
	if err == nil {
		_, err = f.label.WriteAt(slot, int64(next%2*slotBytes))
	}
	if err != nil {
		return diskError(err)
	}
	if err := syncFile(f.label); err != nil {
		return err
	}

	isNews := replica.IsNews(f.stored, label)
	f.labelNumber = next
	f.stored = label
	if isNews {
		f.onLabel()
	}
	return nil
}

// errDeleted ends a receiver. The next one opens the files that have the names now, if there are any.
var errDeleted = diskError(errors.New("the file of the copy was deleted"))

// mirrorFile is a copy whose syncs fail once it is deleted, because no promotion could open it again.
type mirrorFile struct{ *copyFile }

func (f mirrorFile) isDeleted() bool {
	isUnlinked := func(fd int) bool {
		var st unix.Stat_t
		return unix.Fstat(fd, &st) == nil && st.Nlink == 0
	}
	return isUnlinked(f.fd) || isUnlinked(int(f.label.Fd()))
}

func (f mirrorFile) Sync() error {
	if f.isDeleted() {
		return errDeleted
	}
	return f.copyFile.Sync()
}

func (f mirrorFile) LoadLabel() (*logv1.CopyLabel, error) {
	if f.isDeleted() {
		return nil, errDeleted
	}
	label, number, err := readSlots(f.label)
	if err != nil {
		return nil, diskError(err)
	}
	f.stored = label
	f.labelNumber = number
	return label, nil
}
