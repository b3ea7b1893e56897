package strictfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// Faults describes what happens to a process. The zero value has no faults.
type Faults struct {
	// KillAt is the number of the change or sync before which the process is killed, from 1.
	KillAt int
	// KillAfterError is the probability that the process is killed before it can react to an error.
	KillAfterError float64
	// Full is the probability of ENOSPC for an operation that may need space. A write then stores only its first sectors.
	Full float64
	// SyncFails and ReadFails are the probabilities of EIO.
	SyncFails, ReadFails float64
	// HasNoHoles makes PunchHole return EOPNOTSUPP.
	HasNoHoles bool
}

// ErrKilled is the result of each change and sync of a killed process. Its code runs on to its end, without an effect.
var ErrKilled = errors.New("the process was killed")

// Process is the access of one process to a Disk. It implements vfs.FS, and is not safe for concurrent use.
type Process struct {
	// IsKilled may also be set by the caller.
	IsKilled bool
	// Errors names the faults that have made operations fail: FileFull, FileSyncFails and FileReadFails.
	Errors []string

	disk   *Disk
	faults Faults
	trace  func(line string)
	steps  int
}

// Start returns a new process. trace gets a line for each change, sync and fault.
func (d *Disk) Start(faults Faults, trace func(line string)) *Process {
	return &Process{disk: d, faults: faults, trace: trace}
}

// step begins a change or a sync, unless the process is killed.
func (p *Process) step(operation, path string) error {
	if p.IsKilled {
		return ErrKilled
	}

	p.steps++
	if p.steps == p.faults.KillAt {
		p.IsKilled = true
		p.trace("killed before: " + operation + " " + path)
		return ErrKilled
	}
	p.trace(operation + " " + path)
	return nil
}

// fails reports whether a fault strikes the present operation.
func (p *Process) fails(fault string, probability float64) bool {
	if p.IsKilled || !chance.Occurs(p.disk.random, probability) {
		return false
	}
	p.Errors = append(p.Errors, fault)
	p.trace(fault)

	if chance.Occurs(p.disk.random, p.faults.KillAfterError) {
		p.IsKilled = true
		p.trace("killed")
	}
	return true
}

func (p *Process) isFull() bool    { return p.fails("FileFull", p.faults.Full) }
func (p *Process) syncFails() bool { return p.fails("FileSyncFails", p.faults.SyncFails) }

// addName gives a file or a directory a name that must not exist.
func (p *Process) addName(operation, path string, node *inode) error {
	if err := p.step(operation, path); err != nil {
		return err
	}
	if err := p.Find(filepath.Dir(path)); err != nil {
		return err
	}
	if p.Find(path) == nil {
		return syscall.EEXIST
	}
	if p.isFull() {
		return syscall.ENOSPC
	}

	p.disk.changeDir(filepath.Dir(path), names{path: node})
	return nil
}

// Find returns ENOENT unless a path exists.
func (p *Process) Find(path string) error {
	if p.disk.names[path] == nil {
		return &fs.PathError{Op: "find", Path: path, Err: syscall.ENOENT}
	}
	return nil
}

// Glob returns the paths that match a pattern.
func (p *Process) Glob(pattern string) []string {
	return slices.DeleteFunc(p.disk.names.sorted(), func(path string) bool {
		matches, _ := filepath.Match(pattern, path) // an invalid pattern matches nothing
		return !matches
	})
}

// Open supports the flags O_CREATE, O_EXCL and O_TRUNC, and ignores the others.
func (p *Process) Open(path string, flags int) (vfs.File, error) {
	mustBeNew := flags&os.O_EXCL != 0 || p.Find(path) != nil
	if flags&os.O_CREATE != 0 && mustBeNew {
		if err := p.addName("create", path, &inode{}); err != nil {
			return nil, err
		}
	}
	if err := p.Find(path); err != nil {
		return nil, err
	}

	f := &file{process: p, path: path, node: p.disk.names[path]}
	if flags&os.O_TRUNC != 0 {
		return f, f.Truncate(0)
	}
	return f, nil
}

// Create returns a file with a temporary name, as on a file system without O_TMPFILE.
func (p *Process) Create(path string, _ fs.FileMode) (durable.Draft, error) {
	name := fmt.Sprintf("%s%x", durable.TempPrefix, p.disk.random.Uint64())
	f := &file{process: p, path: filepath.Join(filepath.Dir(path), name), node: &inode{}}
	return draft{f}, p.addName("create", f.path, f.node)
}

// Mkdir creates a directory, unless it exists.
func (p *Process) Mkdir(path string) error {
	if p.Find(path) == nil {
		return nil
	}
	return p.addName("mkdir", path, &inode{})
}

// Link gives a file another name.
func (p *Process) Link(from, to string) error {
	if err := p.Find(from); err != nil {
		return err
	}
	return p.addName("link", to, p.disk.names[from])
}

// Rename supports only files, and only within their directory.
func (p *Process) Rename(from, to string) error {
	if filepath.Dir(from) != filepath.Dir(to) {
		return syscall.EXDEV
	}
	if err := p.Find(from); err != nil {
		return err
	}
	if err := p.step("rename to", to); err != nil {
		return err
	}
	p.disk.changeDir(filepath.Dir(to), names{from: nil, to: p.disk.names[from]})
	return nil
}

// Remove removes the name of a file.
func (p *Process) Remove(path string) error {
	if err := p.Find(path); err != nil {
		return err
	}
	if err := p.step("remove", path); err != nil {
		return err
	}
	p.disk.changeDir(filepath.Dir(path), names{path: nil})
	return nil
}

// SyncDir stores the entries of a directory, but not its own name. After a failure they stay pending.
func (p *Process) SyncDir(path string) error {
	if err := p.step("sync", path); err != nil {
		return err
	}
	if p.syncFails() {
		return syscall.EIO
	}
	p.disk.syncDir(path)
	return nil
}
