package check

import (
	"time"

	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// delaysChecker checks that a VM that fails repeatedly on its host is started again after growing delays.
// The delays are reset when it has run for a while, or its user asks for another start or another spec.
//
// The checker counts at most as many failures as the daemon does: only those of a program that
// has ended by itself. A build that fails beside a running guest is repeated with the same delays.
type delaysChecker struct {
	newest map[string]attempt // by machine and uid
	built  map[string]uint32  // by machine and uid: the spec generation of the newest build
	builds map[string]attempt // by machine and uid: the newest failed build
}

// attempt is a start of a VM that a daemon has issued.
type attempt struct {
	daemon    uint64 // the PID: a new daemon starts with no failures
	instance  shim.Instance
	run, spec uint32
	failures  uint32 // lower bound of the consecutive failures before this start
	at        int64  // by the clock of its machine
}

const (
	// StableRun is how long a VM must run so that its earlier failures don't count, less what a
	// report may take.
	StableRun = 55 * time.Second
	// longestDelay is the shortest time that the delays grow to.
	longestDelay = 270 * time.Second
)

func (ck *delaysChecker) subscribe(w *env) {
	w.eachGeneration(func() {
		*ck = delaysChecker{newest: map[string]attempt{}, built: map[string]uint32{}, builds: map[string]attempt{}}
	})
	on(w, func(e world.ActionIssued) { ck.onAction(w, e.Daemon, e.Action) })
	on(w, func(e world.BuildFailed) { ck.onBuildFailure(e.Daemon, e.Action) })
}

// leastDelay returns the shortest time between a failure and the next start. The delay doubles
// with each failure, and is up to a tenth shorter.
func leastDelay(failures uint32) time.Duration {
	const firstDelay = 900 * time.Millisecond
	doublings := min(failures-1, 20) // more would overflow
	return min(firstDelay<<doublings, longestDelay)
}

func attemptsKey(m *world.Machine, uid string) string { return m.Name + "/" + uid }

func (ck *delaysChecker) onAction(w *env, daemon *world.Daemon, action vmm.Action) {
	key := attemptsKey(daemon.Machine, action.Instance.UID)
	switch action.Verb {
	case vmm.Start:
		ck.checkStart(w, daemon, action)
	case vmm.Build:
		// A new spec resets the delays once, also if an earlier spec starts during its build.
		spec := action.Assignment.GetSpecGeneration()
		dir, hasDir := daemon.Machine.Dirs.Get(action.Instance.UID)
		if hasDir && !dir.HasProcess() && spec != ck.built[key] {
			delete(ck.newest, key)
		}
		ck.built[key] = spec
		ck.checkBuild(w, daemon, action)
	case vmm.Stop, vmm.Kill, vmm.Remove, vmm.Receive, vmm.Send, vmm.TakeOver:
		delete(ck.newest, key) // a later exit is not a failure
	}
}

// checkStart checks the delay before a Start, and records the attempt.
func (ck *delaysChecker) checkStart(w *env, daemon *world.Daemon, action vmm.Action) {
	machine := daemon.Machine
	key := attemptsKey(machine, action.Instance.UID)
	previous, known := ck.newest[key]
	next := attempt{
		daemon:   daemon.PID,
		instance: action.Instance,
		run:      action.Assignment.GetRunGeneration(),
		spec:     action.Assignment.GetSpecGeneration(),
		at:       machine.BootTime(),
	}

	// An earlier spec that stands in for an unbuilt one has its old run, also after a start by its user.
	isStartedByUser := requestedRuns(w.Newest.VMByUID(action.Instance.UID)) > next.run
	isRetry := known && !isStartedByUser && next.repeats(previous)

	dir, _ := machine.Dirs.Get(action.Instance.UID)
	if isRetry && dir != nil && hasFailed(dir, previous.instance) {
		next.failures = previous.failures + 1

		// To a daemon that was paused, a short run may have looked stable.
		wasStable := time.Duration(dir.EndedAt-previous.at) >= StableRun
		stableAt := machine.Clock.RealTimeOf(previous.at + int64(StableRun))
		looksStable := previous.failures > 0 && w.PausedSince(machine, stableAt)
		if wasStable || w.Excuses(exemption.BackoffAfterPause, looksStable) {
			next.failures = 1
		}

		w.checks["delays"]++
		delay := time.Duration(next.at - dir.EndedAt)
		if least := leastDelay(next.failures); delay < least {
			w.FailRun("a VM that fails is started later each time",
				"%s: %s is started %v after its end, and has failed %d times in a row: the delay is at least %v",
				machine.Name, action.Instance, delay, next.failures, least)
		}
	}
	ck.newest[key] = next
}

// repeats reports whether the same daemon starts the same incarnation, run and spec again.
func (a attempt) repeats(previous attempt) bool {
	return a.daemon == previous.daemon &&
		a.instance.Index == previous.instance.Index &&
		a.run == previous.run &&
		a.spec == previous.spec
}

// hasFailed reports whether an instance was the last one here, and has ended by itself.
func hasFailed(dir *world.Dir, instance shim.Instance) bool {
	if dir.Exit == nil || dir.Exit.Instance != instance {
		return false
	}
	wasEndedByHost := dir.AskedToStop == instance || dir.Reason != ""
	return !wasEndedByHost && isOneOf(dir.Exit.Reason, shim.ReasonExited, shim.ReasonSignaled)
}

// failedBuilds returns the failed builds of an action's spec beside the guest that runs now.
func (ck *delaysChecker) failedBuilds(daemon *world.Daemon, action vmm.Action) (builds attempt, hasGuest bool) {
	dir, ok := daemon.Machine.Dirs.Get(action.Instance.UID)
	if !ok || dir.Guest == nil || !dir.Guest.Ready {
		return attempt{}, false
	}

	spec := action.Assignment.GetSpecGeneration()
	recorded := ck.builds[attemptsKey(daemon.Machine, dir.UID)]
	if recorded.daemon == daemon.PID && recorded.instance == dir.Guest.Instance && recorded.spec == spec {
		return recorded, true
	}
	return attempt{daemon: daemon.PID, instance: dir.Guest.Instance, spec: spec}, true
}

// onBuildFailure records a build that has failed by itself.
func (ck *delaysChecker) onBuildFailure(daemon *world.Daemon, action vmm.Action) {
	if builds, hasGuest := ck.failedBuilds(daemon, action); hasGuest {
		builds.at = daemon.Machine.BootTime()
		builds.failures++
		ck.builds[attemptsKey(daemon.Machine, action.Instance.UID)] = builds
	}
}

func (ck *delaysChecker) checkBuild(w *env, daemon *world.Daemon, action vmm.Action) {
	builds, _ := ck.failedBuilds(daemon, action)
	delay := time.Duration(daemon.Machine.BootTime() - builds.at)
	if builds.failures > 0 && delay < leastDelay(builds.failures) {
		w.FailRun("a VM that fails is started later each time", "%s: spec %d of %s is built %v after its failure number %d",
			daemon.Machine.Name, builds.spec, action.Instance, delay, builds.failures)
	}
}
