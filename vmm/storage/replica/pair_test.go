package replica

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const tick = second / 10

var (
	errBadBlock = errors.New("input/output error")
	errCrash    = errors.New("the power was cut")
)

// memoryCopy fails to read the byte '!', and has holes for its zeros.
type memoryCopy struct {
	data          []byte
	label         *logv1.CopyLabel
	saved         []string // "OFFSET:DATA"
	read, written int      // bytes
	failedReads   int
	stores        int // of the label
	// unlogged has the offsets of the writes that the stored activity log did not cover at their time.
	unlogged []uint64
	writeErr error // returned after a write has taken effect
}

func (c *memoryCopy) Size() (uint64, error) { return uint64(len(c.data)), nil }

func (c *memoryCopy) Read(offset, length uint64) ([]byte, error) {
	data := c.data[offset:][:length]
	if bytes.ContainsRune(data, '!') {
		c.failedReads++
		return nil, errBadBlock
	}
	if isZero(data) {
		return nil, nil
	}
	c.read += len(data)
	return bytes.Clone(data), nil
}

func (c *memoryCopy) HoleLength(offset uint64) uint64 {
	rest := c.data[offset:]
	return uint64(len(rest) - len(bytes.TrimLeft(rest, "\x00")))
}

func (c *memoryCopy) Write(offset, length uint64, data []byte) error {
	if data == nil {
		data = make([]byte, length)
	}
	if !isLogged(c.label.Log, offset, length) {
		c.unlogged = append(c.unlogged, offset)
	}
	c.written += copy(c.data[offset:], data)
	return c.writeErr
}

func (c *memoryCopy) SaveBeforeImage(offset, _ uint64, data []byte) error {
	c.saved = append(c.saved, fmt.Sprintf("%d:%s", offset, data))
	return nil
}

func (c *memoryCopy) Grow(size uint64) error {
	c.data = append(c.data, make([]byte, max(int(size)-len(c.data), 0))...)
	return nil
}

func (c *memoryCopy) StoreLabel(label *logv1.CopyLabel) error {
	c.label = label
	c.stores++
	return nil
}

func (c *memoryCopy) LoadLabel() (*logv1.CopyLabel, error) { return c.label, nil }
func (*memoryCopy) Sync() error                            { return nil }
func (*memoryCopy) DropCache(uint64, uint64)               {}

// snapshot returns a function that puts the present file and label back.
func (c *memoryCopy) snapshot() (putBack func()) {
	data := bytes.Clone(c.data)
	label := c.label
	return func() {
		c.data = bytes.Clone(data)
		c.label = label
	}
}

// pair is a writer, one mirror, and a cluster that accepts each proposal at once. It implements Effects.
type pair struct {
	t           *testing.T
	config      Config
	own, mirror *memoryCopy
	desired     *logv1.DesiredReplication
	peer        *logv1.CopyPeer
	changes     []string // the kinds of the accepted proposals
	now         int64

	// The mirror handles so many bytes a second, if speed is not 0. Each message takes at least messageTime.
	speed, messageTime int64
	syncTime           int64 // of the mirror's disk, if not 0
	busyUntil          int64
	isOwnDiskBusy      bool // no sync of the writer ends
	isCut              bool

	writer   *Writer
	stream   *Stream
	queue    []Message
	sent     map[Kind]int // messages
	mustSync bool
	proposal *logv1.InSyncChange
	isOpen   bool
	isEnded  bool
	err      error
	flushes  uint64 // completed
	fetched  []byte
}

// smallConfig has blocks of 1 byte, chunks of 2 and regions of 4.
var smallConfig = Config{Block: 1, Chunk: 2, Region: 4, MaxLogged: 100, Run: 2, Window: 2, Backlog: 1e6, MinUnsynced: 1e6, MaxUnsynced: 1e6, HasGuest: true}

// newPair returns two in-sync copies with some content, after the clean end of a session.
func newPair(t *testing.T, config Config, content string) *pair {
	config.Size = uint64(len(content))
	p := &pair{
		t:      t,
		config: config,
		sent:   map[Kind]int{},
		own:    &memoryCopy{data: []byte(content), label: &logv1.CopyLabel{}},
		mirror: &memoryCopy{label: &logv1.CopyLabel{Partial: true}},
		peer:   &logv1.CopyPeer{Ref: &logv1.CopyRef{NodeId: 2}},
	}
	p.desired = &logv1.DesiredReplication{Writer: true, Ref: &logv1.CopyRef{NodeId: 1}, Peers: []*logv1.CopyPeer{p.peer}, CatchUpBytesPerSecond: 1 << 30}

	p.start()
	p.awaitInSync()
	p.stop()
	p.forgetCounts()
	return p
}

