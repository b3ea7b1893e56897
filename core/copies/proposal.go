package copies

import (
	"bytes"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
	"github.com/blixard/blixard/vmm/storage/replica"
)

const (
	proposesOpen     = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_OPEN
	proposesAdd      = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD
	proposesDrop     = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP
	proposesNewer    = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_NEWER
	proposesVerified = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_VERIFIED
)

// decideLate decides a proposal with an older version, which may be nil, if nothing that concerns it has changed since.
// Each change of a mirror's key or error is a new version, so a mirror could otherwise void its own Drop again and again.
func (e *Edit) decideLate(change *logv1.InSyncChange) {
	r := e.Volume.Replication
	if change == nil || change.Version > e.Volume.DesiredRevision {
		return
	}

	m := e.mirrorByRef(change.Ref).GetMirror()
	hasStayedInSync := m.IsInSync() && change.Version >= m.JoinedRevision

	var stillApplies bool
	switch change.Kind {
	case proposesOpen: // an Open from before the present session must not end that session
		isOlderThanSession := change.Version < r.Epoch.GetIndex()
		isOfSession := bytes.Equal(change.SessionKey, r.SessionKey)
		stillApplies = !isOlderThanSession && !isOfSession && !e.predatesReplication(change)
		mark.ReachIf(isOlderThanSession && !isOfSession, "copies: an open from before the present session arrives")
	case proposesDrop:
		stillApplies = hasStayedInSync
		mark.ReachIf(hasStayedInSync, "copies: a drop of an older version still applies")
		mark.ReachIf(m.IsInSync() && !hasStayedInSync, "copies: a drop arrives after its mirror has joined again")
	case proposesNewer:
		stillApplies = hasStayedInSync && replica.CompareCheckpoints(change.Confirmed, r.Confirmed) > 0
	case proposesVerified:
		stillApplies = endsVerification(change, m)
		mark.ReachIf(m.GetVerification() != nil && !stillApplies, "copies: the result of an earlier verification arrives during a later one")
	}

	mark.ReachIf(change.Kind == proposesAdd && m != nil && !m.IsInSync(), "copies: an add of an older version is refused")
	if stillApplies {
		e.decide(change)
	}
}

// predatesReplication reports whether a proposal is from before the last time at which the volume had one copy.
//
// Suppose that a session proposes its Open, the replication ends, and a guest writes the only copy. The label then
// forgets its checkpoints. If the replication begins again before the Open arrives, its confirmed checkpoint would
// make the healthy file count as outdated.
func (e *Edit) predatesReplication(change *logv1.InSyncChange) bool {
	version := &logv1.Incarnation{Generation: e.view.Generation, Index: change.Version}
	return replica.CompareEpochs(version, e.Volume.Epoch) < 0
}

// decide applies a proposal, which may be nil. The new version tells the session the result.
func (e *Edit) decide(change *logv1.InSyncChange) {
	if len(change.GetSessionKey()) != keyBytes {
		return
	}
	isOfSession := bytes.Equal(change.SessionKey, e.Volume.Replication.SessionKey)
	if !isOfSession && change.Kind != proposesOpen {
		mark.Reach("copies: a proposal names an outdated session")
		return
	}

	// A proposal that has no effect gets a new version too, because the session waits for the result.
	e.requestReports()

	c := e.mirrorByRef(change.Ref)
	switch {
	case change.Kind == proposesOpen:
		e.open(change.SessionKey)
	case c == nil: // all other proposals are about a mirror
		return
	case change.Kind == proposesAdd && canJoin(c.GetMirror()):
		e.markInSync(c)
	case change.Kind == proposesDrop && c.GetMirror().IsInSync():
		e.drop(c)
	case change.Kind == proposesVerified && endsVerification(change, c.GetMirror()):
		e.finishVerification(c, change.Differences)
	case change.Kind == proposesNewer:
		e.noteNewer(c, change.Confirmed)
		return // the writer has lost writes, so its checkpoints are no measure for other copies
	default:
		return
	}

	e.raiseConfirmed(change.Confirmed)
	e.noteLeftAt(change.Checkpoint)
}

// canJoin reports whether a mirror has a file, and is not in sync yet.
func canJoin(m *logv1.Mirror) bool { return m.State == outOfSync }

