package vmm

import (
	"cmp"
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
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
	u.recordExit(now)
	u.updateFullVolumes()
	a := u.planAbandon(now, c)
	switch {
	case u.awaitsAbandon():
	case u.Seen.Liveness == Alive:
		a = u.planAlive(now, c)
	case u.Seen.Liveness == Down:
		a = u.planDown(now, c)
	default:
		a = u.planAbsent(now, c)
	}
	if a != nil {
		u.due = now // another action may follow at once
	}
	return a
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

// End replaces Plan on a host that was removed from its cluster. End kills the VM but keeps its
// files.
func (u *Unit) End(now int64, c Context) *Action {
	u.Want = nil
	if u.Seen.Liveness != Down {
		return u.Plan(now, c)
	}
	u.due = never
	u.starved = false
	u.recordExit(now)
	if u.build.id != 0 {
		return u.cancelBuild(c)
	}
	return nil
}

// recordExit resets the state of an instance that is no longer alive. Once per attempt, it also
// classifies the exit as a requested stop, a blameless exit or a failure with backoff.
func (u *Unit) recordExit(now int64) {
	if u.Seen.Liveness == Alive {
		return
	}
	u.failPendingSnapshots()
	stopping := u.stopDeadline != 0
	killed := u.killedAt != 0
	hung := u.bootTimedOut
	was := u.health
	was.mustRestart = was.mustRestart && u.Want.GetRun() && !u.shouldRemove()
	began := u.readyAt
	ran := u.readyAt != 0 && now-u.readyAt >= stableRun && (!was.mustRestart || was.everPassed)
	u.health = health{}
	u.replica = replica{hadListened: u.replica.listens || u.replica.hadListened && !u.replica.overdue}
	u.aliveAt = 0
	u.readyAt = 0
	u.stopDeadline = 0
	u.killedAt = 0
	u.bootTimedOut = false
	u.lease.rebindFailed = false
	u.pause.reason = ""
	u.pause.message = ""
	u.pause.retryAt = 0
	u.balloon = balloon{}
	u.shutdownOrdered = false
	u.migration.takeOverAt = 0
	if u.Seen.Liveness != Down || u.exitedAttempt >= u.Seen.Instance.Attempt {
		return
	}
	u.exitedAttempt = u.Seen.Instance.Attempt
	u.exitOrdered = stopping && !hung && !was.mustRestart
	u.exitForced = u.exitOrdered && killed
	exit := u.Seen.Exit
	if exit == nil {
		exit = &Exit{Code: 137, Reason: vocab.Killed, Message: "the shim was killed, and the VM with it"}
	}
	if u.Seen.Shutdown && !exit.isBlameless() {
		exit = &Exit{Code: exit.Code, Reason: vocab.HostShutdown, Message: "the VM was stopped for a shutdown of its host"}
	} else if hung {
		exit = &Exit{
			Code: exit.Code, Reason: vocab.BootTimedOut,
			Message: "the VM did not become ready within two minutes of its start, and was killed; its console may show the reason",
		}
	}
	if was.mustRestart && !exit.isBlameless() && !exit.isSignalCrash() {
		exit = &Exit{
			Code: max(exit.Code, 1), Reason: vocab.Unhealthy,
			Message: fmt.Sprintf("the health check failed %d times in a row, so the VM was ended: %s", was.failures, was.message),
		}
	}
	u.status.exitCode = exit.Code
	u.lastExit = exit
	if ran {
		u.failures = 0
	}
	switch {
	case u.exitOrdered:
		u.failures = 0
		u.retryAt = 0
		u.setStatus(logv1.Phase_PHASE_STOPPED, vocab.Stopped, "the VM was stopped")
	case exit.isBlameless():
		u.retryAt = 0
		if exit.Reason == vocab.Rebooted && began != 0 {
			u.retryAt = began + rebootPause
		}
		if exit.Reason == vocab.CopyLost {
			u.retryAt = now + lostCopyPause
		}
		u.setStatus(logv1.Phase_PHASE_PENDING, exit.Reason, exit.Message)
	default:
		u.recordFailedAttempt(now)
	}
}

func (u *Unit) planAlive(now int64, c Context) *Action {
	if u.isBusy() && !(u.pendingVerb == Snapshot && (u.mustStop() || c.ShutdownAt != 0)) {
		return nil
	}
	w := u.Want
	switch {
	case w == nil || !u.isCurrent():
		u.setStatus(logv1.Phase_PHASE_STOPPING, vocab.NotAssigned, "the VM is not assigned to this host any more")
		return u.planKill(now, c)
	case u.abandonsMigration(now, c):
		return u.planKill(now, c)
	case u.Seen.HandedOver != 0:
		return u.planHandedOver(now, c)
	case u.Seen.Incoming != 0:
		return u.planIncoming(now, c)
	case u.shouldRemove() || !u.Want.GetRun(), u.health.mustRestart && !u.stopsForShutdown(c):
		return u.planStop(now, c)
	case u.stopsForShutdown(c):
		return u.planShutdown(now, c)
	case u.needsRestart(), u.stopDeadline != 0 && !u.bootTimedOut: // a stop continues if a later update supersedes its restart
		// The old instance runs until the new spec is built, because a build may be slow or fail.
		if u.needsRestore() && u.build.builtSpec == u.assignedSpec() { // no clean shutdown: the restore discards the guest's state
			u.setStatus(logv1.Phase_PHASE_STOPPING, vocab.Restoring, "the VM resumes from the snapshot "+w.Restore.Name)
			return u.planKill(now, c)
		}
		if u.stopDeadline != 0 || u.build.builtSpec == u.assignedSpec() {
			return u.planStop(now, c)
		}
	}
	u.replica.withdrawal = withdrawal{}
	if a := u.planBuild(now, c); a != nil {
		return a
	}
	if u.bootTimedOut || !u.Seen.Ready && !u.waitsUntil(now, u.aliveAt+bootTimeout) {
		u.bootTimedOut = true
		return u.planKill(now, c)
	}
	switch {
	case !u.Seen.Ready:
		u.setStatus(logv1.Phase_PHASE_STARTING, vocab.Starting, "the hypervisor has not reported yet that the VM runs")
	case u.Seen.DiskFull:
		u.setStatus(logv1.Phase_PHASE_PAUSED, vocab.DiskFull, "the disk of its host is full or nearly full; the VM continues when there is free space")
	case u.Seen.Paused && w.Paused:
		u.setStatus(logv1.Phase_PHASE_PAUSED, vocab.Paused, "")
	case u.Seen.Paused:
		u.setStatus(logv1.Phase_PHASE_PAUSED, cmp.Or(u.pause.reason, vocab.Resuming), u.pause.message)
	case w.Paused:
		u.setStatus(logv1.Phase_PHASE_RUNNING, cmp.Or(u.pause.reason, vocab.Running), u.pause.message)
	default:
		reason, message := describeBoot(u.Seen.Boot)
		if u.isBootOverdue(now) {
			reason = vocab.BootOverdue
			message = "the guest has not reached its default target within 5 minutes"
		}
		u.setStatus(logv1.Phase_PHASE_RUNNING, reason, message)
	}
	u.resetFailuresIfStable(now)
	if a := u.planRebind(now, c); a != nil {
		return a
	}
	if a := u.planSend(now, c); a != nil {
		return a
	}
	if a := u.planPause(now, c); a != nil {
		return a
	}
	if a := u.planBalloon(now, c); a != nil {
		return a
	}
	if a := u.planSnapshot(c); a != nil {
		return a
	}
	if a := u.planReplica(now, c); a != nil {
		return a
	}
	return u.planHealth(now, c)
}

// resetFailuresIfStable clears the failure count once the instance has been ready for stableRun. An
// instance with a health check must also have passed it once.
func (u *Unit) resetFailuresIfStable(now int64) {
	if u.failures > 0 && u.readyAt != 0 && (u.health.everPassed || u.healthCheck() == nil) && !u.waitsUntil(now, u.readyAt+stableRun) {
		u.failures = 0
	}
}

// planPause orders Pause or Resume if the guest's state differs from the assignment.
func (u *Unit) planPause(now int64, c Context) *Action {
	if !u.Seen.Ready || u.Want.Paused == (u.Seen.Paused && !u.Seen.DiskFull) {
		u.pause.reason = ""
		u.pause.message = ""
		u.pause.retryAt = 0
		return nil
	}
	if u.Want.Paused == u.pause.ordered && u.waitsUntil(now, u.pause.retryAt) {
		return nil
	}
	u.pause.ordered = u.Want.Paused
	u.pause.retryAt = now + pauseRetry
	if u.Want.Paused {
		u.replica.snapshotResumes = false
		return u.blockingAction(c, Pause)
	}
	return u.blockingAction(c, Resume)
}

// needsRestart reports whether the live instance must be replaced. The user has requested either a
// restart, or a switch to the newest spec once it is built.
func (u *Unit) needsRestart() bool {
	return u.Want.RunGeneration > u.runGeneration || u.Want.RestartWhenBuilt && u.specGeneration != u.Want.SpecGeneration
}

// planBuild builds the spec for the next start while the instance runs. The running spec is built
// again only for a restart, or if the cluster has no record of its Nix runner.
func (u *Unit) planBuild(now int64, c Context) *Action {
	w := u.Want
	lost := w.Runner == nil && (w.Spec.GetNixos() != nil || w.Spec.GetFlake() != nil)
	if u.build.builtSpec == u.assignedSpec() || !u.needsRestart() && !lost && w.SpecGeneration == u.specGeneration {
		u.build.failed.message = ""
		return nil
	}
	if u.build.spec != u.assignedSpec() {
		u.build.failed = failedBuilds{}
	} else if u.build.id != 0 || u.waitsUntil(now, u.build.failed.retryAt) {
		return nil
	}
	return u.orderBuild(c)
}

func (u *Unit) orderBuild(c Context) *Action {
	a := u.newAction(c, Build)
	u.build.spec = u.assignedSpec()
	u.build.id = a.ID
	u.build.cancelled = false
	return a
}

// cancelBuild cancels the pending Build, once. The VM's files may be in use until the Build is
// answered.
func (u *Unit) cancelBuild(c Context) *Action {
	if u.build.cancelled {
		return nil
	}
	u.build.cancelled = true
	return u.newAction(c, Kill)
}

// planCancelStart cancels the pending Start of a fallback spec, if the VM must not run any more. The
// Start may have to build the spec. The Kill is repeated, because it cancels only a build that has begun.
func (u *Unit) planCancelStart(now int64, c Context) *Action {
	w := u.Want
	wanted := c.ShutdownAt == 0 && w.GetRun() && !u.shouldRemove() && w.Incarnation.GetIndex() == u.incarnation
	if u.pendingVerb != Start || u.build.builtSpec == (spec{u.incarnation, u.specGeneration}) || wanted {
		return nil
	}
	if u.startCancelledAt != 0 && u.waitsUntil(now, u.startCancelledAt+killRetry) {
		return nil
	}
	u.startCancelledAt = now
	u.build.cancelled = u.build.id != 0
	return u.newAction(c, Kill)
}

// isCurrent reports whether the reported instance belongs to the assigned incarnation.
func (u *Unit) isCurrent() bool {
	i := u.Want.GetIncarnation()
	return u.Seen.Instance.Generation == i.GetGeneration() && u.Seen.Instance.Index == i.GetIndex()
}

func (u *Unit) isBusy() bool { return u.pendingVerb != 0 }

// planStop presses the power button, and kills the instance after the grace period.
func (u *Unit) planStop(now int64, c Context) *Action {
	phase := logv1.Phase_PHASE_STOPPING
	reason := vocab.Stopping
	switch {
	case u.shouldRemove():
		phase = logv1.Phase_PHASE_DELETING
		reason = vocab.Deleting
	case u.shutdownOrdered:
		reason = vocab.HostShutdown
	case u.health.mustRestart && u.Want.GetRun():
		reason = vocab.Unhealthy
	}
	if a, waits := u.planWithdrawal(now, c); waits {
		u.setStatus(phase, reason, "the replica gets no new connections, and finishes its open ones")
		return a
	}
	if order := u.stopOrder(); u.stopDeadline == 0 || u.killedAt == 0 && order != nil && order.Revision != u.stopRevision {
		u.stopDeadline, u.stopRevision = now+u.gracePeriod(), order.GetRevision()
		u.setStatus(phase, reason, "asked to power off")
		a := u.newAction(c, Stop)
		a.StopOrder = order
		return a
	}
	if u.waitsUntil(now, u.stopDeadline) {
		return nil
	}
	u.setStatus(phase, reason, "the VM did not power off within its grace time, and was killed")
	return u.planKill(now, c)
}

// gracePeriod returns how long the guest may take to power off, in nanoseconds.
func (u *Unit) gracePeriod() int64 {
	if order := u.stopOrder(); order != nil {
		grace := int64(order.GetStopGraceMs()) * milli
		if u.Want.Spec.GetBoot().GetProgram() != nil {
			grace += FlushTime
		}
		return max(grace, 1)
	}
	return max(int64(cmp.Or(u.Want.GetSpec().StopGraceMs(), u.Seen.StopGraceMs))*milli, 1)
}

func (u *Unit) planKill(now int64, c Context) *Action {
	if u.killedAt != 0 && u.waitsUntil(now, u.killedAt+killRetry) {
		return nil
	}
	u.killedAt = now
	if u.stopDeadline == 0 {
		u.stopDeadline = u.killedAt
	}
	return u.newAction(c, Kill)
}

// planRebind moves a live instance to the lease of its assignment and the current epoch, once the
// host holds that lease.
func (u *Unit) planRebind(now int64, c Context) *Action {
	w := u.Want
	none := w.Lease == logv1.LeaseClass_LEASE_CLASS_NONE
	if !u.lease.rebindFailed && u.Seen.PendingLeaseMs == 0 && w.Lease == u.effectiveLease().class && w.Lease == u.Seen.Lease &&
		(none || u.assignedLease() == u.effectiveLease() &&
			w.LeaseMs == u.Seen.LeaseMs && c.Host.Epoch == u.Seen.Epoch) {
		return nil
	}
	if !u.hasLease(now, c) || u.waitsUntil(now, u.retryAt) {
		return nil
	}
	u.retryAt = now + second
	u.lease.rebind = u.assignedLease()
	if u.lease.ordered.class == 0 {
		u.lease.ordered = u.lease.rebind
	}
	u.lease.ordered = loosestBound(u.lease.ordered, u.lease.rebind)
	return u.blockingAction(c, Rebind)
}

// hasLease reports whether the VM needs no lease, or has at least startMargin of it left. A missing
// lease marks the unit as starved.
func (u *Unit) hasLease(now int64, c Context) bool {
	if u.Want.Lease == logv1.LeaseClass_LEASE_CLASS_NONE {
		return true
	}
	// Plan again when the lease becomes too short: that changes the status of a VM that is waiting for a
	// build.
	u.starved = !u.waitsUntil(now, c.Deadline(u.Want.LeaseMs)-startMargin+1)
	return !u.starved
}

func (u *Unit) planDown(now int64, c Context) *Action {
	if u.isBusy() {
		// An order for the ended guest may hang. The cluster must not move the VM meanwhile, and so start it again.
		w := u.Want
		u.finished = w.GetRun() && !u.shouldRemove() && w.Migration == nil && !u.MayHaveProcess() && w.RunGeneration <= u.runGeneration && !u.mayRestart()
		return u.planCancelStart(now, c)
	}
	if u.Want == nil || u.shouldRemove() || !u.isCurrent() {
		if u.build.id != 0 {
			return u.cancelBuild(c)
		}
		if u.status.reason == vocab.RemoveFailed && u.waitsUntil(now, u.retryAt) {
			return nil
		}
		return u.blockingAction(c, Remove)
	}
	if u.isMigrationTarget() {
		return u.planReceive(now, c)
	}
	if u.build.id != 0 && !u.Want.Run && u.Seen.Instance.Attempt == 0 {
		return u.cancelBuild(c) // it has its files, and was never started
	}
	return u.planStart(now, c)
}

func (u *Unit) planAbsent(now int64, c Context) *Action {
	switch {
	case u.isBusy():
		return u.planCancelStart(now, c)
	case u.build.id != 0 && (u.Want == nil || u.shouldRemove() || !u.Want.Run && !u.isMigrationTarget()):
		return u.cancelBuild(c)
	case u.Want == nil:
		return nil
	case u.shouldRemove():
		if u.removed {
			u.setStatus(logv1.Phase_PHASE_DELETING, vocab.Removed, "nothing of it is left on this host")
			return nil
		}
		if u.status.reason == vocab.RemoveFailed && u.waitsUntil(now, u.retryAt) {
			return nil
		}
		return u.blockingAction(c, Remove)
	case u.isMigrationTarget():
		return u.planReceive(now, c)
	}
	return u.planStart(now, c)
}

// planStart orders the Build or Start of a VM that has no process. A start requires, in this order:
//   - No migration may have moved the guest to another host.
//   - No earlier Start is waiting for its first report.
//   - The assignment has Run set.
//   - The user has requested a new start, or the restart policy allows one.
//   - The backoff has passed. A new request or a new spec resets it.
//   - The host has a lease, and is not shutting down.
//   - The spec is built. Until then, an older spec is started if fallbackSpec returns one.
func (u *Unit) planStart(now int64, c Context) *Action {
	w := u.Want
	if u.hasCopiedDisks() {
		return u.planTakeOverDisks(now, c)
	}
	if w.Migration.GetOffline() && w.Migration.Send {
		return u.planHandOverDisks(now, c)
	}
	if w.Migration != nil && !w.Migration.Offline {
		if u.isHandedOver() {
			u.setStatus(logv1.Phase_PHASE_PAUSED, vocab.HandedOver, "the VM has ended here, and resumes on another host")
			return nil
		}
		u.failMigration("the VM ended during its move")
		if w.Migration.Send {
			// The cluster may have recorded a handover that this host has no record of. Wait until the cluster
			// ends the migration.
			u.setStatus(logv1.Phase_PHASE_PENDING, vocab.NotMigrated, "the VM ended during its move, and is restarted when the cluster has ended the move")
			return nil
		}
	}
	if u.waitsUntil(now, u.reportDeadline) {
		return nil
	}
	if !w.Run {
		u.failures = 0
		u.retryAt = 0
		message := "the VM was stopped by its user"
		if u.exitForced {
			message += "; it did not power off within its grace time, and was killed"
		}
		u.setStatus(logv1.Phase_PHASE_STOPPED, vocab.Stopped, message)
		return nil
	}
	switch {
	case w.RunGeneration > max(u.runGeneration, u.backoffResetRun):
		u.backoffResetRun = w.RunGeneration
		u.failures = 0
		u.retryAt = 0
	case w.RunGeneration <= u.runGeneration && !u.mayRestart():
		u.finished = true
		return nil
	}
	if u.build.spec != (spec{}) && u.build.spec != u.assignedSpec() {
		// The failures belong to an older spec, and the new spec may fix them.
		u.failures = 0
		u.retryAt = 0
		u.build.failed = failedBuilds{}
	}
	if u.waitsUntil(now, u.retryAt) {
		return nil
	}
	if c.forbidsStarts() {
		u.setStatus(logv1.Phase_PHASE_PENDING, vocab.HostShutdown, u.shutdownMessage())
		return nil
	}
	if !u.hasLease(now, c) {
		u.setStatus(logv1.Phase_PHASE_PENDING, vocab.NoLease, "the host has no lease, because it can't reach the cluster's leader")
		return nil
	}
	if u.build.builtSpec != u.assignedSpec() {
		if (u.build.id == 0 || u.build.spec != u.assignedSpec()) && !u.waitsUntil(now, u.build.failed.retryAt) {
			if u.fallbackSpec() == nil {
				u.setStatus(logv1.Phase_PHASE_BUILDING, vocab.Building, buildingMessage)
			}
			return u.orderBuild(c)
		}
		if u.fallbackSpec() == nil {
			if u.build.id != 0 {
				u.setStatus(logv1.Phase_PHASE_BUILDING, vocab.Building, buildingMessage)
			}
			return nil
		}
		// The fallback spec starts once per run generation. After that, the restart policy applies.
		if u.fallbackRun == w.RunGeneration && !u.mayRestart() {
			return nil
		}
		u.fallbackRun = w.RunGeneration
		w = u.fallbackAssignment()
	}
	isFirst := u.countStart(w)
	u.attempt++
	u.incarnation = w.Incarnation.GetIndex()
	u.runGeneration = w.RunGeneration
	u.specGeneration = w.SpecGeneration
	u.setStatus(logv1.Phase_PHASE_STARTING, vocab.Starting, fmt.Sprintf("attempt %d", u.attempt))
	if u.needsRestore() {
		u.setStatus(logv1.Phase_PHASE_STARTING, vocab.Restoring, fmt.Sprintf("attempt %d, from the snapshot %s", u.attempt, w.Restore.Name))
	}
	u.lease.ordered = leaseBound{w.Lease, w.LeaseMs}
	a := u.blockingAction(c, Start)
	a.Assignment = withVolumesOfSpec(w)
	a.Instance = u.instanceFor(u.attempt)
	a.AwaitClient = isFirst && awaitsClient(w)
	a.Restarts = u.restarts
	if u.needsRestore() {
		a.Restore = w.Restore
	}
	return a
}

const buildingMessage = "the host is building or fetching the files of the VM"

// fallbackSpec returns the older spec to start while the newest is not built, or nil. A spec older
// than the last one started here is not used, because the cluster has released its resources.
func (u *Unit) fallbackSpec() *logv1.Generation {
	f := u.Want.GetFallback()
	if u.incarnation == u.Want.GetIncarnation().GetIndex() && f.GetSpecGeneration() < u.specGeneration {
		return nil
	}
	return f
}

// fallbackAssignment returns a copy of the assignment with the fallback spec. The copy keeps the
// previous run generation, so a requested restart still happens once the newest spec is built.
func (u *Unit) fallbackAssignment() *logv1.Assignment {
	a := logv1.Clone(u.Want)
	f := a.Fallback
	a.Spec = f.Spec
	a.SpecGeneration = f.SpecGeneration
	a.Pins = f.Pins
	a.Runner = f.Runner
	a.Fallback = nil
	a.Fresh = false
	if u.incarnation == a.Incarnation.GetIndex() && u.runGeneration != 0 {
		a.RunGeneration = u.runGeneration
	}
	return a
}

// mayRestart reports whether the VM may start again after its newest exit. If the restart policy
// forbids that, mayRestart sets the final status.
func (u *Unit) mayRestart() bool {
	if u.incarnation != u.Want.GetIncarnation().GetIndex() || u.exitedAttempt == 0 || u.exitedAttempt < u.attempt ||
		u.exitOrdered || u.lastExit.isBlameless() || u.Seen.HandedOver != 0 {
		return true
	}
	policy := u.Want.GetSpec().GetRestartPolicy()
	good := u.lastExit.Code == 0 && u.lastExit.Reason == vocab.Exited
	if policy != blixardv1.RestartPolicy_RESTART_POLICY_NEVER && !(policy == blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE && good) && u.hasRestartsLeft() {
		return true
	}
	// The policy of an earlier spec may have begun a restart and changed the status.
	phase := logv1.Phase_PHASE_FAILED
	if good {
		phase = logv1.Phase_PHASE_STOPPED
	}
	u.setStatus(phase, u.lastExit.Reason, u.lastExit.Message)
	return false
}

// newAction returns an action that does not block later actions.
func (u *Unit) newAction(c Context, v Verb) *Action {
	u.removed = u.removed && v != Build && v != Start && v != Receive // these leave files even if they fail
	return &Action{ID: c.NextID(), Verb: v, Instance: u.Instance(), Assignment: u.Want, Host: c.Host, Shutdown: c.ShutdownAt != 0}
}

// blockingAction returns an action, and marks the unit as busy until Finish gets the result.
func (u *Unit) blockingAction(c Context, v Verb) *Action {
	a := u.newAction(c, v)
	u.pendingVerb = v
	u.pendingID = a.ID
	return a
}
