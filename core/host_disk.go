package core

import (
	"slices"

	"github.com/blixard/blixard/core/record"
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
	s := &h.stalls
	isHung := s.hangsSince != 0 && h.now.Boot-s.hangsSince >= hangDelay

	var fullVolumes []string
	// any order: sorted below
	for _, u := range h.units {
		fullVolumes = append(fullVolumes, u.FullVolumes()...)
	}
	slices.Sort(fullVolumes)

	if s.listed == nil || (isHung == s.isHung && slices.Equal(fullVolumes, s.fullVolumes)) {
		return
	}
	s.isHung = isHung
	s.fullVolumes = fullVolumes
	h.renewInventory()
}

// renewInventory makes the runner's list, with the present faults, the next report about the volumes.
func (h *host) renewInventory() {
	h.sequence++
	h.volumes = logv1.Clone(h.stalls.listed)
	h.volumes.Sequence = h.sequence

	for _, r := range h.volumes.Volumes {
		if r.Absent || r.Fault != logv1.FileFault_FILE_FAULT_UNSPECIFIED {
			continue
		}

		switch {
		case h.stalls.isHung:
			r.Fault = logv1.FileFault_FILE_FAULT_HUNG
			r.Error = "the disk of its host does not respond"
		case slices.Contains(h.stalls.fullVolumes, r.Uid):
			r.Fault = logv1.FileFault_FILE_FAULT_FULL
			r.Error = "the disk of its host is full or nearly full"
		}
	}
}

// killTime returns the cluster's kill time on the fastest clock that any setting allows.
func (h *host) killTime() int64 {
	const million = 1_000_000
	ms := int64(record.MaxKillMs)
	if h.settings != nil {
		ms = int64(h.settings.KillMs)
	}
	return ms * milli / million * (million + record.MaxDriftPpm)
}
