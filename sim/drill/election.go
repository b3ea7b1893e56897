package drill

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/vmm/shim"
)

// The default times of docs/spec/leases.md.
const (
	defaultLease   = record.DefaultLeaseMs * time.Millisecond
	defaultRenewal = defaultLease / 5
)

const (
	// electionsPerDrill is more than one, because the result of an election depends on the phases of the timers.
	electionsPerDrill = 3
	// shutdownLimit is the longest time of 'blixard node stop-vms' (docs/spec/shutdown.md).
	shutdownLimit = 12 * time.Minute
)

// drillElection ends the leader several times, under the default lease. Its machine loses the power, or its daemon crashes.
// No guest of another host may be suspended, except after a split vote.
func drillElection(w *env, r *rand.Rand) {
	if len(w.Newest.Meta.Voters) < 3 {
		return
	}
	w.useLease(record.DefaultLeaseMs)

	for range electionsPerDrill {
		w.RunFor(time.Duration(chance.Uniform(r, 0, defaultLease)))
		leader := w.Leader()
		if w.IsOver() || leader == nil || !w.keepsQuorumWithout(leader) {
			return
		}

		what := "the loss of the leader " + leader.Name
		watch := w.watchLeases(leader)
		isPowerCut := r.IntN(4) > 0
		if isPowerCut {
			watch.cutPower(w)
		} else {
			leader.StopDaemon(hangUp)
		}
		w.RunFor(2 * defaultLease)
		watch.expectNoSuspension(w, what)

		if isPowerCut {
			leader.PowerOn()
		} else {
			leader.StartDaemon()
		}
		w.awaitRecovery(what)
	}
}

// drillPlanned restarts the daemon of a node as planned, and then reboots a machine in order, under the default lease.
// No guest may be suspended, not even on that machine.
func drillPlanned(w *env, r *rand.Rand) {
	w.useLease(record.DefaultLeaseMs)

	if m := w.chooseDispensable(r); m != nil {
		what := "the planned restart of " + m.Name
		downtime := time.Duration(r.IntN(15)) * time.Second
		watch := w.watchLeases(m)
		watch.includesGuests = true

		daemon := m.Daemon
		daemon.RestartAsPlanned(downtime)
		w.expect(suspendsNothing, restartLimit, m.Name+" is not ready for its restart", func() bool { return m.Daemon != daemon })
		w.RunFor(downtime + inventoryTime + 2*defaultLease)
		watch.expectNoSuspension(w, what)
		w.awaitRecovery(what)
	}

	if m := w.chooseDispensable(r); m != nil {
		what := "the shutdown of " + m.Name
		watch := w.watchLeases(m)
		watch.includesGuests = true

		m.BeginShutdown()
		w.expect(suspendsNothing, shutdownLimit, m.Name+" has not shut down", m.HasShutDown)
		m.StopDaemon(hangUp)
		m.PowerOff()
		w.RunFor(2 * defaultLease)
		watch.expectNoSuspension(w, what)

		m.PowerOn()
		w.awaitRecovery(what)
	}
}

// chooseDispensable returns a host or the leader, if a quorum remains without it. Otherwise it returns nil.
func (w *env) chooseDispensable(r *rand.Rand) *world.Machine {
	leader := w.Leader()
	if w.IsOver() || leader == nil {
		return nil
	}

	machines := append(w.memberHosts(), leader)
	machines = slices.DeleteFunc(machines, func(m *world.Machine) bool { return !w.keepsQuorumWithout(m) })
	if len(machines) == 0 {
		return nil
	}
	return chance.Pick(r, machines...)
}

func (w *env) keepsQuorumWithout(m *world.Machine) bool {
	voters := w.Newest.Meta.Voters
	return len(voters) >= 3 || !slices.Contains(voters, m.ID)
}

// useLease gives the cluster a lease, and the usual renewal for that.
func (w *env) useLease(leaseMs uint32) {
	settings := w.Newest.Meta.Settings
	renewMs := record.UsualRenewMs(leaseMs)
	if settings.LeaseMs == leaseMs && settings.RenewMs == renewMs {
		return
	}

	change := fault.Settle{Lease: toDuration(leaseMs), Renew: toDuration(renewMs)}
	if settings.LongLeaseMs <= leaseMs {
		change.Long = 2 * change.Lease
	}
	w.faults.Apply(change)
	w.RunFor(w.realDuration(settings.RenewMs) + roundTrips)
	w.awaitRecovery("a change of the settings")
}

