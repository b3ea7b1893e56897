package blocks

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// RegionSectors is the size of a region of the activity log.
const RegionSectors = 4

// maxWriteSectors is the size of the largest write of a guest.
const maxWriteSectors = 3

// maxPendingFlushes is how many unanswered flushes a guest may have.
const maxPendingFlushes = 3

// config has limits that files of a few sectors reach.
var config = replica.Config{
	Block:       SectorBytes,
	Chunk:       2 * SectorBytes,
	Region:      RegionSectors * SectorBytes,
	Run:         2,
	MaxLogged:   MaxSectors / RegionSectors,
	Window:      2,
	Backlog:     400,
	MinUnsynced: 600,
	MaxUnsynced: 2400,
}

// ErrKilled is the end of a session whose process was killed.
var ErrKilled = errors.New("the block server was killed")

// Guest is the user of a session.
type Guest interface {
	// MayWrite reports whether the guest runs now.
	MayWrite() bool
}

// ReplicationSession is the block server of a writer, and implements replica.Effects.
type ReplicationSession struct {
	Guest Guest // nil: none
	// StartedAt is the time of StartSession.
	StartedAt int64
	// IsOpen is set when the guest may read. IsClosing is set by Close.
	IsOpen, IsClosing bool
	// IsFrozen is set while the process executes nothing. The Host must then postpone the calls of RunLater.
	IsFrozen bool
	// WaitingSince is when the guest has last got an answer, or else begun to wait for a flush. It is 0 without an unanswered flush.
	WaitingSince int64

	copy      *Copy
	writer    *replica.Writer
	key       []byte
	size      uint64
	onEnd     func(error)
	proposal  *logv1.InSyncChange
	streams   []*stream
	view      *view
	written   position // of the last successful write to each sector
	flushedAt []int64  // when each unanswered flush was requested
	blockedAt int64    // since when the writer takes no writes; 0: it does
	nextDial  int64
	ticking   bool

	conditions []logv1.CopyCondition // as last reported
	healed     int                   // also
	reads      []pendingRead         // all that have needed another copy; the index is the id
}

// StartSession ends the receiver, and starts a writer with Desired. No session may run. onEnd is called once, and not from
// within a call of the writer.
func (c *Copy) StartSession(guest Guest, onEnd func(error)) *ReplicationSession {
	if c.Session != nil {
		panic("blocks: a second session on one file")
	}
	if fault, _ := c.Fault(); fault != logv1.FileFault_FILE_FAULT_SHRUNK {
		c.file.sectors = max(c.file.sectors, c.Sectors)
	}

	s := &ReplicationSession{
		Guest:     guest,
		StartedAt: c.Host.BootTime(),
		copy:      c,
		key:       newKey(c.Host),
		size:      uint64(c.file.sectors * SectorBytes),
		onEnd:     onEnd,
	}
	c.Session = s
	c.receiver = nil

	sized := c.config()
	sized.HasGuest = guest != nil
	s.writer = replica.NewWriter(sized, &c.file, c.Label, s.key, s, c.Host.BootTime())
	s.call(func() { s.writer.Update(c.Desired) })
	return s
}

// Copy returns the writer's copy.
func (s *ReplicationSession) Copy() *Copy { return s.copy }

func (s *ReplicationSession) isRunning() bool { return s.copy.Session == s }

// Close ends the session cleanly. The guest writes no more.
func (s *ReplicationSession) Close() {
	s.IsClosing = true
	s.call(s.writer.Close)
}

// Kill ends the session at once.
func (s *ReplicationSession) Kill() { s.writer.Fail(ErrKilled) }

// Drain reports whether the session is open, and, unless the guest may write, has acknowledged all writes.
// Drain requests the flush for that.
func (s *ReplicationSession) Drain() bool {
	if !s.IsOpen || s.Guest.MayWrite() {
		return s.IsOpen
	}

	if !s.HasAcknowledgedAll() && len(s.flushedAt) == 0 {
		s.call(s.flush)
	}
	return s.HasAcknowledgedAll()
}

