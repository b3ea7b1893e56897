package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// This file has a host's part of an offline move. The head of core/cluster/migrate.go describes the protocol.
// The move uses three actions while nothing of the VM is alive:
//
//	Send      the source records that it has handed its volumes over (Report.HandedOver)
//	Build     the target copies the volumes, and records that they are complete (Report.Arriving)
//	TakeOver  after the switch, the target records that the volumes have arrived
//
// Send and Build create the VM's directory if it is Absent, with attempt 0.

// hasCopiedDisks reports whether the volumes of a move are here without a process, and not taken over yet. Those of an
// offline move are complete, and those of a live move are complete after its switch.
func (u *Unit) hasCopiedDisks() bool {
	return u.Seen.Liveness == Down && u.Seen.Arriving && u.isCurrent()
}

// planHandOverDisks hands over the volumes of a VM that has stopped for its move.
func (u *Unit) planHandOverDisks(now int64, c Context) *Action {
	u.setStatus(logv1.Phase_PHASE_PENDING, vocab.Moving, "the disks are being copied to another host")
	if u.isHandedOver() || u.migration.failedID == u.Want.Migration.Id {
		return nil
	}

	// An attempt that is not reported yet may have a process.
	if u.waitsUntil(now, u.reportDeadline) {
		return nil
	}
	return u.issueSend(now, c)
}

// planCopyDisks issues one Build for the runner, and another for the volumes once the cluster allows the transfer.
// Each is tried once.
func (u *Unit) planCopyDisks(c Context) *Action {
	move := u.Want.Migration
	isDecided := u.migration.failedID == move.Id || u.hasCopiedDisks()
	if isDecided || u.build.id != 0 {
		return nil
	}

	// No Build is in progress and the disks are not here, so a transfer that was requested has failed.
	hasCopyFailed := u.migration.copied == move.Id
	if hasCopyFailed || u.hasBuildFailed() {
		u.failMigrationWith(u.status.message, u.status.remedy)
		return nil
	}

	if move.Send {
		u.migration.copied = move.Id
	} else if u.isBuilt() {
		return nil
	}
	u.setStatus(logv1.Phase_PHASE_BUILDING, vocab.Building, u.buildingMessage())
	return u.issueBuild(c)
}

// planTakeOverDisks confirms the copied volumes, so that the source may delete its own.
func (u *Unit) planTakeOverDisks(now int64, c Context) *Action {
	u.setStatus(logv1.Phase_PHASE_PENDING, vocab.TakingOver, "the disks have arrived")
	if u.waitsUntil(now, u.migration.retryAt) {
		return nil
	}
	u.migration.retryAt = now + second
	return u.blockingAction(c, TakeOver)
}
