package replica

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// scrub carries out a Verification. Its hashes travel in the stream of the writes, so both copies are compared at the
// same point of their history while the guest continues. One message is under way at a time, because the guest's
// flushes wait behind it.
type scrub struct {
	request    *logv1.Verification
	total      uint64   // chunks
	unverified chunkSet // to compare
	toSend     chunkSet // to overwrite on the mirror
	toFetch    chunkSet // to overwrite in the local file
	differing  chunkSet // the result

	verifying uint64 // chunks in the unanswered Verify
	fetching  int    // unanswered fetches
	// The mirror and the local file must be durable up to these numbers before the result is reported.
	lastRepair, lastLocalRepair uint64
}

func newScrub(config Config, request *logv1.Verification) *scrub {
	s := &scrub{
		request:    request,
		unverified: newChunkSet(config),
		toSend:     newChunkSet(config),
		toFetch:    newChunkSet(config),
		differing:  newChunkSet(config),
	}

	for _, e := range request.Extents {
		s.unverified.add(e.GetOffset(), e.GetLength())
	}
	if len(request.Extents) == 0 {
		s.unverified.add(0, config.Size)
	}
	s.total = s.unverified.count
	return s
}

func (s *scrub) changesWriter() bool {
	return s.request.Resolution == logv1.Resolution_RESOLUTION_KEEP_MIRROR
}

func (s *scrub) isUnderWay() bool { return s.verifying > 0 || s.fetching > 0 }

func (s *scrub) hasWork() bool {
	hasChunks := !s.unverified.isEmpty() || !s.toSend.isEmpty() || !s.toFetch.isEmpty()
	return s.isUnderWay() || hasChunks
}

func (s *scrub) percent() uint32 {
	verified := s.total - min(s.unverified.count+s.verifying, s.total)
	return uint32(100 * verified / max(s.total, 1))
}

func (s *scrub) result(ref *logv1.CopyRef) *logv1.InSyncChange {
	return &logv1.InSyncChange{
		Kind:         logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_VERIFIED,
		Ref:          ref,
		Verification: s.request.Id,
		Differences:  s.differing.extents(),
	}
}

// repairsWriter reports whether the scrub of a mirror may still change the local file.
func (l *link) repairsWriter() bool {
	if l.scrub == nil || !l.isInSync() {
		return false
	}
	return l.scrub.changesWriter() && l.scrub.hasWork()
}

// isScrubDone reports whether the scrub of a mirror has a result, and its repairs are durable on both copies.
func (w *Writer) isScrubDone(l *link) bool {
	s := l.scrub
	if s == nil || s.hasWork() {
		return false
	}
	return l.whole >= s.lastRepair && w.synced >= s.lastLocalRepair
}

// mayScrub reports whether the scrub of a mirror may take its next step.
func (w *Writer) mayScrub(l *link) bool {
	s := l.scrub
	if s == nil {
		return false
	}
	if s.isUnderWay() || !s.hasWork() {
		return false
	}

	// Any other mirror may rightly differ.
	shouldBeEqual := l.up && l.isInSync() && l.lacksNothing()
	if !shouldBeEqual {
		return false
	}

	if s.changesWriter() {
		if w.phase == reconciling {
			return true // the guest waits, so no rate applies
		}
		if w.config.HasGuest {
			return false // the guest's cache would not match its disk any more
		}
	}

	isWithinLimits := w.allowance > 0 && w.hasBackgroundRoom(l)
	return w.phase == open && isWithinLimits
}

// continueScrub takes steps until one waits for the mirror.
func (w *Writer) continueScrub(l *link) {
	for w.mayScrub(l) {
		s := l.scrub
		switch {
		case !s.toSend.isEmpty():
			w.repairMirror(l, s)
		case !s.toFetch.isEmpty():
			w.repairWriter(l, s)
		default:
			w.verifyNext(l, s)
		}
	}
}

