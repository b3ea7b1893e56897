package strictfs

import (
	"bytes"
	"maps"
	"slices"
	"syscall"

	"github.com/blixard/blixard/vmm/durable/vfs"
)

// file implements vfs.File.
type file struct {
	process *Process
	path    string
	node    *inode
}

func (f *file) ReadAt(data []byte, offset int64) (int, error) {
	if f.process.fails("FileReadFails", f.process.faults.ReadFails) {
		return 0, syscall.EIO
	}
	return bytes.NewReader(f.node.cached).ReadAt(data, offset)
}

// WriteAt may also find no space within the file, as on btrfs.
func (f *file) WriteAt(data []byte, offset int64) (int, error) {
	if err := f.process.step("write", f.path); err != nil {
		return 0, err
	}

	if f.process.isFull() {
		sectors := int(f.process.disk.random.Float64() * float64(len(data)/SectorBytes))
		f.node.write(data[:sectors*SectorBytes], int(offset))
		return sectors * SectorBytes, syscall.ENOSPC
	}
	f.node.write(data, int(offset))
	return len(data), nil
}

func (f *file) Truncate(size int64) error {
	if err := f.process.step("truncate", f.path); err != nil {
		return err
	}
	if f.process.isFull() {
		return syscall.ENOSPC
	}
	f.node.truncate(int(size))
	return nil
}

func (f *file) Sync() error {
	if err := f.process.step("sync", f.path); err != nil {
		return err
	}
	if f.process.syncFails() {
		f.node.failSync(f.process.disk.drawSurvival())
		return syscall.EIO
	}
	f.node.store(keepAll)
	return nil
}

func (f *file) size() int64 { return int64(len(f.node.cached)) }

func (f *file) Info() (vfs.Info, error) {
	hasName := slices.Contains(slices.Collect(maps.Values(f.process.disk.names)), f.node)
	return vfs.Info{Size: f.size(), IsRegular: true, IsDeleted: !hasName}, nil
}

func (f *file) PunchHole(offset, length int64) error {
	if f.process.faults.HasNoHoles {
		return syscall.EOPNOTSUPP
	}
	withinFile := max(min(length, f.size()-offset), 0)
	_, err := f.WriteAt(make([]byte, withinFile), offset)
	return err
}

// NextData takes each sector of zeros for a hole.
func (f *file) NextData(offset int64) (int64, error) {
	for at := offset; at < f.size(); at++ {
		if f.node.cached[at] != 0 {
			return max(at/SectorBytes*SectorBytes, offset), nil
		}
	}
	return 0, syscall.ENXIO
}

func (f *file) DropCache(offset, length int64) {
	if f.process.IsKilled {
		return
	}
	if length == 0 {
		length = f.size()
	}
	f.node.dropCache(int(offset), int(offset+length))
}

func (*file) SetDirect(bool) {}
func (*file) TryLock() error { return nil }
func (*file) Unlock()        {}
func (*file) Close() error   { return nil }
func (*file) Fd() uintptr    { return ^uintptr(0) }

// draft implements durable.Draft.
type draft struct{ *file }

func (d draft) Write(data []byte) (int, error) { return d.WriteAt(data, d.size()) }
func (d draft) TempName() (string, error)      { return d.path, nil }

func (d draft) Close() error {
	_ = d.process.Remove(d.path) // fails after a rename
	return nil
}
