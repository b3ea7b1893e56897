package core

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The runner can't list its volumes while their disk hangs, and it does not know that a paused guest waits for one
// of them. So the host adds these two faults to the runner's newest inventory.

// hangDelay is the time from HostFacts.disk_hangs to the fault of the volumes, which can begin a failover. When the disks
// of several hosts hang together, the cluster learns of all of them in this time, and moves no VM between them.
const hangDelay = 15 * second

// stalls records whether the disk of the host hangs or is full.
type stalls struct {
	listed     *logv1.VolumeInventory // by the runner
	hangsSince int64                  // when the facts have shown it; 0: the disk responds

	// The faults that host.volumes has.
	isHung      bool
	fullVolumes []string
}

// noteHang follows new facts.
func (h *host) noteHang() {
	if !h.facts.DiskHangs {
		h.stalls.hangsSince = 0
	} else if h.stalls.hangsSince == 0 {
		h.stalls.hangsSince = h.now.Boot
	}
}

// updateStalls renews the inventory if its faults have changed.
func (h *host) updateStalls() {
	reported := &h.stalls
	isHung := reported.hangsSince != 0 && h.now.Boot-reported.hangsSince >= hangDelay

	var fullVolumes []string
	// any order: sorted below
	for _, unit := range h.units {
		fullVolumes = append(fullVolumes, unit.FullVolumes()...)
	}
	slices.Sort(fullVolumes)

	if reported.listed == nil {
		return
	}
	if isHung == reported.isHung && slices.Equal(fullVolumes, reported.fullVolumes) {
		return
	}

	reported.isHung = isHung
	reported.fullVolumes = fullVolumes
	h.renewInventory()
}

// renewInventory makes the runner's list, with the present faults, the next report about the volumes.
func (h *host) renewInventory() {
	h.sequence++
	h.volumes = logv1.Clone(h.stalls.listed)
	h.volumes.Sequence = h.sequence

	for _, volume := range h.volumes.Volumes {
		if volume.Absent || volume.Fault != logv1.FileFault_FILE_FAULT_UNSPECIFIED {
			continue
		}

		switch {
		case h.stalls.isHung:
			volume.Fault = logv1.FileFault_FILE_FAULT_HUNG
			volume.Error = "the disk of its host does not respond"
		case slices.Contains(h.stalls.fullVolumes, volume.Uid):
			volume.Fault = logv1.FileFault_FILE_FAULT_FULL
			volume.Error = "the disk of its host is full or nearly full"
		}
	}
}
