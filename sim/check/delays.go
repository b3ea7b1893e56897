package check

import (
	"time"

	"github.com/blixard/blixard/sim/world"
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

// attempt is a start of a VM that a daemon has ordered.
type attempt struct {
	daemon    uint64 // of the daemon: a new one starts with no failures
	instance  shim.Instance
	run, spec uint32
	failures  uint32 // lower bound of the consecutive failures before this start
	begun     int64
	at        int64 // by the clock of its machine
}

const (
	// StableRun is how long a VM must run so that its earlier failures don't count, less what a
	// report may take.
	StableRun = 55 * time.Second
	// longestDelay is the shortest time that the delays grow to.
	longestDelay = 270 * time.Second
)

func (ck *delaysChecker) subscribe(w *env) {
	w.eachGeneration(func() { *ck = delaysChecker{map[string]attempt{}, map[string]uint32{}, map[string]attempt{}} })
	on(w, func(e world.ActionOrdered) { ck.onAction(w, e.Daemon, e.Action) })
	on(w, func(e world.BuildFailed) { ck.onBuildFailure(e.Daemon, e.Action) })
}

// leastDelay returns the shortest time between a failure and the next start. The delay doubles
// with each failure, and is up to a tenth shorter.
func leastDelay(failures uint32) time.Duration {
	return min(900*time.Millisecond<<min(failures-1, 20), longestDelay)
}

// onAction checks the delay before a Start.
func (ck *delaysChecker) onAction(w *env, d *world.Daemon, a vmm.Action) {
	m := d.Machine
	key := m.Name + "/" + a.Instance.UID
	switch a.Verb {
	case vmm.Start:
	case vmm.Build:
		// A new spec resets the delays once, also if an earlier spec starts during its build.
		spec := a.Assignment.GetSpecGeneration()
		if dir, ok := m.Dirs.Get(a.Instance.UID); ok && !dir.HasProcess() && spec != ck.built[key] {
			delete(ck.newest, key)
		}
		ck.built[key] = spec
		ck.checkBuild(w, d, a)
		return
	case vmm.Stop, vmm.Kill, vmm.Remove, vmm.Receive, vmm.Send, vmm.TakeOver:
		delete(ck.newest, key) // a later exit is not a failure
		return
	default:
		return
	}
	was, known := ck.newest[key]
	is := attempt{
		daemon: d.PID, instance: a.Instance, run: a.Assignment.GetRunGeneration(),
		spec: a.Assignment.GetSpecGeneration(), begun: w.Now, at: m.BootTime(),
	}
	dir, _ := m.Dirs.Get(a.Instance.UID)
	// An earlier spec that stands in for an unbuilt one has its old run, also after a start by its user.
	restarted := requestedRuns(w.Newest.VMByUID(a.Instance.UID)) > is.run
	if known && !restarted && was.daemon == is.daemon && was.instance.Index == is.instance.Index &&
		was.run == is.run && was.spec == is.spec && dir != nil && hasFailed(dir, was.instance) {
		is.failures = was.failures + 1
		if time.Duration(dir.EndedAt-was.at) >= StableRun || w.PausedSince(m, was.begun) {
			is.failures = 1
		}
		w.checks["delays"]++
		after := time.Duration(is.at - dir.EndedAt)
		least := leastDelay(is.failures)
		if after < least {
			w.FailRun("a VM that fails is started later each time",
				"%s: %s is started %v after its end, and has failed %d times in a row: the delay is at least %v",
				m.Name, a.Instance, after, is.failures, least)
		}
	}
	ck.newest[key] = is
}

// hasFailed reports whether an instance was the last one here, and has ended by itself.
func hasFailed(d *world.Dir, i shim.Instance) bool {
	return d.Exit != nil && d.Exit.Instance == i && d.AskedToStop != i && d.Reason == "" &&
		(d.Exit.Reason == shim.ReasonExited || d.Exit.Reason == shim.ReasonSignaled)
}

// failedBuilds returns the failed builds of an action's spec beside the guest that runs now.
func (ck *delaysChecker) failedBuilds(d *world.Daemon, a vmm.Action) (b attempt, running bool) {
	dir, ok := d.Machine.Dirs.Get(a.Instance.UID)
	if !ok || dir.Guest == nil || !dir.Guest.Ready {
		return b, false
	}
	b = attempt{daemon: d.PID, instance: dir.Guest.Instance, spec: a.Assignment.GetSpecGeneration()}
	if was := ck.builds[d.Machine.Name+"/"+dir.UID]; was.daemon == b.daemon && was.instance == b.instance && was.spec == b.spec {
		b = was
	}
	return b, true
}

// onBuildFailure records a build that has failed by itself.
func (ck *delaysChecker) onBuildFailure(d *world.Daemon, a vmm.Action) {
	if b, running := ck.failedBuilds(d, a); running {
		b.at = d.Machine.BootTime()
		b.failures = b.failures + 1
		ck.builds[d.Machine.Name+"/"+a.Instance.UID] = b
	}
}

func (ck *delaysChecker) checkBuild(w *env, d *world.Daemon, a vmm.Action) {
	b, _ := ck.failedBuilds(d, a)
	if after := time.Duration(d.Machine.BootTime() - b.at); b.failures > 0 && after < leastDelay(b.failures) {
		w.FailRun("a VM that fails is started later each time", "%s: spec %d of %s is built %v after its failure number %d",
			d.Machine.Name, b.spec, a.Instance, after, b.failures)
	}
}
