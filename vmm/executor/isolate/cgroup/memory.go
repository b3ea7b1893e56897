package cgroup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/procfile"
)

// LimitMemory sets the memory that all VMs may use together. It requires the controller memory.
func (t *Tree) LimitMemory(bytes uint64) error {
	// With swap space, a host that runs short would be slow for all VMs, and end none. Not each kernel has the file.
	_ = writeControl(t.vms(), "memory.swap.max", "0")
	return writeControl(t.vms(), "memory.max", formatLimit(bytes))
}

// MemoryBytes returns the memory of a VM that its host can't drop. The result is 0
// without the controller memory.
func (t *Tree) MemoryBytes(uid string) uint64 {
	return residentBytes(t.vmDir(uid))
}

// ResidentBytes is like MemoryBytes for all VMs together.
func (t *Tree) ResidentBytes() uint64 { return residentBytes(t.vms()) }

// ReservedBytes returns Limits.ReservedBytes of a VM's newest attempt.
func (t *Tree) ReservedBytes(uid string) uint64 { return readNumber(t.vmDir(uid), "memory.min") }

func residentBytes(dir string) uint64 {
	stat := procfile.ReadTable(filepath.Join(dir, "memory.stat"))
	return stat.Number("anon") + stat.Number("shmem")
}

// readNumber returns the value of a control file, or 0 if it can't be read.
func readNumber(dir, file string) uint64 {
	content, _ := os.ReadFile(filepath.Join(dir, file))
	number, _ := strconv.ParseUint(strings.TrimSpace(string(content)), 10, 64)
	return number
}

// SetOOMScoreAdj sets oom_score_adj for the present processes of a VM. Their later children inherit the value.
func (t *Tree) SetOOMScoreAdj(uid string, adj int) error {
	return filepath.WalkDir(t.vmDir(uid), func(dir string, entry fs.DirEntry, walkErr error) error {
		if walkErr != nil || !entry.IsDir() {
			return ignoreEnded(walkErr)
		}

		var errs []error
		for _, pid := range readFields(filepath.Join(dir, "cgroup.procs")) {
			errs = append(errs, ignoreEnded(writeControl("/proc/"+pid, "oom_score_adj", strconv.Itoa(adj))))
		}
		return errors.Join(errs...)
	})
}

// ignoreEnded returns err, unless its cause is that a process or a cgroup no longer exists.
func ignoreEnded(err error) error {
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ESRCH) {
		return nil
	}
	return err
}

// WasOOMKilled reports whether the OOM killer has ended a process of the VM's newest attempt.
func (t *Tree) WasOOMKilled(uid string) bool { return t.hasMemoryEvent(uid, "oom_kill") }

// HasExceededLimit reports whether the VM's newest attempt has needed more than its own Limits.MemoryBytes.
func (t *Tree) HasExceededLimit(uid string) bool { return t.hasMemoryEvent(uid, "oom") }

func (t *Tree) hasMemoryEvent(uid, name string) bool {
	return procfile.ReadTable(filepath.Join(t.vmDir(uid), "memory.events")).Number(name) > 0
}