// awaitRecovery waits until all hosts have leases, and the cluster has converged.
func (w *env) awaitRecovery(after string) {
	w.expect(keepsVMs, w.checkers.LeaseRecoveryLimit(), "not all hosts have a lease after "+after, w.haveAllLeases)
	w.checkers.AwaitConvergence(keepsVMs, after)
}

func toDuration(ms uint32) time.Duration { return time.Duration(ms) * time.Millisecond }

// leaseWatch records the first suspension while one machine is disturbed. A lease that is renewed too late counts as one,
// so the result doesn't depend on where VMs with short leases happen to run.
type leaseWatch struct {
	disturbed *world.Machine
	// includesGuests is set if the guests of the disturbed machine must not be suspended either.
	includesGuests bool
	// needsTimeout is set if the leader is gone, and its followers notice that only by their election timeout.
	needsTimeout bool
	// minLeaseMs is the shortest lease that must outlast the disturbance.
	minLeaseMs uint32
	term       uint64 // of the leader before the disturbance
	first      string // describes the suspension, or is ""
}

// watchLeases begins to watch for suspensions. The cluster must have a leader.
func (w *env) watchLeases(disturbed *world.Machine) *leaseWatch {
	watch := &leaseWatch{disturbed: disturbed, term: w.Leader().Daemon.Node.Leads()}
	begun := w.Now
	settings := w.Newest.Meta.Settings
	note := func(m *world.Machine, leaseMs uint32, what string) {
		if watch.first == "" && leaseMs >= watch.minLeaseMs && !w.Excuses(exemption.TightLease, isTight(settings, leaseMs)) {
			watch.first = fmt.Sprintf("%s: %s, %v", m.Name, what, time.Duration(w.Now-begun))
		}
	}

	// The stall of a shim can outlast the healing. That shim then acts once on a deadline that it has read long ago.
	isStalled := map[*world.Guest]bool{}
	w.EachGuest(func(g *world.Guest) { isStalled[g] = g.Dir.Shim != nil && g.Dir.Shim.Busy })

	world.Observe(w.World, func(e world.GuestSuspended) {
		guest := e.Guest
		isWatched := guest.Machine != disturbed || watch.includesGuests
		wasStalled := isStalled[guest]
		delete(isStalled, guest)

		if isWatched && !w.Excuses(exemption.StalledShim, wasStalled) {
			note(guest.Machine, guest.Dir.Lease.Ms, guest.Instance.String()+" was suspended")
		}
	})
	world.Observe(w.World, func(e world.PageWritten) {
		isLate := e.Old != 0 && uint64(e.Machine.BootTime())+shim.FreezeMargin(e.Page.Lease) >= e.Old
		if e.Machine != disturbed && isLate {
			note(e.Machine, uint32(e.Page.Lease/uint64(time.Millisecond)), shim.PageName(*e.Page)+" was renewed too late for its VMs")
		}
	})
	return watch
}

// cutPower switches the disturbed machine off.
func (watch *leaseWatch) cutPower(w *env) {
	if watch.disturbed == w.Leader() {
		watch.needsTimeout = true
		w.CountEvent("DrillLeaderOff")
	}
	watch.disturbed.PowerOff()
}

// isTight reports whether a lease leaves less time after a missed renewal than the default one.
func isTight(settings *logv1.Settings, leaseMs uint32) bool {
	return toDuration(leaseMs)-toDuration(settings.RenewMs) < defaultLease-defaultRenewal
}

// expectNoSuspension fails the run if the watch has seen a suspension, or a host still waits for its renewal.
func (watch *leaseWatch) expectNoSuspension(w *env, after string) {
	w.checkers.Count("drills")
	w.awaitLeader()
	if w.IsOver() {
		return
	}

	settings := w.Newest.Meta.Settings
	for _, m := range w.memberHosts() {
		if m != watch.disturbed && w.leaseLeft(m) <= 0 && !w.Excuses(exemption.TightLease, isTight(settings, settings.LeaseMs)) {
			watch.first = cmp.Or(watch.first, m.Name+": a lease was not renewed")
		}
	}

	// A split vote costs a second election timeout (docs/spec/leases.md).
	isSplit := watch.needsTimeout && w.Leader().Daemon.Node.Leads() > watch.term+1
	if isSplit {
		w.CountEvent("DrillSplitVote")
	}
	switch {
	case watch.first == "":
	case isSplit:
		w.Excuse(exemption.SplitVote)
	default:
		w.FailRun(suspendsNothing, "%s after %s\n%s", watch.first, after, w.DescribeNodes())
	}
}
