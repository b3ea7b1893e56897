package vmm

import (
	"cmp"
	"fmt"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// This file has a host's part of a live migration. The head of core/cluster/migrate.go describes the protocol and its invariants.
// A host doesn't see the states of a move, but only its own assignment:
//
//	assignment         source                          target
//	with a migration   runs, is sent, is handed over   is loaded, waits
//	without            continues, or is restarted      takes over
//	remove             is killed                       is killed

// migration is this host's state of a live migration.
type migration struct {
	failedID    uint64 // the migration that failed here
	failure     string
	sentID      uint64 // the migration for which Send was last issued
	copied      uint64 // the one for which the transfer of the disks was requested
	sendRetryAt int64  // when Send may be issued again
	retryAt     int64  // when CancelMigration or TakeOver may be issued again
	takeOverAt  int64  // when TakeOver was first issued
}

// takeOverTime is how long TakeOver is retried before the instance is killed.
const takeOverTime = 30 * second

func (u *Unit) migrationRole() logv1.MigrationRole { return u.Want.GetMigration().GetRole() }

func (u *Unit) isMigrationTarget() bool {
	return u.migrationRole() == logv1.MigrationRole_MIGRATION_ROLE_TARGET
}

// isHandedOver reports whether this host has handed the VM over in the assignment's current
// migration.
func (u *Unit) isHandedOver() bool {
	if u.migrationRole() != logv1.MigrationRole_MIGRATION_ROLE_SOURCE {
		return false
	}
	return u.isCurrent() && u.Seen.HandedOver == u.Want.Migration.Id
}

// mustEndBeforeSwitch reports whether the source has a process that must end before the target may run.
// cloud-hypervisor has no state for a guest that has left: it is an ordinary paused one, which any resume would run.
func (u *Unit) mustEndBeforeSwitch() bool {
	return u.Seen.Liveness == Alive && u.Seen.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
}

// isMigratingOut reports whether the guest is being sent to another host. Probes are unreliable
// then: QEMU throttles a busy guest, and pauses it at the end.
func (u *Unit) isMigratingOut() bool {
	isSending := u.Seen.Outgoing.Migration != 0 && !u.Seen.Outgoing.Failed
	return isSending || u.Seen.HandedOver != 0
}

// failMigration records that the assignment's migration has failed on this host. The first reason is
// kept.
func (u *Unit) failMigration(why string) { u.failMigrationWith(why, nil) }

// failMigrationWith is failMigration with a remedy, which may be nil.
func (u *Unit) failMigrationWith(why string, remedy *advice.Remedy) {
	move := u.Want.GetMigration()
	if move == nil || u.migration.failedID == move.Id {
		return
	}

	u.migration.failedID = move.Id
	u.migration.failure = remedy.After(sanitizeMessage(cmp.Or(why, "the reason is not known")))
}

// planSend issues Send when the cluster allows it, or CancelMigration for a migration that is no longer in
// the assignment.
func (u *Unit) planSend(now int64, c Context) *Action {
	move := u.Want.Migration
	outgoing := u.Seen.Outgoing

	isStale := outgoing.Migration != 0 && outgoing.Migration != move.GetId()
	if isStale {
		if u.waitsUntil(now, u.migration.retryAt) {
			return nil
		}
		u.migration.retryAt = now + second
		return u.blockingAction(c, CancelMigration)
	}

	isLive := move != nil && !move.Offline
	if !isLive || u.migration.failedID == move.Id {
		return nil
	}
	if u.Seen.Instance.Attempt != move.Attempt {
		mark.Reach("migrations: the source has restarted since the move began")
		u.failMigration("the VM was restarted in the meantime")
		return nil
	}
	if outgoing.Failed {
		u.failMigration(outgoing.Message)
		return nil
	}

	needsSend := move.Send && outgoing.Migration == 0
	isRunning := u.Seen.Ready && !u.Seen.Paused
	if !needsSend || !isRunning {
		return nil
	}
	return u.issueSend(now, c)
}

// issueSend issues the Send of the assignment's migration, at most once a second.
func (u *Unit) issueSend(now int64, c Context) *Action {
	if u.waitsUntil(now, u.migration.sendRetryAt) {
		return nil
	}

	u.migration.sentID = u.Want.Migration.Id
	u.migration.sendRetryAt = now + second
	return u.blockingAction(c, Send)
}

// planHandedOver plans for a source whose guest is permanently stopped. The instance is kept while
// the migration lasts, unless it must end before the switch, and then killed.
func (u *Unit) planHandedOver(now int64, c Context) *Action {
	if u.isHandedOver() && !u.shouldRemove() {
		u.setStatus(logv1.Phase_PHASE_PAUSED, vocab.HandedOver, "the VM has stopped here, and resumes on another host")
		if u.mustEndBeforeSwitch() {
			return u.planKill(now, c)
		}
		return u.planRebind(now, c)
	}

	mark.ReachIf(!u.Want.Remove, "migrations: a move fails after the hand-over")
	u.setStatus(logv1.Phase_PHASE_STOPPING, vocab.NotMigrated, "the move failed after the guest had stopped for it, so the VM is restarted")
	return u.planKill(now, c)
}

// awaitsEndOfMigration reports whether a source without a process must not start yet, because the target of a live
// migration may run the guest. If the guest has ended before its handover, the migration fails.
func (u *Unit) awaitsEndOfMigration() bool {
	move := u.Want.Migration
	if move == nil || move.Offline {
		return false
	}
	if u.isHandedOver() {
		mark.Reach("migrations: the process of the source ends after the hand-over")
		u.setStatus(logv1.Phase_PHASE_PAUSED, vocab.HandedOver, "the VM has ended here, and resumes on another host")
		return true
	}

	u.failMigration("the VM ended during its move")

	// Once the cluster has allowed the Send, it may have recorded a handover that this host has no record of.
	if move.Send {
		mark.Reach("migrations: the source ends without a record of a possible hand-over")
		const message = "the VM ended during its move, and is restarted when the cluster has ended the move"
		u.setStatus(logv1.Phase_PHASE_PENDING, vocab.NotMigrated, message)
		return true
	}
	return false
}

// planReceive builds and starts the target instance of a migration. There is only one attempt,
// because the source would not connect to a second instance. Any failure fails the migration.
func (u *Unit) planReceive(now int64, c Context) *Action {
	move := u.Want.Migration
	if c.forbidsStarts() {
		u.failMigration("the new host is shutting down")
	}
	if move.Offline {
		return u.planCopyDisks(c)
	}
	if u.migration.failedID == move.Id || u.waitsUntil(now, u.reportDeadline) {
		return nil
	}

	// The id of a migration is the index of the incarnation on its target.
	hasHadAttempt := u.attempt > 0 && u.incarnation == move.Id
	if hasHadAttempt {
		exit := cmp.Or(u.lastExit, &Exit{Message: "the hypervisor on the new host has ended"})
		u.failMigrationWith(exit.Message, exit.Remedy)
		return nil
	}
	if u.hasBuildFailed() {
		u.failMigrationWith("this host can't build or fetch the VM's files: "+u.status.message, u.status.remedy)
		return nil
	}

	switch {
	case !u.hasLease(now, c):
		u.setStatus(logv1.Phase_PHASE_PENDING, vocab.NoLease, "the host has no lease")
		return nil
	case u.isBuilt():
		u.setStatus(logv1.Phase_PHASE_STARTING, vocab.Incoming, "the VM is being copied to this host")
		return u.beginAttempt(c, Receive, u.Want)
	case u.isBuilding():
		return nil
	default:
		u.setStatus(logv1.Phase_PHASE_BUILDING, vocab.Building, u.buildingMessage())
		return u.issueBuild(c)
	}
}

// planIncoming plans for a live target instance. The instance waits while the migration lasts.
// Afterwards it takes over if the guest has arrived and may run, and is killed otherwise.
func (u *Unit) planIncoming(now int64, c Context) *Action {
	hasEnded := !u.isMigrationTarget()
	cannotRun := !u.Want.Run || u.Seen.Incoming == Listening
	mayHaveResumed := u.migration.takeOverAt != 0 // the report may be older than the TakeOver

	switch {
	case mayHaveResumed && !u.shouldRun():
		return u.planStop(now, c) // Stop kills an instance that is still incoming
	case u.shouldRemove(), hasEnded && cannotRun:
		u.setStatus(logv1.Phase_PHASE_STOPPING, vocab.NotMigrated, "the move failed")
		return u.planKill(now, c)
	case !hasEnded:
		message := fmt.Sprintf("the VM is being copied to this host: %v", u.Seen.Incoming)
		u.setStatus(logv1.Phase_PHASE_STARTING, vocab.Incoming, message)
		return u.planWaitingTarget(now, c)
	case u.Seen.Incoming == Opening:
		mark.Reach("migrations: a restarted daemon may take over, and has not checked whether the guest has arrived")
		u.setStatus(logv1.Phase_PHASE_STARTING, vocab.TakingOver, "the host is checking whether its guest has arrived")
		return u.planWaitingTarget(now, c)
	}
	return u.planTakeOver(now, c)
}

// planWaitingTarget keeps the lease of a target instance up to date, and kills a hypervisor that does not open in time.
func (u *Unit) planWaitingTarget(now int64, c Context) *Action {
	if u.Seen.Incoming == Opening && u.isReportOverdue(now, u.aliveAt+bootTimeout) {
		return u.planKill(now, c)
	}
	return u.planRebind(now, c)
}

// planTakeOver resumes a loaded guest. It tries once a second, and kills the instance after takeOverTime.
func (u *Unit) planTakeOver(now int64, c Context) *Action {
	if u.isSuspended() || u.waitsUntil(now, u.migration.retryAt) {
		return nil
	}

	if u.migration.takeOverAt == 0 {
		u.migration.takeOverAt = now
	}
	if u.isReportOverdue(now, u.migration.takeOverAt+takeOverTime) {
		u.setStatus(logv1.Phase_PHASE_STOPPING, vocab.NotMigrated, "the guest has arrived but can't resume, so the VM is restarted")
		return u.planKill(now, c)
	}

	u.migration.retryAt = now + second
	u.setStatus(logv1.Phase_PHASE_STARTING, vocab.TakingOver, "the VM has arrived, and resumes")
	return u.blockingAction(c, TakeOver)
}

// finishMigration handles the result of Send, CancelMigration or TakeOver. A failed Send fails the migration,
// while the others are retried.
func (u *Unit) finishMigration(verb Verb, d Done) {
	hasSendFailed := verb == Send && d.Err != ""
	isForAssignedMove := u.migration.sentID == u.Want.GetMigration().GetId()
	if hasSendFailed && isForAssignedMove {
		u.failMigration(d.Err)
	}
}

// migrationReport returns this host's progress in the assignment's migration, or nil if there is
// nothing to report.
func (u *Unit) migrationReport() *logv1.MigrationReport {
	move := u.Want.GetMigration()
	if move == nil {
		return nil
	}

	isAlive := u.Seen.Liveness == Alive && u.isCurrent()
	isOfflineTarget := u.isMigrationTarget() && move.Offline
	isLiveTarget := u.isMigrationTarget() && isAlive
	outgoing := u.Seen.Outgoing
	isSending := outgoing.Migration == move.Id && !outgoing.Failed

	report := &logv1.MigrationReport{Id: move.Id}
	switch {
	case u.isHandedOver() && u.mustEndBeforeSwitch():
		return nil
	case u.isHandedOver():
		report.Step = logv1.MigrationStep_MIGRATION_STEP_HANDED_OVER
		report.PausedMs = u.Seen.PausedMs
	case u.migration.failedID == move.Id:
		report.Step = logv1.MigrationStep_MIGRATION_STEP_FAILED
		report.Message = u.migration.failure
	case isOfflineTarget && u.hasCopiedDisks():
		report.Step = logv1.MigrationStep_MIGRATION_STEP_LOADED
	case isOfflineTarget && u.isBuilt():
		report.Step = logv1.MigrationStep_MIGRATION_STEP_LISTENING
	case isLiveTarget && u.Seen.Incoming == Listening:
		report.Step = logv1.MigrationStep_MIGRATION_STEP_LISTENING
	case isLiveTarget && u.Seen.Incoming == Loaded:
		report.Step = logv1.MigrationStep_MIGRATION_STEP_LOADED
	case isAlive && isSending:
		report.Step = logv1.MigrationStep_MIGRATION_STEP_SENDING
		report.Progress = &logv1.MigrationProgress{
			SentBytes:          outgoing.SentBytes,
			LeftBytes:          outgoing.LeftBytes,
			ExpectedDowntimeMs: outgoing.ExpectedDowntimeMs,
		}
	default:
		return nil
	}
	return report
}
