package vmm

import (
	"cmp"
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// In a live migration, the source sends the running guest until the handover, and the target
// receives it and waits. Only the cluster ends a migration, by changing the assignments:
//
//	assignment         source                          target
//	with a migration   runs, is sent, is handed over   is loaded, waits
//	without            continues, or is restarted      takes over
//	remove             is killed                       is killed
//
// After the handover, the target may be running the guest. So the source starts nothing until its
// assignment no longer has the migration.

// migration is this host's state of a live migration.
type migration struct {
	failedID    uint64 // the migration that failed here
	failure     string
	sentID      uint64 // the migration for which Send was last ordered
	copied      uint64 // the one for which the transfer of the disks was ordered
	sendRetryAt int64  // when Send may be ordered again
	retryAt     int64  // when Unsend or TakeOver may be ordered again
	takeOverAt  int64  // when TakeOver was first ordered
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
	m := u.Want.GetMigration()
	return u.migrationRole() == logv1.MigrationRole_MIGRATION_ROLE_SOURCE && u.Seen.HandedOver == m.Id && u.isCurrent()
}

// failMigration records that the assignment's migration has failed on this host. The first reason is
// kept.
func (u *Unit) failMigration(why string) {
	if m := u.Want.GetMigration(); m != nil && u.migration.failedID != m.Id {
		u.migration.failure = sanitizeMessage(cmp.Or(why, "the reason is not known"))
		u.migration.failedID = m.Id
	}
}

// planSend orders Send when the cluster allows it, or Unsend for a migration that is no longer in
// the assignment.
func (u *Unit) planSend(now int64, c Context) *Action {
	m := u.Want.Migration
	out := u.Seen.Outgoing
	if out.Migration != 0 && out.Migration != m.GetId() {
		if u.waitsUntil(now, u.migration.retryAt) {
			return nil
		}
		u.migration.retryAt = now + second
		return u.blockingAction(c, Unsend)
	}
	switch {
	case m == nil || m.Offline || u.migration.failedID == m.Id:
	case u.Seen.Instance.Attempt != m.Attempt:
		u.failMigration("the VM was restarted in the meantime")
	case out.Failed:
		u.failMigration(out.Message)
	case m.Send && out.Migration == 0 && u.Seen.Ready && !u.Seen.Paused && !u.waitsUntil(now, u.migration.sendRetryAt):
		u.migration.sentID = m.Id
		u.migration.sendRetryAt = now + second
		return u.blockingAction(c, Send)
	}
	return nil
}

// planHandedOver plans for a source whose guest is permanently stopped. The instance is kept while
// the migration lasts, and then killed.
func (u *Unit) planHandedOver(now int64, c Context) *Action {
	if u.isHandedOver() && !u.shouldRemove() {
		u.setStatus(logv1.Phase_PHASE_PAUSED, vocab.HandedOver, "the VM has stopped here, and resumes on another host")
		return u.planRebind(now, c)
	}
	u.setStatus(logv1.Phase_PHASE_STOPPING, vocab.NotMigrated, "the move failed after the guest had stopped for it, so the VM is restarted")
	return u.planKill(now, c)
}

// planReceive builds and starts the target instance of a migration. There is only one attempt,
// because the source would not connect to a second instance. Any failure fails the migration.
func (u *Unit) planReceive(now int64, c Context) *Action {
	m := u.Want.Migration
	if c.forbidsStarts() {
		u.failMigration("the new host is shutting down")
	}
	switch {
	case m.Offline:
		return u.planCopyDisks(c)
	case u.migration.failedID == m.Id || u.waitsUntil(now, u.reportDeadline):
		return nil
	case u.attempt > 0 && u.incarnation == m.Id:
		why := "the hypervisor on the new host has ended"
		if u.lastExit != nil {
			why = u.lastExit.Message
		}
		u.failMigration(why)
		return nil
	case u.build.spec == u.assignedSpec() && u.build.id == 0 && u.build.builtSpec != u.assignedSpec():
		u.failMigration("this host can't build or fetch the VM's files: " + u.status.message)
		return nil
	case !u.hasLease(now, c):
		u.setStatus(logv1.Phase_PHASE_PENDING, vocab.NoLease, "the host has no lease")
		return nil
	case u.build.builtSpec != u.assignedSpec():
		if u.build.id != 0 && u.build.spec == u.assignedSpec() {
			return nil
		}
		u.setStatus(logv1.Phase_PHASE_BUILDING, vocab.Building, buildingMessage)
		return u.orderBuild(c)
	}
	w := u.Want
	u.attempt++
	u.incarnation = w.Incarnation.GetIndex()
	u.runGeneration = w.RunGeneration
	u.specGeneration = w.SpecGeneration
	u.setStatus(logv1.Phase_PHASE_STARTING, vocab.Incoming, "the VM is being copied to this host")
	u.lease.ordered = leaseBound{w.Lease, w.LeaseMs}
	a := u.blockingAction(c, Receive)
	a.Assignment = withVolumesOfSpec(w)
	a.Instance = u.instanceFor(u.attempt)
	return a
}

// planIncoming plans for a live target instance. The instance waits while the migration lasts.
// Afterwards it takes over if the guest has arrived and may run, and is killed otherwise.
func (u *Unit) planIncoming(now int64, c Context) *Action {
	w := u.Want
	switch {
	case u.shouldRemove(), !u.isMigrationTarget() && (!w.Run || u.Seen.Incoming == Listening):
		u.setStatus(logv1.Phase_PHASE_STOPPING, vocab.NotMigrated, "the move failed")
		return u.planKill(now, c)
	case !u.isMigrationTarget() && u.Seen.Incoming == Opening:
		// The guest may run here, but a restarted daemon has not yet checked whether it arrived.
		u.setStatus(logv1.Phase_PHASE_STARTING, vocab.TakingOver, "the host is checking whether its guest has arrived")
		if !u.waitsUntil(now, u.aliveAt+bootTimeout) {
			return u.planKill(now, c)
		}
		return u.planRebind(now, c)
	case u.isMigrationTarget():
		u.setStatus(logv1.Phase_PHASE_STARTING, vocab.Incoming, fmt.Sprintf("the VM is being copied to this host: %v", u.Seen.Incoming))
		if u.Seen.Incoming == Opening && !u.waitsUntil(now, u.aliveAt+bootTimeout) {
			return u.planKill(now, c)
		}
		return u.planRebind(now, c)
	case u.waitsUntil(now, u.migration.retryAt):
		return nil
	case u.migration.takeOverAt != 0 && now-u.migration.takeOverAt >= takeOverTime:
		u.setStatus(logv1.Phase_PHASE_STOPPING, vocab.NotMigrated, "the guest has arrived but can't resume, so the VM is restarted")
		return u.planKill(now, c)
	}
	if u.migration.takeOverAt == 0 {
		u.migration.takeOverAt = now
	}
	u.migration.retryAt = now + second
	u.setStatus(logv1.Phase_PHASE_STARTING, vocab.TakingOver, "the VM has arrived, and resumes")
	return u.blockingAction(c, TakeOver)
}

// finishMigration handles the result of Send, Unsend or TakeOver. A failed Send fails the migration,
// while the others are retried.
func (u *Unit) finishMigration(verb Verb, d Done) {
	if verb == Send && d.Err != "" && u.migration.sentID == u.Want.GetMigration().GetId() {
		u.failMigration(d.Err)
	}
}

// migrationReport returns this host's progress in the assignment's migration, or nil if there is
// nothing to report.
func (u *Unit) migrationReport() *logv1.MigrationReport {
	m := u.Want.GetMigration()
	if m == nil {
		return nil
	}
	r := &logv1.MigrationReport{Id: m.Id}
	alive := u.Seen.Liveness == Alive && u.isCurrent()
	switch out := u.Seen.Outgoing; {
	case u.isHandedOver():
		r.Step = logv1.MigrationStep_MIGRATION_STEP_HANDED_OVER
	case u.migration.failedID == m.Id:
		r.Step = logv1.MigrationStep_MIGRATION_STEP_FAILED
		r.Message = u.migration.failure
	case m.Offline && u.isMigrationTarget() && u.hasCopiedDisks():
		r.Step = logv1.MigrationStep_MIGRATION_STEP_LOADED
	case m.Offline && u.isMigrationTarget() && u.build.builtSpec == u.assignedSpec():
		r.Step = logv1.MigrationStep_MIGRATION_STEP_LISTENING
	case alive && u.isMigrationTarget() && u.Seen.Incoming == Listening:
		r.Step = logv1.MigrationStep_MIGRATION_STEP_LISTENING
	case alive && u.isMigrationTarget() && u.Seen.Incoming == Loaded:
		r.Step = logv1.MigrationStep_MIGRATION_STEP_LOADED
	case alive && out.Migration == m.Id && !out.Failed:
		r.Step = logv1.MigrationStep_MIGRATION_STEP_SENDING
		r.Progress = &logv1.MigrationProgress{SentBytes: out.SentBytes, LeftBytes: out.LeftBytes, ExpectedDowntimeMs: out.ExpectedDowntimeMs}
	default:
		return nil
	}
	return r
}