func (p *pair) forgetCounts() {
	p.changes = nil
	clear(p.sent)
	for _, c := range []*memoryCopy{p.own, p.mirror} {
		c.read = 0
		c.written = 0
		c.stores = 0
	}
}

func (p *pair) Send(_ *logv1.CopyRef, m Message) {
	if len(p.queue) == 0 {
		p.busyUntil = max(p.busyUntil, p.now)
	}
	p.queue = append(p.queue, m)
	p.sent[m.Kind]++
}

func (p *pair) HangUp(*logv1.CopyRef)         { p.queue = nil }
func (p *pair) Sync()                         { p.mustSync = true }
func (p *pair) Propose(c *logv1.InSyncChange) { p.proposal = c }
func (p *pair) Open()                         { p.isOpen = true }
func (p *pair) Fetched(_ uint64, data []byte) { p.fetched = data }

func (p *pair) End(err error) {
	p.isEnded = true
	p.err = err
}

// start begins a session, and returns when it has opened or ended.
func (p *pair) start() {
	p.t.Helper()
	p.begin()
	p.await("the start", func() bool { return p.isOpen || p.isEnded })
}

// begin is start without the wait.
func (p *pair) begin() {
	p.isOpen = false
	p.isEnded = false
	p.mustSync = false
	p.writer = NewWriter(p.config, p.own, p.own.label, fmt.Append(nil, "key ", p.desired.Version), p, p.now)
	p.reorder()
}

func (p *pair) stop() {
	p.t.Helper()
	p.writer.Close()
	p.await("the end", func() bool { return p.isEnded })
	if p.err != nil {
		p.t.Fatalf("the session has ended with %v", p.err)
	}
}

func (p *pair) crash() { p.writer.Fail(errCrash) }

// promote swaps the roles of the copies.
func (p *pair) promote() { p.own, p.mirror = p.mirror, p.own }

func (p *pair) reorder() {
	p.desired.Version++
	p.writer.Update(proto.CloneOf(p.desired))
}

// decide is what the cluster does with a proposal. It never learns a confirmed checkpoint from the writer, so that
// the mirror is the only witness.
func (p *pair) decide(c *logv1.InSyncChange) {
	p.changes = append(p.changes, strings.TrimPrefix(c.Kind.String(), "IN_SYNC_CHANGE_KIND_"))
	switch c.Kind {
	case logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_OPEN:
		p.desired.Epoch = &logv1.Incarnation{Index: p.desired.Version}
		p.desired.SessionKey = c.SessionKey
	case logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD:
		p.peer.InSync = true
	case logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP:
		p.peer.InSync = false
		p.peer.LeftAt = c.Checkpoint
	case logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_VERIFIED:
		p.peer.Verification = nil
		p.peer.Differences = c.Differences
	case logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_NEWER:
		if p.peer.InSync {
			p.desired.Confirmed = c.Confirmed
		} else {
			p.desired.Peers = nil
		}
	}
	p.reorder()
}

// deliver passes all that is due at the present time.
func (p *pair) deliver() {
	if !p.isCut && len(p.writer.Unconnected()) > 0 {
		stream, label, err := NewReceiver(p.config, p.mirror, p.mirror.label).Accept(p.writer.Epoch(), p.config.Size)
		if err != nil {
			p.t.Fatal(err)
		}
		p.stream = stream
		p.writer.Connected(p.peer.Ref, label)
	}

	for !p.isEnded {
		switch {
		case p.mustSync && !p.isOwnDiskBusy:
			p.syncOwnFile()
		case p.proposal != nil && len(p.changes) > 1000:
			p.t.Fatalf("the session proposes %v without an end", p.proposal.Kind)
		case p.proposal != nil:
			p.decide(p.proposal)
		case len(p.queue) > 0 && !p.isCut && p.doneAt(p.queue[0]) <= p.now:
			p.handleNext()
		default:
			return
		}
	}
}

