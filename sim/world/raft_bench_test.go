package world

import (
	"io"
	"log"
	"math/rand/v2"
	"testing"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

// BenchmarkRaftAlone measures the upper bound for BenchmarkBareRaft. Three RawNodes run on the
// simulator's queue as in core: one write at a time, and the leader sends before its own write. A
// tick is 10 ms, and the leader proposes 100 entries of 100 bytes per second. There is no state,
// client, encoding or checker.
func BenchmarkRaftAlone(b *testing.B) {
	w := newTestWorld(b) // for Raft's entropy
	l := &lab{rand: w.Stream("lab")}
	for id := uint64(1); id <= 3; id++ {
		n := &labNode{id: id, log: raft.NewMemoryStorage()}
		err := n.log.ApplySnapshot(&raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{
			Index: new(uint64(1)), Term: new(uint64(1)), ConfState: &raftpb.ConfState{Voters: []uint64{1, 2, 3}},
		}})
		if err != nil {
			b.Fatal(err)
		}
		n.raft, err = raft.NewRawNode(&raft.Config{
			ID: id, ElectionTick: 10, HeartbeatTick: 1, Storage: n.log, Applied: 1, MaxSizePerMsg: 1 << 20,
			MaxInflightMsgs: 256, CheckQuorum: true, PreVote: true, DisableProposalForwarding: true,
			Logger: &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
		})
		if err != nil {
			b.Fatal(err)
		}
		l.nodes = append(l.nodes, n)
		l.queue.push(queued{at: int64(id), kind: evTick, n: id})
	}
	l.queue.push(queued{kind: evOperation})
	l.runFor(10 * time.Second)
	before := l.nodes[0].applied
	b.ResetTimer()
	for range b.N {
		l.runFor(time.Second)
	}
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "sim-s/s")
	b.ReportMetric(float64(l.nodes[0].applied-before)/float64(b.N), "ops/s")
}

type lab struct {
	rand  *rand.Rand
	queue queue
	now   int64
	nodes []*labNode
}

type labNode struct {
	id      uint64
	raft    *raft.RawNode
	log     *raft.MemoryStorage
	ready   *raft.Ready // being written
	leads   bool
	applied int
}

func (l *lab) runFor(d time.Duration) {
	for end := l.now + int64(d); l.queue.IsDue(end); {
		e := l.queue.Pop()
		l.now = e.at
		if e.kind == evOperation {
			l.queue.push(queued{at: l.now + chance.Exponential(l.rand, 10*time.Millisecond, time.Second), kind: evOperation})
			for _, n := range l.nodes {
				if n.leads {
					_ = n.raft.Propose(make([]byte, 100))
					l.processReady(n)
				}
			}
			continue
		}
		n := l.nodes[e.n-1]
		switch e.kind {
		case evTick:
			n.raft.Tick()
			l.queue.push(queued{at: l.now + int64(10*time.Millisecond), kind: evTick, n: e.n})
		case evReceive:
			_ = n.raft.Step(e.ref.(*raftpb.Message))
		case evDurable:
			rd := n.ready
			n.ready = nil
			l.finishReady(n, rd)
		}
		l.processReady(n)
	}
}

func (l *lab) processReady(n *labNode) {
	for n.ready == nil && n.raft.HasReady() {
		rd := n.raft.Ready()
		if rd.SoftState != nil {
			n.leads = rd.RaftState == raft.StateLeader
		}
		if len(rd.Entries) == 0 && !rd.MustSync {
			l.finishReady(n, &rd)
			continue
		}
		if n.leads {
			l.sendMessages(&rd.Messages)
		}
		n.ready = &rd
		l.queue.push(queued{at: l.now + chance.Uniform(l.rand, 50*time.Microsecond, time.Millisecond), kind: evDurable, n: n.id})
	}
}

func (l *lab) finishReady(n *labNode, rd *raft.Ready) {
	_ = n.log.Append(rd.Entries)
	if !raft.IsEmptyHardState(rd.HardState) {
		_ = n.log.SetHardState(rd.HardState)
	}
	l.sendMessages(&rd.Messages)
	for _, e := range rd.CommittedEntries {
		if len(e.Data) > 0 {
			n.applied++
		}
		if e.GetIndex()%10_000 == 0 {
			_ = n.log.Compact(e.GetIndex() - 5_000)
		}
	}
	n.raft.Advance(*rd)
}

// sendMessages sends copies, because Raft changes its input.
func (l *lab) sendMessages(messages *[]*raftpb.Message) {
	for _, m := range *messages {
		c := newPacket(core.Sender{}, &core.Message{Envelope: &logv1.Envelope{}, Raft: m}).Input().Raft
		l.queue.push(queued{at: l.now + chance.Uniform(l.rand, 500*time.Microsecond, time.Millisecond), kind: evReceive, n: m.GetTo(), ref: c})
	}
	*messages = nil
}
