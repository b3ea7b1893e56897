package fault

import (
	"time"

	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

// target is a world with the operators that some faults need.
type target struct {
	*world.World
	clients *client.Pool
	// killTimeInDoubt is set if the kill time may still fall, by a request without an answer.
	killTimeInDoubt bool
	traps           []*trap
}

// undoAfter undoes a fault after a while, or when the world is healed.
func (w *target) undoAfter(f Fault, d time.Duration, undo func()) {
	w.BeginFault(String(f), d, undo)
}

// reserve keeps other tasks away from a machine, until its operator's EndTask. It returns false if the operator is busy.
func (w *target) reserve(m *world.Machine) bool {
	return w.clients.Operator(m).StartTask(func() {})
}

// idleHost returns the n-th idle host-only member, or nil.
func (w *target) idleHost(n world.Number) *world.Machine {
	return w.nthMachine(n, func(m *world.Machine) bool { return !m.Server && m.IsMember && isIdle(m) })
}

// idleSpare returns the n-th idle host-only machine outside the cluster, or nil.
func (w *target) idleSpare(n world.Number) *world.Machine {
	return w.nthMachine(n, func(m *world.Machine) bool { return !m.Server && !m.IsMember && isIdle(m) })
}

// isIdle reports whether a machine has an intact disk, and an operator without a task.
func isIdle(m *world.Machine) bool { return !m.Disk.Corrupt && !m.Busy }

// nthMachine returns the n-th of the eligible machines, modulo their number, or nil.
func (w *target) nthMachine(n world.Number, isEligible func(*world.Machine) bool) *world.Machine {
	var eligible []*world.Machine
	for _, m := range w.Machines {
		if isEligible(m) {
			eligible = append(eligible, m)
		}
	}

	if len(eligible) == 0 {
		return nil
	}
	return eligible[int(n)%len(eligible)]
}

// killDaemon kills the daemon of a machine. The peers see their connections close.
func killDaemon(m *world.Machine) {
	const hangUp = true
	m.StopDaemon(hangUp)
}
