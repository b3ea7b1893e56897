package strictfs

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// Process is the access of one process to a Disk. It implements vfs.FS, and is not safe for concurrent use.
type Process struct {
	// Faults may be changed between two calls.
	Faults Faults
	// IsKilled may also be set by the caller. The locks of the process are then free.
	IsKilled bool
	// Errors names the faults that have made operations fail: FileFull, FileSyncFails, FileReadFails and FileCallFails.
	Errors []string
	// Steps counts the changes and syncs, as Faults.KillAt does.
	Steps int
	// Calls counts the calls that can fail, as Faults.FailCallAt does.
	Calls int
	// BeforeChange, if it is set, gets each path that is about to change. It may change Faults.
	BeforeChange func(path string)

	disk  *Disk
	trace func(line string)
}

// Start returns a new process. trace gets a line for each change, sync and fault, and may be nil.
func (d *Disk) Start(faults Faults, trace func(line string)) *Process {
	return &Process{disk: d, Faults: faults, trace: trace}
}

func pathError(operation, path string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: operation, Path: path, Err: err}
}

// find returns the inode for a call that may fail.
func (p *Process) find(operation, path string) (*inode, error) {
	if err := p.call(operation, path); err != nil {
		return nil, err
	}
	node, err := p.disk.lookUp(path)
	return node, pathError(operation, path, err)
}

// Find returns ENOENT unless a path exists.
func (p *Process) Find(path string) error {
	_, err := p.find("stat", path)
	return err
}

// Lstat describes a path.
func (p *Process) Lstat(path string) (vfs.Info, error) {
	node, err := p.find("lstat", path)
	if err != nil {
		return vfs.Info{}, err
	}
	return node.info(), nil
}

// SetModTime sets the time of modification, as os.Chtimes does.
func (p *Process) SetModTime(path string, modTime time.Time) error {
	node, err := p.find("utimes", path)
	if err != nil {
		return err
	}
	if err := p.step("utimes", path); err != nil {
		return err
	}
	node.modTime = modTime
	return nil
}

// ReadDir lists a directory.
func (p *Process) ReadDir(path string) (list []vfs.Entry, _ error) {
	dir, err := p.find("readdir", path)
	if err != nil {
		return nil, err
	}
	if !dir.isDir() {
		return nil, pathError("readdir", path, syscall.ENOTDIR)
	}

	for _, name := range slices.Sorted(maps.Keys(dir.entries)) {
		isDir := dir.entries[name].isDir()
		list = append(list, vfs.Entry{Name: name, IsRegular: !isDir, IsDir: isDir})
	}
	return list, nil
}

// Space measures the disk.
func (p *Process) Space(path string) (vfs.Space, error) {
	if _, err := p.find("statfs", path); err != nil {
		return vfs.Space{}, err
	}
	return p.disk.space(), nil
}

// OpenRead opens a file or a directory. The result does not refuse writes.
func (p *Process) OpenRead(path string) (vfs.File, error) {
	node, err := p.find("open", path)
	if err != nil {
		return nil, err
	}
	return &file{process: p, path: path, node: node}, nil
}

// Open supports the flags O_CREATE, O_EXCL and O_TRUNC, and ignores the others.
func (p *Process) Open(path string, flags int) (vfs.File, error) {
	node, err := p.find("open", path)
	isMissing := errors.Is(err, syscall.ENOENT)
	mustBeNew := err == nil && flags&os.O_EXCL != 0
	if flags&os.O_CREATE != 0 && (isMissing || mustBeNew) {
		node = p.disk.newFile()
		err = p.addName("create", path, node)
	}
	if err != nil {
		return nil, err
	}
	if node.isDir() {
		return nil, pathError("open", path, syscall.EISDIR)
	}

	f := &file{process: p, path: path, node: node}
	if flags&os.O_TRUNC != 0 {
		return f, f.Truncate(0)
	}
	return f, nil
}

// addName gives a file or a directory a name that must not exist.
func (p *Process) addName(operation, path string, node *inode) error {
	if err := p.step(operation, path); err != nil {
		return err
	}
	place, err := p.disk.slotOf(path)
	switch {
	case err != nil:
		return pathError(operation, path, err)
	case place.node() != nil:
		return pathError(operation, path, syscall.EEXIST)
	case p.isFull():
		return pathError(operation, path, syscall.ENOSPC)
	}

	p.disk.changeNames(nameChange{edits: []edit{{place, node}}})
	return nil
}