// verifyNext sends the hashes of the next chunks, as the local disk has them.
func (w *Writer) verifyNext(l *link, s *scrub) {
	runs := w.takeHole(&s.unverified, maxComparedHole)
	if runs == nil {
		runs = w.readFromDisk(s)
	}
	if len(runs) == 0 {
		return
	}

	// Only one message may be under way, so the runs after an unreadable chunk wait for another turn.
	for _, postponed := range runs[1:] {
		s.unverified.add(postponed.offset, postponed.length)
	}

	first := runs[0]
	s.verifying = divideUp(first.length, w.config.Chunk)
	w.allowance -= int64(len(first.data))
	w.send(l, first.hashMessage(Verify, w.config.Chunk), sent{origin: fromScrub, scrub: s})
}

// readFromDisk is readRun for the next chunks of a scrub, past the cache.
func (w *Writer) readFromDisk(s *scrub) []run {
	offset, length := s.unverified.takeRun(w.config.Run)
	w.file.DropCache(offset, length)
	defer w.file.DropCache(offset, length) // a scrub would otherwise displace what guests have cached
	return w.read(offset, length, func(offset, length uint64) { w.healForScrub(s, offset, length) })
}

// healForScrub verifies an unreadable chunk of the local file again after it is healed. Otherwise the chunk is a difference.
func (w *Writer) healForScrub(s *scrub, offset, length uint64) {
	s.fetching++
	w.heal(offset, length, func(isHealed bool) {
		s.fetching--
		if isHealed {
			s.unverified.add(offset, length)
			s.lastLocalRepair = w.syncFile()
		} else {
			s.differing.add(offset, length)
		}
	})
}

// noteAnswer handles the answer to a Verify.
func (s *scrub) noteAnswer(verify sent, ack Ack) {
	s.verifying = 0
	s.unverified.add(verify.restAfter(ack))

	offset := ack.Offset
	s.toSend.addMask(offset, ack.Unreadable)

	differing := ack.Differing &^ ack.Unreadable
	switch s.request.Resolution {
	case logv1.Resolution_RESOLUTION_KEEP_WRITER:
		s.toSend.addMask(offset, differing)
	case logv1.Resolution_RESOLUTION_KEEP_MIRROR:
		s.toFetch.addMask(offset, differing)
	default:
		s.differing.addMask(offset, differing)
	}
}

// repairMirror sends the writer's version of the next chunks.
func (w *Writer) repairMirror(l *link, s *scrub) {
	for _, r := range w.readRun(&s.toSend, w.dataRun(l), s.differing.add) {
		w.allowance -= int64(len(r.data))
		w.send(l, r.dataMessage(Repair), sent{origin: fromScrub, scrub: s})
		s.lastRepair = w.nextNumber()
	}
}

// repairWriter replaces the next chunks of the local file with the mirror's version. No guest has read them.
func (w *Writer) repairWriter(l *link, s *scrub) {
	f := &fetch{accepts: func(source *link) bool { return source == l }}
	f.offset, f.length = s.toFetch.takeRun(w.dataRun(l))
	f.done = func(data []byte) { w.finishWriterRepair(l, s, f, data) }

	s.fetching++
	w.startFetch(f)
}

// finishWriterRepair handles the result of a fetch of repairWriter. data is nil if the mirror has not delivered the range.
func (w *Writer) finishWriterRepair(l *link, s *scrub, f *fetch, data []byte) {
	s.fetching--
	if data == nil && l.up { // the mirror can't read what it has just compared, and a retry might never end
		s.differing.add(f.offset, f.length)
		return
	}

	isCancelled := l.scrub != s || w.phase > closing
	isReadByGuest := w.hasOpened && w.config.HasGuest
	mayReplace := !isCancelled && !isReadByGuest
	if data == nil || !mayReplace {
		s.unverified.add(f.offset, f.length)
		return
	}

	if err := w.replaceLocally(f.offset, data); err != nil {
		w.Fail(err)
		return
	}
	s.lastLocalRepair = w.syncFile()
}

// replaceLocally saves a range of the local file, and overwrites it. The range is not logged: see Repair.
func (w *Writer) replaceLocally(offset uint64, data []byte) error {
	length := uint64(len(data))
	if err := checkSize(w.file, w.label); err != nil {
		return err
	}
	if err := saveLoser(w.file, offset, length, data, w.config.Block); err != nil {
		return err
	}
	return w.file.Write(offset, length, data)
}