// HasAcknowledgedAll reports whether a flush has confirmed each write of the guest.
func (s *ReplicationSession) HasAcknowledgedAll() bool { return s.written == s.view.forgotten }

// Stall returns how long the guest has waited for its oldest flush, or for the permission to write.
func (s *ReplicationSession) Stall() time.Duration {
	now := s.copy.Host.BootTime()
	since := now
	if len(s.flushedAt) > 0 {
		since = s.flushedAt[0]
	}
	if s.blockedAt != 0 {
		since = min(since, s.blockedAt)
	}
	return time.Duration(now - since)
}

// call sets the writer's time, and runs f. Then it connects to mirrors, and ticks while the writer waits for one.
func (s *ReplicationSession) call(f func()) {
	host := s.copy.Host
	if s.IsFrozen && s.isRunning() {
		host.RunLater(0, func() { s.call(f) })
		return
	}

	now := host.BootTime()
	s.writer.Tick(now)
	if s.isRunning() {
		f()
	}
	if !s.isRunning() {
		return
	}

	s.dialMirrors(now)
	if s.blockedAt != 0 && s.writer.CanWrite(maxWriteSectors*SectorBytes) {
		s.blockedAt = 0
	}
	s.reportChanges()

	if s.writer.IsBusy() && !s.ticking {
		s.ticking = true
		host.RunLater(int64(200*time.Millisecond), func() { s.call(func() { s.ticking = false }) })
	}
}

// dialMirrors gives up the handshakes that have timed out, and begins one with each mirror that has no stream.
func (s *ReplicationSession) dialMirrors(now int64) {
	s.streams = slices.DeleteFunc(s.streams, func(t *stream) bool { return !t.connected && now > t.deadline })
	peers := s.writer.Unconnected()
	if now < s.nextDial {
		return
	}

	host := s.copy.Host
	for _, peer := range peers {
		if s.streamTo(peer.Ref) != nil {
			continue
		}

		dialed := &stream{
			session:  s,
			peer:     peer,
			epoch:    s.writer.Epoch(),
			target:   host.Find(peer),
			deadline: now + handshakeTimeout,
		}
		s.streams = append(s.streams, dialed)
		s.nextDial = now + chance.Uniform(host.Random(), 50*time.Millisecond, 600*time.Millisecond)
		dialed.scheduleSend(dialed.delay())
	}
}

// reportChanges tells the host about new conditions of mirrors, and about healed copies.
func (s *ReplicationSession) reportChanges() {
	var conditions []logv1.CopyCondition
	for _, p := range s.writer.Progress() {
		conditions = append(conditions, p.Condition)
	}
	if !slices.Equal(conditions, s.conditions) || len(s.writer.Healed()) != s.healed {
		s.conditions = conditions
		s.healed = len(s.writer.Healed())
		s.copy.Host.Changed()
	}
}

func (s *ReplicationSession) streamTo(ref *logv1.CopyRef) *stream {
	if i := slices.IndexFunc(s.streams, func(t *stream) bool { return replica.SameCopy(t.peer.Ref, ref) }); i >= 0 {
		return s.streams[i]
	}
	return nil
}

// work lets the guest make a few requests now, and again later.
func (s *ReplicationSession) work() {
	if !s.isRunning() || s.IsClosing {
		return
	}

	r := s.copy.Host.Random()
	for n := r.IntN(5); n > 0 && s.Guest.MayWrite(); n-- {
		s.call(chance.Pick(r, s.write, s.write, s.write, s.write, s.flush, s.flush, s.read))
	}

	longestPause := chance.Pick(r, 30*time.Millisecond, 30*time.Millisecond, 3*time.Second)
	s.copy.Host.RunLater(chance.Uniform(r, time.Millisecond, longestPause), s.work)
}

