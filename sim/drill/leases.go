package drill

import (
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/vmm/shim"
)

// hangUp is the argument of StopDaemon with which the peers see their connections close.
const hangUp = true

// renewalTime is how long a host may take to find a new leader, and to get its Grant.
const renewalTime = time.Second

// drillFailover switches a host off. The cluster must mark it as suspect after three renewals. If a VM can start elsewhere,
// the host must be fenced after one lease. VMs with copies must then run there. The guests of other hosts
// must continue without a suspension. Each VM must fare as 'blixard cluster rehearse' has forecast.
func drillFailover(w *env, r *rand.Rand) {
	lost := w.chooseHostToLose(r)
	if lost == nil {
		return
	}
	limit := w.failoverTime(lost)
	copied := w.copiedVMs(lost)
	forecast := w.forecastLoss(lost)

	// The host may have been the leader, so the time counts from the election.
	watch := w.watchLeases(lost)
	watch.cutPower(w)
	survivors := slices.DeleteFunc(w.steadyGuests(), func(g *world.Guest) bool { return !g.Dir.Suspends() && w.mayMissElection(g) })
	w.awaitLeader()
	end := w.Now + int64(limit)

	suspicionLimit := w.realDuration(3*w.Newest.Meta.Settings.RenewMs) + roundTrips
	w.expect(failsOver, suspicionLimit, lost.Name+" is off, and not suspect", func() bool {
		return w.Newest.Nodes[lost.ID].Host.Suspect
	})
	forecast.compare(w, end)
	w.expect(failsOver, roundTrips, lost.Name+" is off, and still has a VM that could start elsewhere", func() bool {
		return !slices.ContainsFunc(w.Newest.VMsOn(lost.ID), w.couldFailOver)
	})

	for _, vm := range copied {
		w.expectRunOnCopy(vm, w.until(end)+restartLimit)
	}
	w.expectNoKill(survivors, 0, "the loss of "+lost.Name)
	watch.expectNoSuspension(w, "the loss of "+lost.Name)

	w.StillBroken = []*world.Machine{lost}
	w.checkers.AwaitConvergence(failsOver, "the loss of "+lost.Name)
}

// couldFailOver reports whether a placed VM with a short lease should run, and fits on another host. A one-off
// never starts again by itself.
func (w *env) couldFailOver(name string) bool {
	vm := w.Newest.VMs[name]
	shouldRun := vm.Run && vm.FinishedRun != vm.RunGeneration
	return shouldRun && !vm.Spec.OneOff && w.hasShortLease(name) && !w.checkers.FitsNowhere(name)
}

// chooseHostToLose returns a host without which a quorum remains, or nil. It prefers a host whose VMs have copies.
func (w *env) chooseHostToLose(r *rand.Rand) *world.Machine {
	hosts := w.memberHosts()
	if len(w.Newest.Meta.Voters) < 3 {
		hosts = slices.DeleteFunc(hosts, func(m *world.Machine) bool { return m.Server })
	}
	if len(hosts) == 0 {
		return nil
	}

	chosen := chance.Pick(r, hosts...)
	withCopies := slices.IndexFunc(hosts, func(m *world.Machine) bool { return len(w.copiedVMs(m)) > 0 })
	if withCopies >= 0 && r.IntN(4) > 0 {
		return hosts[withCopies]
	}
	return chosen
}

// copiedVMs returns the running VMs of a host that must continue on another one, with the usual lease.
func (w *env) copiedVMs(m *world.Machine) (copied []*logv1.VM) {
	_, vms := w.runningVMs()
	for _, vm := range vms {
		if vm.Placement.GetNodeId() != m.ID || len(vm.CopyNodes) == 0 {
			continue
		}

		spec := vm.Spec
		hasUsualFailover := spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED && spec.LeaseMs() == 0
		alwaysRestarts := !spec.DeleteAfterEnd && spec.RestartPolicy == blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
		if hasUsualFailover && alwaysRestarts {
			copied = append(copied, vm)
		}
	}
	return copied
}

// expectRunOnCopy fails the run unless a VM runs on a host with one of its copies within limit, or fits on no host.
func (w *env) expectRunOnCopy(vm *logv1.VM, limit time.Duration) {
	w.CountEvent("DrillCopies")
	w.expect(failsOver, limit, vm.Name+" has an in-sync copy, and does not run there", func() bool {
		if _, host := w.Running(vm.Name); host != nil && slices.Contains(vm.CopyNodes, host.ID) {
			return true
		}
		return w.checkers.FitsNowhere(vm.Name)
	})
}

