package world

import (
	"fmt"
	"strings"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/trace"
)

// Packet is a message in transit. Raft messages are frequent, and are not encoded, for speed.
type Packet struct {
	Encoded []byte
	Msg     *core.Message // set for Raft messages
	Sum     uint64        // checksum of msg
	Sender  core.Sender
	Key     string // that the recipient must have

	// These are only for the lines of the trace.
	sentAt     int64
	isReceived bool
}

// Size returns the approximate size of a packet in bytes.
func (p *Packet) Size() int64 {
	if p.Msg == nil {
		return int64(len(p.Encoded))
	}
	n := 64 + len(p.Msg.Envelope.GetSnapshot())
	for _, e := range p.Msg.Raft.GetEntries() {
		n += 16 + len(e.Data)
	}
	return int64(n)
}

// newPacket returns a message as it leaves its sender.
func newPacket(sender core.Sender, msg *core.Message) *Packet {
	if msg.Raft != nil {
		return &Packet{Msg: msg, Sum: checksumOf(msg), Sender: sender, Key: msg.Key}
	}
	return &Packet{Encoded: logv1.Encode(msg.Envelope), Sender: sender, Key: msg.Key}
}

// Input returns the recipient's own copy of the message.
func (p *Packet) Input() core.Receive {
	if p.Msg == nil {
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

	sent := p.Msg.Envelope
	received := &own.Envelope
	received.ClusterId = sent.ClusterId
	received.Generation = sent.Generation
	received.From = sent.From
	received.To = sent.To
	received.Snapshot = sent.Snapshot
	received.MaxClusterVersion = sent.MaxClusterVersion
	received.Address = sent.Address
	received.ToStart = sent.ToStart
	received.SlowDisks = sent.SlowDisks

	copyInto(&own.m, p.Msg.Raft)
	return core.Receive{Envelope: received, Raft: &own.m}
}

// copyInto makes c a copy of a message of Raft that its recipient may change. Only
// the entries' data is shared.
func copyInto(c, m *raftpb.Message) {
	c.Type = m.Type
	c.To = m.To
	c.From = m.From
	c.Term = m.Term
	c.LogTerm = m.LogTerm
	c.Index = m.Index
	c.Commit = m.Commit
	c.Vote = m.Vote
	c.Reject = m.Reject
	c.RejectHint = m.RejectHint
	c.Context = m.Context

	if m.Snapshot != nil {
		c.Snapshot = proto.CloneOf(m.Snapshot)
	}

	if len(m.Entries) > 0 {
		c.Entries = make([]*raftpb.Entry, len(m.Entries))
		own := make([]raftpb.Entry, len(m.Entries))
		for i, e := range m.Entries {
			own[i].Term = e.Term
			own[i].Index = e.Index
			own[i].Type = e.Type
			own[i].Data = e.Data
			c.Entries[i] = &own[i]
		}
	}
}

// checksumOf is a hash over all of a message of Raft.
func checksumOf(msg *core.Message) uint64 {
	var sum trace.Trace
	m := msg.Raft
	sum.AddUint(msg.Envelope.GetFrom()<<32 ^ msg.Envelope.GetTo())
	sum.AddBytes(msg.Envelope.Snapshot)

	sum.AddUint(uint64(m.GetType())<<32 ^ m.GetTo()<<16 ^ m.GetFrom())
	sum.AddUint(m.GetTerm())
	sum.AddUint(m.GetLogTerm())
	sum.AddUint(m.GetIndex())
	sum.AddUint(m.GetCommit())
	sum.AddUint(m.GetRejectHint())
	sum.AddUint(m.GetVote())
	if m.GetReject() {
		sum.AddUint(1)
	}
	sum.AddBytes(m.Context)

	for _, e := range m.Entries {
		sum.AddUint(uint64(e.GetType())<<60 ^ e.GetTerm())
		sum.AddUint(e.GetIndex())
		sum.AddBytes(e.Data)
	}

	if meta := m.GetSnapshot().GetMetadata(); meta != nil {
		sum.AddUint(meta.GetIndex())
		sum.AddUint(meta.GetTerm())
		for _, id := range meta.GetConfState().GetVoters() {
			sum.AddUint(id)
		}
		for _, id := range meta.GetConfState().GetLearners() {
			sum.AddUint(id)
		}
	}
	return sum.Hash
}

// KindAndLabel returns the class of a message, such as heartbeat or grant, and a description.
func (p *Packet) KindAndLabel() (kind, label string) {
	if p.Msg == nil {
		return describeEncoded(p.Encoded)
	}
	return describeRaftMessage(p.Msg.Raft)
}

func describeEncoded(encoded []byte) (kind, label string) {
	envelope := &logv1.Envelope{}
	if proto.Unmarshal(encoded, envelope) != nil {
		return "other", "an envelope that does not decode"
	}

	switch envelope.GetBody().(type) {
	case *logv1.Envelope_Heartbeat:
		kind = "heartbeat"
	case *logv1.Envelope_Grant:
		kind = "grant"
	default:
		kind = "other"
	}
	return kind, trace.DescribeEnvelope(envelope)
}

func describeRaftMessage(m *raftpb.Message) (kind, label string) {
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
		kind = "raft-heartbeat"
	case strings.HasPrefix(name, "App"), strings.HasPrefix(name, "Snap"):
		kind = "log"
	case strings.Contains(name, "Vote"):
		kind = "vote"
	default:
		kind = "other"
	}
	return kind, label
}