// Create returns a file with a temporary name, as on a file system without O_TMPFILE.
func (p *Process) Create(path string, _ fs.FileMode) (durable.Draft, error) {
	if err := p.call("create", path); err != nil {
		return nil, err
	}
	node := p.disk.newFile()
	name := fmt.Sprint(durable.TempPrefix, node.number)
	f := &file{process: p, path: filepath.Join(filepath.Dir(path), name), node: node}
	return draft{f}, p.addName("create", f.path, f.node)
}

// Mkdir creates a directory, unless it exists.
func (p *Process) Mkdir(path string, _ fs.FileMode) error {
	node, err := p.find("mkdir", path)
	if errors.Is(err, syscall.ENOENT) {
		return p.addName("mkdir", path, p.disk.newDir())
	}
	if err == nil && !node.isDir() {
		return pathError("mkdir", path, syscall.ENOTDIR)
	}
	return err
}

// Link gives a file another name.
func (p *Process) Link(from, to string) error {
	node, err := p.find("link", from)
	if err != nil {
		return err
	}
	if node.isDir() {
		return pathError("link", from, syscall.EPERM)
	}
	return p.addName("link", to, node)
}

// Rename replaces only a file, as os.Rename does.
func (p *Process) Rename(from, to string) error {
	node, err := p.find("rename", from)
	if err != nil {
		return err
	}
	source, _ := p.disk.slotOf(from)
	target, err := p.disk.slotOf(to)
	if err != nil {
		return pathError("rename", to, err)
	}

	switch replaced := target.node(); {
	case replaced != nil && replaced.isDir():
		return pathError("rename", to, syscall.EEXIST)
	case replaced != nil && node.isDir():
		return pathError("rename", to, syscall.ENOTDIR)
	case strings.HasPrefix(to, from+"/"):
		return pathError("rename", to, syscall.EINVAL)
	case replaced == node: // both names stay
		return nil
	}

	p.announce(from)
	if err := p.step("rename "+from+" to", to); err != nil {
		return err
	}
	if source.dir != target.dir && p.fails("FileFull", p.Faults.Full) { // the directory may have to grow
		return pathError("rename", to, syscall.ENOSPC)
	}
	p.disk.changeNames(nameChange{edits: []edit{{source, nil}, {target, node}}})
	return nil
}

// Remove removes the name of a file, or an empty directory.
func (p *Process) Remove(path string) error {
	node, err := p.find("remove", path)
	if err != nil {
		return err
	}
	if len(node.entries) > 0 {
		return pathError("remove", path, syscall.ENOTEMPTY)
	}
	if err := p.step("remove", path); err != nil {
		return err
	}

	place, _ := p.disk.slotOf(path)
	change := nameChange{edits: []edit{{place, nil}}}
	if node.isDir() {
		change.removedDir = node
	}
	p.disk.changeNames(change)
	return nil
}

// RemoveAll removes one name after the other, and stops at the first error.
func (p *Process) RemoveAll(path string) error {
	node, err := p.disk.lookUp(path)
	if errors.Is(err, syscall.ENOENT) {
		return nil
	}
	if err != nil {
		return pathError("remove", path, err)
	}

	for _, name := range slices.Sorted(maps.Keys(node.entries)) {
		if err := p.RemoveAll(path + "/" + name); err != nil {
			return err
		}
	}
	return p.Remove(path)
}

// SyncDir stores the entries of a directory, but not its own name. After a failure they stay pending.
func (p *Process) SyncDir(path string) error {
	dir, err := p.find("sync", path)
	if err != nil {
		return err
	}
	if !dir.isDir() {
		return pathError("sync", path, syscall.ENOTDIR)
	}
	return p.sync(path, dir)
}

// SyncTree syncs one inode after the other, and stops at the first error.
func (p *Process) SyncTree(path string) error {
	node, err := p.find("sync", path)
	if err != nil {
		return err
	}
	if err := p.sync(path, node); err != nil {
		return err
	}

	for _, name := range slices.Sorted(maps.Keys(node.entries)) {
		if err := p.SyncTree(path + "/" + name); err != nil {
			return err
		}
	}
	return nil
}

func (p *Process) sync(path string, node *inode) error {
	if err := p.step("sync", path); err != nil {
		return err
	}
	if p.fails("FileSyncFails", p.Faults.SyncFails) {
		if !node.isDir() {
			node.failSync(p.disk.drawSurvival())
		}
		return pathError("sync", path, syscall.EIO)
	}

	if node.isDir() {
		p.disk.syncDir(node)
	} else {
		node.store(keepAll)
	}
	return nil
}
