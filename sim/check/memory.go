package check

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
)

// memoryChecker checks that a guest's boot memory stays reserved on its host while it runs, regardless
// of its balloon. A machine never runs out of memory, and restarts only the guest that is furthest above its reservation.
type memoryChecker struct{}

const (
	accounted        = "what runs is accounted"
	reservationHolds = "a reservation holds"
)

func (ck *memoryChecker) subscribe(w *env) {
	w.onEntry(ck.onEntry)
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
	on(w, func(e world.GuestDisplaced) { ck.checkVictim(w, e.Guest) })
	on(w, func(e world.MemoryUsed) { ck.checkMachine(w, e.Machine) })
}

// checkMachine checks that the guests leave memory for the daemon and the shims.
func (ck *memoryChecker) checkMachine(w *env, m *world.Machine) {
	const systemMiB = 256
	if m.UsedMiB()+systemMiB > m.MemoryMiB() {
		w.FailRun(reservationHolds, "the guests of %s use %d of its %d MiB", m.Name, m.UsedMiB(), m.MemoryMiB())
	}

	// Only reservations, each with a hypervisor, may take what other programs need (docs/spec/memory.md).
	const hypervisorMiB = 128
	var promisedMiB uint64
	for _, guest := range m.Guests {
		promisedMiB += fit.SizeOf(guest.Dir.SizedBy).ReservedMiB + hypervisorMiB
	}
	isFull := m.UsedMiB()+m.OthersMiB >= m.MemoryMiB()
	if isFull && m.HasMemoryController() && m.UsedMiB() > promisedMiB {
		w.FailRun(reservationHolds, "%s is full: its guests have grown to %d MiB beside %d of other programs", m.Name, m.UsedMiB(), m.OthersMiB)
	}
}

func (ck *memoryChecker) checkVictim(w *env, victim *world.Guest) {
	excessMiB := func(g *world.Guest) int { return int(g.UsedMiB) - int(fit.SizeOf(g.Dir.SizedBy).ReservedMiB) }
	if excessMiB(victim) <= 0 {
		w.FailRun(reservationHolds, "%s is ended with %d MiB, which is within its reservation", victim.Instance, victim.UsedMiB)
	}

	precisionMiB := int(victim.Machine.MemoryMiB()/1000) + 1 // docs/spec/memory.md
	for _, other := range victim.Machine.Guests {
		// Only the hypervisor of such a guest can be above the reservation, and it has an allowance.
		if size := fit.SizeOf(other.Dir.SizedBy); size.ReservedMiB == size.FullMiB {
			continue
		}
		leadMiB := excessMiB(other) - excessMiB(victim)
		if leadMiB > 0 && !w.Excuses(exemption.CloseMemoryScores, leadMiB <= precisionMiB) {
			w.FailRun(reservationHolds, "%s is ended %d MiB above its reservation, and %s runs %d MiB above its own",
				victim.Instance, excessMiB(victim), other.Instance, excessMiB(other))
		}
	}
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
		if vocab.ReasonOf(change.New.GetStatus()) == vocab.Displaced && change.New.FinishedRun > change.Old.GetFinishedRun() {
			w.FailRun(reservationHolds, "%s is not restarted after its host has run short", change.New.Name)
		}
		if change.New == nil || fit.Accounted(change.Old.GetPlacement()) == fit.Accounted(change.New.Placement) {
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
		if started := fit.SizeOf(guest.Dir.SizedBy); !fit.Accounted(placement).Covers(started) {
			w.FailRun(accounted, "%s: %s was started with %+v, and %+v is accounted to %s",
				guest.Machine.Name, guest.Instance, started, fit.Accounted(placement), vm.Name)
		}
	}
}

// balloonMismatch describes how a guest's memory differs from its spec or status, or returns "".
func (w *env) balloonMismatch(vm *logv1.VM, guest *world.Guest) string {
	status := vm.GetStatus()
	if !guest.Dir.Balloon || vm.Paused {
		return ""
	}

	if status.BootedMemoryMib != guest.BootMiB || status.MemoryMib != guest.MemoryMiB {
		return fmt.Sprintf("is said to have %d of %d MiB, and has %d of %d",
			status.MemoryMib, status.BootedMemoryMib, guest.MemoryMiB, guest.BootMiB)
	}

	want := min(vm.Spec.MemoryMiB(), guest.BootMiB)
	if guest.MemoryMiB != want && !w.Excuses(exemption.NoBalloonDriver, guest.Greedy) {
		return fmt.Sprintf("has %d MiB, and should have %d", guest.MemoryMiB, want)
	}
	return ""
}
