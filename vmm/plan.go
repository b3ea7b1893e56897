package vmm

import (
	"cmp"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
	"github.com/blixard/blixard/vmm/shim"
)

// Context is the state of the host that Plan needs.
type Context struct {
	// Host is the current epoch of the host.
	Host shim.Host
	// Deadline returns the deadline of this epoch's lease of a length in
	// milliseconds, in BOOTTIME nanoseconds; 0 when it has none.
	Deadline func(lengthMs uint32) int64
	// KillTime returns how long a killed process may still run guest code, in BOOTTIME nanoseconds.
	KillTime func() int64
	// NextID returns ascending action IDs.
	NextID func() uint64
	// ShutdownAt is when the host began to shut down, or 0. Guests are then stopped, and none starts.
	ShutdownAt int64
	// Held is set while the cluster records a shutdown of the host. No guest starts, even if the
	// shutdown was cancelled.
	Held bool
}

// Plan returns the next action for the VM, or nil, and updates the status that Observation returns.
func (u *Unit) Plan(now int64, c Context) *Action {
	u.due = never
	u.starved = false
	u.finished = false
	u.dependencyWait.isAsking = false
	u.assumeRunHasBegun()
	u.recordExit(now)
	u.updateFullVolumes()
	u.forgetFailureOfEarlierTry()

	action := u.nextAction(now, c)
	if action != nil {
		u.due = now // another action may follow at once
	}
	return action
}

func (u *Unit) nextAction(now int64, c Context) *Action {
	abandon := u.planAbandon(now, c)
	if u.awaitsAbandon() {
		return abandon
	}

	switch u.Seen.Liveness {
	case Alive:
		return u.planAlive(now, c)
	case Down:
		return u.planDown(now, c)
	default:
		return u.planAbsent(now, c)
	}
}

// Due returns when Plan must be called again. An earlier call returns nil and changes nothing,
// except after these events:
//   - Observe or Finish was called, or ObserveVolumes has returned true.
//   - The assignment, the host's epoch or its shutdown changed.
//   - A lease was extended while the unit is Starved.
func (u *Unit) Due() int64 { return u.due }

// Starved reports whether the newest Plan postponed an action because the lease was missing or about
// to expire.
func (u *Unit) Starved() bool { return u.starved }

// waitsUntil reports whether now is before until, and if so plans the VM again at until. Every delay
// in Plan must use it, or Due would be wrong.
func (u *Unit) waitsUntil(now, until int64) bool {
	if now >= until {
		return false
	}
	u.due = min(u.due, until)
	return true
}

// isReportOverdue reports whether the deadline for a report has passed, and catchUpTime since Plan noticed that.
// A daemon that was paused notices the deadline before it reads the reports of that time.
func (u *Unit) isReportOverdue(now, deadline int64) bool {
	if u.waitsUntil(now, deadline) {
		return false
	}

	if u.overdueAt < deadline {
		u.overdueAt = now
	}
	return !u.waitsUntil(now, u.overdueAt+catchUpTime)
}

// End replaces Plan on a host that was removed from its cluster. End kills the VM but keeps its
// files.
func (u *Unit) End(now int64, c Context) *Action {
	u.Want = nil
	if u.Seen.Liveness != Down {
		return u.Plan(now, c)
	}

	// This is Plan for a VM that is Down and not assigned, without the Remove.
	u.due = never
	u.starved = false
	u.recordExit(now)
	if u.build.id != 0 {
		return u.cancelBuild(c)
	}
	return nil
}

