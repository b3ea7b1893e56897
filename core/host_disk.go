package core

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The executor can't list its volumes while their disk hangs, and it does not know that a paused guest waits for one
// of them. So the host adds these two faults to the executor's newest inventory, and also the results of its disk tests.

// stalls records whether the disk of the host hangs or is full.
type stalls struct {
	listed *logv1.VolumeInventory // by the executor

	// What host.volumes has in addition.
	isHung      bool
	fullVolumes []string
	passedTests map[string]uint64 // see vmm.DiskTester.Passed
}

// testDisk requests the next test of the disk, if one is due.
func (h *host) testDisk() {
	if action := h.diskTester.Plan(h.now.Boot, h.planContext); action != nil {
		h.out.Actions = append(h.out.Actions, *action)
	}
}

// updateStalls renews the inventory if its faults or the results of disk tests have changed.
func (h *host) updateStalls() {
	reported := &h.stalls
	isHung := h.facts.GetDiskHangs()
	passedTests := h.diskTester.Passed(h.now.Boot)

	var fullVolumes []string
	// any order: sorted below
	for _, unit := range h.units {
		fullVolumes = append(fullVolumes, unit.FullVolumes()...)
	}
	slices.Sort(fullVolumes)

	if reported.listed == nil {
		return
	}
	if isHung == reported.isHung && slices.Equal(fullVolumes, reported.fullVolumes) && maps.Equal(passedTests, reported.passedTests) {
		return
	}

	reported.isHung = isHung
	reported.fullVolumes = fullVolumes
	reported.passedTests = passedTests
	h.renewInventory()
}

// renewInventory makes the executor's list, with the present faults, the next report about the volumes.
func (h *host) renewInventory() {
	h.sequence++
	h.volumes = proto.CloneOf(h.stalls.listed)
	h.volumes.Sequence = h.sequence

	for _, volume := range h.volumes.Volumes {
		volume.PassedDiskTest = h.stalls.passedTests[volume.Uid]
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
