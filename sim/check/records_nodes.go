package check

import logv1 "github.com/blixard/blixard/proto/blixard/log/v1"

// This file has the rules of the audit "records" for nodes.

func (e *recordsEntry) checkNode(old, now *logv1.Node) {
	e.created(old == nil, old.GetCreateTime(), now.CreateTime)
	if old == nil {
		return
	}

	e.stamp("server_since", old.ServerSince, now.ServerSince)
	if drain := now.Drain; drain != nil {
		e.created(old.Drain == nil, old.Drain.GetStartTime(), drain.StartTime)
		e.stamp("drain.begun", old.Drain.GetBegun(), drain.Begun)
		e.require("the drain", drain.Begun != 0 && drain.Moved >= old.Drain.GetMoved() && now.Cordoned)
	}

	if old.Host == nil || now.Host == nil {
		return
	}
	e.checkHostRevisions(old.Host, now.Host)
	e.require("lapsed", !now.Host.Lapsed || hasActiveEpoch(now))
	if now.Host.Epoch != old.Host.Epoch {
		e.checkNewEpoch(now.Id, old.Host, now.Host)
	} else {
		e.checkSameEpoch(now.Id, old.Host, now.Host)
	}
}

func (e *recordsEntry) checkHostRevisions(old, host *logv1.HostState) {
	e.stamp("host.revision", old.Revision, host.Revision)
	e.stamp("root_revision", old.RootRevision, host.RootRevision)
	e.stamp("snapshot_revision", old.SnapshotRevision, host.SnapshotRevision)
	e.stamp("withdrawn_revision", old.WithdrawnRevision, host.WithdrawnRevision)
	e.stamp("liveness_revision", old.LivenessRevision, host.LivenessRevision)
	if host.Suspect != old.Suspect || host.EpochState != old.EpochState {
		e.require("liveness_revision", host.LivenessRevision == e.meta.Applied)
	}
}

// checkNewEpoch checks that only a host's own command begins its next epoch, and that nothing of the previous one is left.
func (e *recordsEntry) checkNewEpoch(id uint64, old, host *logv1.HostState) {
	boot := e.cmd.GetHostBoot()
	e.require("the epoch", boot.GetNodeId() == id && host.BootId == boot.BootId)
	e.require("the epoch", host.Epoch == old.Epoch+1 && host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE)

	const mark = "a mark of the previous epoch"
	e.require(mark, !host.Suspect && !host.Off && !host.Lapsed && host.FenceGraceUntil == 0)
	e.require(mark, !host.SilentEarlier && host.SilentSince == nil && host.WindowStart == nil)
	e.require(mark, host.Shutdown == nil && host.RefusedBoot == "")
	e.require(mark, host.Sequence == 0 && host.VolumeSequence == 0)
	e.require("returned_at", old.Epoch == 0 || host.ReturnedAt == e.meta.LoggedTime)

	if boot.GetFacts() != nil {
		e.require("facts", logv1.Equal(host.Facts, boot.Facts))
	}
}

// checkSameEpoch checks that each change within an epoch comes from the command for it.
func (e *recordsEntry) checkSameEpoch(id uint64, old, host *logv1.HostState) {
	e.require("boot_id", host.BootId == old.BootId)

	if host.EpochState != old.EpochState {
		fence := e.cmd.GetFence()
		isOff := host.EpochState == logv1.EpochState_EPOCH_STATE_OFF
		e.require("epoch_state", fence.GetNodeId() == id && fence.Epoch == host.Epoch && fence.Off == isOff)
		e.require("epoch_state", host.EpochState > old.EpochState && host.SilentSince != nil)
	}

	if op := e.cmd.GetSuspect(); op.GetNodeId() == id && host.LivenessRevision == e.meta.Applied {
		e.checkSuspicion(op, old, host)
	} else {
		e.require("returned_at", host.ReturnedAt == old.ReturnedAt)
		e.require("fence_grace_until", host.FenceGraceUntil == old.FenceGraceUntil || host.EpochState != old.EpochState)
	}
	e.require("fence_grace_until", host.FenceGraceUntil == 0 || (host.Suspect && host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE))

	if e.cmd.GetHostReport().GetNodeId() != id {
		const reported = "a field that only the host reports"
		e.require(reported, host.Sequence == old.Sequence && host.VolumeSequence == old.VolumeSequence)
		e.require(reported, logv1.Equal(host.Shutdown, old.Shutdown) && isSameMessage(host.Facts, old.Facts))
	}
}

// checkSuspicion checks a host on which the leader's verdict has taken effect.
func (e *recordsEntry) checkSuspicion(op *logv1.SuspectOp, old, host *logv1.HostState) {
	isActive := host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE
	isLate := op.Lapsed && !isActive // the host responds, and has no lease to lose
	wantSuspect := op.Suspect && !isLate
	e.require("suspect", op.Epoch == host.Epoch && host.Suspect == wantSuspect)
	e.require("suspect", host.Suspect || !host.Off)
	if !isActive {
		return
	}

	sparedUntil := uint64(0)
	if op.AfterOutage {
		sparedUntil = e.meta.LoggedTime + uint64(ReturnGrace)
	}
	e.require("fence_grace_until", host.FenceGraceUntil == sparedUntil)

	returnedAt := old.ReturnedAt
	if !op.Suspect {
		returnedAt = e.meta.LoggedTime
	}
	e.require("returned_at", host.ReturnedAt == returnedAt)

	// A host that was silent before an outage keeps the times of that silence.
	isSilent := op.Suspect && !op.Lapsed
	wasSilent := old.Suspect && !old.Lapsed
	silentEarlier := op.UnknownOutage
	if isSilent && wasSilent {
		silentEarlier = old.SilentEarlier
	}
	e.require("the silence", host.Lapsed == op.Lapsed && host.SilentEarlier == silentEarlier)
	e.require("the silence", (host.SilentSince != nil) == isSilent)
}
