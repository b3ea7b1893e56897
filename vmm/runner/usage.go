package runner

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
	MemoryBytes uint64 // resident; shared pages are counted in each process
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

// diskStatsTimeout is short, so that one hung hypervisor does not delay the usage of all VMs.
var diskStatsTimeout = 500 * time.Millisecond

// Usage returns the usage of all running VMs, sorted by uid. Reading /proc takes a few hundred
// microseconds per VM.
func (h *Host) Usage() (all []Usage) {
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return nil
	}
	h.mu.Lock()
	vms := slices.Collect(maps.Values(h.vms))
	h.mu.Unlock()
	ctx, cancel := context.WithTimeout(h.ctx, diskStatsTimeout)
	defer cancel()
	found := make([]*Usage, len(vms))
	var wait sync.WaitGroup
	for i, v := range vms {
		f, err := driver.ReadProcessTree(v.paths.Run)
		if err != nil {
			continue // the VM is not running
		}
		found[i] = &Usage{UID: v.uid}
		wait.Go(func() {
			found[i].addProcesses(fs, f)
			v.mu.Lock()
			disks := v.diskStats
			v.mu.Unlock()
			if disks != nil {
				if r, w, err := disks(ctx); err == nil {
					found[i].Disks = true
					found[i].DiskRead = r
					found[i].DiskWritten = w
				}
			}
			if rec, err := readRecord(v.paths.State); err == nil && rec != nil && rec.Plugs > 0 {
				found[i].Received, found[i].Sent = h.links.Traffic(v.uid, rec.Plugs)
			}
		})
	}
	wait.Wait()
	for _, u := range found {
		if u != nil {
			all = append(all, *u)
		}
	}
	slices.SortFunc(all, func(a, b Usage) int { return strings.Compare(a.UID, b.UID) })
	return all
}

// addProcesses adds the usage of all processes of a VM to u.
func (u *Usage) addProcesses(fs procfs.FS, f driver.ProcessTree) {
	for _, pid := range f.PIDs() {
		p, err := fs.Proc(pid)
		if err != nil {
			continue // it has just ended
		}
		s, err := p.Stat()
		if err != nil {
			continue
		}
		u.Processes++
		u.CPUSeconds += s.CPUTime() + float64(s.CUTime+s.CSTime)/userHz
		u.MemoryBytes += uint64(s.ResidentMemory())
		if io, err := p.IO(); err == nil {
			u.ReadBytes += io.ReadBytes
			u.WrittenBytes += io.WriteBytes
		}
	}
}

// userHz is the unit of times in /proc, the same on every Linux that Go runs on.
const userHz = 100
