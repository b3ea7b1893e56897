package strictfs

import (
	"io"
	"io/fs"
	"syscall"

	"github.com/blixard/blixard/vmm/durable/vfs"
)

// file implements vfs.File.
type file struct {
	process  *Process
	path     string
	node     *inode
	isClosed bool
}

func (f *file) wrap(operation string, err error) error {
	return &fs.PathError{Op: operation, Path: f.path, Err: err}
}

func (f *file) ReadAt(data []byte, offset int64) (int, error) {
	if f.process.fails("FileReadFails", f.process.Faults.ReadFails) {
		return 0, f.wrap("read", syscall.EIO)
	}
	if f.node.isDir() {
		return 0, f.wrap("read", syscall.EISDIR)
	}

	length := f.node.cached.read(data, offset)
	if length < len(data) {
		return length, io.EOF
	}
	return length, nil
}

// WriteAt may also find no space within the file, as on btrfs.
func (f *file) WriteAt(data []byte, offset int64) (int, error) {
	if err := f.process.step("write", f.path); err != nil {
		return 0, err
	}
	f.process.disk.touch(f.node)

	if f.process.isFull() {
		sectors := int(f.process.disk.random.Float64() * float64(len(data)/SectorBytes))
		f.node.write(data[:sectors*SectorBytes], offset)
		return sectors * SectorBytes, f.wrap("write", syscall.ENOSPC)
	}
	f.node.write(data, offset)
	return len(data), nil
}

func (f *file) Truncate(size int64) error {
	if err := f.process.step("truncate", f.path); err != nil {
		return err
	}
	if f.process.isFull() {
		return f.wrap("truncate", syscall.ENOSPC)
	}
	f.process.disk.touch(f.node)
	f.node.truncate(size)
	return nil
}

func (f *file) Sync() error { return f.process.sync(f.path, f.node) }

func (f *file) size() int64 { return f.node.cached.size }

func (f *file) Info() (vfs.Info, error) {
	if err := f.process.call("fstat", f.path); err != nil {
		return vfs.Info{}, err
	}
	return f.node.info(), nil
}

func (f *file) PunchHole(offset, length int64) error {
	if f.process.Faults.HasNoHoles {
		return syscall.EOPNOTSUPP
	}
	withinFile := max(min(length, f.size()-offset), 0)
	_, err := f.WriteAt(make([]byte, withinFile), offset)
	return err
}

// NextData takes each sector of zeros for a hole.
func (f *file) NextData(offset int64) (int64, error) {
	cached := &f.node.cached
	next, _ := cached.search(offset / SectorBytes)
	if next == len(cached.sectors) || offset >= cached.size {
		return 0, syscall.ENXIO
	}
	return max(cached.sectors[next].index*SectorBytes, offset), nil
}

// Reflink is not durable before a sync, like a copy.
func (f *file) Reflink(from vfs.File) error {
	if !f.process.Faults.HasReflinks {
		return syscall.EOPNOTSUPP
	}

	source := from.(*file).node.cached
	if err := f.Truncate(source.size); err != nil {
		return err
	}
	for _, s := range source.sectors {
		offset := s.index * SectorBytes
		f.node.write(s.data[:min(SectorBytes, source.size-offset)], offset)
	}
	return nil
}

func (f *file) DropCache(offset, length int64) {
	if f.process.IsKilled {
		return
	}
	if length == 0 {
		length = f.size()
	}
	f.node.dropCache(offset, offset+length)
}

// lock belongs to an open file, and ends with that file or its process.
type lock struct{ holder *file }

func (l *lock) excludes(f *file) bool {
	holder := l.holder
	return holder != nil && holder != f && !holder.isClosed && !holder.process.IsKilled
}

func (l *lock) take(f *file) error {
	if l.excludes(f) {
		return syscall.EWOULDBLOCK
	}
	l.holder = f
	return nil
}

func (l *lock) release(f *file) {
	if l.holder == f {
		l.holder = nil
	}
}

func (l *lock) test(f *file) (bool, error) {
	if err := f.process.call("test the lock", f.path); err != nil {
		return false, err
	}
	return l.excludes(f), nil
}

func (f *file) TryLock() error                { return f.node.fileLock.take(f) }
func (f *file) Unlock()                       { f.node.fileLock.release(f) }
func (f *file) IsLocked() (bool, error)       { return f.node.fileLock.test(f) }
func (f *file) TryLockBytes() error           { return f.node.byteLock.take(f) }
func (f *file) UnlockBytes()                  { f.node.byteLock.release(f) }
func (f *file) AreBytesLocked() (bool, error) { return f.node.byteLock.test(f) }

func (f *file) Name() string { return f.path }
func (*file) SetDirect(bool) {}
func (*file) Fd() uintptr    { return ^uintptr(0) }

func (f *file) Close() error {
	f.isClosed = true
	return nil
}

// draft implements durable.Draft.
type draft struct{ *file }

func (d draft) Write(data []byte) (int, error) { return d.WriteAt(data, d.size()) }
func (d draft) TempName() (string, error)      { return d.path, nil }

func (d draft) Close() error {
	if _, err := d.process.disk.lookUp(d.path); err == nil { // the draft was not renamed
		_ = d.process.Remove(d.path)
	}
	return nil
}
