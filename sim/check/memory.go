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
	latest := &w.Newest
	if latest.VMs != nil && latest.VMByUID(g.Instance.UID) != nil {
		ck.checkGuest(w, g, latest.VMByUID(g.Instance.UID))
	}
}

// onEntry checks the guests of VMs whose reservation has changed.
func (ck *memoryChecker) onEntry(w *env, latest *newest.State) {
	for _, change := range latest.ChangedVMs {
		if change.New == nil || change.Old.GetPlacement().GetMemoryMib() == change.New.Placement.GetMemoryMib() {
			continue
		}
		w.EachGuest(func(guest *world.Guest) {
			if guest.Instance.UID == change.New.Uid {
				ck.checkGuest(w, guest, change.New)
			}
		})
	}
}

func (ck *memoryChecker) checkGuest(w *env, guest *world.Guest, vm *logv1.VM) {
	for _, placement := range bothPlacements(vm) {
		if placement.GetNodeId() != guest.Machine.ID || !isInstanceOf(guest.Instance, placement) {
			continue
		}

		w.checks["memory"]++
		if guest.BootMiB > placement.MemoryMib {
			w.FailRun(accounted, "%s: %s was started with %d MiB, and %d are accounted to %s",
				guest.Machine.Name, guest.Instance, guest.BootMiB, placement.MemoryMib, vm.Name)
		}
	}
}

// balloonMismatch describes how a guest's memory differs from its spec or status, or returns "".
func balloonMismatch(vm *logv1.VM, guest *world.Guest) string {
	status := vm.GetStatus()
	if !guest.Dir.Balloon || vm.Paused {
		return ""
	}

	if status.BootedMemoryMib != guest.BootMiB || status.MemoryMib != guest.MemoryMiB {
		return fmt.Sprintf("is said to have %d of %d MiB, and has %d of %d",
			status.MemoryMib, status.BootedMemoryMib, guest.MemoryMiB, guest.BootMiB)
	}

	// A greedy guest does not give memory back.
	if want := min(vm.Spec.MemoryMiB(), guest.BootMiB); !guest.Greedy && guest.MemoryMiB != want {
		return fmt.Sprintf("has %d MiB, and should have %d", guest.MemoryMiB, want)
	}
	return ""
}
