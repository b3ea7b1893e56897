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
	d.SizedBy = a.Assignment.GetSpec()
	d.bootMiB = a.Assignment.GetSpec().MemoryMiB()
	d.Balloon = a.Assignment.GetSpec().GetBoot() != nil
	d.memoryMiB = d.bootMiB
	if a.Verb == vmm.Receive || a.Restore.GetMemory() {
		d.memoryMiB = 0
	}
}

func (d *Daemon) balloonVM(a vmm.Action, dir *Dir) {
	m := d.Machine
	if dir == nil || dir.Guest == nil || dir.Guest.Dying || dir.Guest.Instance != a.Instance {
		d.finishAction(a.Instance.UID, a.ID, "")
		return
	}
	g := dir.Guest
	if dir.HandedOver != 0 || g.Incoming != 0 || g.Outgoing != nil {
		d.finishAction(a.Instance.UID, a.ID, "the VM is not here")
		return
	}
	if d.apiHangs(a) {
		return
	}
	want := min(a.Assignment.GetSpec().MemoryMiB(), g.BootMiB)
	err := ""
	if !g.Greedy && !g.Paused {
		g.MemoryMiB = want
	}
	if g.MemoryMiB != want {
		err = "the guest does not give it"
	}
	m.w.TraceText(m, fmt.Sprintf("VM %s has %d of %d MiB", a.Instance, g.MemoryMiB, g.BootMiB))
	m.w.CountEvent("Balloon")
	dir.memoryMiB = g.MemoryMiB
	m.NotifyChange(dir)
	if err == "" {
		err = m.maybeLoseReply()
	}
	d.finishAction(a.Instance.UID, a.ID, err)
}