// drillRestart ends a daemon in order or by a crash, and starts it again some seconds later. No VM may fail over, and
// a planned restart suspends no guest, even if the quorum needs that daemon.
func drillRestart(w *env, r *rand.Rand) {
	m := chance.Pick(r, append(w.memberHosts(), w.Leader())...)
	guests := w.steadyGuests()
	if r.IntN(2) == 0 {
		w.restartAfterCrash(r, m, guests)
		return
	}

	// A second voter follows at once, or when the first has ended.
	restarted := []*world.Machine{m}
	downtime := time.Duration(r.IntN(15)) * time.Second
	if second := w.ByID(chance.Pick(r, w.Newest.Meta.Voters...)); second != m && r.IntN(2) == 0 {
		restarted = append(restarted, second)
	}
	w.restartAsPlanned(restarted, downtime, r.IntN(2) == 0)

	// The lease of the restart is for the VMs with a short one. The other hosts take it only if the quorum stops.
	keepsQuorum := w.hasQuorumWithout(restarted)
	undisturbed := slices.DeleteFunc(guests, func(g *world.Guest) bool {
		if keepsQuorum && !slices.Contains(restarted, g.Machine) {
			return false
		}
		lease := g.Dir.Lease
		mayEnd := lease.Class == logv1.LeaseClass_LEASE_CLASS_LONG && lease.Ms < record.RestartLeaseMs+w.Newest.Meta.Settings.RenewMs
		return w.Excuses(exemption.LongLeaseInRestart, mayEnd)
	})
	if keepsQuorum {
		w.awaitLeader()
	} else {
		w.CountEvent("DrillQuorumRestart")
	}

	// The other hosts learn with their next renewal that the quorum stops. A voter waits 5 s for them, on a clock that may be fast.
	const shortestWait = 4500 * time.Millisecond
	learnsTooLate := !keepsQuorum && w.realDuration(w.Newest.Meta.Settings.RenewMs) > shortestWait
	undisturbed = slices.DeleteFunc(undisturbed, func(g *world.Guest) bool {
		return w.Excuses(exemption.RenewalAfterQuorumStop, learnsTooLate && !slices.Contains(restarted, g.Machine))
	})

	what := "the restart of " + m.Name
	w.expectNoKill(undisturbed, downtime+inventoryTime+w.realDuration(w.Newest.Meta.Settings.LeaseMs), what)
	w.expectNoSuspension(undisturbed, what)
	w.checkers.AwaitConvergence(keepsVMs, what)
}

// restartAsPlanned restarts daemons at once or in turn, and returns when all of them have ended.
func (w *env) restartAsPlanned(machines []*world.Machine, downtime time.Duration, isInTurn bool) {
	var daemons []*world.Daemon
	haveEnded := func() bool {
		return !slices.ContainsFunc(daemons, func(d *world.Daemon) bool { return d.Machine.Daemon == d })
	}

	// The other hosts learn of a restart with their next renewal.
	limit := 2*roundTrips + 2*w.realDuration(w.Newest.Meta.Settings.RenewMs)
	for i, m := range machines {
		// A new leader waits three renewals for the heartbeat of a host that has ended before the election.
		if i > 0 {
			limit += w.realDuration(3 * w.Newest.Meta.Settings.RenewMs)
		}

		daemons = append(daemons, m.Daemon)
		m.Daemon.RestartAsPlanned(downtime)
		if isInTurn || i == len(machines)-1 {
			w.expect(suspendsNothing, limit, m.Name+" is not ready for its restart", haveEnded)
		}
	}
}

// hasQuorumWithout reports whether a majority of the voters is not among some machines.
func (w *env) hasQuorumWithout(machines []*world.Machine) bool {
	voters := w.Newest.Meta.Voters
	remaining := len(voters)
	for _, m := range machines {
		if slices.Contains(voters, m.ID) {
			remaining--
		}
	}
	return remaining > len(voters)/2
}

