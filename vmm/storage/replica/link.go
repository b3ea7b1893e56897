package replica

import (
	"math/bits"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// link is what a writer records about one mirror.
type link struct {
	peer *logv1.CopyPeer

	counted      bool // flushes wait for the copy
	countedSince int64
	dropping     bool   // the copy is counted, and must be dropped
	joinAt       uint64 // the Add waits until whole has reached this number
	mayJoinAt    int64  // the copy is not counted before this time
	strikes      int    // recent drops for a missed deadline
	failures     int    // streams that have ended since the copy last answered a flush

	whole      uint64            // the copy has durably all writes up to this number
	checkpoint *logv1.Checkpoint // the copy has stored this one, in this session
	mark       uint64            // the copy has stored this one
	newer      *logv1.Checkpoint // the copy has confirmed this one, and the writer lacks it; usually nil

	adopted bool     // the bitmaps describe the copy, if its label has this session and mark
	dirty   chunkSet // chunks to send
	unknown chunkSet // chunks to compare
	blocked chunkSet // chunks that the copy lacks, and that the writer has failed to read
	// The blocked chunks are read again at retryAt. retryDelay has led to that time, and is 0 after a complete catch-up.
	retryAt, retryDelay int64
	// isInDoubt is set if the logs don't tell in which chunks the copy may rightly differ.
	isInDoubt bool

	stream
	silentSince int64 // the last answer, or the start of the wait for one
	progress
	scrub *scrub // nil: none
}

// stream is the state of one connection to a mirror.
type stream struct {
	up         bool
	wasWhole   bool // the copy was out of sync and not partial when the stream began
	unanswered []sent
	// unmarked has the changes and comparisons that were answered after the last flush with a mark. A power cut may
	// undo them, and so may a disk that goes back in time without showing it.
	unmarked []sent

	catchingUp int    // unanswered messages of the catch-up
	checking   uint64 // chunks in the Checks among them
	flushes    int    // unanswered flushes

	flushedAt       uint64 // the number of the last flush that was sent after all missing data
	wasFlushedWhole bool   // such a flush has been answered
	hasLabel        bool   // the writer's label has been sent, at the number labelAt
	labelAt         uint64

	flow
}

// origin is why a message was sent.
type origin uint8

const (
	fromProtocol origin = iota
	fromGuest
	fromCatchUp
	fromScrub
)

// sent is a message without its data.
type sent struct {
	origin         origin
	kind           Kind
	offset, length uint64
	bytes          uint64
	at             int64

	isNewRegion bool   // the mirror must store its label before this write
	fetch       *fetch // for a Fetch
	scrub       *scrub // with fromScrub

	// These fields are for flushes.
	number     uint64            // the flush follows all missing data, and covers the writes up to this number; 0: it doesn't
	mark       uint64            // 0: none
	checkpoint *logv1.Checkpoint // with a mark
	covers     load
}

func (l *link) isInSync() bool { return l.peer.InSync && !l.dropping }

func (l *link) awaitsAnswer() bool { return len(l.unanswered) > 0 }

// lacksNothing reports whether the copy is equal to the writer's once it has processed its stream.
func (l *link) lacksNothing() bool {
	return l.dirty.isEmpty() && l.unknown.isEmpty() && l.blocked.isEmpty() && l.checking == 0
}

// lacks is the opposite of lacksNothing, for one range.
func (l *link) lacks(offset, length uint64) bool {
	if l.dirty.overlaps(offset, length) || l.unknown.overlaps(offset, length) || l.blocked.overlaps(offset, length) {
		return true
	}
	return slices.ContainsFunc(l.unanswered, func(s sent) bool {
		return s.kind == Check && overlaps(s.offset, s.length, offset, length)
	})
}

func (l *link) isBusy() bool {
	isComplete := l.up && l.isInSync() && l.lacksNothing()
	if !isComplete || l.awaitsAnswer() {
		return true
	}
	return l.strikes > 0 || l.scrub != nil // time ends the probation, and renews the allowance of a scrub
}

func (w *Writer) linkTo(ref *logv1.CopyRef) *link {
	if i := slices.IndexFunc(w.links, func(l *link) bool { return SameCopy(l.peer.Ref, ref) }); i >= 0 {
		return w.links[i]
	}
	return nil
}

func (w *Writer) addLink(peer *logv1.CopyPeer) {
	l := &link{
		counted:      peer.InSync,
		countedSince: w.now,
		silentSince:  w.now,
		dirty:        newChunkSet(w.config),
		unknown:      newChunkSet(w.config),
		blocked:      newChunkSet(w.config),
	}
	l.unknown.add(0, w.config.Size) // until adopt has seen the mirror's label
	l.resetProgress(w.now)
	w.setPeer(l, peer)
	w.links = append(w.links, l)
}

// setPeer follows the desired state for one mirror.
func (w *Writer) setPeer(l *link, peer *logv1.CopyPeer) {
	l.peer = peer
	if peer.Retiring {
		l.drop()
	}

	verification := peer.Verification
	if verification == nil || !peer.InSync {
		l.scrub = nil
		return
	}
	isRunning := l.scrub != nil && l.scrub.request.Id == verification.Id
	if !isRunning {
		l.scrub = newScrub(w.config, verification)
	}
}

// Disconnected ends the stream to a mirror. The caller must pass no more of its answers.
func (w *Writer) Disconnected(ref *logv1.CopyRef) {
	if l := w.linkTo(ref); l != nil {
		w.hangUp(l)
		w.step()
	}
}

// hangUp ends a stream. All that the copy may lose returns to the bitmaps.
func (w *Writer) hangUp(l *link) {
	if !l.up {
		return
	}

	unanswered := l.unanswered
	uncertain := slices.Concat(l.unmarked, unanswered)
	if len(unanswered) == 0 {
		l.silentSince = w.now
	}
	l.stream = stream{}
	w.effects.HangUp(l.peer.Ref)

	l.failures++
	if l.failures >= maxFailures {
		l.dropAsUnreliable()
	}

	for _, message := range uncertain {
		l.requeue(message)
	}

	// These answers will never come.
	for _, message := range unanswered {
		switch message.kind {
		case Verify:
			message.scrub.verifying = 0
		case Fetch:
			w.askNextSource(message.fetch)
		}
	}
}

// requeue returns the range of a message that the copy may have lost to the bitmap from which it is sent again.
func (l *link) requeue(s sent) {
	switch s.kind {
	case Check:
		l.unknown.add(s.offset, s.length)
	case Write, Replace:
		l.dirty.add(s.offset, s.length)
	case Verify, Repair:
		s.scrub.unverified.add(s.offset, s.length)
	}
}

// send appends a message to the stream to a mirror. s has the fields of its record that the message does not show.
func (w *Writer) send(l *link, m Message, s sent) {
	if !l.awaitsAnswer() {
		l.silentSince = w.now
	}

	s.kind = m.Kind
	s.offset = m.Offset
	s.length = m.Length
	s.bytes = uint64(len(m.Data)) + messageCost
	s.at = w.now

	l.unanswered = append(l.unanswered, s)
	l.flow.noteSent(s, w.config)
	w.effects.Send(l.peer.Ref, m)
}

// Acked handles the next answer of a mirror, which is untrusted.
func (w *Writer) Acked(ref *logv1.CopyRef, ack Ack) {
	l := w.linkTo(ref)
	if l == nil || !l.up {
		return
	}
	defer w.step()

	isExpected := l.awaitsAnswer() && w.isAnswerTo(l.unanswered[0], ack)
	if !isExpected {
		w.hangUp(l)
		return
	}

	s := l.unanswered[0]
	l.unanswered = l.unanswered[1:]
	l.flow.noteAnswered(s)
	l.silentSince = w.now
	if s.origin == fromCatchUp {
		l.catchingUp--
	}

	w.applyAnswer(l, s, ack)
	l.noteProgress(w.now)
}

// applyAnswer passes a valid answer to the bitmaps, the scrub or the fetch that its message belongs to.
func (w *Writer) applyAnswer(l *link, s sent, ack Ack) {
	switch s.kind {
	case Write, Replace, Repair:
		l.unmarked = append(l.unmarked, s)
	case Check:
		l.checking -= divideUp(s.length, w.config.Chunk)
		l.dirty.addMask(ack.Offset, ack.Differing|ack.Unreadable)
		restOffset, restLength := s.restAfter(ack)
		l.unknown.add(restOffset, restLength)
		s.length -= restLength
		l.unmarked = append(l.unmarked, s)
	case Verify:
		s.scrub.noteAnswer(s, ack)
	case Fetch:
		w.noteFetched(s.fetch, ack)
	case Flush, FlushWhole:
		l.noteFlushed(s)
	}

	// The chunks that a comparison has found unreadable are sent again, which replaces them on the mirror.
	if ack.Unreadable != 0 && s.kind != Fetch {
		w.noteHealed(l.peer.Ref)
	}
}

// isAnswerTo reports whether an answer is valid for a message.
func (w *Writer) isAnswerTo(s sent, ack Ack) bool {
	if ack.Kind != s.kind {
		return false
	}

	hasData := len(ack.Data) > 0
	switch s.kind {
	case Fetch:
		return ack.Differing == 0 && (!hasData || uint64(len(ack.Data)) == s.length)
	case Check, Verify:
		return !hasData && w.isComparisonOf(s, ack)
	}
	return !hasData && ack.Differing == 0 && ack.Unreadable == 0
}

// isComparisonOf reports whether an answer settles at least one chunk of a Check or a Verify, and none outside of it.
func (w *Writer) isComparisonOf(s sent, ack Ack) bool {
	end := s.offset + s.length
	isInside := s.offset <= ack.Offset && ack.Offset <= end && ack.Length <= end-ack.Offset
	makesProgress := ack.Offset+ack.Length >= min(s.offset+w.config.Chunk, end)
	highestChunk := uint64(bits.Len64(ack.Differing | ack.Unreadable)) // counted from 1
	return isInside && makesProgress && highestChunk <= divideUp(ack.Length, w.config.Chunk)
}

// restAfter returns the range of a Check or a Verify that its answer leaves open. It is usually empty.
func (s sent) restAfter(ack Ack) (offset, length uint64) {
	offset = ack.Offset + ack.Length
	return offset, s.offset + s.length - offset
}

// noteFlushed records what the answer to a flush proves about the copy.
func (l *link) noteFlushed(s sent) {
	l.flushes--
	l.failures = 0
	l.flow.noteSynced(s.covers)

	if s.number != 0 {
		l.whole = s.number
		l.wasFlushedWhole = true
		l.retryDelay = 0
	}
	if s.mark != 0 {
		l.mark = s.mark
		l.unmarked = l.unmarked[:0]
	}
	if s.mark != 0 && s.kind == FlushWhole {
		l.checkpoint = s.checkpoint
		l.isInDoubt = false
	}
}