// write makes one write of the guest, unless the writer takes none now.
func (s *ReplicationSession) write() {
	first, end := s.drawRange()
	isZero := s.copy.Host.Random().IntN(8) == 0
	length := uint64((end - first) * SectorBytes)
	if !s.writer.CanWrite(length) {
		s.blockedAt = cmp.Or(s.blockedAt, s.copy.Host.BootTime())
		return
	}
	s.blockedAt = 0

	data := s.permitNewValues(first, end, isZero)
	s.copy.file.isGuestWriting = true
	err := s.writer.Write(uint64(first*SectorBytes), length, data)
	s.copy.file.isGuestWriting = false

	switch {
	case err == nil:
		newest := s.view.end()
		copy(s.written[first:end], newest[first:end])
	case errors.Is(err, ErrFull): // a full disk ends no session
	case s.isRunning() && s.writer.HasOtherCopy():
		s.writer.Fail(err)
	}
}

// drawRange returns the sectors of a write. They are cold ones only if the volume has no others.
func (s *ReplicationSession) drawRange() (first, end int) {
	r := s.copy.Host.Random()
	sectors := int(s.size / SectorBytes)
	first = r.IntN(sectors)
	if cold := s.copy.Ledger.ColdSectors; sectors > cold {
		first = cold + r.IntN(sectors-cold)
	}
	return first, min(first+1+r.IntN(maxWriteSectors), sectors)
}

// permitNewValues adds the values of a write to the session's view, and returns their bytes, or nil for zeros.
func (s *ReplicationSession) permitNewValues(first, end int, isZero bool) (data []byte) {
	ledger := s.copy.Ledger
	for i := first; i < end; i++ {
		value := uint32(0)
		if !isZero {
			ledger.lastValue++
			value = ledger.lastValue
			data = binary.LittleEndian.AppendUint32(data, value)
		}
		s.view.values[i] = append(s.view.values[i], value)
		s.permitInReads(i, value)
	}
	return data
}

// pendingRead is a read of one sector that has failed on the writer's disk.
type pendingRead struct {
	sector int
	// values has the one that the disk has lost, and those that the guest has written since the read began.
	values []uint32
}

// permitInReads lets the unanswered reads of a sector return a new value. As on any disk, concurrent requests have no order.
func (s *ReplicationSession) permitInReads(sector int, value uint32) {
	for i, read := range s.reads {
		if read.sector == sector {
			s.reads[i].values = append(read.values, value)
		}
	}
}

// read reads a sector. Only an unreadable one has an effect.
func (s *ReplicationSession) read() {
	sector := s.copy.Host.Random().IntN(int(s.size / SectorBytes))
	if s.copy.IsUnreadable(sector) {
		s.reads = append(s.reads, pendingRead{sector, []uint32{s.copy.Content()[sector]}})
		s.writer.Fetch(uint64(len(s.reads)-1), uint64(sector*SectorBytes), SectorBytes)
	}
}

// Fetched checks a sector that a simulated guest has read from another copy, and reports a wrong value as lost data.
func (s *ReplicationSession) Fetched(id uint64, data []byte) {
	if !s.isRunning() {
		panic("blocks: a fetch is answered after the end of its session")
	}
	if data == nil {
		s.copy.Host.RunLater(1, s.failIfMovable)
		return
	}

	read := s.reads[id]
	got := valueAt(data, 0)
	if !slices.Contains(read.values, got) && !IsRotten(got) && !IsRotten(read.values[0]) {
		s.copy.Ledger.OnLoss(fmt.Sprintf("a guest reads %d from another copy of sector %d, which has %d", got, read.sector, read.values))
	}
}

// failIfMovable ends the session after a failed request of the guest, if the VM can continue on another copy.
func (s *ReplicationSession) failIfMovable() {
	if s.writer.HasOtherCopy() {
		s.writer.Fail(ErrIO)
	}
}

