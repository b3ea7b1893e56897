package world

import (
	"fmt"

	"github.com/blixard/blixard/vmm"
)

// VMs that boot an image have a memory balloon. A guest without a driver releases nothing (Greedy).
// A guest can regain released memory, but never has more than at its boot. The balloon keeps its
// size across migrations and snapshots.

// recordBootMemory records the memory that an instance starts with.
func (d *Dir) recordBootMemory(a vmm.Action) {
	spec := a.Assignment.GetSpec()
	d.SizedBy = spec
	d.bootMiB = spec.MemoryMiB()
	d.Balloon = spec.GetBoot() != nil
	d.memoryMiB = d.bootMiB

	// Loaded memory brings its own balloon, whose size the host has not measured yet.
	if a.Verb == vmm.Receive || a.Restore.GetMemory() {
		d.memoryMiB = 0
	}
}

// balloonVM asks a guest to shrink or grow to the memory of its spec.
func (d *Daemon) balloonVM(a vmm.Action, dir *Dir) {
	m := d.Machine
	guest := dir.liveGuest(a.Instance)
	if guest == nil {
		d.finishAction(a.Instance.UID, a.ID, "")
		return
	}
	if dir.BelongsElsewhere() || guest.Outgoing != nil {
		d.finishAction(a.Instance.UID, a.ID, "the VM is not here")
		return
	}
	if d.apiHangs(a) {
		return
	}

	wantedMiB := min(a.Assignment.GetSpec().MemoryMiB(), guest.BootMiB)
	if !guest.Greedy && !guest.Paused {
		guest.MemoryMiB = wantedMiB
	}

	m.w.TraceText(m, fmt.Sprintf("VM %s has %d of %d MiB", a.Instance, guest.MemoryMiB, guest.BootMiB))
	m.w.CountEvent("Balloon")
	dir.memoryMiB = guest.MemoryMiB
	m.NotifyChange(dir)

	if guest.MemoryMiB != wantedMiB {
		d.finishAction(a.Instance.UID, a.ID, "the guest does not give it")
		return
	}
	d.finishAction(a.Instance.UID, a.ID, m.maybeLoseReply())
}
