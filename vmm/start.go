package vmm

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// planStart issues the Build or Start of a VM that has no process. A start requires, in this order:
//   - No migration may have moved the guest to another host.
//   - No earlier Start is waiting for its first report.
//   - The assignment has Run set.
//   - The user has requested a new start, or the restart policy allows one.
//   - The backoff has passed. A new request or a new spec resets it.
//   - The host has a lease, and is not shutting down.
//   - The spec is built. Until then, an older spec is started if fallbackSpec returns one.
//   - The originals of new imports are copied, and the cluster has recorded that.
//   - The dependencies are ready, or have had their time: see dependencies.go.
func (u *Unit) planStart(now int64, c Context) *Action {
	if u.hasCopiedDisks() {
		return u.planTakeOverDisks(now, c)
	}
	if move := u.Want.Migration; move.GetOffline() && move.Send {
		return u.planHandOverDisks(now, c)
	}
	if u.awaitsEndOfMigration() {
		return nil
	}

	// An attempt that is not reported yet may have a process.
	if u.waitsUntil(now, u.reportDeadline) {
		return nil
	}
	if !u.Want.Run {
		u.stayStopped()
		return nil
	}
	if !u.isStartDue(now) {
		return nil
	}

	if c.forbidsStarts() {
		mark.ReachIf(c.ShutdownAt == 0, "shutdowns: a start waits for the record of a cancelled shutdown")
		u.dependencyWait.restartClock()
		u.setStatus(logv1.Phase_PHASE_PENDING, vocab.HostShutdown, u.shutdownMessage())
		return nil
	}
	if !u.hasLease(now, c) {
		u.dependencyWait.restartClock()
		u.setStatus(logv1.Phase_PHASE_PENDING, vocab.NoLease, "the host has no lease, because it can't reach the cluster's leader")
		return nil
	}

	if !u.isBuilt() || u.needsImport() {
		return u.planBuildOrFallback(now, c)
	}

	// Until the cluster has recorded the copies, it may return the VM to its originals. These would lack the guest's writes.
	if len(u.Want.Importing) > 0 {
		mark.Reach("imports: a start waits for the record of the copies")
		u.setStatus(logv1.Phase_PHASE_BUILDING, vocab.Building, "the host has copied the data, and waits for the cluster to record that")
		return nil
	}
	if u.waitsForDependencies(now) {
		return nil
	}
	return u.issueStart(c, u.Want)
}

// stayStopped sets the status of a VM that its user has stopped, and clears its failures.
func (u *Unit) stayStopped() {
	u.resetBackoff()
	u.dependencyWait = dependencyWait{}

	message := "the VM was stopped by its user"
	if u.exitForced {
		message += "; it did not power off within its grace time, and was killed"
	}
	u.setStatus(logv1.Phase_PHASE_STOPPED, vocab.Stopped, message)
}

// isStartDue reports whether a request or the restart policy calls for a start, and the backoff has passed. If no
// start will follow, isStartDue marks the VM as finished.
func (u *Unit) isStartDue(now int64) bool {
	isRequested := u.Want.RunGeneration > u.runGeneration
	if !isRequested && !u.mayRestart() {
		u.finished = true
		return false
	}

	// A request resets the backoff only once. Otherwise a failing build would be repeated without a pause.
	if isRequested && u.Want.RunGeneration > u.backoffResetRun {
		u.backoffResetRun = u.Want.RunGeneration
		u.resetBackoff()
	}

	// The failures of an older spec don't count, because the new spec may fix them.
	if u.build.spec != (spec{}) && !u.hasIssuedBuild() {
		u.resetBackoff()
		u.build.failed = failedBuilds{}
	}

	return !u.waitsUntil(now, u.retryAt)
}

// planBuildOrFallback builds the assigned spec of a VM that is due to start. Meanwhile it starts the fallback spec,
// if there is one.
func (u *Unit) planBuildOrFallback(now int64, c Context) *Action {
	hasFallback := u.fallbackSpec() != nil
	if !u.isBuilding() && !u.waitsUntil(now, u.build.failed.retryAt) {
		if !hasFallback {
			u.setStatus(logv1.Phase_PHASE_BUILDING, vocab.Building, u.buildingMessage())
		}
		return u.issueBuild(c)
	}

	if !hasFallback {
		if u.build.id != 0 {
			u.setStatus(logv1.Phase_PHASE_BUILDING, vocab.Building, u.buildingMessage())
		}
		return nil
	}

	// The fallback spec starts once per run generation. After that, the restart policy applies.
	if u.fallbackRun == u.Want.RunGeneration && !u.mayRestart() {
		return nil
	}
	if u.waitsForDependencies(now) {
		return nil
	}
	u.fallbackRun = u.Want.RunGeneration
	return u.issueStart(c, u.fallbackAssignment())
}

