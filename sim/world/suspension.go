package world

import (
	"fmt"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// This file simulates the freezer of a VM's cgroup. A suspended guest keeps its memory and its files, and executes nothing.
// Its hypervisor, its block servers and its virtiofsd are in the same cgroup. SIGKILL still ends them.
//
// Possible faults:
//   - The write to the freezer fails (FreezeFails, ThawFails).
//   - The guest executes for up to the kill time after that write has returned (SlowFreeze).
//   - The shim stalls between its decision and each freeze, thaw or change of the timer (ShimStalls).

// guestFreezer is the freezer of a guest's cgroup.
type guestFreezer struct {
	IsFreezeRequested     bool      // from the write that freezes the guest until the write that thaws it
	FrozenIn              shim.Host // the epoch of the shim's lease at the last write that froze the guest
	Suspended             bool      // the freeze has taken effect
	Suspensions           int       // how often that has happened
	SuspendedAt, ThawedAt int64     // the latest such times, in real time
	freezes               uint64    // counts the writes, so that a thaw cancels a slow freeze
	held                  []queued  // the guest's events that were due during the suspension
}

// Executes reports whether a guest may run code now.
func (g *Guest) Executes() bool { return g.MayRunCode() && !g.Suspended }

// WasSuspendedSince reports whether a guest was suspended at or after a time.
func (g *Guest) WasSuspendedSince(since int64) bool {
	return g.Suspended || (g.Suspensions > 0 && g.ThawedAt >= since)
}

// CanFreeze reports whether the machine gives each VM a cgroup with a freezer. Such a cgroup also holds the VM's forks.
func (m *Machine) CanFreeze() bool {
	every := m.w.Config.WithoutFreezer
	lacksFreezer := every > 0 && m.softwareIndex()%every == 0
	return m.HoldsForks() && !lacksFreezer
}

func (m *Machine) freezesWhy() string {
	if m.CanFreeze() {
		return ""
	}
	return "the daemon has no cgroup of its own"
}

// setFreezer completes a start request with the VM's cgroup, and with the action at the end of its lease.
func (m *Machine) setFreezer(start *shim.Start, spec *blixardv1.VMSpec) {
	if m.CanFreeze() {
		start.Cgroup = "/sys/fs/cgroup/blixard/" + start.Instance.UID
		start.Suspends = spec.GetOnLeaseEnd() != blixardv1.OnLeaseEnd_ON_LEASE_END_KILL
	}
}

// mayStallBefore reports whether the time between a shim's decision and this output matters for a suspension.
func (s *Shim) mayStallBefore(out shim.Output) bool {
	if out.Kind == shim.Arm {
		return s.Logic.Phase == shim.Suspended || s.Logic.Phase == shim.Freezing
	}
	return out.Kind == shim.Freeze || out.Kind == shim.Thaw
}

// scheduleOutputs lets time pass before the shim executes its remaining outputs.
func (s *Shim) scheduleOutputs() {
	m := s.Machine
	after := chance.Uniform(m.Rand, 10*time.Microsecond, time.Millisecond)
	if stall, ok := m.w.DrawFailpoint("ShimStalls", m.Place(), m.w.Rates.ShimStalls, 10*time.Millisecond, 8*time.Second); ok {
		after = int64(stall)
	}

	s.Busy = true
	s.scheduleAt(m.w.Now+after, queued{kind: evShim})
}

// freezeGuest executes the output Freeze.
func (s *Shim) freezeGuest() {
	m := s.Machine
	w := m.w
	if _, fails := w.DrawFailpoint("FreezeFails", m.Place(), w.Rates.FreezerFails, 0, 0); fails {
		s.queueInput(shim.Input{Kind: shim.Frozen, Err: "too many open files"})
		return
	}
	s.queueInput(shim.Input{Kind: shim.Frozen})

	guest := s.Dir.Guest
	if guest == nil || guest.IsFreezeRequested {
		return
	}
	guest.IsFreezeRequested = true
	guest.FrozenIn = s.Logic.Host
	guest.freezes++

	delay, isSlow := w.DrawFailpoint("SlowFreeze", m.Place(), w.Rates.SlowKill, 0, w.SlowestKill)
	if !isSlow {
		guest.suspend()
		return
	}

	number := guest.freezes
	m.RunLater(int64(min(delay, w.SlowestKill)), func() {
		if guest.Dir.Guest == guest && guest.freezes == number {
			guest.suspend()
		}
	})
}

func (g *Guest) suspend() {
	w := g.Machine.w
	g.flushDisks() // these are its last writes, unless it continues
	g.Suspended = true
	g.Suspensions++
	g.SuspendedAt = w.Now

	w.TraceText(g.Machine, fmt.Sprintf("VM %s is suspended", g.Instance))
	w.CountEvent("GuestSuspended")
	Emit(w, GuestSuspended{g})
	g.Machine.followCopies()
}

// thawGuest executes the output Thaw.
func (s *Shim) thawGuest() {
	m := s.Machine
	w := m.w
	if _, fails := w.DrawFailpoint("ThawFails", m.Place(), w.Rates.FreezerFails, 0, 0); fails {
		s.queueInput(shim.Input{Kind: shim.Thawed, Err: "too many open files"})
		return
	}
	s.queueInput(shim.Input{Kind: shim.Thawed})

	guest := s.Dir.Guest
	if guest == nil {
		return
	}
	guest.IsFreezeRequested = false
	guest.freezes++

	// A process with a pending SIGKILL does not return to its code.
	if guest.Suspended && !guest.Dying {
		guest.endSuspension()
	}
}

func (g *Guest) endSuspension() {
	w := g.Machine.w
	g.Suspended = false
	g.ThawedAt = w.Now
	for _, e := range g.held {
		e.at += g.ThawedAt - g.SuspendedAt
		w.push(e)
	}
	g.held = nil

	w.TraceText(g.Machine, fmt.Sprintf("VM %s continues after its suspension", g.Instance))
	w.CountEvent("GuestThawed")
	Emit(w, GuestThawed{g})
	g.Machine.followCopies()
}

const (
	// frozenPoll is how often an operation that waits for a frozen hypervisor looks again.
	frozenPoll = int64(250 * time.Millisecond)
	// frozenCallLimit is how long the adapter waits for the answer of a hypervisor.
	frozenCallLimit = int64(10 * time.Second)
)

// waitForThaw postpones the oldest action of a VM, or fails it after a while, if it needs a hypervisor that is frozen.
// It reports whether it has done either.
func (d *Daemon) waitForThaw(actions *actionQueue) bool {
	w := d.Machine.w
	a := actions.queue[0]
	dir, ok := d.Machine.Dirs.Get(actions.uid)
	isFrozen := ok && dir.Guest != nil && dir.Guest.Suspended
	if !isFrozen || !callsHypervisor(a.Verb) {
		return false
	}

	waitsSince := max(actions.begunAt, dir.Guest.SuspendedAt)
	if w.Now-waitsSince >= frozenCallLimit {
		d.finishAction(actions.uid, a.ID, "no answer")
		return true
	}
	d.scheduleAt(w.Now+frozenPoll, queued{kind: evAction, ref: actions})
	return true
}

// callsHypervisor reports whether an action needs an answer of the hypervisor. A Stop takes effect after the thaw.
func callsHypervisor(verb vmm.Verb) bool {
	switch verb {
	case vmm.Pause, vmm.Resume, vmm.Balloon, vmm.Snapshot, vmm.Send, vmm.CancelMigration, vmm.TakeOver:
		return true
	}
	return false
}

// Suspends reports whether the newest start request has asked for a suspension at the end of the lease.
func (d *Dir) Suspends() bool { return d.start.Suspends }
