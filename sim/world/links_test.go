package world

import (
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestCutHasOneDirection(t *testing.T) {
	n := newNetwork()
	n.Cut[Link{1, 2}]++
	if !n.IsCut(1, 2) || n.IsCut(2, 1) || n.IsConnected(2, 1) || !n.IsConnected(1, 3) {
		t.Errorf("the links are %v", n.Cut)
	}
}

func TestPipeDropsPacketsBeyondItsBacklog(t *testing.T) {
	p := Pipe{PerSecond: 1000}
	for i := range int64(maxBacklog/time.Second) + 1 {
		if at, ok := p.Enqueue(0, 1000); !ok || at != (i+1)*int64(time.Second) {
			t.Fatalf("packet %d is sent at %v: %t", i, time.Duration(at), ok)
		}
	}
	if _, ok := p.Enqueue(0, 1); ok {
		t.Error("a packet is accepted after the backlog is full")
	}
}

func TestRecipientGetsItsOwnCopy(t *testing.T) {
	msg := &core.Message{
		Envelope: &logv1.Envelope{From: 1, To: 2},
		Raft:     &raftpb.Message{Term: new(uint64(3)), Entries: []*raftpb.Entry{{Index: new(uint64(7)), Data: []byte("a")}}},
	}
	p := newPacket(core.Sender{}, msg)
	in := p.Input()
	if !proto.Equal(in.Raft, msg.Raft) || !proto.Equal(in.Envelope, msg.Envelope) {
		t.Fatalf("the copy is %v", in)
	}
	in.Raft.Term = nil
	in.Raft.Entries[0].Index = nil
	if checksumOf(msg) != p.Sum {
		t.Error("a change of the copy has changed the original")
	}
	in.Raft.Entries[0].Data[0]++
	if checksumOf(msg) == p.Sum {
		t.Error("the checksum misses a change of the shared data")
	}
}