// flush makes one flush of the guest, unless too many are unanswered.
func (s *ReplicationSession) flush() {
	if len(s.flushedAt) == maxPendingFlushes {
		return
	}

	now := s.copy.Host.BootTime()
	s.WaitingSince = cmp.Or(s.WaitingSince, now)
	s.flushedAt = append(s.flushedAt, now)
	written := s.written
	s.writer.Flush(func() { s.finishFlush(written) })
}

// finishFlush tells the guest that the writes up to a position are durable.
func (s *ReplicationSession) finishFlush(written position) {
	if !s.isRunning() {
		panic("blocks: a flush completes after the end of its session")
	}

	s.acknowledge(written)
	s.flushedAt = s.flushedAt[1:]
	s.WaitingSince = 0
	if len(s.flushedAt) > 0 {
		s.WaitingSince = s.copy.Host.BootTime()
	}
}

// Send queues the writer's message on the simulated stream to a mirror.
func (s *ReplicationSession) Send(ref *logv1.CopyRef, m replica.Message) {
	t := s.streamTo(ref)
	t.messages = append(t.messages, m)
	if !t.sending {
		t.scheduleSend(t.delay())
	}
}

// HangUp closes the simulated stream to a mirror. Messages that are under way may still arrive.
func (s *ReplicationSession) HangUp(ref *logv1.CopyRef) {
	if t := s.streamTo(ref); t != nil {
		t.deadline = s.copy.Host.BootTime() + lingerTime
		s.streams = slices.DeleteFunc(s.streams, func(o *stream) bool { return o == t })
	}
}

// Sync begins a sync of the writer's simulated file, after the present call of the writer.
func (s *ReplicationSession) Sync() { s.copy.Host.RunLater(1, func() { s.call(s.syncFile) }) }

// syncFile makes the present content of the file durable after a random delay. Later writes stay in the cache.
func (s *ReplicationSession) syncFile() {
	s.writer.BeginSync()
	covered := s.copy.file.end()

	host := s.copy.Host
	slow, _ := host.Draw("SyncSlow", 10*time.Millisecond, 5*time.Second)
	duration := int64(slow+s.copy.Delay) + chance.Uniform(host.Random(), time.Millisecond, 20*time.Millisecond)
	host.RunLater(duration, func() {
		s.call(func() { s.writer.EndSync(s.copy.file.syncTo(covered)) })
	})
}

// Propose stores the writer's change to the in-sync copies for the next report of the simulated host.
func (s *ReplicationSession) Propose(c *logv1.InSyncChange) {
	s.proposal = c
	s.copy.Host.Changed()
}

// Open records the start of the session in the ledger, and lets the simulated guest begin to read and write.
func (s *ReplicationSession) Open() {
	if !s.isRunning() || s.IsOpen {
		panic("blocks: a session opens twice, or after its end")
	}

	s.copy.Ledger.observer().Opening(s.copy)
	s.view = s.copy.Ledger.open(s.writer.Epoch(), s.copy.Content())
	s.IsOpen = true
	if s.Guest != nil {
		s.copy.Host.RunLater(1, s.work)
	}
}

// acknowledge records that the writes up to a position are durable.
func (s *ReplicationSession) acknowledge(p position) {
	before := s.view.forgotten
	s.copy.Ledger.acknowledge(s.view, p)
	if s.view.forgotten != before {
		s.copy.Ledger.observer().Acknowledged(s.copy)
	}
}

// End finishes the session of a simulated writer. A clean end acknowledges all writes, because a live
// migration relies on that.
func (s *ReplicationSession) End(err error) {
	if !s.isRunning() {
		panic("blocks: a session ends twice")
	}
	if errors.Is(err, replica.ErrInvariant) { // a restart of the VM would hide the bug
		panic(err)
	}

	s.copy.Session = nil
	s.streams = nil
	if err == nil && s.IsOpen {
		s.acknowledge(s.written)
		s.copy.Ledger.observer().Closed(s.copy)
	}
	s.copy.Host.RunLater(1, func() { s.onEnd(err) })
}
