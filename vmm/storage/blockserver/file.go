package blockserver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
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
	disk, label vfs.File
	saved       vfs.File // the archive of saved.go; nil if the daemon has failed to open it
	savedBytes  int64    // its size after the last entry of this process; 0: unknown
	labelNumber uint64   // of the newest slot
	stored      *logv1.CopyLabel
	onLabel     func()        // follows the store of a label with a change for the cluster
	maxSize     atomic.Uint64 // the limit of Grow
}

// openCopy returns the copy with the descriptors of a begin command, and its label.
func openCopy(files []*os.File, onLabel func()) (*copyFile, *logv1.CopyLabel, error) {
	if len(files) < 2 {
		return nil, nil, fmt.Errorf("the daemon has passed %d files instead of the disk and the label", len(files))
	}

	passed := Files{Disk: vfs.OSFile{File: files[0]}, Label: vfs.OSFile{File: files[1]}}
	if len(files) > 2 {
		passed.Saved = vfs.OSFile{File: files[2]}
	}
	return passed.load(onLabel)
}

// Files are the open files of a copy, which the daemon passes to a block server.
type Files struct {
	Disk, Label vfs.File
	Saved       vfs.File // the result of OpenSaved, or nil
}

// OpenFiles opens and locks the disk and the label in a directory. It returns ErrServed while a block server has the copy.
// The lock of the disk keeps others from deleting or attaching it.
func OpenFiles(fsys vfs.FS, dir string) (Files, error) {
	disk, err := openLocked(fsys, filepath.Join(dir, DiskFile))
	if err != nil {
		return Files{}, err
	}
	label, err := openLabel(fsys, dir)
	if err != nil {
		return Files{}, errors.Join(err, disk.Close())
	}
	return Files{Disk: disk, Label: label}, nil
}

// openLabel opens and locks the label. A killed daemon may have created it or changed the key without a sync of the
// directory, and the next daemon finds that work done.
func openLabel(fsys vfs.FS, dir string) (vfs.File, error) {
	label, err := openLocked(fsys, filepath.Join(dir, LabelFile))
	if err != nil {
		return nil, err
	}
	if err := fsys.SyncDir(dir); err != nil {
		return nil, errors.Join(err, label.Close())
	}
	return label, nil
}

func openLocked(fsys vfs.FS, path string) (vfs.File, error) {
	f, err := fsys.Open(path, unix.O_NOFOLLOW)
	if err != nil {
		return nil, err
	}

	if err := f.TryLock(); err != nil {
		_ = f.Close() // nothing was written
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, ErrServed
		}
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return f, nil
}

// Mirror returns the copy as a receiver has it, and its label. The disk may grow to maxSize bytes.
func (files Files) Mirror(maxSize uint64) (replica.Mirror, *logv1.CopyLabel, error) {
	file, label, err := files.load(func() {})
	if err != nil {
		return nil, nil, err
	}
	file.maxSize.Store(maxSize)
	return mirrorFile{file}, label, nil
}

func (files Files) load(onLabel func()) (*copyFile, *logv1.CopyLabel, error) {
	file := &copyFile{disk: files.Disk, label: files.Label, saved: files.Saved, onLabel: onLabel}
	if err := file.loadLabel(); err != nil {
		return nil, nil, err
	}
	file.dropLoggedRegions()
	return file, file.stored, nil
}

// dropLoggedRegions does the work of syncFile for a process that was killed in a failing sync. The log has the regions
// that it was writing, and is empty after a clean end.
func (f *copyFile) dropLoggedRegions() {
	log := f.stored.GetLog()
	for region := range uint64(len(log.GetBitmap())) * 8 {
		if log.Bitmap[region/8]&(1<<(region%8)) != 0 {
			f.DropCache(region*log.RegionBytes, log.RegionBytes)
		}
	}
}

// loadLabel reads the label into f.stored, and makes it durable. Otherwise a region could change while only the
// cache has its entry in the activity log, and the next store would overwrite the only durable label.
func (f *copyFile) loadLabel() error {
	defer diskWatchdog.end(diskWatchdog.begin())
	if err := settleFile(f.label); err != nil {
		return err
	}
	found, err := readSlots(f.label)
	if err != nil {
		return diskError(err)
	}
	f.stored = found.label
	f.labelNumber = found.number

	// The label may lack its twin. And a later torn write could complete a torn slot, whose label is outdated by then.
	if !found.isIntact {
		return f.StoreLabel(found.label)
	}
	return nil
}

