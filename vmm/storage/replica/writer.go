package replica

import (
	"bytes"
	"errors"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// Effects are the outputs of a Writer. No method may call the Writer.
type Effects interface {
	// Send appends a message to the stream to a mirror. Data may be those of the caller of Writer.Write.
	Send(*logv1.CopyRef, Message)
	// HangUp closes that stream. The caller must pass no more of its answers.
	HangUp(*logv1.CopyRef)
	// Sync requests one sync of the local file, between Writer.BeginSync and Writer.EndSync. No other request
	// comes before that end.
	Sync()
	// Propose replaces the proposal that the host reports to the cluster. Nil withdraws it.
	Propose(*logv1.InSyncChange)
	// Open permits the guest's reads and writes.
	Open()
	// Fetched answers the Writer.Fetch with that id. Data are nil if no in-sync copy has delivered them.
	Fetched(id uint64, data []byte)
	// End is the last effect. The error is nil after Writer.Close. Unanswered flushes and fetches must stay so.
	End(error)
}

// The reasons for the end of a session, beside those of Fault and errors of the file.
var (
	ErrDeposed = errors.New("this copy is not the writer of the volume any more")
	ErrPartial = errors.New("this copy of the volume is only partly caught up")
)

type phase uint8

const (
	awaitingEpoch phase = iota
	syncing             // the local file, before the label names the session
	reconciling         // the in-sync copies
	open
	closing // waits for the last flush and the last checkpoint
	closed  // waits until the mirrors have stored the last label
	ended
)

// Writer is one replication session of the host that has the right to write a volume. Times are nanoseconds of a monotonic clock.
type Writer struct {
	labelStore
	config  Config
	effects Effects
	key     []byte
	desired *logv1.DesiredReplication
	now     int64
	// resumedAt is the end of the last pause of this process, or 0.
	resumedAt int64

	phase      phase
	phaseSince int64
	hasOpened  bool
	hasWritten bool // the guest has tried a write
	// base is the checkpoint of the local file when the session began.
	base *logv1.Checkpoint

	links    []*link
	proposal *logv1.InSyncChange // for desired.Version; may be nil

	number    uint64 // counts the points in the order of writes that something waits for
	requested uint64 // the local file must become durable up to this number
	covered   uint64 // the newest sync that has begun makes it durable up to this number
	synced    uint64 // the local file is durable up to this number
	openAt    uint64 // the guest may begin when the in-sync copies are durable up to this number
	reliedOn  uint64 // the guest has been told that the writes up to this number are durable, or may have read them
	flushes   []flush
	lastFlush uint64 // the number of the newest flush, or of Close
	lastMark  uint64

	own         ownFlow
	checkpoints checkpoints
	fetches     []*fetch
	healed      []*logv1.CopyRef
	allowance   int64 // bytes that catch-ups and scrubs may use now
}

// NewWriter returns a session for a file with its stored label. No Receiver and no other Writer may have the file.
// key is new for each session. Nothing happens before the first Update.
func NewWriter(config Config, file File, label *logv1.CopyLabel, key []byte, effects Effects, now int64) *Writer {
	return &Writer{
		labelStore: labelStore{file: file, label: label},
		config:     config,
		effects:    effects,
		key:        key,
		now:        now,
		base:       label.Checkpoint,
		number:     1,
		openAt:     1,
	}
}

// Epoch returns the epoch of the session, or nil before it has one.
func (w *Writer) Epoch() *logv1.Incarnation {
	if w.phase == awaitingEpoch {
		return nil
	}
	return w.desired.Epoch
}

func (w *Writer) enter(p phase) {
	w.phase = p
	w.phaseSince = w.now
}

// Update passes the host's desired state for the volume. A state may repeat, and an older one is ignored.
func (w *Writer) Update(desired *logv1.DesiredReplication) {
	if w.phase == ended || w.hasSeen(desired) {
		return
	}
	if err := w.checkRight(desired); err != nil {
		w.Fail(err)
		return
	}

	w.desired = desired
	w.propose(nil) // the cluster has decided it, or the next step repeats it
	switch {
	case !w.owns(desired): // the session has no epoch yet
		w.propose(&logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_OPEN})
	case w.phase == awaitingEpoch:
		w.enter(syncing)
		w.requestSync(w.number)
	case w.phase > syncing:
		w.updateLinks()
		w.step()
	}
}

