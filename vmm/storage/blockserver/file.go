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
	diskFile := files[0]
	labelFile := files[1]

	label, number, err := readSlots(labelFile)
	if err != nil {
		return nil, nil, diskError(err)
	}

	file := &copyFile{
		disk:        diskFile,
		label:       labelFile,
		fd:          int(diskFile.Fd()),
		labelNumber: number,
		stored:      label,
		onLabel:     onLabel,
	}
	if len(files) > 2 {
		file.saved = files[2]
	}
	return file, label, nil
}

// Read returns a range of the disk, or nil if all of it is a hole.
func (f *copyFile) Read(offset, length uint64) ([]byte, error) {
	defer diskWatchdog.end(diskWatchdog.begin())
	if f.isHole(offset, length) {
		return nil, nil
	}

	data := make([]byte, length)
	return data, f.readAt(data, offset)
}

func (f *copyFile) isHole(offset, length uint64) bool {
	nextData, err := unix.Seek(f.fd, int64(offset), unix.SEEK_DATA)
	if err == unix.ENXIO {
		// No data follow, but that is also so beyond the end of a file that has just shrunk.
		size, err := f.Size()
		return err == nil && size >= offset+length
	}
	return err == nil && uint64(nextData) >= offset+length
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

// Write writes a range of the disk, without a sync. Nil data are zeros.
func (f *copyFile) Write(offset, length uint64, data []byte) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	if data == nil && length > 0 {
		return diskError(f.writeZeros(offset, length))
	}

	_, err := f.disk.WriteAt(data, int64(offset))
	return diskError(err)
}

// writeZeros punches a hole if it can, and otherwise writes the zeros.
func (f *copyFile) writeZeros(offset, length uint64) error {
	err := unix.Fallocate(f.fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(offset), int64(length))
	mustWrite := err == unix.EOPNOTSUPP || err == unix.EINTR
	if !mustWrite {
		return os.NewSyscallError("fallocate", err) // nil after a success
	}

	const maxPiece = 1 << 20
	zeros := make([]byte, min(length, maxPiece))
	end := offset + length
	for at := offset; at < end; at += maxPiece {
		piece := zeros[:min(end-at, maxPiece)]
		if _, err := f.disk.WriteAt(piece, int64(at)); err != nil {
			return err
		}
	}
	return nil
}

// Sync makes all earlier writes to the disk survive a power cut.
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

// Grow extends the disk to size bytes, unless it is as large. The limit comes from the cluster, because the writer is
// not trusted.
func (f *copyFile) Grow(size uint64) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	if limit := f.maxSize.Load(); size > limit {
		return fmt.Errorf("the writer has %d bytes, and the volume only %d", size, limit)
	}

	present, err := f.Size()
	if err != nil {
		return err
	}
	if present >= size {
		return nil
	}
	return diskError(f.disk.Truncate(int64(size)))
}

// StoreLabel durably replaces the label. It overwrites the older slot, so a power cut during the write leaves the
// previous label.
func (f *copyFile) StoreLabel(label *logv1.CopyLabel) error {
	defer diskWatchdog.end(diskWatchdog.begin())

	// A new label would hide that a user has put an earlier state of the files back.
	_, numberOnDisk, err := readSlots(f.label)
	if err == nil && numberOnDisk < f.labelNumber {
		return diskError(errors.New("the label has gone back in time"))
	}

	next := f.labelNumber + 1
	slot, err := encodeSlot(next, label)
	if err != nil {
		return diskError(err)
	}
	if _, err := f.label.WriteAt(slot, slotOffset(next)); err != nil {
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

// LoadLabel reads the label from the file again.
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

// releaseLocks lets the next block server have the copy. The disk stays open, because a guest may still read it.
func (f *copyFile) releaseLocks() {
	_ = unix.Flock(f.fd, unix.LOCK_UN) // the exit of the process releases it, too
	_ = f.label.Close()                // StoreLabel has synced each write
}
