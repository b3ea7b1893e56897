package replica

import (
	"bytes"
	"errors"
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Config has the sizes and limits of a session.
type Config struct {
	Size  uint64 // of the volume, in bytes
	Chunk uint64 // the unit of comparing and catching up, in bytes
	Run   uint64 // chunks in one message of a catch-up, 1 to 64
	// Window is the number of such messages that may be unanswered.
	Window int
	// Backlog is the number of unanswered bytes in a stream above which writes must wait.
	Backlog uint64
	// FlushEvery is the number of bytes after which a copy is flushed. A broken stream repeats at most those.
	FlushEvery uint64
	// Timeout is how long a copy may not respond before it is dropped, in nanoseconds.
	Timeout int64
}

// DefaultChunk is Config.Chunk of DefaultConfig.
const DefaultChunk = 64 << 10

// DefaultConfig returns the configuration of real block servers.
func DefaultConfig(size uint64) Config {
	return Config{Size: size, Chunk: DefaultChunk, Run: 16, Window: 4, Backlog: 16 << 20, FlushEvery: 32 << 20, Timeout: 3e9}
}

// Effects are the outputs of a Writer. No method may call the Writer.
type Effects interface {
	// Send appends a message to the stream to a mirror. Data may be those of the caller of Writer.Write.
	Send(*logv1.CopyID, Message)
	// HangUp closes that stream. The caller must pass no more of its answers.
	HangUp(*logv1.CopyID)
	// Sync starts to make the local file durable. Writer.Synced follows with the number, or Writer.Fail.
	Sync(number uint64)
	// Propose replaces the proposal that the host reports to the cluster. Nil withdraws it.
	Propose(*logv1.SetChange)
	// Open permits the guest's reads and writes.
	Open()
	// Complete answers the Writer.Flush with that id.
	Complete(id uint64)
	// End is the last effect. The error is nil after Writer.Close. Unanswered flushes must stay so.
	End(error)
}

// The reasons for the end of a session, beside errors of the file.
var (
	ErrDeposed = errors.New("this copy is not the writer of the volume any more")
	ErrPartial = errors.New("this copy of the volume is only partly caught up")
)

type phase uint8

const (
	awaitingEpoch phase = iota
	syncing             // the local file, before the label names the session
	comparing           // the copies in the set
	open
	closing // waits for the last flush
	closed  // waits for the answers to Close
	ended
)

// flush is a request that waits until all writes up to number are durable.
type flush struct{ id, number uint64 }

// Writer is one session of the host that has the right to write a volume. Times are nanoseconds of a monotonic clock.
type Writer struct {
	config  Config
	file    File
	effects Effects
	key     []byte
	order   *logv1.ReplicationOrder
	label   *logv1.CopyLabel
	phase   phase
	// closedSession is the session after which the local file was unchanged, or nil.
	closedSession *logv1.Incarnation

	links    []*link
	proposal *logv1.SetChange // for order.Version; may be nil

	number    uint64 // counts the points in the order of writes that something waits for
	synced    uint64 // the local file is durable up to this number
	flushes   []flush
	lastFlush uint64 // the number of the newest flush, or of Close
	now       int64
	allowance int64 // bytes that the catch-up may send now
}

// NewWriter returns a session for a file with its stored label, which may be nil. No Receiver and no other Writer
// may have the file. key is new for each session. Nothing happens before the first Update.
func NewWriter(config Config, file File, label *logv1.CopyLabel, key []byte, effects Effects, now int64) *Writer {
	return &Writer{config: config, file: file, label: label, key: key, effects: effects, now: now, number: 1}
}

// Epoch returns the epoch of the session, or nil before it has one.
func (w *Writer) Epoch() *logv1.Incarnation {
	if w.phase == awaitingEpoch {
		return nil
	}
	return w.order.Epoch
}

// Update passes the host's order for the volume. Orders may repeat, and an older one is ignored.
func (w *Writer) Update(o *logv1.ReplicationOrder) {
	isOwn := bytes.Equal(o.GetSessionKey(), w.key)
	switch {
	case w.phase == ended, w.order != nil && o.GetGeneration() == w.order.Generation && o.GetVersion() <= w.order.Version:
		return
	case !o.GetWriter(), w.order != nil && o.Generation != w.order.Generation, w.phase > awaitingEpoch && !isOwn,
		isOwn && w.phase == awaitingEpoch && CompareEpochs(o.Epoch, w.label.GetEpoch()) <= 0:
		w.Fail(ErrDeposed)
		return
	case w.label.GetPartial():
		w.Fail(ErrPartial)
		return
	}
	w.order = o
	w.propose(nil) // the cluster has decided it, or never will
	switch {
	case !isOwn:
		w.propose(&logv1.SetChange{Kind: logv1.SetChangeKind_SET_CHANGE_KIND_OPEN})
	case w.phase == awaitingEpoch:
		w.phase = syncing
		w.effects.Sync(w.number)
	case w.phase > syncing:
		w.updateLinks()
		w.step()
	}
}

// begin stores the label of the session, after the local file is durable.
func (w *Writer) begin() {
	if w.label.GetClosed() {
		w.closedSession = w.label.Session
	}
	for _, p := range w.order.Peers {
		l := w.addLink(p)
		l.tracked, l.dropping = true, l.counted && (w.closedSession == nil || p.Retiring)
	}
	w.phase = comparing
	w.storeLabel(&logv1.CopyLabel{Epoch: w.order.Epoch, Session: w.order.Epoch, Wrote: w.order.Epoch})
}

// updateLinks follows a new order, which no earlier proposal can change.
func (w *Writer) updateLinks() {
	isLabelOutdated := false // one log entry can drop a copy and remove it
	w.links = slices.DeleteFunc(w.links, func(l *link) bool {
		isGone := !slices.ContainsFunc(w.order.Peers, func(p *logv1.CopyPeer) bool { return SameCopy(p.Id, l.peer.Id) })
		if isGone {
			w.hangUp(l)
			isLabelOutdated = isLabelOutdated || l.counted
		}
		return isGone
	})
	for _, p := range w.order.Peers {
		l := w.linkTo(p.Id)
		if l == nil {
			l = w.addLink(p)
		}
		l.dropping = l.counted && (l.dropping || p.Retiring || l.peer.InSync && !p.InSync)
		l.peer = p
	}
	if isLabelOutdated {
		w.storeLabel(w.label)
	}
}

// storeLabel stores a label with the counted copies as its members, if it differs.
func (w *Writer) storeLabel(label *logv1.CopyLabel) {
	label = proto.CloneOf(label)
	label.Members = []*logv1.CopyID{w.order.Id}
	for _, l := range w.links {
		if l.counted {
			label.Members = append(label.Members, l.peer.Id)
		}
	}
	if proto.Equal(label, w.label) || w.phase == ended {
		return
	}
	if err := w.file.StoreLabel(label); err != nil {
		w.Fail(err)
		return
	}
	w.label = label
}

func (w *Writer) propose(c *logv1.SetChange) {
	if c != nil {
		c.Version, c.SessionKey = w.order.Version, w.key
	}
	if c != w.proposal && w.phase != ended {
		w.proposal = c
		w.effects.Propose(c)
	}
}

// CanWrite reports whether the guest may write now. The result changes only in other calls of the Writer.
func (w *Writer) CanWrite() bool {
	return w.phase == open && !slices.ContainsFunc(w.links, func(l *link) bool { return l.backlog > w.config.Backlog })
}

// Write stores data at offset, or length zeros if data is nil. Write requires CanWrite, and a range within the
// volume. After an error the session continues, and the range has unknown content.
func (w *Writer) Write(offset, length uint64, data []byte) error {
	err := w.file.Write(offset, length, data)
	for _, l := range w.links {
		if l.up && err == nil && !l.isSpared() {
			w.send(l, Message{Kind: Write, Offset: offset, Length: length, Data: data}, sent{})
		} else {
			l.dirty.add(offset, length, w.config.Chunk)
		}
	}
	w.step()
	return err
}

// Flush requests Effects.Complete when all earlier writes are durable on all copies in the set. Flush requires
// an open session. Flushes complete in order.
func (w *Writer) Flush(id uint64) {
	w.number++
	w.lastFlush = w.number
	w.flushes = append(w.flushes, flush{id, w.number})
	w.effects.Sync(w.number)
	w.step()
}

// Synced reports that the Effects.Sync with a number has succeeded, and so have those before it.
func (w *Writer) Synced(number uint64) {
	if w.synced = max(w.synced, number); w.phase == syncing {
		w.begin()
	}
	w.step()
}

// Close ends the session cleanly, after the guest's last request. Close waits like a flush.
func (w *Writer) Close() {
	switch {
	case w.phase < comparing:
		w.Fail(nil)
	case w.phase < closing:
		w.phase, w.number = closing, w.number+1
		w.lastFlush = w.number
		w.effects.Sync(w.number)
		w.step()
	}
}

// Fail ends the session at once, as after a failed sync or read of the local file.
func (w *Writer) Fail(err error) {
	if w.phase == ended {
		return
	}
	w.propose(nil)
	w.phase = ended
	for _, l := range w.links {
		w.hangUp(l)
	}
	w.effects.End(err)
}

// Tick sets the time. The caller ticks about ten times a second, and after a stall first passes waiting answers.
func (w *Writer) Tick(now int64) {
	rate := int64(w.order.GetCatchUpBytesPerSecond())
	w.allowance = min(w.allowance+int64(float64(rate)*float64(min(now-w.now, 1e9))/1e9), max(rate/4, 1))
	w.now = now
	for _, l := range w.links {
		if (!l.up || len(l.unanswered) > 0) && now-l.waitingSince > w.config.Timeout {
			w.hangUp(l)
			l.dropping = l.counted
		}
	}
	w.step()
}

// HasOtherCopy reports whether a mirror is in the set, so that the VM could continue there.
func (w *Writer) HasOtherCopy() bool {
	return slices.ContainsFunc(w.order.GetPeers(), func(p *logv1.CopyPeer) bool { return p.InSync })
}

// Progress returns how far the connected copies outside the set have caught up.
func (w *Writer) Progress() (list []*logv1.CopyProgress) {
	for _, l := range w.links {
		if missing := (l.dirty.count + l.unknown.count) * w.config.Chunk; l.up && !l.peer.InSync {
			list = append(list, &logv1.CopyProgress{Id: l.peer.Id, Percent: uint32(100 - min(100, (missing*100+w.config.Size-1)/w.config.Size))})
		}
	}
	return list
}

// step does all that is due.
func (w *Writer) step() {
	if w.phase == closed && !slices.ContainsFunc(w.links, func(l *link) bool { return len(l.unanswered) > 0 }) {
		w.Fail(nil)
	}
	if w.phase < comparing || w.phase > closing {
		return
	}
	durable := w.synced
	for _, l := range w.links {
		if w.changeSet(l); l.up {
			if err := w.catchUp(l); err != nil {
				w.Fail(err)
			}
		}
		if l.counted {
			durable = min(durable, l.whole)
		}
	}
	if w.phase == comparing && durable > 0 {
		w.phase = open
		w.effects.Open()
	}
	for w.phase != ended && len(w.flushes) > 0 && w.flushes[0].number <= durable {
		w.effects.Complete(w.flushes[0].id)
		w.flushes = w.flushes[1:]
	}
	if w.phase == closing && durable >= w.lastFlush {
		w.finishClose()
	}
}

// changeSet proposes to add or drop a copy, and stops counting a dropped one. One proposal is open at a time.
func (w *Writer) changeSet(l *link) {
	switch isAsked := w.proposal != nil && SameCopy(w.proposal.Id, l.peer.Id); {
	case l.dropping && !l.peer.InSync && !isAsked:
		w.hangUp(l) // the next stream marks the copy as partial before it writes
		l.counted, l.dropping, l.joinAt, l.failures = false, false, 0, 0
		w.storeLabel(w.label)
	case w.proposal != nil:
	case l.dropping:
		w.propose(&logv1.SetChange{Kind: logv1.SetChangeKind_SET_CHANGE_KIND_DROP, Id: l.peer.Id})
	case l.counted && !l.peer.InSync && l.whole >= l.joinAt:
		w.storeLabel(w.label)
		w.propose(&logv1.SetChange{Kind: logv1.SetChangeKind_SET_CHANGE_KIND_ADD, Id: l.peer.Id})
	}
}

// finishClose marks the labels of the equal copies as closed.
func (w *Writer) finishClose() {
	label := proto.CloneOf(w.label)
	label.Closed = true
	if w.storeLabel(label); w.phase == ended {
		return
	}
	w.phase = closed
	for _, l := range w.links {
		if l.up && l.counted && l.lacksNothing() {
			w.send(l, Message{Kind: Close}, sent{})
		} else {
			w.hangUp(l)
		}
	}
	w.step()
}
