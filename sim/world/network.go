package world

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/chance"
	"github.com/blixard/blixard/sim/trace"
)

// Network carries messages between machines, by address. A message may be lost, delayed, duplicated
// or reordered, but is never changed or delivered to another address.
//
// The recipient gets a copy, because Raft keeps and changes its input. Only the data of entries is
// shared, and a checksum verifies that it stays unchanged.
type Network struct {
	rand *rand.Rand
	Cut  map[Link]int   // directed: >0 means that nothing passes
	Clog map[Link]int64 // nothing arrives before this time
	// Throttled has the bandwidth limits, by machine index.
	Throttled map[int]*Pipe
	// nonces has the nonce of each host's last Sync, for a planted bug.
	nonces map[uint64]uint64
	// State of the faults in fault_old.go.
	Echo          map[Number]time.Duration
	Proposals     []Proposal
	recordedIndex uint64
	// LastArrival is when the last of the messages in transit arrives.
	LastArrival int64
}

type Link struct{ From, To int }

func newNetwork(r *rand.Rand) *Network {
	return &Network{rand: r, Cut: map[Link]int{}, Clog: map[Link]int64{}, Throttled: map[int]*Pipe{}, nonces: map[uint64]uint64{}, Echo: map[Number]time.Duration{}}
}

func (w *World) sendMessage(from *Machine, msg *core.Message) {
	to := w.byAddress[msg.Address]
	if to == nil { // the sender has no address for this node yet
		w.CountEvent("NoAddress")
		if msg.State != nil { // Raft sends nothing more to this node until the transport reports the failure
			w.push(queued{at: w.Now + int64(time.Second), kind: evSnapshotSent, m: from, owner: from.Daemon.PID, n: msg.To << 1})
		}
		return
	}
	if msg.State != nil {
		b := logv1.Encode(mutateSnapshot(from, snapshotOf(msg.State)))
		w.CountEvent("Snapshot")
		w.TraceText(from, fmt.Sprintf("sends a snapshot of %d bytes to %s", len(b), to.Name))
		msg.Envelope.Snapshot = b
	}
	if msg.Raft != nil {
		w.Net.recordProposals(msg.Raft)
	}
	w.mutateMessage(from, to, msg)
	arrives := w.transmitPacket(from, to, newPacket(from.Sender, msg))
	if msg.State != nil {
		n := msg.To << 1
		if arrives {
			n |= 1
		}
		w.push(queued{
			at: w.Now + chance.Uniform(w.Net.rand, 10*time.Millisecond, 3*time.Second), kind: evSnapshotSent,
			m: from, owner: from.Daemon.PID, n: n,
		})
	}
}

// Packet is a message in transit. Raft messages are frequent, and are not encoded, for speed.
type Packet struct {
	Encoded []byte
	msg     *core.Message // set for Raft messages
	sum     uint64        // checksum of msg
	sender  core.Sender
	key     string // that the recipient must have
}

// wireSize returns the approximate size of a packet in bytes.
func (p *Packet) wireSize() int64 {
	if p.msg == nil {
		return int64(len(p.Encoded))
	}
	n := 64 + len(p.msg.Envelope.GetSnapshot())
	for _, e := range p.msg.Raft.GetEntries() {
		n += 16 + len(e.Data)
	}
	return int64(n)
}

// Pipe is a link with limited bandwidth, which is busy until free.
type Pipe struct{ PerSecond, free int64 }

// enqueuePacket returns the time at which a packet has been sent. If the backlog exceeds maxBacklog,
// the packet is dropped and ok is false.
func (p *Pipe) enqueuePacket(now, size int64) (at int64, ok bool) {
	if p.free > now+int64(maxBacklog) {
		return 0, false
	}
	p.free = max(p.free, now) + size*int64(time.Second)/p.PerSecond
	return p.free, true
}

const maxBacklog = 10 * time.Second

func newPacket(sender core.Sender, msg *core.Message) *Packet {
	if msg.Raft != nil {
		return &Packet{msg: msg, sum: sumOf(msg), sender: sender, key: msg.Key}
	}
	return &Packet{Encoded: logv1.Encode(msg.Envelope), sender: sender, key: msg.Key}
}

