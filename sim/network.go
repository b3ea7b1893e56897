package sim

import (
	"fmt"
	"math/rand/v2"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// network carries messages between machines, by address. A message may be lost, delayed, duplicated
// or reordered, but is never changed or delivered to another address.
//
// The recipient gets a copy, because Raft keeps and changes its input. Only the data of entries is
// shared, and a checksum verifies that it stays unchanged.
type network struct {
	rand *rand.Rand
	cut  map[link]int   // directed: >0 means that nothing passes
	clog map[link]int64 // nothing arrives before this time
	// throttled has the bandwidth limits, by machine index.
	throttled map[int]*pipe
	// nonces has the nonce of each host's last Sync, for a planted bug.
	nonces map[uint64]uint64
	// State of the faults in fault_old.go.
	echo          map[N]time.Duration
	proposals     []proposal
	recordedIndex uint64
	// lastArrival is when the last of the messages in transit arrives.
	lastArrival int64
}

type link struct{ from, to int }

func newNetwork(r *rand.Rand) *network {
	return &network{rand: r, cut: map[link]int{}, clog: map[link]int64{}, throttled: map[int]*pipe{}, nonces: map[uint64]uint64{}, echo: map[N]time.Duration{}}
}

func (w *World) sendMessage(from *Machine, msg *core.Message) {
	to := w.byAddress[msg.Address]
	if to == nil { // the sender has no address for this node yet
		w.countEvent("NoAddress")
		if msg.State != nil { // Raft sends nothing more to this node until the transport reports the failure
			w.push(event{at: w.now + int64(time.Second), kind: evSnapshotSent, m: from, life: from.daemon.life, n: msg.To << 1})
		}
		return
	}
	if msg.State != nil {
		b := logv1.Encode(mutateSnapshot(from, snapshotOf(msg.State)))
		w.countEvent("Snapshot")
		w.traceText(from, fmt.Sprintf("sends a snapshot of %d bytes to %s", len(b), to.Name))
		msg.Envelope.Snapshot = b
	}
	if msg.Raft != nil {
		w.net.recordProposals(msg.Raft)
	}
	w.mutateMessage(from, to, msg)
	arrives := w.transmitPacket(from, to, newPacket(from.sender, msg))
	if msg.State != nil {
		n := msg.To << 1
		if arrives {
			n |= 1
		}
		w.push(event{
			at: w.now + uniformDelay(w.net.rand, 10*time.Millisecond, 3*time.Second), kind: evSnapshotSent,
			m: from, life: from.daemon.life, n: n,
		})
	}
}

// packet is a message in transit. Raft messages are frequent, and are not encoded, for speed.
type packet struct {
	encoded []byte
	msg     *core.Message // set for Raft messages
	sum     uint64        // checksum of msg
	sender  core.Sender
	key     string // that the recipient must have
}

// wireSize returns the approximate size of a packet in bytes.
func (p *packet) wireSize() int64 {
	if p.msg == nil {
		return int64(len(p.encoded))
	}
	n := 64 + len(p.msg.Envelope.GetSnapshot())
	for _, e := range p.msg.Raft.GetEntries() {
		n += 16 + len(e.Data)
	}
	return int64(n)
}

// pipe is a link with limited bandwidth, which is busy until free.
type pipe struct{ perSecond, free int64 }

// enqueuePacket returns the time at which a packet has been sent. If the backlog exceeds maxBacklog,
// the packet is dropped and ok is false.
func (p *pipe) enqueuePacket(now, size int64) (at int64, ok bool) {
	if p.free > now+int64(maxBacklog) {
		return 0, false
	}
	p.free = max(p.free, now) + size*int64(time.Second)/p.perSecond
	return p.free, true
}

const maxBacklog = 10 * time.Second

func newPacket(sender core.Sender, msg *core.Message) *packet {
	if msg.Raft != nil {
		return &packet{msg: msg, sum: sumOf(msg), sender: sender, key: msg.Key}
	}
	return &packet{encoded: logv1.Encode(msg.Envelope), sender: sender, key: msg.Key}
}

// toInput returns the recipient's own copy of the message.
func (p *packet) toInput() core.Receive {
	if p.msg == nil {
		in := core.Receive{Envelope: &logv1.Envelope{}}
		if err := proto.Unmarshal(p.encoded, in.Envelope); err != nil {
			panic("sim: envelope does not unmarshal: " + err.Error())
		}
		return in
	}
	own := &struct { // one allocation
		logv1.Envelope
		m raftpb.Message
	}{}
	e, to := p.msg.Envelope, &own.Envelope
	to.ClusterId, to.Generation, to.From, to.To = e.ClusterId, e.Generation, e.From, e.To
	to.Snapshot, to.Level, to.Address, to.ToStart = e.Snapshot, e.Level, e.Address, e.ToStart
	copyInto(&own.m, p.msg.Raft)
	return core.Receive{Envelope: to, Raft: &own.m}
}

// copyInto makes c a copy of a message of Raft that its recipient may change. Only
// the entries' data is shared.
func copyInto(c, m *raftpb.Message) {
	c.Type, c.To, c.From, c.Term, c.LogTerm, c.Index, c.Commit = m.Type, m.To, m.From, m.Term, m.LogTerm, m.Index, m.Commit
	c.Vote, c.Reject, c.RejectHint, c.Context = m.Vote, m.Reject, m.RejectHint, m.Context
	if m.Snapshot != nil {
		c.Snapshot = proto.CloneOf(m.Snapshot)
	}
	if len(m.Entries) > 0 {
		c.Entries = make([]*raftpb.Entry, len(m.Entries))
		own := make([]raftpb.Entry, len(m.Entries))
		for i, e := range m.Entries {
			own[i].Term, own[i].Index, own[i].Type, own[i].Data = e.Term, e.Index, e.Type, e.Data
			c.Entries[i] = &own[i]
		}
	}
}

// sumOf is a hash over all of a message of Raft.
func sumOf(msg *core.Message) uint64 {
	var t trace
	m := msg.Raft
	t.foldUint(msg.Envelope.GetFrom()<<32 ^ msg.Envelope.GetTo())
	t.foldBytes(msg.Envelope.Snapshot)
	t.foldUint(uint64(m.GetType())<<32 ^ m.GetTo()<<16 ^ m.GetFrom())
	t.foldUint(m.GetTerm())
	t.foldUint(m.GetLogTerm())
	t.foldUint(m.GetIndex())
	t.foldUint(m.GetCommit())
	t.foldUint(m.GetRejectHint())
	t.foldUint(m.GetVote())
	if m.GetReject() {
		t.foldUint(1)
	}
	t.foldBytes(m.Context)
	for _, e := range m.Entries {
		t.foldUint(uint64(e.GetType())<<60 ^ e.GetTerm())
		t.foldUint(e.GetIndex())
		t.foldBytes(e.Data)
	}
	if meta := m.GetSnapshot().GetMetadata(); meta != nil {
		t.foldUint(meta.GetIndex())
		t.foldUint(meta.GetTerm())
		for _, id := range meta.GetConfState().GetVoters() {
			t.foldUint(id)
		}
		for _, id := range meta.GetConfState().GetLearners() {
			t.foldUint(id)
		}
	}
	return t.hash
}

// transmitPacket applies the network's faults to a packet, and reports whether a delivery was
// scheduled.
func (w *World) transmitPacket(from, to *Machine, p *packet) bool {
	r, mix := w.net.rand, w.mix
	l := link{from.Index, to.Index}
	if w.net.cut[l] > 0 {
		Emit(w, PacketSent{from, to, p, w.now, "cut off"})
		return false
	}
	way := place{N(from.Index), N(to.Index)}
	if _, lost := w.drawMishap("Drop", way, mix.Drop, 0, 0); lost {
		Emit(w, PacketSent{from, to, p, w.now, "dropped"})
		return false
	}
	through := w.now
	if pipe := w.net.throttled[from.Index]; pipe != nil {
		var room bool
		if through, room = pipe.enqueuePacket(w.now, p.wireSize()); !room {
			Emit(w, PacketSent{from, to, p, w.now, "dropped"})
			return false
		}
	}
	copies := 1
	if _, twice := w.drawMishap("Duplicate", way, mix.Duplicate, 0, 0); twice {
		copies = 2
	}
	for range copies {
		at := through + uniformDelay(r, mix.Latency/2, mix.Latency) + expDelay(r, mix.Latency, 100*mix.Latency)
		if late, ok := w.drawMishap("Late", way, mix.Late, 100*time.Millisecond, mix.Lateness); ok {
			at += int64(late)
		}
		at = max(at, w.net.clog[l])
		Emit(w, PacketSent{from, to, p, at, ""})
		w.push(event{at: at, kind: evArrive, m: to, n: uint64(from.Index), ref: p})
		later := w.net.echoDelay(from, to, p)
		w.net.lastArrival = max(w.net.lastArrival, at+int64(later))
		if later > 0 {
			w.push(event{at: at + int64(later), kind: evArrive, m: to, n: uint64(from.Index), ref: p})
		}
	}
	return true
}

// injectMessage makes a message arrive at a machine now, whatever the faults of the network are.
func (w *World) injectMessage(to *Machine, sender core.Sender, msg *core.Message) {
	w.push(event{at: w.now, kind: evArrive, m: to, n: uint64(to.Index), ref: newPacket(sender, msg)})
}

// deliverPacket hands a packet to its recipient's daemon, if that is reachable.
func (w *World) deliverPacket(to *Machine, from int, p *packet) {
	w.trace.foldBytes(p.encoded)
	w.trace.foldUint(p.sum)
	if p.msg != nil && sumOf(p.msg) != p.sum {
		w.failRun("a message arrives as it was sent", "from n%d to %s: a message of Raft was changed under way", from, to.Name)
	}
	if w.net.cut[link{from, to.Index}] > 0 || to.daemon == nil || to.asleepUntil > w.now || p.key != "" && p.key != to.sender.Key {
		Emit(w, PacketArrived{to, p, "nobody there"})
		return
	}
	Emit(w, PacketArrived{to, p, ""})
	w.runInline(event{kind: evReceive, m: to, life: to.daemon.life, ref: p})
}

func snapshotOf(s *cluster.State) *logv1.Snapshot { return s.Encode() }

// hangUp delivers PeerLost to the reachable peers of a crashed daemon.
func (w *World) hangUp(m *Machine) {
	for _, p := range mutateOrder(w.machines) {
		if p == m || p.daemon == nil || m.id == 0 || w.net.cut[link{m.Index, p.Index}] > 0 {
			continue
		}
		after := uniformDelay(w.net.rand, w.mix.Latency/2, 2*w.mix.Latency)
		w.push(event{at: w.now + after, kind: evPeerLost, m: p, life: p.daemon.life, n: m.id})
	}
}
