package qemu

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// sparseFile in Dir.Run lists the paths of the writable layer and the writable volumes, separated by zero bytes.
const sparseFile = "sparse"

// listSparseDisks writes sparseFile, so that the monitor of a later daemon finds the disks too.
func listSparseDisks(b driver.Boot) error {
	var paths []string
	for _, disk := range b.Disks {
		// The other disks of a VM have reserved their whole size.
		isLayer := b.Program && disk.Name == bootspec.WritableLayerDisk
		isOvercommitted := isLayer || !isOwnDisk(b, disk)
		if isOvercommitted && !disk.ReadOnly {
			paths = append(paths, disk.Path)
		}
	}
	if len(paths) == 0 {
		return nil
	}

	list := strings.Join(paths, "\x00")
	return durable.WriteFile(filepath.Join(b.Dir.Run, sparseFile), []byte(list), 0o600)
}

// isOwnDisk reports whether a disk belongs to the VM.
func isOwnDisk(b driver.Boot, disk storage.Disk) bool {
	for _, config := range b.Assignment.GetVolumes() {
		if config.Disk == disk.Name && config.Volume.GetOwner() != "" {
			return true
		}
	}
	return false
}

// measureSparseDisks returns how many bytes the disks of sparseFile use on the host.
func (mon *Monitor) measureSparseDisks() int64 {
	list, _ := os.ReadFile(filepath.Join(mon.dir.Run, sparseFile)) // a VM without such disks has no list

	var used int64
	for path := range strings.SplitSeq(string(list), "\x00") {
		if path != "" {
			used += hostfs.Usage(vfs.OS, path)
		}
	}
	return used
}

// guardSpace pauses a guest whose writable layer or volume grows while the disk of the host is nearly full. These
// are overcommitted, so they must not use the space that other disks and the daemon need. See
// resumeIfSpace for the reverse.
func (mon *Monitor) guardSpace(ctx context.Context, c *qmp.Client) {
	before := mon.sparseBytes
	mon.sparseBytes = mon.measureSparseDisks()
	if mon.sparseBytes <= before {
		return
	}
	shortage := storage.MeasureShortage(vfs.OS, mon.dir.State, nil)
	if shortage == nil {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	if status, err := c.Status(ctx); err != nil || status != qmp.StatusRunning {
		return
	}

	// A guest that is migrating or shutting down is about to end here.
	mon.mu.Lock()
	if mon.sending || mon.stopping {
		mon.mu.Unlock()
		return
	}
	mon.shortage = shortage
	mon.mu.Unlock()

	err := control{c}.Pause(ctx)
	mon.log.Warn("pausing a VM, because its writable layer or volume grows and the disk of the host is nearly full",
		"dir", mon.dir.State, "needed_mib", shortage.NeededMib, "err", err)
}

// isPausedByGuard reports whether guardSpace has paused the guest.
func (mon *Monitor) isPausedByGuard() bool {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	return mon.shortage != nil
}

// handleIOError records it if QEMU has paused the guest because the host's disk is full. The caller holds mon.mu.
func (mon *Monitor) handleIOError(event qmp.Event) {
	var ioError struct {
		NoSpace bool   `json:"nospace"`
		Action  string `json:"action"`
	}
	_ = json.Unmarshal(event.Data, &ioError) // an invalid event is ignored

	const actionStop = "stop"
	pausedForSpace := ioError.NoSpace && ioError.Action == actionStop
	if !pausedForSpace {
		return
	}
	if mon.diskFull { // each pending write has an event
		return
	}

	mon.diskFull = true
	trySignal(mon.stateChanged)
	mon.log.Warn("a VM is paused, because the host's disk is full; it resumes when there is free space", "dir", mon.dir.State)
}

// noteDiskFull records that the guest is paused for lack of space, and returns the state to report. A requested
// pause takes precedence, because free space does not end it.
func (mon *Monitor) noteDiskFull() driver.State {
	mon.mu.Lock()
	defer mon.mu.Unlock()

	mon.diskFull = true
	if mon.pauseRequested {
		return driver.Paused
	}
	return driver.OutOfSpace
}

// resumeIfSpace resumes a guest that was paused by a full disk, once there is space. QEMU retries
// the failed write, so no data is lost.
func (mon *Monitor) resumeIfSpace(ctx context.Context, c *qmp.Client) {
	mon.mu.Lock()
	waitsForSpace := mon.diskFull && !mon.pauseRequested
	if !waitsForSpace || !mon.hasSpace() {
		mon.mu.Unlock()
		return
	}
	mon.diskFull = false
	mon.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	_ = mon.resumeIfAllowed(ctx, c) // the next event shows the result
}

// enoughSpace is the free disk space, in bytes, that a guest needs to continue. With less,
// its next writes would pause it again at once, and each time is an event.
const enoughSpace = 16 << 20

// hasSpace reports whether the host's disk has enough space for the guest to continue. The caller holds mon.mu.
func (mon *Monitor) hasSpace() bool {
	if mon.shortage != nil {
		return storage.MeasureShortage(vfs.OS, mon.dir.State, mon.shortage) == nil
	}

	dir := mon.dir.State
	if dir == "" {
		dir = mon.dir.Run
	}
	var stat unix.Statfs_t
	if err := unix.Statfs(dir, &stat); err != nil {
		return true // QEMU pauses the guest again if the disk is still full
	}
	return stat.Bavail*uint64(stat.Bsize) >= enoughSpace
}