// hasSeen reports whether the session has had a desired state, or a later one of the same generation.
func (w *Writer) hasSeen(desired *logv1.DesiredReplication) bool {
	if w.desired == nil {
		return false
	}
	return desired.GetGeneration() == w.desired.Generation && desired.GetVersion() <= w.desired.Version
}

// owns reports whether the epoch of a desired state is this session's.
func (w *Writer) owns(desired *logv1.DesiredReplication) bool {
	return bytes.Equal(desired.GetSessionKey(), w.key)
}

// checkRight returns why the session can't continue with a new desired state, or nil.
func (w *Writer) checkRight(desired *logv1.DesiredReplication) error {
	if w.isDeposedBy(desired) {
		mark.ReachIf(w.phase == open, "copies: an open session is deposed")
		return ErrDeposed
	}

	size, err := w.file.Size()
	if err != nil {
		return err
	}
	_, err = Fault(w.label, desired, size)
	return err
}

// isDeposedBy reports whether a desired state shows that the session has lost the right to write.
func (w *Writer) isDeposedBy(desired *logv1.DesiredReplication) bool {
	isRestored := w.desired != nil && desired.GetGeneration() != w.desired.Generation
	if !desired.GetWriter() || isRestored {
		return true
	}

	// A session that has begun continues only while the epoch is its own.
	if w.phase > awaitingEpoch {
		return !w.owns(desired)
	}

	// The file has been a mirror of a later session, whose desired state this host has not passed yet.
	return w.owns(desired) && CompareEpochs(desired.Epoch, w.label.Epoch) <= 0
}

// begin stores the label of the session, after the local file is durable.
func (w *Writer) begin() {
	w.enter(reconciling)
	for _, peer := range w.desired.Peers {
		w.addLink(peer)
	}

	// After a failover the old writer is still in sync, and its host has already been silent for longer than Timeout.
	for _, l := range w.links {
		if l.peer.Fenced {
			l.drop()
		}
	}

	err := w.relabel(func(label *logv1.CopyLabel) {
		label.Epoch = w.desired.Epoch
		label.Session = w.desired.Epoch
		label.LastWriteEpoch = w.desired.Epoch
		label.InSyncCopies = w.inSyncCopies()
		label.SizeBytes = max(label.SizeBytes, w.config.Size)
		label.Mark = 0
	})
	if err != nil {
		w.Fail(err)
	}
}

// CanWrite reports whether the guest may write length bytes now. The result changes only in other calls of the Writer.
func (w *Writer) CanWrite(length uint64) bool {
	if w.phase != open || !w.hasOwnRoom() {
		return false
	}
	mustWaitFor := func(l *link) bool { return w.getsWrites(l) && !w.hasRoom(l, length) }
	return !slices.ContainsFunc(w.links, mustWaitFor)
}

// Write stores data at offset, or length zeros if data is nil. Write requires CanWrite(len(data)), and a range within
// the volume. After an error the range has unknown content, and the session continues unless the file has shrunk.
func (w *Writer) Write(offset, length uint64, data []byte) error {
	w.hasWritten = true
	if err := w.endIfShrunk(); err != nil {
		return err
	}

	// The activity log must have the range before the file changes.
	isNewRegion := !isLogged(w.label.Log, offset, length)
	if err := w.logRange(offset, length, w.config); err != nil {
		return err
	}
	w.checkpoints.noteWrite(offset, length, w.config)
	w.outdateFetches(offset, length)
	w.own.written += max(uint64(len(data)), w.config.Block)

	err := w.file.Write(offset, length, data)
	for _, l := range w.links {
		// After a failure the content of the range is unknown, so the catch-up must read it from the file.
		if err == nil && w.getsWrites(l) {
			write := Message{Kind: Write, Offset: offset, Length: length, Data: data}
			w.send(l, write, sent{origin: fromGuest, isNewRegion: isNewRegion})
		} else {
			l.dirty.add(offset, length)
		}

		if l.blocked.overlaps(offset, length) { // the write may have replaced the bad block
			l.retryAt = min(l.retryAt, w.now+minRetryDelay)
		}
	}

	w.step()
	return err
}

// endIfShrunk ends the session, and returns the reason, unless the local file has its size.
func (w *Writer) endIfShrunk() error {
	err := checkSize(w.file, w.label)
	if err != nil {
		w.Fail(err)
	}
	return err
}

// Close ends the session cleanly, after the guest's last request. Close waits like a flush.
func (w *Writer) Close() {
	switch {
	case w.phase < reconciling: // the session has changed nothing
		w.Fail(nil)
	case w.phase < closing:
		w.enter(closing)
		w.lastFlush = w.syncFile()
		w.step()
	}
}