// planAlive plans for a VM that has a process. The first reason to end the instance decides how it ends.
func (u *Unit) planAlive(now int64, c Context) *Action {
	// An action in progress may wait for a frozen guest, which only the kill ends.
	isWaiting := u.isBusy() && !u.interruptsSnapshot(c)
	if isWaiting && !u.isSuspendedForGood(c) {
		return nil
	}

	switch {
	case u.Want == nil || !u.isCurrent():
		mark.ReachIf(u.Want != nil, "vms: an earlier instance is alive when its VM returns to the host")
		u.setStatus(logv1.Phase_PHASE_STOPPING, vocab.NotAssigned, "the VM is not assigned to this host any more")
		return u.planKill(now, c)
	case u.isSuspendedForGood(c):
		mark.Reach("leases: a suspended instance outlives its epoch")
		return u.planKillSuspended(now, c)
	case u.abandonsMigration(now, c):
		mark.Reach("shutdowns: a host kills an instance that a migration holds")
		return u.planKill(now, c)
	case u.Seen.HandedOver != 0:
		return u.planHandedOver(now, c)
	case u.Seen.Incoming != 0:
		return u.planIncoming(now, c)
	case !u.shouldRun():
		return u.planStop(now, c)
	case u.stopsForShutdown(c):
		return u.planShutdown(now, c)
	case u.whole.health.mustRestart, u.Seen.SwitchError != "":
		return u.planStop(now, c)
	}

	// A stop continues even if a later update supersedes its restart.
	isStopping := u.stopDeadline != 0
	continuesStop := isStopping && !u.bootTimedOut
	if u.needsRestart() || continuesStop {
		// A restore discards the guest's state, so it needs no clean shutdown.
		if u.needsRestore() && u.isBuilt() {
			u.setStatus(logv1.Phase_PHASE_STOPPING, vocab.Restoring, "the VM resumes from the snapshot "+u.Want.Restore.Name)
			return u.planKill(now, c)
		}
		// The old instance runs until the new spec is built, because a build may be slow or fail.
		if isStopping || u.isBuilt() {
			return u.planStop(now, c)
		}
	}

	return u.planRunning(now, c)
}

// planRunning plans for a live instance that is to keep running. It returns the first action that is due.
func (u *Unit) planRunning(now int64, c Context) *Action {
	if !u.isSwitchDue() {
		u.cancelWithdrawals()
	}
	if action := u.planBuild(now, c); action != nil {
		return action
	}

	// A frozen guest answers no action and no probe. The status stays, so that a short suspension changes no route.
	if u.isSuspended() && !u.bootTimedOut {
		isAdopted := u.status.phase == logv1.Phase_PHASE_UNSPECIFIED
		if isAdopted {
			u.setRunningStatus(now)
		}
		return nil
	}

	if u.hasBootTimedOut(now) {
		u.bootTimedOut = true
		return u.planKill(now, c)
	}

	u.setRunningStatus(now)
	if u.failures != 0 && u.whole.hasBecomeStable(now) {
		u.failures = 0
	}

	if action := u.planRebind(now, c); action != nil {
		return action
	}
	if action := u.planSend(now, c); action != nil {
		return action
	}
	if action := u.planPause(now, c); action != nil {
		return action
	}
	if action := u.planBalloon(now, c); action != nil {
		return action
	}
	if action := u.planSnapshot(c); action != nil {
		return action
	}
	if u.isSwitchDue() {
		return u.planSwitch(now, c)
	}
	if action := u.whole.planProbes(now, c); action != nil {
		return action
	}
	return u.planContainers(now, c)
}

// hasBootTimedOut reports whether the live instance was not ready within bootTimeout, even if it is ready now.
// An instance with a new kernel is ready only when its agent has responded.
func (u *Unit) hasBootTimedOut(now int64) bool {
	if u.bootTimedOut {
		return true
	}
	return !u.hasComeUp() && u.isReportOverdue(now, u.aliveAt+bootTimeout)
}

func (u *Unit) hasComeUp() bool {
	return u.Seen.Ready && !u.isTryingKernel()
}

// setRunningStatus sets the status of a live instance that is to keep running.
func (u *Unit) setRunningStatus(now int64) {
	switch {
	case !u.Seen.Ready:
		u.setStatus(logv1.Phase_PHASE_STARTING, vocab.Starting, "the hypervisor has not reported yet that the VM runs")
	case u.Seen.DiskFull:
		const message = "the disk of its host is full or nearly full; the VM continues when there is free space"
		u.setStatus(logv1.Phase_PHASE_PAUSED, vocab.DiskFull, message)
	case u.Seen.Paused && u.Want.Paused:
		u.setStatus(logv1.Phase_PHASE_PAUSED, vocab.Paused, "")
	case u.Seen.Paused: // a Resume is due, or has failed
		u.setStatus(logv1.Phase_PHASE_PAUSED, cmp.Or(u.pause.reason, vocab.Resuming), u.pause.message)
	case u.Want.Paused: // a Pause is due, or has failed
		u.setStatus(logv1.Phase_PHASE_RUNNING, cmp.Or(u.pause.reason, vocab.Running), u.pause.message)
	case u.Seen.Switching && u.isBooting():
		u.setStatus(logv1.Phase_PHASE_RUNNING, vocab.Switching, "the guest is activating its new system; a restart of the VM ends a switch that hangs")
	case u.isBootOverdue(now):
		u.setStatus(logv1.Phase_PHASE_RUNNING, vocab.BootOverdue, "the guest has not reached its default target within 5 minutes")
	case u.Seen.AwaitsAgent && u.Seen.Pod == nil: // each container of a pod has a status of its own
		u.setStatus(logv1.Phase_PHASE_RUNNING, vocab.Booting, "the guest is booting")
	default:
		reason, message := describeBoot(u.Seen.Boot)
		u.setStatus(logv1.Phase_PHASE_RUNNING, reason, message)
	}
}

