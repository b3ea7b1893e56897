package sim

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// judgeMemory checks that a guest's boot memory stays reserved on its host while it runs, regardless
// of its balloon.
type judgeMemory struct{}

const accounted = "what runs is accounted"

func (j *judgeMemory) subscribe(w *env) {
	onEntry(w, j.onEntry)
	on(w, func(e GuestStarted) { j.onGuestStart(w, e.Guest) })
}

func (j *judgeMemory) onGuestStart(w *env, g *guest) {
	n := &w.newest
	if n.vms != nil && !n.meta.GetUnsettled() && n.vmByUID(g.instance.UID) != nil { // after a restore, the host may have a newer spec than the backup
		j.checkGuest(w, g, n.vmByUID(g.instance.UID))
	}
}

// onEntry checks the guests of VMs whose reservation has changed.
func (j *judgeMemory) onEntry(w *env, n *newest) {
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

func (j *judgeMemory) checkGuest(w *env, g *guest, vm *logv1.VM) {
	for _, p := range []*logv1.Placement{vm.Placement, vm.GetMigration().GetOther()} {
		if p.GetNodeId() != g.m.id || p.Incarnation.GetIndex() != g.instance.Index || p.Incarnation.GetGeneration() != g.instance.Generation {
			continue
		}
		w.checks["memory"]++
		if g.bootMiB > p.MemoryMib {
			w.failRun(accounted, "%s: %s was started with %d MiB, and %d are accounted to %s", g.m.Name, g.instance, g.bootMiB, p.MemoryMib, vm.Name)
		}
	}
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
