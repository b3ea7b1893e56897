package sim

import (
	"fmt"

	"github.com/blixard/blixard/vmm"
)

// VMs that boot an image have a memory balloon. A guest without a driver releases nothing (Greedy).
// A guest can regain released memory, but never has more than at its boot. The balloon keeps its
// size across migrations and snapshots.

// recordBootMemory records the memory that an instance starts with.
func (d *vmDir) recordBootMemory(a vmm.Action) {
	d.bootMiB, d.balloon = a.Assignment.GetSpec().GetMemoryMib(), a.Assignment.GetSpec().GetImage() != nil
	d.memoryMiB = d.bootMiB
	if a.Verb == vmm.Receive || a.Restore.GetMemory() {
		d.memoryMiB = 0
	}
}

func (d *Daemon) balloonVM(a vmm.Action, dir *vmDir) {
	m := d.m
	if dir == nil || dir.guest == nil || dir.guest.dying || dir.guest.instance != a.Instance {
		d.finishAction(a.Instance.UID, a.ID, "")
		return
	}
	g := dir.guest
	if dir.handedOver != 0 || g.incoming != 0 || g.sending != nil {
		d.finishAction(a.Instance.UID, a.ID, "it is not here")
		return
	}
	if d.apiHangs(a) {
		return
	}
	want, err := min(a.Assignment.GetSpec().GetMemoryMib(), g.bootMiB), ""
	if !g.greedy && !g.paused {
		g.memoryMiB = want
	}
	if g.memoryMiB != want {
		err = "the guest does not give it"
	}
	m.w.traceText(m, fmt.Sprintf("VM %s has %d of %d MiB", a.Instance, g.memoryMiB, g.bootMiB))
	m.w.countEvent("Balloon")
	dir.memoryMiB = g.memoryMiB
	m.notifyChange(dir)
	if err == "" {
		err = m.maybeLoseReply()
	}
	d.finishAction(a.Instance.UID, a.ID, err)
}
