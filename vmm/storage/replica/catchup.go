package replica

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// feed sends a connected mirror what is due: the data that it lacks, the next part of its scrub, and flushes.
func (w *Writer) feed(l *link) {
	for w.mayCatchUp(l) {
		if !w.sendMissing(l) {
			break
		}
	}
	w.continueScrub(l)
	if !l.up {
		return
	}

	w.countIfCaughtUp(l)
	w.flushIfDue(l)
}

// mayCatchUp reports whether the limits allow another message of a mirror's catch-up.
func (w *Writer) mayCatchUp(l *link) bool {
	if !l.up {
		return false
	}
	if l.catchingUp >= w.config.Window || !w.hasBackgroundRoom(l) {
		return false
	}
	// A disk may take seconds for each read that fails, and the guest waits meanwhile.
	if l.blocked.count >= w.config.Run {
		return false
	}
	// Flushes wait for a counted mirror, so no rate applies to it.
	if l.counted {
		return true
	}
	return w.allowance > 0 && !l.peer.Queued
}

// isSpared reports whether a complete, out-of-sync mirror gets no writes yet, because the writer has not read all that
// it must send. After a bad block there, the mirror is the only copy that a recovery can use.
func (l *link) isSpared() bool {
	hasUnread := !l.unknown.isEmpty() || !l.blocked.isEmpty()
	return l.wasWhole && hasUnread
}

// sendMissing sends the next dirty chunks, or else the hashes of the next unknown ones. It reports whether there were any.
func (w *Writer) sendMissing(l *link) bool {
	onUnreadable := func(offset, length uint64) { w.block(l, offset, length) }

	switch {
	case !l.dirty.isEmpty() && !l.isSpared():
		runs := w.takeHole(&l.dirty, l.longestZeros())
		if runs == nil {
			runs = w.readRun(&l.dirty, w.dataRun(l), onUnreadable)
		}
		for _, r := range runs {
			w.sendCatchUp(l, r.dataMessage(l.overwriteKind(r)))
		}
	case !l.unknown.isEmpty():
		runs := w.takeHole(&l.unknown, maxComparedHole)
		if runs == nil {
			runs = w.readRun(&l.unknown, w.config.Run, onUnreadable)
		}
		for _, r := range runs {
			l.checking += divideUp(r.length, w.config.Chunk)
			w.sendCatchUp(l, r.hashMessage(Check, w.config.Chunk))
		}
	default:
		return false
	}
	return true
}

func (w *Writer) sendCatchUp(l *link, m Message) {
	l.catchingUp++
	w.allowance -= int64(len(m.Data))
	w.send(l, m, sent{origin: fromCatchUp})
}

// overwriteKind returns Replace if the mirror's version of a range may be the good one, and otherwise Write.
func (l *link) overwriteKind(r run) Kind {
	if l.isInDoubt {
		return Replace
	}
	if l.isDisputed(r.offset, r.length) {
		return Replace
	}
	return Write
}

// longestZeros returns the most chunks of a hole for one Write or Replace.
func (l *link) longestZeros() uint64 {
	if mayBeReplace := l.isInDoubt || len(l.peer.Differences) > 0; mayBeReplace {
		return maxRun
	}
	return maxWrittenHole
}

// isDisputed reports whether a verification has found a difference in a range.
func (l *link) isDisputed(offset, length uint64) bool {
	return slices.ContainsFunc(l.peer.Differences, func(e *logv1.Extent) bool {
		return overlaps(e.GetOffset(), e.GetLength(), offset, length)
	})
}

// block notes that a mirror lacks a chunk which the writer can't read, and asks the copies that have it.
func (w *Writer) block(l *link, offset, length uint64) {
	if l.blocked.isEmpty() {
		l.retryDelay = clamp(2*l.retryDelay, minRetryDelay, maxRetryDelay)
		l.retryAt = w.now + l.retryDelay
	}
	l.blocked.add(offset, length)

	w.heal(offset, length, func(isHealed bool) {
		if isHealed {
			l.blocked.remove(offset, length)
			l.unknown.add(offset, length)
		}
	})
}

// retryBlocked compares the blocked chunks again when that is due, because not each failed read stays so.
func (l *link) retryBlocked(now int64) {
	if now >= l.retryAt {
		l.blocked.moveTo(&l.unknown)
	}
}

// run is a range of the local file with its data, as File.Read returns them.
type run struct {
	offset, length uint64
	data           []byte
}

// dataMessage returns a Write, Replace or Repair with the data of the run.
func (r run) dataMessage(kind Kind) Message {
	return Message{Kind: kind, Offset: r.offset, Length: r.length, Data: r.data}
}

// hashMessage returns a Check or Verify for the run.
func (r run) hashMessage(kind Kind, chunk uint64) Message {
	m := Message{Kind: kind, Offset: r.offset, Length: r.length}
	if r.data != nil {
		m.Data = hashChunks(r.data, r.length, chunk)
	}
	return m
}