// noteLeftAt stores the writer's checkpoint in each out-of-sync mirror that has none yet.
func (e *Edit) noteLeftAt(checkpoint *logv1.Checkpoint) {
	for _, c := range e.Volume.Copies {
		m := c.GetMirror()
		isOutOfSync := m != nil && !m.IsInSync()
		if isOutOfSync && m.LeftAt == nil {
			m.LeftAt = checkpoint
		}
	}
}

// open begins a session.
func (e *Edit) open(sessionKey []byte) {
	r := e.Volume.Replication
	r.Epoch = &logv1.Incarnation{Generation: e.view.Generation, Index: e.view.Index}
	r.SessionKey = sessionKey
	r.Healed = nil

	// After a failover, the guest would otherwise wait until the session has given up on the lost host.
	for _, c := range e.Volume.Copies {
		if c.GetMirror().IsInSync() && !e.view.hostResponds(c.NodeId) {
			e.drop(c)
		}
	}
}

// AssumeInSync records what a new session would achieve: each working mirror on a responding host has caught up.
// Only a rehearsal may use it.
func (e *Edit) AssumeInSync() {
	e.open(make([]byte, keyBytes))
	for _, c := range e.Volume.Copies {
		m := c.GetMirror()
		mustCatchUp := m != nil && !m.IsInSync() && !m.Retiring
		if mustCatchUp && !isFailing(m) && e.view.hostResponds(c.NodeId) {
			e.markInSync(c)
		}
	}
}

// markInSync adds a mirror that has caught up.
func (e *Edit) markInSync(c *logv1.VolumeCopy) {
	m := c.GetMirror()
	m.State = inSync
	m.JoinedRevision = e.view.Index
	m.LeftAt = nil
	m.Superseded = false
	m.Percent = 0
	m.Queued = false
	if m.Condition != tooSlow { // see followProgress
		m.Condition = noCondition
	}

	if m.VerifiedAt == 0 { // the first catch-up has compared everything
		e.noteCompared(m)
	}
	e.addEvent(vocab.EventCopyAdded, c.NodeId, text.CopyAdded)

	if m.FillsUnreadable {
		e.endRepair()
		e.addEvent(vocab.EventCopyRepaired, e.Volume.NodeId, text.CopyFilled, e.view.Node(c.NodeId).GetName())
	}
}

// drop is markOutOfSync with an event, unless the mirror is being retired.
func (e *Edit) drop(c *logv1.VolumeCopy) {
	e.markOutOfSync(c)
	if !c.GetMirror().Retiring {
		e.addEvent(vocab.EventCopyDropped, c.NodeId, text.CopyDropped)
	}
}

// markOutOfSync marks a mirror as out of sync, which ends its verification. A retiring mirror must not be deleted
// unverified, so its verification waits until it has joined again.
func (e *Edit) markOutOfSync(c *logv1.VolumeCopy) {
	m := c.GetMirror()
	unfinished := m.Verification

	if m.State == inSync {
		m.State = outOfSync
	}
	clearVerification(m)
	if m.Retiring && m.Fault != shrunk {
		mark.ReachIf(unfinished != nil, "copies: a retiring mirror falls out of sync during its verification")
		m.Verification = unfinished
	}
}

// noteNewer protects a mirror that has confirmed writes which the writer lacks.
func (e *Edit) noteNewer(c *logv1.VolumeCopy, confirmed *logv1.Checkpoint) {
	// The writer has taken all checkpoints of the present session itself, so it can lack only earlier ones.
	isPlausible := replica.CompareEpochs(confirmed.GetEpoch(), e.Volume.Replication.Epoch) < 0

	switch {
	case !c.GetMirror().IsInSync(): // each copy has writes that the other lacks, so only a user can choose
		mark.Reach("copies: an out-of-sync mirror has writes that the writer lacks")
		e.forget(c.NodeId)
		e.addEvent(vocab.EventCopyOutdated, c.NodeId, text.CopyHasLostWrites)
	case isPlausible: // the writer's host now reports its file as outdated, and a mirror is promoted
		mark.Reach("copies: an in-sync mirror has writes that the writer lacks")
		e.raiseConfirmed(confirmed)
	default:
		e.drop(c)
	}
}
