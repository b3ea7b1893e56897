package check

import (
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

// The numbers of fields in Raft's encodings.
const (
	hardStateTerm = 1
	hardStateVote = 2
	snapshotIndex = 2 // of SnapshotMetadata
	entryTerm     = 2
)

// isStored reports whether the disk of a sender has all that its message relies on. It also records the appends.
func (ck *durabilityChecker) isStored(w *env, from *world.Machine, msg *raftpb.Message) bool {
	hardState := from.Disk.Get(core.Meta, []byte("hardstate"))
	storedTerm := varintField(hardState, hardStateTerm)
	kind := msg.GetType()

	switch {
	case kind == raftpb.MsgPreVote, kind == raftpb.MsgPreVoteResp: // these name a term that has not begun
	case storedTerm != msg.GetTerm():
		return storedTerm > msg.GetTerm()
	case kind == raftpb.MsgVote:
		return varintField(hardState, hardStateVote) == msg.GetFrom()
	case kind == raftpb.MsgVoteResp && !msg.GetReject():
		return varintField(hardState, hardStateVote) == msg.GetTo()
	case kind == raftpb.MsgApp && len(msg.Entries) > 0:
		last := msg.Entries[len(msg.Entries)-1]
		ck.sent[logAt{last.GetIndex(), storedTerm}] = last.GetTerm()
	case kind == raftpb.MsgAppResp && !msg.GetReject():
		w.checks["durability"]++
		return ck.hasEntry(from, msg.GetIndex(), storedTerm)
	}
	return true
}

// hasEntry reports whether a disk has the entry that the leader of a term has sent, or a snapshot that covers it.
func (ck *durabilityChecker) hasEntry(machine *world.Machine, index, leaderTerm uint64) bool {
	entry := machine.Disk.Get(core.Log, logKey(index))
	sentTerm := ck.sent[logAt{index, leaderTerm}] // 0: no append has ended at this index
	if entry != nil && (sentTerm == 0 || termOf(entry) == sentTerm) {
		return true
	}

	logStart := machine.Disk.Get(core.Meta, []byte("start"))
	return index <= varintField(logStart, snapshotIndex)
}
