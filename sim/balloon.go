package sim

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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

// balloonMismatch describes how a guest's memory differs from its spec or status, or returns "".
func balloonMismatch(vm *logv1.VM, g *guest) string {
	st := vm.GetStatus()
	if !g.dir.balloon || vm.Paused {
		return ""
	}
	if st.BootedMemoryMib != g.bootMiB || st.MemoryMib != g.memoryMiB {
		return fmt.Sprintf("is said to have %d of %d MiB, and has %d of %d", st.MemoryMib, st.BootedMemoryMib, g.memoryMiB, g.bootMiB)
	}
	if want := min(vm.Spec.MemoryMib, g.bootMiB); !g.greedy && g.memoryMiB != want {
		return fmt.Sprintf("has %d MiB, and should have %d", g.memoryMiB, want)
	}
	return ""
}

// judgeMemory checks that a guest's boot memory stays reserved on its host while it runs, regardless
// of its balloon.
type judgeMemory struct{}

const accounted = "what runs is accounted"

func (j judgeMemory) onGuestStart(w *World, g *guest) {
	n := &w.judges.newest
	if n.vms != nil && !n.meta.GetUnsettled() && n.vmByUID(g.instance.UID) != nil { // after a restore, the host may have a newer spec than the backup
		j.checkGuest(w, g, n.vmByUID(g.instance.UID))
	}
}

// onEntry checks the guests of VMs whose reservation has changed.
func (j judgeMemory) onEntry(w *World, n *newest) {
	for _, c := range n.changed {
		if c.is == nil || c.was.GetPlacement().GetMemoryMib() == c.is.Placement.GetMemoryMib() {
			continue
		}
		w.eachGuest(func(g *guest) {
			if g.instance.UID == c.is.Uid {
				j.checkGuest(w, g, c.is)
			}
		})
	}
}

func (judgeMemory) checkGuest(w *World, g *guest, vm *logv1.VM) {
	for _, p := range []*logv1.Placement{vm.Placement, vm.GetMigration().GetOther()} {
		if p.GetNodeId() != g.m.id || p.Incarnation.GetIndex() != g.instance.Index || p.Incarnation.GetGeneration() != g.instance.Generation {
			continue
		}
		w.judges.judged["memory"]++
		if g.bootMiB > p.MemoryMib {
			w.failRun(accounted, "%s: %s was started with %d MiB, and %d are accounted to %s", g.m.Name, g.instance, g.bootMiB, p.MemoryMib, vm.Name)
		}
	}
}
