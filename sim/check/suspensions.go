package check

import (
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// The promises about suspended instances.
const (
	UnderTimer      = "a guest executes only under its timer"
	ContinuesInTime = "a guest continues only under a lease of its epoch"
)

// suspensionsChecker checks invariant 3 of core/leases.go:
//   - A shim sets its timer no later than the deadline of a page, and turns it off only for a frozen guest or one without a lease.
//   - A suspended guest continues only under a timer, with a lease of the epoch in which it was suspended.
//   - A suspended guest never continues after its fence, or after another instance of its VM has executed.
type suspensionsChecker struct {
	suspended map[*world.Guest]*suspension
	// longFenced has the last epoch of each host that had a fence for long leases, or a confirmation that it was off, by node id.
	longFenced map[uint64]uint64
	// fencedAt has the real time at which the last active epoch of each host has ended, by node id.
	fencedAt map[uint64]int64
}

// suspension describes a guest that is suspended.
type suspension struct {
	successor string // the instance that has executed since, or ""
}

func (ck *suspensionsChecker) subscribe(w *env) {
	ck.suspended = map[*world.Guest]*suspension{}
	w.eachGeneration(func() {
		ck.longFenced = map[uint64]uint64{}
		ck.fencedAt = map[uint64]int64{}
	})
	w.onEntry(ck.onEntry)
	w.onGap(ck.onGap)
	on(w, func(e world.TimerSet) { ck.checkTimer(w, e.Shim) })
	on(w, func(e world.GuestSuspended) { ck.onSuspension(e.Guest) })
	on(w, func(e world.GuestStarted) { ck.noteExecution(w, e.Guest) })
	on(w, func(e world.GuestResumed) { ck.noteExecution(w, e.Guest) })
	on(w, func(e world.GuestThawed) {
		ck.checkContinuation(w, e.Guest)
		ck.noteExecution(w, e.Guest)
	})
}

func (ck *suspensionsChecker) onEntry(w *env, latest *newest.State) {
	for _, id := range latest.ChangedNodes {
		if hasActiveEpoch(w.before.Node(id)) && !hasActiveEpoch(latest.Nodes[id]) {
			ck.fencedAt[id] = w.Now
		}
		if host := latest.Nodes[id].GetHost(); hasLongFence(host) {
			ck.longFenced[id] = host.Epoch
		}
	}
}

// onGap assumes that the missed entries had a long fence for each epoch that is over.
func (ck *suspensionsChecker) onGap(state *cluster.State) {
	for node := range state.Nodes {
		switch host := node.Host; {
		case hasLongFence(host):
			ck.longFenced[node.Id] = host.Epoch
		case host.GetEpoch() > 0:
			ck.longFenced[node.Id] = host.Epoch - 1
		}
	}
}

func hasLongFence(host *logv1.HostState) bool {
	return isOneOf(host.GetEpochState(), logv1.EpochState_EPOCH_STATE_FENCED_LONG, logv1.EpochState_EPOCH_STATE_OFF)
}

// checkTimer checks a timer that a shim has just set or turned off.
func (ck *suspensionsChecker) checkTimer(w *env, s *world.Shim) {
	w.checks["suspensions"]++
	change := s.Logic.Change
	path := s.Logic.Path
	if change != nil && change.Rebind {
		path = change.Path
	}

	if s.Timer == 0 {
		guest := s.Dir.Guest
		if path != "" && guest != nil && !guest.IsFreezeRequested {
			w.FailRun(UnderTimer, "%s: the timer of %s is off, and the guest is not frozen", s.Machine.Name, guest.Instance)
		}
		return
	}

	if page := s.Machine.Pages[path]; page != nil && s.Timer > page.Deadline {
		w.FailRun(UnderTimer, "%s: the timer of %s is set to %d, and %s ends at %d", s.Machine.Name, s.Dir.UID, s.Timer, path, page.Deadline)
	}
}

func (ck *suspensionsChecker) onSuspension(guest *world.Guest) { ck.suspended[guest] = &suspension{} }

// noteExecution marks the suspended instances of a VM whose guest begins to execute. The two ends of a live move are one instance.
func (ck *suspensionsChecker) noteExecution(w *env, guest *world.Guest) {
	if !guest.Executes() {
		return
	}
	for _, other := range w.RunningGuests[guest.Instance.UID] {
		if earlier := ck.suspended[other]; earlier != nil {
			earlier.successor = guest.Instance.String() + " on " + guest.Machine.Name
		}
	}
}

func (ck *suspensionsChecker) checkContinuation(w *env, guest *world.Guest) {
	w.checks["suspensions"]++
	earlier := ck.suspended[guest]
	delete(ck.suspended, guest)

	m := guest.Machine
	s := guest.Dir.Shim
	page := m.Pages[s.Logic.Path]
	now := uint64(m.BootTime())
	switch {
	case s.Timer == 0:
		w.FailRun(UnderTimer, "%s: %s continues, and its timer is off", m.Name, guest.Instance)
	case page == nil || page.Deadline <= now:
		w.FailRun(ContinuesInTime, "%s: %s continues at %d, and its lease has ended: %+v", m.Name, guest.Instance, now, page)
	case page.Host != guest.FrozenIn:
		w.FailRun(ContinuesInTime, "%s: %s was suspended in %+v, and continues in %+v", m.Name, guest.Instance, guest.FrozenIn, page.Host)
	case w.isFencedWithLease(guest, guest.FrozenIn):
		w.FailRun(ContinuesInTime, "%s: %s continues after the fence of epoch %d", m.Name, guest.Instance, guest.FrozenIn.Epoch)
	case earlier.successor != "":
		w.FailRun("never two instances", "%s: %s continues after %s has executed", m.Name, guest.Instance, earlier.successor)
	}
}

// isFencedWithLease reports whether the newest state has the fence that waits for the lease of a guest.
func (w *env) isFencedWithLease(guest *world.Guest, of shim.Host) bool {
	host := w.Newest.Nodes[guest.Machine.ID].GetHost()
	if host == nil || of.Generation != w.Generation {
		return false
	}

	// The leader ends an epoch by its first fence, and a long lease may outlast that.
	hasShortLease := guest.Dir.LooserLease().Class == logv1.LeaseClass_LEASE_CLASS_SHORT
	if hasShortLease {
		return hasEpochEnded(host, of.Epoch)
	}
	return host.Epoch == of.Epoch && host.EpochState == logv1.EpochState_EPOCH_STATE_FENCED_LONG
}

func hasEpochEnded(host *logv1.HostState, epoch uint64) bool {
	return host.GetEpoch() != epoch || host.GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE
}

// isSuspendedForGood reports whether a guest is suspended, and the fence that waits for its lease has been applied. The cluster may
// have released everything of such a guest, because it never executes again.
func (w *env) isSuspendedForGood(guest *world.Guest) bool {
	if !guest.Suspended {
		return false
	}

	of := guest.FrozenIn
	host := w.Newest.Nodes[guest.Machine.ID].GetHost()
	if host == nil || of.Generation != w.Generation {
		return true
	}
	if guest.Dir.LooserLease().Class == logv1.LeaseClass_LEASE_CLASS_SHORT {
		return hasEpochEnded(host, of.Epoch)
	}
	return w.suspensions.longFenced[guest.Machine.ID] >= of.Epoch
}

// mayNotContinue reports whether an action rightly kills the guest of a directory, because the host has begun a later epoch
// than the one in which that guest is suspended.
func (w *env) mayNotContinue(dir *world.Dir, action vmm.Action) bool {
	guest := dir.Guest
	of := guest.FrozenIn
	isOfOtherEpoch := action.Host.Epoch != 0 && action.Host != of
	if action.Verb != vmm.Kill || !isOfOtherEpoch {
		return false
	}

	// The state must confirm the daemon's view.
	host := w.Newest.Nodes[guest.Machine.ID].GetHost()
	if of.Generation == w.Generation && !hasEpochEnded(host, of.Epoch) {
		return false
	}

	// A late Grant can thaw a guest with a long lease after the fence, and the daemon may not have seen that yet.
	hasLongLease := dir.LooserLease().Class != logv1.LeaseClass_LEASE_CLASS_SHORT
	seenAt := max(w.Now-observationDelay, w.suspensions.fencedAt[guest.Machine.ID])
	wasSuspended := hasLongLease && guest.WasSuspendedSince(seenAt)
	return w.Excuses(exemption.KillAfterFence, guest.IsFreezeRequested || wasSuspended)
}

// observationDelay is the time in which a daemon learns of a change of a shim, in nanoseconds.
const observationDelay = 100 * nanosPerMs

// suspendedMismatches describes the guests that are still suspended on a machine.
func suspendedMismatches(machine *world.Machine) (why []string) {
	for _, guest := range machine.Guests {
		if guest.IsFreezeRequested {
			why = append(why, machine.Name+" has the suspended instance "+guest.Instance.String())
		}
	}
	return why
}