// planDown plans for a VM that has files, but no process.
func (u *Unit) planDown(now int64, c Context) *Action {
	if u.isBusy() {
		// An action for the ended guest may hang. The cluster must not move the VM meanwhile, and so start it again.
		u.finished = u.hasFinished()
		return u.planCancelStart(now, c)
	}

	// The files are the only trace of the run: see lost_record.go.
	if u.Seen.lacksRecord() && u.Want.GetSpec().GetOneOff() && u.hasFinished() {
		u.finished = true
		return nil
	}

	hasStaleFiles := u.Want == nil || !u.isCurrent()
	if hasStaleFiles || u.shouldRemove() {
		if u.build.id != 0 {
			return u.cancelBuild(c)
		}
		return u.planRemove(now, c)
	}

	if u.isMigrationTarget() {
		return u.planReceive(now, c)
	}

	// A VM that is stopped during its first Build has files, and was never started.
	isFirstBuild := u.build.id != 0 && u.Seen.Instance.Attempt == 0
	if isFirstBuild && !u.Want.Run {
		return u.cancelBuild(c)
	}
	return u.planStart(now, c)
}

// hasFinished reports whether the guest has ended, and only the restart policy keeps it from starting again.
func (u *Unit) hasFinished() bool {
	if !u.shouldRun() || u.Want.Migration != nil {
		return false
	}

	isStartRequested := u.Want.RunGeneration > u.runGeneration
	if isStartRequested || u.MayHaveProcess() {
		return false
	}
	return !u.mayRestart()
}

// planAbsent plans for a VM that has neither files nor a process.
func (u *Unit) planAbsent(now int64, c Context) *Action {
	if u.isBusy() {
		return u.planCancelStart(now, c)
	}

	mayStart := u.Want.GetRun() || u.isMigrationTarget()
	needsFiles := mayStart && !u.shouldRemove()
	if u.build.id != 0 && !needsFiles {
		return u.cancelBuild(c)
	}

	switch {
	case u.Want == nil:
		return nil
	case u.shouldRemove() && u.removed:
		u.setStatus(logv1.Phase_PHASE_DELETING, vocab.Removed, "nothing of it is left on this host")
		return nil
	case u.shouldRemove():
		return u.planRemove(now, c)
	case u.isMigrationTarget():
		return u.planReceive(now, c)
	}
	return u.planStart(now, c)
}

// shouldRun reports whether the VM is assigned to this host, and is neither stopped nor to be removed.
func (u *Unit) shouldRun() bool { return u.Want.GetRun() && !u.shouldRemove() }

// needsRestart reports whether the live instance must be replaced. The user has requested either a
// restart, or the newest spec once it is built.
func (u *Unit) needsRestart() bool {
	isRequested := u.Want.RunGeneration > u.runGeneration
	awaitsNewestSpec := u.Want.RestartWhenBuilt && u.specGeneration != u.Want.SpecGeneration
	return isRequested || (awaitsNewestSpec && !u.switchesInstead())
}

// newAction returns an action that does not block later actions.
func (u *Unit) newAction(c Context, verb Verb) *Action {
	switch verb {
	case Build, Start, Receive: // these leave files even if they fail
		u.removed = false
	case Kill: // it also ends a Build, whose error is then no failure
		u.build.cancelled = u.build.id != 0
	}

	return &Action{
		ID:         c.NextID(),
		Verb:       verb,
		Instance:   u.Instance(),
		Assignment: u.Want,
		Host:       c.Host,
		Shutdown:   c.ShutdownAt != 0,
	}
}

// blockingAction returns an action, and marks the unit as busy until Finish gets the result.
func (u *Unit) blockingAction(c Context, verb Verb) *Action {
	action := u.newAction(c, verb)
	u.pendingVerb = verb
	u.pendingID = action.ID
	return action
}
