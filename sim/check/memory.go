package check

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// memoryChecker checks that a guest's boot memory stays reserved on its host while it runs, regardless
// of its balloon.
type memoryChecker struct{}

const accounted = "what runs is accounted"

func (ck *memoryChecker) subscribe(w *env) {
	w.onEntry(ck.onEntry)
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
}

func (ck *memoryChecker) onGuestStart(w *env, g *world.Guest) {
	n := &w.Newest
	if n.VMs != nil && n.VMByUID(g.Instance.UID) != nil {
		ck.checkGuest(w, g, n.VMByUID(g.Instance.UID))
	}
}

// onEntry checks the guests of VMs whose reservation has changed.
func (ck *memoryChecker) onEntry(w *env, n *newest.State) {
	for _, c := range n.ChangedVMs {
		if c.New == nil || c.Old.GetPlacement().GetMemoryMib() == c.New.Placement.GetMemoryMib() {
			continue
		}
		w.EachGuest(func(g *world.Guest) {
			if g.Instance.UID == c.New.Uid {
				ck.checkGuest(w, g, c.New)
			}
		})
	}
}

func (ck *memoryChecker) checkGuest(w *env, g *world.Guest, vm *logv1.VM) {
	for _, p := range []*logv1.Placement{vm.Placement, vm.GetMigration().GetOther()} {
		if p.GetNodeId() != g.Machine.ID || p.Incarnation.GetIndex() != g.Instance.Index || p.Incarnation.GetGeneration() != g.Instance.Generation {
			continue
		}
		w.checks["memory"]++
		if g.BootMiB > p.MemoryMib {
			w.FailRun(accounted, "%s: %s was started with %d MiB, and %d are accounted to %s", g.Machine.Name, g.Instance, g.BootMiB, p.MemoryMib, vm.Name)
		}
	}
}

// balloonMismatch describes how a guest's memory differs from its spec or status, or returns "".
func balloonMismatch(vm *logv1.VM, g *world.Guest) string {
	st := vm.GetStatus()
	if !g.Dir.Balloon || vm.Paused {
		return ""
	}
	if st.BootedMemoryMib != g.BootMiB || st.MemoryMib != g.MemoryMiB {
		return fmt.Sprintf("is said to have %d of %d MiB, and has %d of %d", st.MemoryMib, st.BootedMemoryMib, g.MemoryMiB, g.BootMiB)
	}
	if want := min(vm.Spec.MemoryMiB(), g.BootMiB); !g.Greedy && g.MemoryMiB != want {
		return fmt.Sprintf("has %d MiB, and should have %d", g.MemoryMiB, want)
	}
	return ""
}