// Read returns a range of the disk, or nil if all of it is a hole.
func (f *copyFile) Read(offset, length uint64) ([]byte, error) {
	if f.HoleLength(offset) >= length {
		return nil, nil
	}

	data := make([]byte, length)
	return data, f.readAt(data, offset)
}

// HoleLength returns the distance from offset to the next data, or to the end of the disk. It is 0 after an error.
func (f *copyFile) HoleLength(offset uint64) uint64 {
	defer diskWatchdog.end(diskWatchdog.begin())
	nextData, err := f.disk.NextData(int64(offset))
	end := uint64(nextData)
	if errors.Is(err, unix.ENXIO) {
		end, err = f.Size() // no data follow, but that is also so beyond the end of a file that has just shrunk
	}

	if err != nil || end < offset {
		return 0
	}
	return end - offset
}

func (f *copyFile) readAt(data []byte, offset uint64) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	_, err := f.disk.ReadAt(data, int64(offset))
	return diskError(err)
}

// readCached reports whether it could fill data without waiting for the disk.
func (f *copyFile) readCached(data []byte, offset uint64) bool {
	n, err := unix.Preadv2(int(f.disk.Fd()), [][]byte{data}, int64(offset), unix.RWF_NOWAIT)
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
	err := f.disk.PunchHole(int64(offset), int64(length))
	mustWrite := errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EINTR)
	if !mustWrite {
		return err // nil after a success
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
func syncFile(f vfs.File) error {
	defer diskWatchdog.end(diskWatchdog.begin())
	err := f.Sync()
	if err != nil {
		f.DropCache(0, 0)
	}
	return diskError(err)
}

// settleFile makes a file read as it would after a power cut. Its last writer may have ended before a sync, or in a
// failing one.
func settleFile(f vfs.File) error {
	if err := syncFile(f); err != nil {
		return err
	}
	f.DropCache(0, 0)
	return nil
}

func (f *copyFile) DropCache(offset, length uint64) {
	defer diskWatchdog.end(diskWatchdog.begin())
	f.disk.DropCache(int64(offset), int64(length))
}

func (f *copyFile) Size() (uint64, error) {
	info, err := f.disk.Info()
	return uint64(info.Size), diskError(err)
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

// StoreLabel durably replaces the label. It overwrites the older pair of slots, so a power cut during the write leaves the
// previous label.
func (f *copyFile) StoreLabel(label *logv1.CopyLabel) error {
	defer diskWatchdog.end(diskWatchdog.begin())

	// A new label would hide that a user has put an earlier state of the files back.
	onDisk, err := readSlots(f.label)
	if err == nil && onDisk.number < f.labelNumber {
		return diskError(errors.New("the label has gone back in time"))
	}

	next := f.labelNumber + 1
	pair, err := encodePair(next, label)
	if err != nil {
		return diskError(err)
	}
	if _, err := f.label.WriteAt(pair, pairOffset(next)); err != nil {
		return diskError(err)
	}
	if err := syncFile(f.label); err != nil {
		return err
	}

	needsReport := replica.NeedsReport(f.stored, label)
	f.labelNumber = next
	f.stored = label
	if needsReport {
		f.onLabel()
	}
	return nil
}

// errDeleted ends a receiver. The next one opens the files that have the names now, if there are any.
var errDeleted = diskError(errors.New("the file of the copy was deleted"))

// mirrorFile is a copy whose syncs fail once it is deleted, because no promotion could open it again.
type mirrorFile struct{ *copyFile }

func (f mirrorFile) isDeleted() bool {
	isUnlinked := func(file vfs.File) bool {
		info, err := file.Info()
		return err == nil && info.Links == 0
	}
	return isUnlinked(f.disk) || isUnlinked(f.label)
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

	if err := f.loadLabel(); err != nil {
		return nil, err
	}
	return f.stored, nil
}

// releaseLocks lets the next block server have the copy. The disk stays open, because a guest may still read it.
func (f *copyFile) releaseLocks() {
	f.disk.Unlock()
	_ = f.label.Close() // StoreLabel has synced each write
}
