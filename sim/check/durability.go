package check

import (
	"encoding/binary"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/world"
)

// durabilityChecker compares each Raft message with the durable part of its sender's disk. The term, the vote and
// the log must be stored before a message relies on them (Ongaro's dissertation, section 3.8).
type durabilityChecker struct {
	sent map[logAt]uint64 // by its index and the leader's term: the term of the last entry of each append
}

func (ck *durabilityChecker) subscribe(w *env) {
	w.eachGeneration(func() { ck.sent = map[logAt]uint64{} })
	on(w, func(e world.NodeStepped) {
		for i := range e.Output.Messages {
			if m := e.Output.Messages[i].Raft; m != nil && !ck.isStored(w, e.Daemon.Machine, m) {
				w.FailRun("a message claims only what is durable", "%s sends {%v} before its disk has that", e.Daemon.Machine.Name, m)
			}
		}
	})
}

func (ck *durabilityChecker) isStored(w *env, from *world.Machine, m *raftpb.Message) bool {
	const termField, voteField, indexField = 1, 2, 2 // of HardState and SnapshotMetadata
	hard := from.Disk.Get(core.Meta, []byte("hardstate"))
	kind := m.GetType()
	term := varintField(hard, termField)
	switch {
	case kind == raftpb.MsgPreVote, kind == raftpb.MsgPreVoteResp: // these name a term that has not begun
	case term != m.GetTerm():
		return term > m.GetTerm()
	case kind == raftpb.MsgVote:
		return varintField(hard, voteField) == m.GetFrom()
	case kind == raftpb.MsgVoteResp && !m.GetReject():
		return varintField(hard, voteField) == m.GetTo()
	case kind == raftpb.MsgApp && len(m.Entries) > 0:
		last := m.Entries[len(m.Entries)-1]
		ck.sent[logAt{last.GetIndex(), term}] = last.GetTerm()
	case kind == raftpb.MsgAppResp && !m.GetReject():
		w.checks["durability"]++
		entry := from.Disk.Get(core.Log, binary.BigEndian.AppendUint64(nil, m.GetIndex()))
		sent := ck.sent[logAt{m.GetIndex(), term}]
		return entry != nil && (sent == 0 || termOf(entry) == sent) || m.GetIndex() <= varintField(from.Disk.Get(core.Meta, []byte("start")), indexField)
	}
	return true
}
