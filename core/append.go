package core

import (
	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/vmm/mark"
)

// While Raft searches for the end of a follower's log, it repeats its append for each answer to a Raft heartbeat. A follower
// that has fallen behind answers many heartbeats at once, and would get up to Limits.BatchBytes for each. That work
// keeps it behind. So only the first such append has entries. An empty one finds the end of the log just as well.

// unconfirmedAppend is the last append with entries that a follower has not accepted yet. The zero value is none.
type unconfirmedAppend struct {
	term  uint64
	index uint64 // of the entry before those of the append
}

// omitRepeatedEntries records a message for the follower, and removes its entries if it repeats the unconfirmed append.
func (a *unconfirmedAppend) omitRepeatedEntries(m *raftpb.Message) {
	if m.GetType() != raftpb.MsgApp || len(m.Entries) == 0 {
		return
	}

	sent := unconfirmedAppend{term: m.GetTerm(), index: m.GetIndex()}
	if sent == *a {
		mark.Reach("raft: an append is repeated before its answer")
		m.Entries = nil
	}
	*a = sent
}

// noteAnswer forgets the append once the follower's log reaches its start. The entries may have been lost, so Raft must
// be able to send them again.
func (a *unconfirmedAppend) noteAnswer(m *raftpb.Message) {
	isAccepted := m.GetType() == raftpb.MsgAppResp && !m.GetReject()
	if isAccepted && m.GetIndex() >= a.index {
		*a = unconfirmedAppend{}
	}
}