// The most chunks of a hole in one message.
const (
	// maxComparedHole bounds the writer's work on its bitmaps. It is 1 GiB with DefaultConfig.
	maxComparedHole = 1 << 14
	// maxWrittenHole is 64 MiB, because a mirror that can't punch holes must write the zeros.
	maxWrittenHole = 1 << 10
)

// takeHole is readRun for the next chunks of a set, if they are in a hole that is longer than a run. Otherwise it takes
// nothing, and returns nil. Most volumes are mainly holes, and each round trip waits behind the guest's flushes.
func (w *Writer) takeHole(chunks *chunkSet, limit uint64) []run {
	holeChunks := w.file.HoleLength(chunks.nextOffset()) / w.config.Chunk
	if holeChunks <= w.config.Run {
		return nil
	}
	offset, length := chunks.takeRun(min(holeChunks, limit))
	return []run{{offset: offset, length: length}}
}

// readRun takes at most limit consecutive chunks from a set, and returns their readable parts. It calls onUnreadable
// for each other chunk. If the file has shrunk, the session ends, and the result is empty.
func (w *Writer) readRun(chunks *chunkSet, limit uint64, onUnreadable func(offset, length uint64)) []run {
	offset, length := chunks.takeRun(limit)
	return w.read(offset, length, onUnreadable)
}

// read is readRun for a range.
func (w *Writer) read(offset, length uint64, onUnreadable func(offset, length uint64)) (runs []run) {
	if w.endIfShrunk() != nil {
		return nil
	}
	if data, err := w.file.Read(offset, length); err == nil {
		return []run{{offset, length, data}}
	}

	// A part of the range is unreadable, so each chunk is read on its own.
	end := offset + length
	for at := offset; at < end; at += w.config.Chunk {
		chunkLength := min(w.config.Chunk, end-at)
		data, err := w.file.Read(at, chunkLength)
		if err != nil {
			onUnreadable(at, chunkLength)
			continue
		}
		runs = append(runs, run{at, chunkLength, data})
	}
	return runs
}

// flushIfDue sends a flush if something waits for one, or if the mirror has enough unsynced data.
func (w *Writer) flushIfDue(l *link) {
	isAwaited := l.lacksNothing() && l.flushedAt < w.neededNumber(l)
	if isAwaited && l.flushes < maxFlushes {
		w.flushAll(l)
		return
	}

	// One place stays free for a flush that the guest waits for.
	if l.sinceFlush.total() >= w.flushThreshold(l) && l.flushes < maxFlushes-1 {
		w.sendFlush(l, Message{Kind: Flush}, sent{})
	}
}

// neededNumber returns up to which number a mirror should have all writes durably.
func (w *Writer) neededNumber(l *link) uint64 {
	if !l.counted {
		return 1 // one flush after all missing data, before it is counted
	}

	needed := max(w.openAt, l.joinAt, w.lastFlush, w.checkpoints.stored)
	if l.scrub != nil {
		needed = max(needed, l.scrub.lastRepair)
	}
	return needed
}

// flushAll sends a flush to a mirror that lacks nothing. A counted mirror also gets the changes to the writer's label.
func (w *Writer) flushAll(l *link) {
	l.flushedAt = w.number
	record := sent{number: w.number}
	if !l.counted {
		w.sendFlush(l, Message{Kind: Flush}, record)
		return
	}

	message := Message{Kind: FlushWhole}
	hasCurrentLabel := l.hasLabel && l.labelAt >= w.checkpoints.stored
	if !hasCurrentLabel {
		l.hasLabel = true
		l.labelAt = w.number
		record.mark = w.nextMark()
		record.checkpoint = w.label.Checkpoint
		message.Data = encodeLabel(w.labelFor(l, record.mark))
	}
	w.sendFlush(l, message, record)
}

// labelFor returns the part of the writer's label that a counted mirror takes over, with a mark.
func (w *Writer) labelFor(l *link, mark uint64) *logv1.CopyLabel {
	label := &logv1.CopyLabel{Mark: mark, Checkpoint: w.label.Checkpoint, Log: w.label.Log}

	// The cluster records how far the writer was when a mirror fell out of sync. A mirror that had confirmed
	// a later checkpoint would pass for one with a newer history.
	if l.isInSync() {
		label.Confirmed = w.label.Confirmed
	}
	return label
}

func (w *Writer) sendFlush(l *link, m Message, s sent) {
	// An out-of-sync mirror gets no checkpoints, so only marks show whether it keeps its progress.
	if !l.counted {
		s.mark = w.nextMark()
		m.Data = encodeLabel(&logv1.CopyLabel{Mark: s.mark})
	}

	s.covers = l.sinceFlush
	l.flushes++
	w.send(l, m, s)
}

func (w *Writer) nextMark() uint64 {
	w.lastMark++
	return w.lastMark
}
