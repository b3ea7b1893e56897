package replica

import (
	"cmp"
	"crypto/sha256"
)

// A flush waits until a mirror has synced all that was sent before it. So the writer keeps that amount below what the
// mirror has synced in the last three quarters of a second. The limit grows with each answer of a fast mirror, as in
// TCP's slow start, and falls when the mirror slows down or the guest pauses. A slow but steady mirror therefore
// slows the guest, and answers each flush within Timeout.

const (
	// messageCost is added to the size of each message, so that the limits in bytes also bound their number.
	messageCost = 32
	// meterInterval is the length of each of the two intervals of a meter.
	meterInterval = 3 * second / 8
	// maxFlushes bounds the syncs that a mirror may have to do before it answers the next flush.
	maxFlushes = 3
	// maxNewRegions does the same for the syncs of its activity log, which cost more than the bytes of a small write show.
	maxNewRegions = 4
)

// load is an amount of work for a mirror's disk, in bytes.
type load struct{ guest, background uint64 }

func (a load) total() uint64 { return a.guest + a.background }

// meter counts the bytes that a mirror has synced in the present interval and the one before.
type meter struct {
	present, previous uint64
	since             int64 // the start of the present interval
}

func (m *meter) advance(now int64) {
	age := now - m.since
	switch {
	case age >= 2*meterInterval:
		*m = meter{since: now}
	case age >= meterInterval:
		*m = meter{previous: m.present, since: m.since + meterInterval}
	}
}

// total returns the bytes of both intervals.
func (m *meter) total() uint64 { return m.present + m.previous }

// clamp returns the value between least and most that is nearest to value.
func clamp[T cmp.Ordered](value, least, most T) T { return min(max(value, least), most) }

// flow is the part of a stream that limits what is sent.
type flow struct {
	backlog    uint64 // bytes of the unanswered messages
	newRegions int    // unanswered writes with sent.isNewRegion
	unsynced   load   // no answered flush covers this
	sinceFlush load   // no sent flush covers this
	meter      meter
}

func (f *flow) noteSent(s sent, config Config) {
	f.backlog += s.bytes
	if s.isNewRegion {
		f.newRegions++
	}

	switch s.kind {
	case Write, Replace, Repair:
		cost := max(s.bytes, min(s.length, config.Chunk)) // zeros have no data, but take time too
		if s.origin == fromGuest {
			f.unsynced.guest += cost
			f.sinceFlush.guest += cost
		} else {
			f.unsynced.background += cost
			f.sinceFlush.background += cost
		}
	case Check:
		// A broken stream repeats what was read since the last flush. A hole has no hashes, but may need a read too.
		cost := messageCost + sha256.Size*min(divideUp(s.length, config.Chunk), config.Run)
		f.unsynced.background += cost
		f.sinceFlush.background += cost
	case Flush, FlushWhole:
		f.sinceFlush = load{}
	}
}

func (f *flow) noteAnswered(s sent) {
	f.backlog -= s.bytes
	if s.isNewRegion {
		f.newRegions--
	}
}

func (f *flow) noteSynced(covered load) {
	f.unsynced.guest -= covered.guest
	f.unsynced.background -= covered.background
	f.meter.present += covered.total()
}

// limit returns how many bytes a mirror may have unsynced.
func (w *Writer) limit(l *link) uint64 {
	return clamp(l.meter.total(), w.config.MinUnsynced, w.config.MaxUnsynced)
}

// flushThreshold returns the load for which a mirror gets a flush that nobody has asked for.
func (w *Writer) flushThreshold(l *link) uint64 { return max(w.limit(l)/8, 1) }

// hasRoom reports whether a mirror can take a guest's write with length bytes of data now.
func (w *Writer) hasRoom(l *link, length uint64) bool {
	if l.backlog > w.config.Backlog || l.newRegions >= maxNewRegions {
		return false
	}
	// Below the threshold no flush is sent, so nothing would end the wait. This also keeps a catch-up from starving the guest.
	if l.unsynced.guest < w.flushThreshold(l) {
		return true
	}
	return l.unsynced.total()+length <= w.limit(l)
}

// hasBackgroundRoom reports whether a catch-up or a repair may send more. Half of the limit is kept for the guest.
func (w *Writer) hasBackgroundRoom(l *link) bool { return l.unsynced.background <= w.limit(l)/2 }

// dataRun returns the most chunks of data for one message of a catch-up or a repair.
func (w *Writer) dataRun(l *link) uint64 {
	quarter := w.limit(l) / 4
	return clamp(quarter/w.config.Chunk, 1, w.config.Run)
}

// isLagging reports whether a mirror has left a message unanswered for longer than Timeout.
func (w *Writer) isLagging(l *link) bool {
	return l.awaitsAnswer() && w.waitedSince(l.unanswered[0].at) > Timeout
}

// getsWrites reports whether the guest's writes go into the stream to a mirror, and so may have to wait for it.
// Otherwise the catch-up sends them later.
func (w *Writer) getsWrites(l *link) bool {
	if !l.up || l.isSpared() {
		return false
	}
	if l.counted {
		return true
	}
	return !l.peer.Queued && !w.isLagging(l)
}

// ownFlow limits the unsynced data of the local file in the same way. Otherwise one sync of a slow disk could take so
// long that the disk passes for a hung one. Its fields count bytes since the start of the session.
type ownFlow struct {
	written, requested, synced uint64
	syncs                      []ownSync // unanswered
	meter                      meter
}

type ownSync struct{ number, written uint64 }

func (f *ownFlow) noteRequested(number uint64) {
	f.requested = f.written
	f.syncs = append(f.syncs, ownSync{number, f.written})
}

func (f *ownFlow) noteSynced(number uint64) {
	for len(f.syncs) > 0 && f.syncs[0].number <= number {
		f.meter.present += f.syncs[0].written - f.synced
		f.synced = f.syncs[0].written
		f.syncs = f.syncs[1:]
	}
}

// ownLimit returns how many bytes the local file may have unsynced. No deadline is as short as Timeout here, so the
// least limit is higher than a mirror's.
func (w *Writer) ownLimit() uint64 {
	return max(w.own.meter.total(), 16*w.config.MinUnsynced)
}

func (w *Writer) hasOwnRoom() bool { return w.own.written-w.own.synced < w.ownLimit() }

// syncIfDue syncs the local file before its limit is reached.
func (w *Writer) syncIfDue() {
	unrequested := w.own.written - w.own.requested
	if w.phase == open && unrequested > w.ownLimit()/4 {
		w.syncFile()
	}
}
