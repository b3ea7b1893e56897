package replica

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

const (
	// maxFailures drops a copy that accepts streams and writes, and fails at each flush.
	maxFailures = 3
	// maxStrikes is the number of drops after which a mirror is reported as too slow, even while it is in sync.
	maxStrikes = 3
	// maxJoinDelay bounds the time for which a mirror that was dropped again and again is not counted.
	maxJoinDelay = 15 * second
	// probation is how long a mirror must stay counted until its drops are forgotten.
	probation = 60 * second
)

// updateLinks follows a new desired state.
func (w *Writer) updateLinks() {
	var listed []*link
	for _, l := range w.links {
		isPeer := func(p *logv1.CopyPeer) bool { return SameCopy(p.Ref, l.peer.Ref) }
		if slices.ContainsFunc(w.desired.Peers, isPeer) {
			listed = append(listed, l)
		} else {
			w.hangUp(l)
		}
	}
	w.links = listed

	for _, peer := range w.desired.Peers {
		l := w.linkTo(peer.Ref)
		if l == nil {
			w.addLink(peer)
			continue
		}

		wasDroppedByCluster := l.peer.InSync && !peer.InSync
		if wasDroppedByCluster {
			l.drop()
		}
		// The unreadable blocks have a new source, so the next attempt need not wait.
		if peer.FillsUnreadable && !l.peer.FillsUnreadable {
			l.retryAt = w.now
		}
		w.setPeer(l, peer)
	}

	w.storeInSyncCopies() // one log entry can drop a copy and remove it
}

// inSyncCopies returns the copies that are counted, the writer's first.
func (w *Writer) inSyncCopies() []*logv1.CopyRef {
	ids := []*logv1.CopyRef{w.desired.Ref}
	for _, l := range w.links {
		if l.counted {
			ids = append(ids, l.peer.Ref)
		}
	}
	return ids
}

// storeInSyncCopies lists the counted copies in the label, or ends the session.
func (w *Writer) storeInSyncCopies() {
	inSync := w.inSyncCopies()
	if w.phase == ended || slices.EqualFunc(inSync, w.label.InSyncCopies, SameCopy) {
		return
	}
	if err := w.relabel(func(label *logv1.CopyLabel) { label.InSyncCopies = inSync }); err != nil {
		w.Fail(err)
	}
}

// propose replaces the open proposal. Nil withdraws it.
func (w *Writer) propose(change *logv1.InSyncChange) {
	if change == w.proposal || w.phase == ended {
		return
	}

	if change != nil {
		change.Version = w.desired.Version
		change.SessionKey = w.key
		change.Checkpoint = w.label.Checkpoint
		if change.Confirmed == nil {
			change.Confirmed = w.label.Confirmed
		}
	}

	w.proposal = change
	w.effects.Propose(change)
}

// changeInSyncCopies stops counting the copies that have fallen out of sync, and makes the next proposal. One is open at a time.
func (w *Writer) changeInSyncCopies() {
	for _, l := range w.links {
		// Flushes must still wait for a copy whose Add may commit.
		mayStillJoin := w.proposal != nil && SameCopy(w.proposal.Ref, l.peer.Ref)
		isDropped := l.dropping && !l.peer.InSync
		mark.ReachIf(isDropped && mayStillJoin, "copies: a mirror fails while its add may commit")
		if isDropped && !mayStillJoin {
			w.uncount(l)
		}
	}

	if w.proposal != nil {
		return
	}

	// A writer whose file has shrunk must not drop a mirror, which may be the only good copy.
	next := w.nextProposal()
	if next == nil || w.endIfShrunk() != nil {
		mark.ReachIf(next != nil, "copies: the file of a writer shrinks before a proposal")
		return
	}
	if !w.assertMayPropose(next) {
		return
	}
	if isAdd(next) {
		w.storeInSyncCopies() // a restored cluster must wait for each copy that could have been promoted
	}
	w.propose(next)
}