// toInput returns the recipient's own copy of the message.
func (p *Packet) toInput() core.Receive {
	if p.msg == nil {
		in := core.Receive{Envelope: &logv1.Envelope{}}
		if err := proto.Unmarshal(p.Encoded, in.Envelope); err != nil {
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
	var t trace.Trace
	m := msg.Raft
	t.AddUint(msg.Envelope.GetFrom()<<32 ^ msg.Envelope.GetTo())
	t.AddBytes(msg.Envelope.Snapshot)
	t.AddUint(uint64(m.GetType())<<32 ^ m.GetTo()<<16 ^ m.GetFrom())
	t.AddUint(m.GetTerm())
	t.AddUint(m.GetLogTerm())
	t.AddUint(m.GetIndex())
	t.AddUint(m.GetCommit())
	t.AddUint(m.GetRejectHint())
	t.AddUint(m.GetVote())
	if m.GetReject() {
		t.AddUint(1)
	}
	t.AddBytes(m.Context)
	for _, e := range m.Entries {
		t.AddUint(uint64(e.GetType())<<60 ^ e.GetTerm())
		t.AddUint(e.GetIndex())
		t.AddBytes(e.Data)
	}
	if meta := m.GetSnapshot().GetMetadata(); meta != nil {
		t.AddUint(meta.GetIndex())
		t.AddUint(meta.GetTerm())
		for _, id := range meta.GetConfState().GetVoters() {
			t.AddUint(id)
		}
		for _, id := range meta.GetConfState().GetLearners() {
			t.AddUint(id)
		}
	}
	return t.Hash
}

// transmitPacket applies the network's faults to a packet, and reports whether a delivery was
// scheduled.
func (w *World) transmitPacket(from, to *Machine, p *Packet) bool {
	r, mix := w.Net.rand, w.Rates
	l := Link{from.Index, to.Index}
	if w.Net.Cut[l] > 0 {
		Emit(w, PacketSent{from, to, p, w.Now, "cut off"})
		return false
	}
	way := Place{Number(from.Index), Number(to.Index)}
	if _, lost := w.DrawFailpoint("Drop", way, mix.Drop, 0, 0); lost {
		Emit(w, PacketSent{from, to, p, w.Now, "dropped"})
		return false
	}
	through := w.Now
	if pipe := w.Net.Throttled[from.Index]; pipe != nil {
		var room bool
		if through, room = pipe.enqueuePacket(w.Now, p.wireSize()); !room {
			Emit(w, PacketSent{from, to, p, w.Now, "dropped"})
			return false
		}
	}
	copies := 1
	if _, twice := w.DrawFailpoint("Duplicate", way, mix.Duplicate, 0, 0); twice {
		copies = 2
	}
	for range copies {
		at := through + chance.Uniform(r, mix.Latency/2, mix.Latency) + chance.Exponential(r, mix.Latency, 100*mix.Latency)
		if late, ok := w.DrawFailpoint("Late", way, mix.Late, 100*time.Millisecond, mix.Lateness); ok {
			at += int64(late)
		}
		at = max(at, w.Net.Clog[l])
		Emit(w, PacketSent{from, to, p, at, ""})
		w.push(queued{at: at, kind: evArrive, m: to, n: uint64(from.Index), ref: p})
		later := w.Net.echoDelay(from, to, p)
		w.Net.LastArrival = max(w.Net.LastArrival, at+int64(later))
		if later > 0 {
			w.push(queued{at: at + int64(later), kind: evArrive, m: to, n: uint64(from.Index), ref: p})
		}
	}
	return true
}

// InjectMessage makes a message arrive at a machine now, whatever the faults of the network are.
func (w *World) InjectMessage(to *Machine, sender core.Sender, msg *core.Message) {
	w.push(queued{at: w.Now, kind: evArrive, m: to, n: uint64(to.Index), ref: newPacket(sender, msg)})
}

// deliverPacket hands a packet to its recipient's daemon, if that is reachable.
func (w *World) deliverPacket(to *Machine, from int, p *Packet) {
	w.trace.AddBytes(p.Encoded)
	w.trace.AddUint(p.sum)
	if p.msg != nil && sumOf(p.msg) != p.sum {
		w.FailRun("a message arrives as it was sent", "from n%d to %s: a message of Raft was changed under way", from, to.Name)
	}
	if w.Net.Cut[Link{from, to.Index}] > 0 || to.Daemon == nil || to.AsleepUntil > w.Now || p.key != "" && p.key != to.Sender.Key {
		Emit(w, PacketArrived{to, p, "nobody there"})
		return
	}
	Emit(w, PacketArrived{to, p, ""})
	w.runInline(queued{kind: evReceive, m: to, owner: to.Daemon.PID, ref: p})
}

func snapshotOf(s *cluster.State) *logv1.Snapshot { return s.Encode() }

// hangUp delivers PeerLost to the reachable peers of a crashed daemon.
func (w *World) hangUp(m *Machine) {
	for _, p := range mutateOrder(w.Machines) {
		if p == m || p.Daemon == nil || m.ID == 0 || w.Net.Cut[Link{m.Index, p.Index}] > 0 {
			continue
		}
		after := chance.Uniform(w.Net.rand, w.Rates.Latency/2, 2*w.Rates.Latency)
		w.push(queued{at: w.Now + after, kind: evPeerLost, m: p, owner: p.Daemon.PID, n: m.ID})
	}
}

// KindAndLabel returns the class of a message, such as heartbeat or sync, and a description.
func (p *Packet) KindAndLabel() (kind, label string) {
	if p.msg == nil {
		env := &logv1.Envelope{}
		if proto.Unmarshal(p.Encoded, env) != nil {
			return "other", "an envelope that does not decode"
		}
		switch env.GetBody().(type) {
		case *logv1.Envelope_Sync:
			kind = "sync"
		case *logv1.Envelope_Grant:
			kind = "grant"
		default:
			kind = "other"
		}
		return kind, trace.DescribeEnvelope(env)
	}
	m := p.msg.Raft
	name := strings.TrimPrefix(m.GetType().String(), "Msg")
	label = fmt.Sprintf("%s, term %d, index %d, commit %d", name, m.GetTerm(), m.GetIndex(), m.GetCommit())
	if n := len(m.Entries); n > 0 {
		label += fmt.Sprintf(", %d entries", n)
	}
	if m.GetReject() {
		label += ", rejects"
	}
	switch {
	case strings.HasPrefix(name, "Heartbeat"):
		kind = "heartbeat"
	case strings.HasPrefix(name, "App"), strings.HasPrefix(name, "Snap"):
		kind = "log"
	case strings.Contains(name, "Vote"):
		kind = "vote"
	default:
		kind = "other"
	}
	return kind, label
}

func (w *World) receivePacket(m *Machine, p *Packet) {
	in := p.toInput()
	in.Sender = p.sender
	w.mutateArrival(in.Envelope)
	if in.Raft == nil {
		w.countStaleMessage(m, in.Envelope)
		w.LogEvent(m, p.Encoded)
	}
	m.Daemon.stepNode(in)
}
