package check

import (
	"cmp"
	"time"

	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// graceChecker checks that a host asks a guest to power off, and waits for the grace period of its
// spec, before it kills the guest. A request can give another period to a guest that is older than the request.
// A suspension does not count, once the daemon has the report of its end. A machine that leaves a restored cluster may
// kill a suspended guest at once, because no lease will ever thaw it.
type graceChecker struct {
	shutdowns map[*world.Dir]*shutdown
	// suspendedFor has the total length of the suspensions in the last report of each guest.
	suspendedFor map[*world.Dir]uint64
	// isSuspended is set while the last report of a guest shows a suspension.
	isSuspended map[*world.Dir]bool
}

// shutdown is the progress of one daemon in ending a guest.
type shutdown struct {
	daemon   uint64 // the PID
	instance shim.Instance
	grace    int64
	deadline int64 // the end of the grace period on the machine's clock; 0 before the Stop
	killed   bool
}

func (ck *graceChecker) subscribe(w *env) {
	ck.shutdowns = map[*world.Dir]*shutdown{}
	on(w, func(e world.ActionIssued) { ck.onAction(w, e.Daemon, e.Action) })
	on(w, func(e world.StopperDone) { ck.onStopperDone(w, e.Daemon) })

	ck.suspendedFor = map[*world.Dir]uint64{}
	ck.isSuspended = map[*world.Dir]bool{}
	on(w, func(e world.HostObserved) {
		for _, report := range e.Observed.Reports {
			ck.onReport(e.Machine, report)
		}
	})
}

// onReport gives a guest that is being stopped the time back for which it was suspended.
func (ck *graceChecker) onReport(machine *world.Machine, report vmm.Report) {
	dir, ok := machine.Dirs.Get(report.Instance.UID)
	if !ok || report.Liveness != vmm.Alive {
		return
	}
	lost := int64(report.Suspension.Total) - int64(ck.suspendedFor[dir])
	ck.suspendedFor[dir] = report.Suspension.Total
	ck.isSuspended[dir] = report.Suspension.Since != 0

	if progress := ck.shutdowns[dir]; lost > 0 && progress != nil && progress.deadline != 0 {
		progress.deadline = min(progress.deadline+lost, machine.BootTime()+progress.grace)
	}
}

// onStopperDone treats each remaining guest as killed, because that is the daemon's next step.
func (ck *graceChecker) onStopperDone(w *env, daemon *world.Daemon) {
	for _, guest := range daemon.Machine.Guests {
		ck.onAction(w, daemon, vmm.Action{Verb: vmm.Kill, Instance: guest.Instance})
	}
}

func (ck *graceChecker) onAction(w *env, daemon *world.Daemon, action vmm.Action) {
	dir, ok := daemon.Machine.Dirs.Get(action.Instance.UID)
	if !ok || !isOneOf(action.Verb, vmm.Stop, vmm.Kill) {
		return
	}

	progress := ck.shutdowns[dir]
	if progress == nil || progress.daemon != daemon.PID || progress.instance != action.Instance {
		progress = &shutdown{daemon: daemon.PID, instance: action.Instance}
		ck.shutdowns[dir] = progress
	}

	now := daemon.Machine.BootTime()
	if action.Verb == vmm.Stop {
		progress.grace = gracePeriod(action, dir)
		progress.deadline = now + progress.grace
		return
	}

	// Only the first Kill counts.
	if progress.killed {
		return
	}
	progress.killed = true
	if guest := dir.Guest; guest == nil || guest.Instance != action.Instance || guest.Dying {
		return
	}

	// The guest of such a hypervisor is at the other end of its move.
	if dir.HandedOver != 0 || dir.Guest.Incoming != 0 {
		return
	}

	w.checks["grace"]++
	isEarly := progress.deadline == 0 || now < progress.deadline
	if isEarly && !ck.mayKillAtOnce(w, daemon, dir, action) {
		w.FailRun("a guest gets its grace period", "%s kills %s at %v; its grace period ends at %v (0: it was not asked to power off)",
			daemon.Machine.Name, dir.Guest.Instance, time.Duration(now), time.Duration(progress.deadline))
	}
}

// gracePeriod returns the nanoseconds that a guest gets after a Stop.
func gracePeriod(stop vmm.Action, dir *world.Dir) int64 {
	if grace, isRequested := newest.RequestedGrace(stop.Assignment, stop.Instance.Index, dir.RunGeneration); isRequested {
		return grace
	}
	graceMs := cmp.Or(stop.Assignment.GetSpec().StopGraceMs(), dir.StopGraceMs)
	return int64(graceMs) * nanosPerMs
}

// mayKillAtOnce reports whether the target of a Kill has no claim to a grace period.
func (ck *graceChecker) mayKillAtOnce(w *env, daemon *world.Daemon, dir *world.Dir, kill vmm.Action) bool {
	if daemon.HasStopper() {
		return ck.isSuspended[dir]
	}

	machine := daemon.Machine
	guest := dir.Guest
	isReverted := kill.Assignment.GetRestore().GetIndex() > dir.Restored

	isPaused := guest.Paused || guest.Halted

	// The state must confirm the daemon's view.
	isAssigned := kill.Assignment.GetIncarnation().GetIndex() == guest.Instance.Index
	isMisplaced := w.whyMisplaced(guest, w.Newest.VMByUID(dir.UID)) != ""
	hasLostPlace := !isAssigned && (isMisplaced || w.Newest.Nodes[machine.ID].GetLost())

	return w.mayNotContinue(dir, kill) ||
		w.Excuses(exemption.KillWithoutRunDir, dir.IsCutOff()) ||
		w.Excuses(exemption.KillWithoutRecord, dir.HasLostRecord() && isPaused) ||
		w.Excuses(exemption.KillForRevert, isReverted) ||
		w.Excuses(exemption.KillWithoutAssignment, hasLostPlace) ||
		w.Excuses(exemption.KillAfterBootTimeout, hasBootTimedOut(guest))
}

// bootTimeout is how long a hypervisor may take to report that its VM runs (docs/spec/promises.md).
const bootTimeout = 2 * time.Minute

// hasBootTimedOut reports whether the start of a guest began at least bootTimeout ago, and its daemon can't have seen it ready.
// A guest whose new kernel hangs is not ready.
func hasBootTimedOut(guest *world.Guest) bool {
	now := guest.Machine.BootTime()
	age := time.Duration(now - guest.Dir.SpawnedAt)
	isSeenReady := guest.Ready && !guest.Dir.AwaitsAgent && now-guest.ReadyAt > observationDelay
	return age >= bootTimeout && !isSeenReady
}