func (p *pair) syncOwnFile() {
	p.mustSync = false
	p.writer.BeginSync()
	p.writer.EndSync(nil)
}

func (p *pair) doneAt(m Message) int64 {
	if p.syncTime != 0 {
		return p.busyUntil + p.syncTime*p.countSyncs(m)
	}
	if p.speed == 0 {
		return p.busyUntil + p.messageTime
	}
	return p.busyUntil + max(p.messageTime, int64(len(m.Data))*second/p.speed)
}

// countSyncs returns how often the mirror syncs its file or its label for a message.
func (p *pair) countSyncs(m Message) int64 {
	isFlush := m.Kind == Flush || m.Kind == FlushWhole
	switch {
	case isFlush && len(m.Data) > 0:
		return 2
	case isFlush:
		return 1
	case m.Kind == Write && !isLogged(p.mirror.label.Log, m.Offset, m.Length):
		return 1
	}
	return 0
}

func (p *pair) handleNext() {
	m := p.queue[0]
	p.queue = p.queue[1:]
	p.busyUntil = p.doneAt(m)

	ack, err := p.stream.Handle(m)
	if err != nil {
		p.writer.Disconnected(p.peer.Ref)
		return
	}
	p.writer.Acked(p.peer.Ref, ack)
}

func (p *pair) step() {
	p.now += tick
	p.writer.Tick(p.now)
	p.deliver()
}

func (p *pair) run(duration int64) {
	for end := p.now + duration; p.now < end; {
		p.step()
	}
}

// await lets simulated time pass until a condition holds, and returns how much.
func (p *pair) await(what string, isDone func() bool) int64 {
	p.t.Helper()
	start := p.now
	for p.deliver(); !isDone(); p.step() {
		if p.now-start > 600*second {
			p.t.Fatalf("timeout: %s; the proposals were %v, and the session's error is %v", what, p.changes, p.err)
		}
	}
	return p.now - start
}

func (p *pair) awaitInSync() {
	p.t.Helper()
	p.await("the mirror is in sync", func() bool { return p.peer.InSync })
}

// write returns how long the guest has waited.
func (p *pair) write(offset int, text string) int64 {
	p.t.Helper()
	waited := p.await("room for a write", func() bool { return p.writer.CanWrite(uint64(len(text))) })
	if err := p.writer.Write(uint64(offset), uint64(len(text)), []byte(text)); err != nil {
		p.t.Fatal(err)
	}
	return waited
}

func (p *pair) beginFlush() { p.writer.Flush(func() { p.flushes++ }) }

// flush returns how long the guest has waited.
func (p *pair) flush() int64 {
	p.t.Helper()
	want := p.flushes + 1
	p.beginFlush()
	return p.await("a flush", func() bool { return p.flushes == want })
}

func (p *pair) verify(resolution logv1.Resolution) {
	p.peer.Verification = &logv1.Verification{Id: p.desired.Version, Extents: p.peer.Differences, Resolution: resolution}
	p.reorder()
}

func (p *pair) awaitVerified() {
	p.t.Helper()
	p.await("the result of the verification", func() bool { return p.peer.Verification == nil })
}

func (p *pair) condition() logv1.CopyCondition {
	for _, progress := range p.writer.Progress() {
		return progress.Condition
	}
	return logv1.CopyCondition_COPY_CONDITION_UNSPECIFIED
}

func (p *pair) wantContent(own, mirror string) {
	p.t.Helper()
	if string(p.own.data) != own || string(p.mirror.data) != mirror {
		p.t.Errorf("the writer has %q and the mirror %q, want %q and %q", p.own.data, p.mirror.data, own, mirror)
	}
}

func (p *pair) wantChanges(kinds ...string) {
	p.t.Helper()
	if !slices.Equal(p.changes, kinds) {
		p.t.Errorf("the session has proposed %v, want %v", p.changes, kinds)
	}
}

func (p *pair) wantSaved(c *memoryCopy, want ...string) {
	p.t.Helper()
	if !slices.Equal(c.saved, want) {
		p.t.Errorf("the copy has saved %q, want %q", c.saved, want)
	}
}

func (p *pair) wantEnd(err error) {
	p.t.Helper()
	if !p.isEnded || !errors.Is(p.err, err) {
		p.t.Errorf("the session has ended: %t, with %v; want %v", p.isEnded, p.err, err)
	}
}
