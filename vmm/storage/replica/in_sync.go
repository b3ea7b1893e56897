package replica

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	// maxFailures drops a copy that accepts streams and writes, and fails at each flush.
	maxFailures = 3
	// maxStrikes is the number of drops after which a mirror is reported as too slow, even while it is in sync.
	maxStrikes = 3
	// maxJoinDelay bounds the time for which a mirror that was dropped again and again is not counted.
	maxJoinDelay = 5 * Timeout
	// probation is how long a mirror must stay counted until its drops are forgotten.
	probation = 60 * second
)

// updateLinks follows a new order.
func (w *Writer) updateLinks() {
	w.links = slices.DeleteFunc(slices.Clone(w.links), func(l *link) bool {
		isListed := slices.ContainsFunc(w.order.Peers, func(p *logv1.CopyPeer) bool { return SameCopy(p.Id, l.peer.Id) })
		if !isListed {
			w.hangUp(l)
		}
		return !isListed
	})

	for _, peer := range w.order.Peers {
		l := w.linkTo(peer.Id)
		if l == nil {
			w.addLink(peer)
			continue
		}
		if l.peer.InSync && !peer.InSync {
			l.drop()
		}
		if peer.FillsUnreadable && !l.peer.FillsUnreadable {
			l.retryAt = w.now
		}
		w.setPeer(l, peer)
	}
	w.storeMembers() // one log entry can drop a copy and remove it
}

// members returns the copies that are counted, the writer's first.
func (w *Writer) members() []*logv1.CopyID {
	ids := []*logv1.CopyID{w.order.Id}
	for _, l := range w.links {
		if l.counted {
			ids = append(ids, l.peer.Id)
		}
	}
	return ids
}

// storeMembers lists the counted copies in the label, or ends the session.
func (w *Writer) storeMembers() {
	members := w.members()
	if w.phase == ended || slices.EqualFunc(members, w.label.Members, SameCopy) {
		return
	}
	if err := w.relabel(func(label *logv1.CopyLabel) { label.Members = members }); err != nil {
		w.Fail(err)
	}
}

// propose replaces the open proposal. Nil withdraws it.
func (w *Writer) propose(c *logv1.InSyncChange) {
	if c == w.proposal || w.phase == ended {
		return
	}
	if c != nil {
		c.Version = w.order.Version
		c.SessionKey = w.key
		c.Checkpoint = w.label.Checkpoint
		if c.Confirmed == nil {
			c.Confirmed = w.label.Confirmed
		}
	}
	w.proposal = c
	w.effects.Propose(c)
}

// changeInSyncCopies stops counting the copies that have fallen out of sync, and makes the next proposal. One is open at a time.
func (w *Writer) changeInSyncCopies() {
	for _, l := range w.links {
		mayStillJoin := w.proposal != nil && SameCopy(w.proposal.Id, l.peer.Id)
		if l.dropping && !l.peer.InSync && !mayStillJoin {
			w.uncount(l)
		}
	}
	if w.proposal != nil {
		return
	}

	next := w.nextProposal()
	if next.GetKind() == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD {
		w.storeMembers() // a restored cluster must wait for each copy that could have been promoted
	}
	w.propose(next)
}

// nextProposal returns the most urgent proposal, or nil.
func (w *Writer) nextProposal() *logv1.InSyncChange {
	// The Drop of a mirror with newer data would let the guest start on older ones.
	for _, l := range w.links {
		if l.newer != nil && l.peer.InSync {
			return &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_NEWER, Id: l.peer.Id, Confirmed: l.newer}
		}
	}
	// Flushes wait for a Drop.
	for _, l := range w.links {
		if l.dropping {
			return &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP, Id: l.peer.Id}
		}
	}

	for _, l := range w.links {
		isJoining := l.counted && !l.peer.InSync
		switch {
		case l.newer != nil:
			return &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_NEWER, Id: l.peer.Id, Confirmed: l.newer}
		case isJoining && l.whole >= l.joinAt:
			return &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD, Id: l.peer.Id}
		case w.isScrubDone(l):
			return l.scrub.result(l.peer.Id)
		}
	}
	return nil
}

// countIfCaughtUp lets flushes wait for a mirror that has all data. Its Add follows after one more flush.
func (w *Writer) countIfCaughtUp(l *link) {
	isCaughtUp := l.lacksNothing() && l.wasFlushedWhole
	if l.counted || l.peer.Retiring || !isCaughtUp || w.now < l.mayJoinAt {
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
	w.storeMembers()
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
	if !l.counted {
		if l.awaitsAnswer() && w.now-l.silentSince > silenceTimeout {
			w.hangUp(l)
		}
		return
	}

	// The age of the oldest message counts, and not that of the last answer: a mirror could answer drop by drop.
	if w.isLagging(l) {
		l.dropAsUnreliable()
		w.hangUp(l)
	}
	if !l.up && w.now-l.silentSince > Timeout {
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

// delaysGuest reports whether the start, a flush or the end of the session has waited too long for a counted mirror.
func (w *Writer) delaysGuest(l *link) bool {
	isOverdue := func(number uint64, since, timeout int64) bool {
		return l.whole < number && w.now-max(since, l.countedSince) > timeout
	}
	switch {
	case len(w.flushes) > 0:
		return slices.ContainsFunc(w.flushes, func(f flush) bool { return isOverdue(f.number, f.since, Timeout) })
	case w.phase == reconciling:
		return isOverdue(w.openAt, w.phaseSince, reconcileTimeout)
	case w.phase == closing:
		sharedAt := max(w.phaseSince, w.checkpoints.storedAt)
		return isOverdue(w.lastFlush, w.phaseSince, Timeout) || isOverdue(w.checkpoints.stored, sharedAt, Timeout)
	}
	return false
}