// Fail ends the session at once, as after a failed sync of the local file.
func (w *Writer) Fail(err error) {
	if w.phase == ended {
		return
	}

	w.propose(nil)
	w.enter(ended)
	for _, l := range w.links {
		w.hangUp(l)
	}
	w.effects.End(err)
}

// Tick sets the time. The caller ticks about ten times a second, and after a stall first passes waiting answers.
// A step of more than PauseTime means that the process has not run.
func (w *Writer) Tick(now int64) {
	if now-w.now > PauseTime {
		w.resumedAt = now
	}

	w.refillAllowance(now - w.now)
	w.now = now
	w.own.meter.advance(now)

	for _, l := range w.links {
		l.meter.advance(now)
		w.checkDeadlines(l)
		w.watchProgress(l)
		l.retryBlocked(now)
	}
	w.step()
}

// refillAllowance adds the bytes that catch-ups and scrubs have earned in elapsed nanoseconds. At most those of
// a quarter of a second accumulate.
func (w *Writer) refillAllowance(elapsed int64) {
	rate := int64(w.desired.GetCatchUpBytesPerSecond())
	seconds := float64(min(elapsed, second)) / float64(second)
	earned := int64(float64(rate) * seconds)
	most := max(rate/4, 1)
	w.allowance = min(w.allowance+earned, most)
}

// IsBusy reports whether the passing of time alone may make the session act. A caller that also ticks before each
// other call may omit the ticks in between while the result is false.
func (w *Writer) IsBusy() bool {
	if w.phase < reconciling || w.phase == ended {
		return false
	}
	return w.hasCheckpointWork() || slices.ContainsFunc(w.links, (*link).isBusy)
}

// HasOtherCopy reports whether a mirror is in sync, so that the VM could continue there.
func (w *Writer) HasOtherCopy() bool {
	return slices.ContainsFunc(w.desired.GetPeers(), func(p *logv1.CopyPeer) bool { return p.InSync })
}

// step does all that is due.
func (w *Writer) step() {
	if w.phase == closed && !slices.ContainsFunc(w.links, (*link).awaitsAnswer) {
		w.Fail(nil) // a clean end: the mirrors have stored the last label
	}
	if w.phase < reconciling || w.phase > closing {
		return
	}

	w.changeInSyncCopies()
	if w.phase == reconciling && w.mayOpen() {
		// The file may have shrunk during the wait for the mirrors.
		if w.endIfShrunk() != nil {
			return
		}
		if !w.assertDurable(w.openAt) {
			return
		}
		w.enter(open)
		w.hasOpened = true
		w.checkpoints.isNeeded = true // the file has writes after its checkpoint, if the last session has crashed
		w.effects.Open()
	}

	w.takeCheckpoints()
	w.syncIfDue()
	for _, l := range w.links {
		w.feed(l)
	}
	w.changeInSyncCopies() // feed may have counted a mirror, or finished its scrub

	w.completeFlushes()
	if w.mayFinishClose() && w.assertDurable(w.lastFlush) {
		w.finishClose()
	}
}

// mayFinishClose reports whether the counted copies have all writes of a closing session, and its last checkpoint.
func (w *Writer) mayFinishClose() bool {
	return w.phase == closing && w.isDurable(w.lastFlush) && w.hasLastCheckpoint()
}

// mayOpen reports whether each in-sync copy is durably equal to the local file, and no repair will change that file.
func (w *Writer) mayOpen() bool {
	return w.isDurable(w.openAt) && !slices.ContainsFunc(w.links, (*link).repairsWriter)
}

// isDurable reports whether all counted copies have durably all writes up to a number.
func (w *Writer) isDurable(number uint64) bool { return w.synced >= number && w.isMirrored(number) }

// isMirrored is isDurable without the local file.
func (w *Writer) isMirrored(number uint64) bool {
	return !slices.ContainsFunc(w.links, func(l *link) bool {
		return l.counted && l.whole < number
	})
}

// finishClose stores the last label, and passes it to the equal copies. If those are all, the activity logs end empty.
func (w *Writer) finishClose() {
	if err := w.storeLastLabel(); err != nil {
		w.Fail(err)
		return
	}

	w.enter(closed)
	for _, l := range w.links {
		isEqual := l.up && l.counted && l.lacksNothing()
		if isEqual {
			w.flushAll(l)
		} else {
			w.hangUp(l)
		}
	}
	w.step()
}
