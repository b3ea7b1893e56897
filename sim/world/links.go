package world

import (
	"math/rand/v2"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/lan"
)

// This file has the packets and the links of a simulated network. network.go schedules their
// delivery.
//
// A message may be lost, delayed, duplicated or reordered, but is never changed or delivered to another
// address. The recipient gets a copy, because Raft keeps and changes its input. Only the data of entries
// is shared, and a checksum verifies that it stays unchanged.

// Network has the faults that are in effect on the links between machines.
type Network struct {
	Cut  map[Link]int   // directed: >0 means that nothing passes
	Clog map[Link]int64 // nothing arrives before this time
	// Lag has the additional delay of the messages to a machine, by its index.
	Lag map[int]time.Duration
	// Bad has the machines behind a bad link, by their indexes.
	Bad map[int]BadLink
	// Throttled has the bandwidth limits, by machine index.
	Throttled map[int]*Pipe
	// Echo has the delay after which the messages of a machine are repeated, by its index.
	Echo map[int]time.Duration
	// Caches are the neighbour caches of the clients in the LAN.
	Caches lan.Caches
	// Proposals are the newest replicated entries.
	Proposals     []Proposal
	recordedIndex uint64
	// LastArrival is when the last of the messages in transit arrives.
	LastArrival int64
}

// Link is the way from one machine to another, by their indexes.
type Link struct{ From, To int }

// newNetwork returns a network without faults.
func newNetwork() *Network {
	return &Network{
		Cut:       map[Link]int{},
		Clog:      map[Link]int64{},
		Lag:       map[int]time.Duration{},
		Bad:       map[int]BadLink{},
		Throttled: map[int]*Pipe{},
		Echo:      map[int]time.Duration{},
		Caches:    lan.Caches{},
	}
}

// IsCut reports whether nothing passes from one machine to another.
func (n *Network) IsCut(from, to int) bool { return n.Cut[Link{from, to}] > 0 }

// IsConnected reports whether two machines reach each other.
func (n *Network) IsConnected(a, b int) bool { return !n.IsCut(a, b) && !n.IsCut(b, a) }

// BadLink describes what happens to each packet from and to one machine. The zero value is a good link.
type BadLink struct {
	// Latency is the mean additional delay. The jitter is half of it, in both directions.
	Latency     time.Duration
	LossPercent int
}

// DrawDelay returns the additional nanoseconds of one packet.
func (l BadLink) DrawDelay(r *rand.Rand) int64 {
	if l.Latency == 0 {
		return 0
	}
	return chance.Uniform(r, l.Latency/2, l.Latency*3/2)
}

// DrawLoss reports whether one packet is lost.
func (l BadLink) DrawLoss(r *rand.Rand) bool { return l.LossPercent > 0 && r.IntN(100) < l.LossPercent }

// Pipe is a link with limited bandwidth, which is busy until free.
type Pipe struct{ PerSecond, free int64 }

// Enqueue returns the time at which a packet has been sent. If the backlog exceeds maxBacklog,
// the packet is dropped and ok is false.
func (p *Pipe) Enqueue(now, size int64) (at int64, ok bool) {
	if p.free > now+int64(maxBacklog) {
		return 0, false
	}
	p.free = max(p.free, now) + size*int64(time.Second)/p.PerSecond
	return p.free, true
}

const maxBacklog = 10 * time.Second

// EchoDelay returns the delay after which a packet is repeated, or 0.
func (n *Network) EchoDelay(l Link, p *Packet) time.Duration {
	if p.Msg != nil || len(n.Echo) == 0 {
		return 0
	}
	return max(n.Echo[l.From], n.Echo[l.To])
}

// MaxProposals is how many proposals a fault can go back.
const MaxProposals = 64

// Proposal is the data of a log entry, and the term of its leader.
type Proposal struct {
	Term uint64
	Data []byte
}

// RecordProposals keeps the newest replicated entries, for Reproposal.
func (n *Network) RecordProposals(m *raftpb.Message) {
	if m.GetType() != raftpb.MsgApp {
		return
	}

	for _, e := range m.Entries {
		isProposal := e.GetType() == raftpb.EntryNormal && len(e.Data) > 0
		if isProposal && e.GetIndex() > n.recordedIndex {
			n.recordedIndex = e.GetIndex()
			n.Proposals = append(n.Proposals, Proposal{e.GetTerm(), e.Data})
		}
	}

	if extra := len(n.Proposals) - 8*MaxProposals; extra > 0 {
		n.Proposals = n.Proposals[extra:]
	}
}
