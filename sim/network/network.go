package network

import (
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// Network carries messages between machines, by address. A message may be lost, delayed, duplicated
// or reordered, but is never changed or delivered to another address.
//
// The recipient gets a copy, because Raft keeps and changes its input. Only the data of entries is
// shared, and a checksum verifies that it stays unchanged.
type Network struct {
	Cut  map[Link]int   // directed: >0 means that nothing passes
	Clog map[Link]int64 // nothing arrives before this time
	// Throttled has the bandwidth limits, by machine index.
	Throttled map[int]*Pipe
	// State of the faults in fault_old.go.
	Echo          map[int]time.Duration
	Proposals     []Proposal
	recordedIndex uint64
	// LastArrival is when the last of the messages in transit arrives.
	LastArrival int64
}

type Link struct{ From, To int }

func New() *Network {
	return &Network{Cut: map[Link]int{}, Clog: map[Link]int64{}, Throttled: map[int]*Pipe{}, Echo: map[int]time.Duration{}}
}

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

const MaxProposals = 64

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
		if e.GetIndex() > n.recordedIndex && e.GetType() == raftpb.EntryNormal && len(e.Data) > 0 {
			n.recordedIndex = e.GetIndex()
			n.Proposals = append(n.Proposals, Proposal{e.GetTerm(), e.Data})
		}
	}
	if extra := len(n.Proposals) - 8*MaxProposals; extra > 0 {
		n.Proposals = n.Proposals[extra:]
	}
}