// restartAfterCrash kills a daemon. The guests that can be suspended must continue if it returns at once, or within
// 15 s while a host on another machine hears its kernel.
func (w *env) restartAfterCrash(r *rand.Rand, m *world.Machine, guests []*world.Guest) {
	hasWitness := slices.ContainsFunc(w.memberHosts(), func(other *world.Machine) bool {
		return other != m && (m.PortSpace() == "" || other.PortSpace() != m.PortSpace())
	})
	downtime := time.Duration(0)
	if hasWitness {
		downtime = time.Duration(r.IntN(15)) * time.Second
	}

	hasExpired := map[*world.Dir]bool{}
	world.Observe(w.World, func(e world.TimerExpired) { hasExpired[e.Shim.Dir] = true })

	m.StopDaemon(hangUp)
	m.RestartDaemon(int64(downtime))
	w.RunFor(downtime + inventoryTime)
	w.awaitLeader()
	survivors := slices.DeleteFunc(guests, func(g *world.Guest) bool {
		return !g.Dir.Suspends() && w.Excuses(exemption.LeaseEndsInCrash, hasExpired[g.Dir] || w.leaseLeft(g.Machine) < renewalTime)
	})

	what := "the crash of the daemon of " + m.Name
	w.expectNoKill(survivors, w.realDuration(w.Newest.Meta.Settings.LeaseMs), what)
	w.checkers.AwaitConvergence(keepsVMs, what)
}

// drillSettings changes the lengths of the leases. All guests must continue.
func drillSettings(w *env, r *rand.Rand) {
	guests := w.steadyGuests()
	w.faults.Apply(fault.DrawSettle(r))
	w.expectNoKill(guests, w.realDuration(w.Settings.LeaseMs)+roundTrips, "a change of the settings")
	w.expectNoSuspension(guests, "a change of the settings")
	w.checkers.AwaitConvergence(keepsVMs, "a change of the settings")
}

// memberHosts returns the machines that are hosts in the newest state.
func (w *env) memberHosts() []*world.Machine {
	return slices.DeleteFunc(slices.Clone(w.Machines), func(m *world.Machine) bool {
		return !m.IsMember || w.Newest.Nodes[m.ID].GetHost() == nil
	})
}

// haveAllLeases reports whether the cluster has a leader, and each host a fresh lease.
func (w *env) haveAllLeases() bool {
	if w.Leader() == nil {
		return false
	}
	for _, m := range w.memberHosts() {
		if !w.hasFreshLease(m) {
			return false
		}
	}
	return true
}

func (w *env) hasFreshLease(m *world.Machine) bool {
	if m.Daemon == nil {
		return false
	}
	host := w.Newest.Nodes[m.ID].Host
	if host.Suspect || host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return false
	}

	status := m.Daemon.Node.Status()
	return status.Granted && status.Epoch == host.Epoch
}

// hasShortLease reports whether a placed VM has a short lease.
func (w *env) hasShortLease(vm string) bool {
	return w.Newest.VMs[vm].Placement.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT
}

// leaseLeft returns the real time until the first of a host's leases ends. Leases that have ended
// before the drill don't count. A VM is suspended an eighth of its lease earlier.
func (w *env) leaseLeft(m *world.Machine) time.Duration {
	left := time.Duration(math.MaxInt64)
	epoch := w.Newest.Nodes[m.ID].GetHost().GetEpoch()
	for _, page := range m.Pages { // any order: computes a minimum
		end := m.Clock.RealTimeOf(int64(page.Deadline - shim.FreezeMargin(page.Lease)))
		isCurrent := page.Host.ID == strconv.FormatUint(m.ID, 10) && page.Host.Generation == w.Generation && page.Host.Epoch == epoch
		if isCurrent && end > w.begun {
			left = min(left, w.until(end))
		}
	}
	return left
}

// awaitLeader waits for an election.
func (w *env) awaitLeader() {
	w.expect("a quorum is enough", electionLimit, "the cluster has no leader", func() bool { return w.Leader() != nil })
}

// mayMissElection reports whether the lease of a guest need not outlast an election.
func (w *env) mayMissElection(g *world.Guest) bool {
	lease := g.Dir.Lease
	isShort := lease.Class == logv1.LeaseClass_LEASE_CLASS_SHORT
	return w.Excuses(exemption.TightLease, isShort && isTight(w.Newest.Meta.Settings, lease.Ms))
}

// failoverTime returns the longest real time from a host's last contact with the leader until its
// fence. The formula is that of docs/spec/leases.md.
func (w *env) failoverTime(m *world.Machine) time.Duration {
	settings := w.Newest.Meta.Settings
	leaseMs := settings.LeaseMs
	for _, name := range w.Newest.VMsOn(m.ID) {
		if w.hasShortLease(name) {
			leaseMs = max(leaseMs, w.Newest.VMs[name].Placement.LeaseMs)
		}
	}

	// The host's clock may be slow, and the leader's fast.
	drift := float64(settings.DriftPpm) / 1e6
	untilKilledMs := float64(leaseMs)/(1-drift) + float64(settings.KillMs)
	leaderWaitMs := untilKilledMs * (1 + drift)
	return w.realDuration(uint32(leaderWaitMs)) + roundTrips
}
