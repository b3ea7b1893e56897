package executor

import (
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/procfs"

	"github.com/blixard/blixard/vmm/driver"
)

// Usage is the resource usage of a VM's hypervisor and its children. Counters begin at the start of
// the instance.
type Usage struct {
	UID string
	// CPUSeconds is user plus system time. An exited child is included once its parent has reaped it.
	CPUSeconds  float64
	MemoryBytes uint64 // as in cgroup.Tree.MemoryBytes; without that controller, the sum of the resident sizes
	// ReadBytes and WrittenBytes are the storage I/O of the processes that the daemon may inspect.
	ReadBytes, WrittenBytes uint64
	Processes               int
	// DiskRead and DiskWritten are the guest's disk I/O in bytes. Disks is set if the hypervisor
	// reported them.
	Disks                 bool
	DiskRead, DiskWritten uint64
	// Received and Sent are the guest's bytes on bridges.
	Received, Sent uint64
}

// diskStatsFunc returns the bytes that a guest has read from its disks, and written to them.
type diskStatsFunc func(context.Context) (read, written uint64, err error)

// diskStatsTimeout is short, so that one hung hypervisor does not delay the usage of all VMs.
var diskStatsTimeout = 500 * time.Millisecond

// Usage returns the usage of all running VMs, sorted by uid. Reading /proc takes a few hundred
// microseconds per VM.
func (h *Host) Usage() []Usage {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return nil
	}
	h.mu.Lock()
	vms := slices.Collect(maps.Values(h.vms))
	h.mu.Unlock()

	ctx, cancel := context.WithTimeout(h.ctx, diskStatsTimeout)
	defer cancel()
	measured := make([]*Usage, len(vms))
	var measurements sync.WaitGroup
	for i, v := range vms {
		processes, err := driver.ReadProcessTree(v.paths.Run)
		if err != nil {
			continue // the VM is not running
		}
		measurements.Go(func() { measured[i] = v.measureUsage(ctx, proc, processes) })
	}
	measurements.Wait()

	var running []Usage
	for _, usage := range measured {
		if usage != nil {
			running = append(running, *usage)
		}
	}
	slices.SortFunc(running, func(a, b Usage) int { return strings.Compare(a.UID, b.UID) })
	return running
}

// measureUsage returns the usage of a running VM, without the values that can't be read. Any goroutine may call it.
func (v *vm) measureUsage(ctx context.Context, proc procfs.FS, processes driver.ProcessTree) *Usage {
	usage := &Usage{UID: v.uid}
	usage.addProcesses(proc, processes)
	if v.h.memory != nil {
		usage.MemoryBytes = v.h.cgroups.MemoryBytes(v.uid)
	}

	v.mu.Lock()
	diskStats := v.diskStats
	v.mu.Unlock()
	if diskStats != nil && !v.suspension.isSuspended() {
		if read, written, err := diskStats(ctx); err == nil {
			usage.Disks = true
			usage.DiskRead = read
			usage.DiskWritten = written
		}
	}

	rec, _ := readRecord(v.paths.State) // nil after an error
	if rec != nil && rec.Plugs > 0 {
		usage.Received, usage.Sent = v.h.links.Traffic(v.uid, rec.Plugs)
	}
	return usage
}

// addProcesses adds the usage of all processes of a VM to u.
func (u *Usage) addProcesses(proc procfs.FS, processes driver.ProcessTree) {
	for _, pid := range processes.PIDs() {
		process, err := proc.Proc(pid)
		if err != nil {
			continue // it has just ended
		}
		stat, err := process.Stat()
		if err != nil {
			continue
		}

		reapedChildrenSeconds := float64(stat.CUTime+stat.CSTime) / userHz
		u.Processes++
		u.CPUSeconds += stat.CPUTime() + reapedChildrenSeconds
		u.MemoryBytes += uint64(stat.ResidentMemory())
		if io, err := process.IO(); err == nil {
			u.ReadBytes += io.ReadBytes
			u.WrittenBytes += io.WriteBytes
		}
	}
}

// userHz is the unit of times in /proc, the same on every Linux that Go runs on.
const userHz = 100
