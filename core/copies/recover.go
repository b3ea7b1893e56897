package copies

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// hasOutdatedWriter reports whether the writer's file is complete, but has gone back in time.
func hasOutdatedWriter(v *logv1.ClusterVolume) bool {
	return hasLostWriter(v) && v.Status.Fault == outdated && v.Replication != nil
}

// WhyNotRecoverable returns why a volume can't be recovered from the copy on a host, or nil.
func (s View) WhyNotRecoverable(v *logv1.ClusterVolume, from *logv1.Node) *logv1.Error {
	refuse := func(t *text.Template, args ...any) *logv1.Error {
		return text.FailedPrecondition("", t, append([]any{v.Name, from.Name}, args...)...)
	}

	m := On(v, from.Id).GetMirror()
	isWriter := v.NodeId == from.Id
	hasCopy := isWriter || m.IsCreated()
	isRespondingMirror := func(id uint64) bool { return id != v.NodeId && s.hostResponds(id) }

	switch {
	case v.IsDeleting() || !hasCopy:
		return refuse(text.RecoverWithoutCopy)
	case m.GetCondition() == writerUnreadable && s.hasUsableWriter(v):
		return refuse(text.RecoverUnreadable, v.Node)
	case m.GetPartial() && !m.IsInSync():
		mark.Reach("copies: a recovery names a partial copy")
		return refuse(text.RecoverPartial)
	case s.hasUsableWriter(v):
		return refuse(text.RecoverNeedless, v.Node)
	case isWriter && !hasOutdatedWriter(v):
		return refuse(text.RecoverNeedless, v.Node)
	case slices.ContainsFunc(InSyncHosts(v), isRespondingMirror):
		mark.Reach("copies: a recovery is refused for an in-sync mirror that responds")
		return refuse(text.RecoverHasInSyncCopy)
	case !responds(from):
		return refuse(text.RecoverFromSilent)
	}
	return nil
}

// hasUsableWriter reports whether the writer's file is not lost, and its host responds.
func (s View) hasUsableWriter(v *logv1.ClusterVolume) bool {
	return slices.Contains(InSyncHosts(v), v.NodeId) && s.hostResponds(v.NodeId)
}

// Recover requests the recovery of the volumes of a group that have neither a usable writer nor an in-sync copy on a host.
// The error is that of the first one which can't be recovered.
func (s View) Recover(g Group, from *logv1.Node) (edits []*Edit, _ *logv1.Error) {
	for _, v := range g.Volumes {
		isBound := v.NodeId != 0
		if !isBound || s.hasUsableWriter(v) {
			continue
		}
		if slices.Contains(InSyncHosts(v), from.Id) {
			continue
		}
		if err := s.WhyNotRecoverable(v, from); err != nil {
			return nil, err
		}

		e := s.Edit(v)
		e.Volume.Replication.RecoverFrom = from.Id
		e.addEvent(vocab.EventRecoveryRequested, from.Id, text.RecoveryRequested)
		edits = append(edits, e)
	}
	return edits, nil
}

// continueRecovery carries out Replication.recover_from if no instance can use the volume. A recovery that has become
// needless or impossible is withdrawn.
func (e *Edit) continueRecovery(isInUse bool) {
	v := e.Volume
	from := e.view.Node(v.Replication.RecoverFrom)
	if from == nil || e.view.WhyNotRecoverable(v, from) != nil {
		mark.Reach("copies: a requested recovery becomes needless or impossible")
		e.addEvent(vocab.EventRecoveryCancelled, v.Replication.RecoverFrom, text.RecoveryCancelled)
		v.Replication.RecoverFrom = 0
		return
	}
	if isInUse {
		mark.Reach("copies: a recovery waits for an instance that may use the volume")
		return
	}

	e.recoverFrom(from.Id)
	e.addEvent(vocab.EventVolumeRecovered, from.Id, text.VolumeRecovered)
}

// recoverFrom continues with a copy that lacks writes: an out-of-sync mirror, or the writer's outdated file.
func (e *Edit) recoverFrom(chosen uint64) {
	v := e.Volume
	r := e.Volume.Replication

	// Any complete copy may have fallen out of sync later than the chosen one, so it is kept as an orphaned disk.
	var newer []uint64
	for _, c := range v.Copies {
		isComplete := c.GetMirror().IsInSync() || (c.GetMirror().IsCreated() && !c.GetMirror().Partial)
		if isComplete && c.NodeId != chosen {
			mark.Reach("copies: a recovery passes over another complete mirror")
			newer = append(newer, c.NodeId)
		}
	}

	if chosen == v.NodeId {
		e.markReady(v.Status.SizeMib)
		r.SessionKey = nil
		r.RecoverFrom = 0
		e.requestReports()
	} else {
		newer = append(newer, v.NodeId)
		e.Promote(chosen)
	}
	for _, node := range newer {
		e.forget(node)
	}

	// The checkpoints so far belong to the history that the user has given up.
	r.Confirmed = nil
	for _, c := range v.Copies {
		if c.GetMirror() != nil {
			c.GetMirror().Superseded = true
			c.GetMirror().Differences = nil
		}
	}
}