// nextProposal returns the most urgent proposal, or nil.
func (w *Writer) nextProposal() *logv1.InSyncChange {
	// The Drop of a mirror with newer data would let the guest start on older ones.
	for _, l := range w.links {
		if l.newer != nil && l.peer.InSync {
			return l.newerProposal()
		}
	}

	// Flushes wait for a Drop.
	for _, l := range w.links {
		if l.dropping {
			return &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP, Ref: l.peer.Ref}
		}
	}

	for _, l := range w.links {
		isJoining := l.counted && !l.peer.InSync
		switch {
		case l.newer != nil:
			return l.newerProposal()
		case isJoining && l.whole >= l.joinAt:
			return &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD, Ref: l.peer.Ref}
		case w.isScrubDone(l):
			return l.scrub.result(l.peer.Ref)
		}
	}
	return nil
}

// newerProposal returns the proposal which reports that a mirror has confirmed writes that the writer lacks.
func (l *link) newerProposal() *logv1.InSyncChange {
	return &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_NEWER, Ref: l.peer.Ref, Confirmed: l.newer}
}

// countIfCaughtUp lets flushes wait for a mirror that has all data. Its Add follows after one more flush.
func (w *Writer) countIfCaughtUp(l *link) {
	if l.counted || l.peer.Retiring {
		return
	}
	isCaughtUp := l.lacksNothing() && l.wasFlushedWhole
	if !isCaughtUp || w.now < l.mayJoinAt {
		return
	}

	l.counted = true
	l.countedSince = w.now
	l.joinAt = w.nextNumber()
}

// uncount lets flushes continue without a mirror that has fallen out of sync.
func (w *Writer) uncount(l *link) {
	w.hangUp(l) // the next stream marks the copy as partial before it writes
	l.counted = false
	l.dropping = false
	l.joinAt = 0
	l.failures = 0
	l.resetProgress(w.now)

	// Each drop has stalled the guest, so a mirror must not return at once to do that again.
	l.mayJoinAt = w.now + min(int64(l.strikes-1)*Timeout, maxJoinDelay)
	w.storeInSyncCopies()
}

// drop begins to remove a counted mirror from the in-sync copies.
func (l *link) drop() { l.dropping = l.counted }

// dropAsUnreliable is drop for a mirror that has failed to answer in time.
func (l *link) dropAsUnreliable() {
	if l.counted && !l.dropping {
		l.strikes++
	}
	l.drop()
}

// checkDeadlines ends the streams, and drops the mirrors, that have kept the session waiting for too long.
func (w *Writer) checkDeadlines(l *link) {
	if w.hasStaleStream(l) {
		w.hangUp(l)
	}

	if !l.counted {
		if l.awaitsAnswer() && w.silence(l) > silenceTimeout {
			w.hangUp(l)
		}
		return
	}

	// The age of the oldest message counts, and not that of the last answer,
	// because a mirror could work slowly through a long backlog.
	if w.isLagging(l) {
		l.dropAsUnreliable()
		w.hangUp(l)
	}
	if !l.up && w.silence(l) > Timeout {
		l.dropAsUnreliable()
	}
	// A mirror could also keep a flush waiting with new streams, each of which it answers in time.
	if w.delaysGuest(l) {
		l.dropAsUnreliable()
	}

	if !l.dropping && w.now-l.countedSince > probation {
		l.strikes = 0
	}
}

// silence returns the time since a mirror's last answer, or since the start of the wait for one.
func (w *Writer) silence(l *link) int64 { return w.waitedSince(l.silentSince) }

// delaysGuest reports whether the start, a flush or the end of the session has waited too long for a counted mirror.
func (w *Writer) delaysGuest(l *link) bool {
	// A mirror is not responsible for the time before it was counted.
	isOverdue := func(number uint64, since, timeout int64) bool {
		waited := w.waitedSince(max(since, l.countedSince))
		return l.whole < number && waited > timeout
	}

	switch {
	case len(w.flushes) > 0:
		return slices.ContainsFunc(w.flushes, func(f flush) bool { return isOverdue(f.number, f.since, Timeout) })
	case w.phase == reconciling:
		return isOverdue(w.openAt, w.phaseSince, reconcileTimeout)
	case w.phase == closing:
		checkpointSince := max(w.phaseSince, w.checkpoints.storedAt)
		delaysLastFlush := isOverdue(w.lastFlush, w.phaseSince, Timeout)
		delaysLastCheckpoint := isOverdue(w.checkpoints.stored, checkpointSince, Timeout)
		return delaysLastFlush || delaysLastCheckpoint
	}
	return false
}