// issueStart begins the next attempt with an assignment, which is u.Want or its fallback.
func (u *Unit) issueStart(c Context, assignment *logv1.Assignment) *Action {
	isFirst := u.countStart(assignment)
	action := u.beginAttempt(c, Start, assignment)
	action.AwaitClient = isFirst && awaitsClient(assignment)
	action.Restarts = u.restarts

	if u.needsRestore() {
		action.Restore = assignment.Restore
		message := fmt.Sprintf("attempt %d, from the snapshot %s", u.attempt, assignment.Restore.Name)
		u.setStatus(logv1.Phase_PHASE_STARTING, vocab.Restoring, message)
	} else {
		u.setStatus(logv1.Phase_PHASE_STARTING, vocab.Starting, fmt.Sprintf("attempt %d", u.attempt))
	}
	return action
}

// beginAttempt records a new attempt, and returns its Start or Receive.
func (u *Unit) beginAttempt(c Context, verb Verb, assignment *logv1.Assignment) *Action {
	u.attempt++
	u.startCancelledAt = 0
	u.disks.awaitsMount = false
	u.incarnation = assignment.Incarnation.GetIndex()
	u.runGeneration = assignment.RunGeneration
	u.specGeneration = assignment.SpecGeneration
	u.startKernel = assignment.Kernel
	u.lease.newest = leaseBound{class: assignment.Lease, ms: assignment.LeaseMs}
	u.lease.requested = u.lease.newest

	action := u.blockingAction(c, verb)
	action.Assignment = withVolumesOfSpec(assignment)
	action.Instance = u.instanceFor(u.attempt)
	return action
}

// finishStart records the result of a Start or a Receive.
func (u *Unit) finishStart(now int64, d Done) {
	// The attempts of a wait were not crashes, so the guest begins without a backoff.
	followsWait := u.lastExit != nil && u.lastExit.isWait() && u.exitedAttempt < u.attempt
	if followsWait && d.Err == "" {
		u.failures = 0
	}

	isReported := u.Seen.Liveness != Absent && u.Seen.Instance.Attempt >= u.attempt
	if isReported {
		return // if the attempt has failed, a report will show its exit
	}
	if d.Err == "" {
		u.reportDeadline = now + firstReportTimeout
		return
	}

	cancelled := u.startCancelledAt != 0
	u.exitedAttempt = u.attempt
	u.exitRequested = cancelled
	u.exitForced = false
	u.lastExit = &Exit{Code: 1, Reason: vocab.StartFailed, Message: d.Err, Remedy: d.Remedy}
	if cancelled {
		return
	}

	u.disks.missing = d.Missing
	if len(d.Missing) > 0 {
		u.lastExit.Reason = vocab.DiskMissing
	}
	u.recordFailedAttempt(now)
	if d.AwaitsMount {
		u.awaitMount(now)
	}
}

// planCancelStart cancels the pending Start of a fallback spec, if the VM must not run any more. The
// Start may have to build the spec. The Kill is repeated, because it cancels only a build that has begun.
func (u *Unit) planCancelStart(now int64, c Context) *Action {
	built := u.build.builtSpec
	startsBuiltSpec := built.index == u.incarnation && built.generation == u.specGeneration
	mayBeBuilding := u.pendingVerb == Start && !startsBuiltSpec
	if !mayBeBuilding {
		return nil
	}

	isStillWanted := u.shouldRun() && u.Want.Incarnation.GetIndex() == u.incarnation
	if isStillWanted && c.ShutdownAt == 0 {
		return nil
	}
	if u.startCancelledAt != 0 && u.waitsUntil(now, u.startCancelledAt+killRetry) {
		return nil
	}

	u.startCancelledAt = now
	return u.newAction(c, Kill)
}

// fallbackSpec returns the older spec to start while the newest is not built, or nil. A spec older
// than the last one started here is not used, because the cluster has released its resources.
func (u *Unit) fallbackSpec() *logv1.Generation {
	// The newest spec would start later, as a second run.
	if u.Want.GetSpec().GetOneOff() {
		return nil
	}

	fallback := u.Want.GetFallback()
	hasStartedHere := u.incarnation == u.Want.GetIncarnation().GetIndex()
	if hasStartedHere && fallback.GetSpecGeneration() < u.specGeneration {
		mark.ReachIf(fallback != nil, "nix: the fallback is older than a spec that has started")
		return nil
	}
	return fallback
}

// fallbackAssignment returns a copy of the assignment with the fallback spec. The copy keeps the
// previous run generation, so a requested restart still happens once the newest spec is built.
func (u *Unit) fallbackAssignment() *logv1.Assignment {
	assignment := proto.CloneOf(u.Want)
	fallback := assignment.Fallback

	assignment.Spec = fallback.Spec
	assignment.SpecGeneration = fallback.SpecGeneration
	assignment.Pins = fallback.Pins
	assignment.Runner = fallback.Runner
	assignment.RunnerAddresses = assignment.FallbackAddresses
	assignment.Fallback = nil
	assignment.Fresh = false

	if u.incarnation == assignment.Incarnation.GetIndex() && u.runGeneration != 0 {
		assignment.RunGeneration = u.runGeneration
	}
	return assignment
}
