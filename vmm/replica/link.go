package replica

import (
	"math/bits"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// link is what a writer records about one mirror.
type link struct {
	peer *logv1.CopyPeer

	counted  bool   // flushes wait for the copy
	dropping bool   // the copy is counted, and must leave the set
	joinAt   uint64 // the Add waits until whole has reached this number
	whole    uint64 // the copy has durably all writes up to this number

	dirty   chunkSet // chunks to send
	unknown chunkSet // chunks to compare
	tracked bool     // dirty has all writes of the session, and the copy has not been connected yet
	adopted bool     // the bitmaps describe the copy, if its label has this session

	stream
	failures     int   // streams that have ended since the copy last answered a flush
	waitingSince int64 // the last progress, or the start of the wait for an answer
}

// stream is the state of one connection to a mirror.
type stream struct {
	up             bool
	wasWhole       bool // the copy was outside the set and not partial when the stream began
	unanswered     []sent
	unflushed      []sent // answered, but maybe only in the copy's cache
	backlog        uint64 // bytes of data in unanswered
	sinceFlush     uint64 // bytes sent since the last flush
	window, checks int    // unanswered messages of the catch-up, and the Checks among them
	flushing       bool   // a flush after all missing data is unanswered
	flushedAt      uint64 // the number of the last such flush
}

// sent is a message without its data.
type sent struct {
	kind           Kind
	offset, length uint64
	bytes          uint64
	isCatchUp      bool
	number         uint64 // for a flush after all missing data: it covers the writes up to this number
}

// lacksNothing reports whether the copy is equal to the writer's once it has processed its stream.
func (l *link) lacksNothing() bool { return l.dirty.count+l.unknown.count == 0 && l.checks == 0 }

// isSpared reports whether the copy gets no writes yet, because the writer has not read all of its own file.
// After a bad sector there, the copy is the only one that a recovery can use.
func (l *link) isSpared() bool { return l.wasWhole && l.unknown.count > 0 }

func (w *Writer) linkTo(id *logv1.CopyID) *link {
	if i := slices.IndexFunc(w.links, func(l *link) bool { return SameCopy(l.peer.Id, id) }); i >= 0 {
		return w.links[i]
	}
	return nil
}

func (w *Writer) addLink(peer *logv1.CopyPeer) *link {
	chunks := (w.config.Size + w.config.Chunk - 1) / w.config.Chunk
	l := &link{peer: peer, counted: peer.InSync, dirty: newChunkSet(chunks), unknown: newChunkSet(chunks), waitingSince: w.now}
	l.unknown.add(0, w.config.Size, w.config.Chunk)
	w.links = append(w.links, l)
	return l
}

// Unconnected returns the mirrors that the caller should connect to.
func (w *Writer) Unconnected() (peers []*logv1.CopyPeer) {
	for _, l := range w.links {
		if !l.up && !l.peer.Retiring && w.phase >= comparing && w.phase <= closing {
			peers = append(peers, l.peer)
		}
	}
	return peers
}

// Connected begins a stream to a mirror, with the result of Receiver.Accept. The result is false if the writer
// does not need the connection.
func (w *Writer) Connected(id *logv1.CopyID, has *logv1.CopyLabel) bool {
	l := w.linkTo(id)
	if l == nil || !slices.Contains(w.Unconnected(), l.peer) {
		return false
	}
	switch {
	case l.adopted && CompareEpochs(has.GetSession(), w.label.Session) == 0:
	case l.tracked && w.closedSession != nil && has.GetClosed() && CompareEpochs(has.Session, w.closedSession) == 0:
		l.unknown.clear()
	default:
		l.unknown.add(0, w.config.Size, w.config.Chunk)
		l.dropping = l.counted
	}
	l.up, l.tracked, l.adopted, l.wasWhole = true, false, true, !l.counted && !has.GetPartial()
	if l.counted {
		w.send(l, Message{Kind: Adopt}, sent{})
	} else {
		w.send(l, Message{Kind: AdoptPartial}, sent{})
	}
	w.step()
	return true
}

// Disconnected ends the stream to a mirror. The caller must pass no more of its answers.
func (w *Writer) Disconnected(id *logv1.CopyID) {
	if l := w.linkTo(id); l != nil {
		w.hangUp(l)
		w.step()
	}
}

// maxFailures drops a copy that accepts streams and writes, and fails at each flush.
const maxFailures = 3

// hangUp ends a stream. All that the copy has not flushed returns to the bitmaps, because a power cut may undo it.
func (w *Writer) hangUp(l *link) {
	if !l.up {
		return
	}
	for _, s := range slices.Concat(l.unflushed, l.unanswered) {
		if s.kind == Check {
			l.unknown.add(s.offset, s.length, w.config.Chunk)
		} else if s.kind == Write {
			l.dirty.add(s.offset, s.length, w.config.Chunk)
		}
	}
	if len(l.unanswered) == 0 {
		l.waitingSince = w.now
	}
	l.stream = stream{}
	if l.failures++; l.failures >= maxFailures {
		l.dropping = l.counted
	}
	w.effects.HangUp(l.peer.Id)
}

func (w *Writer) send(l *link, m Message, s sent) {
	if len(l.unanswered) == 0 {
		l.waitingSince = w.now
	}
	s.kind, s.offset, s.length, s.bytes = m.Kind, m.Offset, m.Length, uint64(len(m.Data))+messageCost
	l.unanswered = append(l.unanswered, s)
	l.backlog += s.bytes
	if l.sinceFlush += min(m.Length, w.config.Run*w.config.Chunk) + messageCost; m.Kind >= Flush {
		l.sinceFlush = 0
	}
	w.effects.Send(l.peer.Id, m)
}

// messageCost is added to the size of each message, so that the limits in bytes also bound their number.
const messageCost = 32

// Acked handles the next answer of a mirror, which is untrusted.
func (w *Writer) Acked(id *logv1.CopyID, ack Ack) {
	l := w.linkTo(id)
	if l == nil || !l.up {
		return
	}
	defer w.step()
	if len(l.unanswered) == 0 || l.unanswered[0].kind != ack.Kind ||
		uint64(bits.Len64(ack.Differing)) > (l.unanswered[0].length+w.config.Chunk-1)/w.config.Chunk {
		w.hangUp(l)
		return
	}
	s := l.unanswered[0]
	l.unanswered, l.backlog = l.unanswered[1:], l.backlog-s.bytes
	if s.isCatchUp {
		l.window--
	}
	switch s.kind {
	case Check:
		l.checks--
		for d := ack.Differing; d != 0; d &= d - 1 {
			l.dirty.add(s.offset+uint64(bits.TrailingZeros64(d))*w.config.Chunk, 1, w.config.Chunk)
		}
		l.unflushed = append(l.unflushed, s)
	case Write:
		l.unflushed = append(l.unflushed, s)
	case Flush, FlushWhole:
		l.unflushed, l.failures = l.unflushed[:0], 0
		if s.number != 0 {
			l.whole, l.flushing = s.number, false
		}
	}
	l.waitingSince = w.now
}

// catchUp sends what a connected copy lacks, and then the flushes that are due.
func (w *Writer) catchUp(l *link) error {
	for l.window < w.config.Window && l.dirty.count+l.unknown.count > 0 && (w.allowance > 0 || l.counted) {
		if err := w.sendRun(l); err != nil {
			return err
		}
	}
	if l.lacksNothing() && !l.counted && l.flushedAt != 0 && !l.flushing && !l.peer.Retiring {
		w.number++
		l.counted, l.joinAt = true, w.number
	}
	needed := max(l.joinAt, 1)
	if l.counted {
		needed = max(needed, w.lastFlush)
	}
	switch {
	case l.lacksNothing() && l.flushedAt < needed && !l.flushing:
		m := Message{Kind: Flush}
		if l.counted {
			m.Kind = FlushWhole
		}
		l.flushedAt, l.flushing = w.number, true
		w.send(l, m, sent{number: w.number})
	case l.sinceFlush > w.config.FlushEvery:
		w.send(l, Message{Kind: Flush}, sent{})
	}
	return nil
}

// sendRun sends the next dirty chunks, or else the hashes of the next unknown ones.
func (w *Writer) sendRun(l *link) (err error) {
	m, chunks := Message{Kind: Write}, &l.dirty
	if chunks.count == 0 || l.isSpared() {
		m.Kind, chunks = Check, &l.unknown
	}
	first, count := chunks.takeRun(w.config.Run)
	m.Offset = first * w.config.Chunk
	m.Length = min(count*w.config.Chunk, w.config.Size-m.Offset)
	if m.Kind == Check {
		l.checks++
		m.Data, err = hashChunks(w.file, m.Offset, m.Length, w.config.Chunk)
	} else {
		m.Data, err = w.file.Read(m.Offset, m.Length)
	}
	if err != nil {
		return err
	}
	l.window++
	w.allowance -= int64(len(m.Data))
	w.send(l, m, sent{isCatchUp: true})
	return nil
}
