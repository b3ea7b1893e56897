package replica

import (
	"bytes"
	"errors"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

var errBadSector = errors.New("input/output error")

// memoryCopy fails to read the byte '!'.
type memoryCopy struct {
	data    []byte
	label   *logv1.CopyLabel
	written int // bytes
}

func (c *memoryCopy) Read(offset, length uint64) ([]byte, error) {
	if data := c.data[offset:][:length]; !bytes.ContainsRune(data, '!') {
		return bytes.Clone(data), nil
	}
	return nil, errBadSector
}

func (c *memoryCopy) Write(offset, _ uint64, data []byte) error {
	c.written += copy(c.data[offset:], data)
	return nil
}

func (c *memoryCopy) StoreLabel(l *logv1.CopyLabel) error { c.label = l; return nil }
func (*memoryCopy) Sync() error                           { return nil }
func (*memoryCopy) Grow(uint64) error                     { return nil }

// recorder implements Effects for one mirror.
type recorder struct {
	queue []Message
	err   error
}

func (r *recorder) Send(_ *logv1.CopyID, m Message) { r.queue = append(r.queue, m) }
func (r *recorder) End(err error)                   { r.err = err }
func (*recorder) HangUp(*logv1.CopyID)              {}
func (*recorder) Sync(uint64)                       {}
func (*recorder) Propose(*logv1.SetChange)          {}
func (*recorder) Open()                             {}
func (*recorder) Complete(uint64)                   {}

// catchUp compares a whole mirror outside the set with the writer's content, while a guest writes the second byte.
// The mirror must be partial exactly while it has a mixture of both.
func catchUp(t *testing.T, content, old string) (*memoryCopy, error) {
	own, mirror := &memoryCopy{data: []byte(content)}, &memoryCopy{data: []byte(old), label: &logv1.CopyLabel{}}
	size, epoch, id, effects := uint64(len(content)), &logv1.Incarnation{Index: 1}, &logv1.CopyID{NodeId: 2}, &recorder{}
	w := NewWriter(Config{Size: size, Chunk: 1, Run: 1, Window: 1, Backlog: 1e6, FlushEvery: 1e6, Timeout: 1e18}, own, nil, []byte("key"), effects, 0)
	w.Update(&logv1.ReplicationOrder{Writer: true, Epoch: epoch, SessionKey: []byte("key"), CatchUpBytesPerSecond: 1e6, Peers: []*logv1.CopyPeer{{Id: id}}})
	w.Synced(1)
	w.Tick(1e9)
	stream, label, err := NewReceiver(mirror, mirror.label, 1).Accept(epoch, size)
	if err != nil || !w.Connected(id, label) || !w.CanWrite() || w.Write(1, 1, []byte("g")) != nil {
		t.Fatalf("the session has not begun (%v)", err)
	}
	for ; len(effects.queue) > 0; effects.queue = effects.queue[1:] {
		ack, err := stream.Handle(effects.queue[0])
		if now := string(mirror.data); err != nil || now != old && now != string(own.data) && !mirror.label.Partial {
			t.Fatalf("the mirror has %q, and is not partial (%v)", now, err)
		}
		w.Acked(id, ack)
	}
	return mirror, effects.err
}

func TestBadSectorOfTheWriterLeavesAWholeMirrorUnchanged(t *testing.T) {
	old := strings.Repeat("o", 8)
	if mirror, err := catchUp(t, "nnnnnnn!", old); err != errBadSector || mirror.label.Partial || string(mirror.data) != old {
		t.Errorf("the session has ended with %v, and the mirror has %q with the label %v", err, mirror.data, mirror.label)
	}
	if mirror, err := catchUp(t, "nnnnnnnn", old); err != nil || mirror.label.Partial || string(mirror.data) != "ngnnnnnn" {
		t.Errorf("without a bad sector, the mirror has %q with the label %v (%v)", mirror.data, mirror.label, err)
	}
}

func TestReturningCopyReceivesOnlyChanges(t *testing.T) {
	if mirror, err := catchUp(t, "ooooonoo", "oooooooo"); err != nil || string(mirror.data) != "ogooonoo" || mirror.written != 2 {
		t.Errorf("the mirror has %q after %d written bytes, want 2 (%v)", mirror.data, mirror.written, err)
	}
}

func TestCatchUpKeepsItsRate(t *testing.T) {
	const size, chunk, rate, seconds = 100_000, 1000, 4000, 10
	own, mirror := &memoryCopy{data: bytes.Repeat([]byte("n"), size)}, &memoryCopy{data: make([]byte, size), label: &logv1.CopyLabel{}}
	epoch, id, effects := &logv1.Incarnation{Index: 1}, &logv1.CopyID{NodeId: 2}, &recorder{}
	w := NewWriter(Config{Size: size, Chunk: chunk, Run: 1, Window: 1, Backlog: 1e6, FlushEvery: 1e6, Timeout: 1e18}, own, nil, []byte("key"), effects, 0)
	w.Update(&logv1.ReplicationOrder{Writer: true, Epoch: epoch, SessionKey: []byte("key"), CatchUpBytesPerSecond: rate, Peers: []*logv1.CopyPeer{{Id: id}}})
	w.Synced(1)
	stream, label, err := NewReceiver(mirror, mirror.label, chunk).Accept(epoch, size)
	if err != nil || !w.Connected(id, label) {
		t.Fatalf("the session has not begun (%v)", err)
	}
	for now := int64(1e8); now <= seconds*1e9; now += 1e8 {
		for w.Tick(now); len(effects.queue) > 0; effects.queue = effects.queue[1:] {
			ack, _ := stream.Handle(effects.queue[0])
			w.Acked(id, ack)
		}
	}
	if got := bytes.Count(mirror.data, []byte("n")); got == 0 || got > rate*seconds {
		t.Errorf("the mirror has got %d bytes, want some, and at most %d", got, rate*seconds)
	}
}

// Seed 900146: a restored cluster waited for a copy that had been removed long before.
func TestLabelForgetsRemovedCopy(t *testing.T) {
	own := &memoryCopy{}
	w := NewWriter(Config{Size: 1, Chunk: 1}, own, &logv1.CopyLabel{Closed: true, Session: &logv1.Incarnation{Index: 1}}, []byte("key"), &recorder{}, 0)
	order := func(version uint64, peers ...*logv1.CopyPeer) *logv1.ReplicationOrder {
		return &logv1.ReplicationOrder{Writer: true, Version: version, Epoch: &logv1.Incarnation{Index: 2}, SessionKey: []byte("key"), Peers: peers}
	}
	kept, removed := &logv1.CopyPeer{Id: &logv1.CopyID{NodeId: 2}, InSync: true}, &logv1.CopyPeer{Id: &logv1.CopyID{NodeId: 3}, InSync: true}
	w.Update(order(1, kept, removed))
	w.Synced(1)
	if w.Update(order(2, kept)); len(own.label.Members) != 2 || !SameCopy(own.label.Members[1], kept.Id) {
		t.Errorf("the label lists %v, want the writer and the copy on host 2", own.label.Members)
	}
}
