package disk

import (
	"bytes"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
)

// Mutate changes what a node writes.
func (d *Disk) Mutate(b core.Batch) core.Batch {
	switch {
	case mutant.On("BatchOutOfOrder"):
		b.Ops = slices.Clone(b.Ops)
		slices.Reverse(b.Ops)
	case mutant.On("RestoreMerges"):
		clearsState := func(op core.Op) bool { return op.Table == core.State && op.Range }
		b.Ops = slices.DeleteFunc(slices.Clone(b.Ops), clearsState)
	case mutant.On("VoteNotStored"):
		b.Ops = slices.Clone(b.Ops)
		for i, op := range b.Ops {
			if hard := hardState(op); hard != nil {
				hard.Vote = nil
				b.Ops[i].Value = logv1.Encode(hard)
			}
		}
	case mutant.On("AppliedBeyondCommit") && !changesLog(b):
		// Raft requires no sync of the hard state without a new entry, vote or term.
		b.Ops = slices.DeleteFunc(slices.Clone(b.Ops), d.changesOnlyCommit)
	}
	return b
}

func changesLog(b core.Batch) bool {
	return slices.ContainsFunc(b.Ops, func(op core.Op) bool { return op.Table == core.Log })
}

// changesOnlyCommit reports whether an operation stores a hard state whose term and vote are durable already.
func (d *Disk) changesOnlyCommit(op core.Op) bool {
	hard := hardState(op)
	if hard == nil {
		return false
	}

	old := hardState(core.Op{Table: core.Meta, Key: op.Key, Value: d.Get(core.Meta, op.Key)})
	return old.GetTerm() == hard.GetTerm() && old.GetVote() == hard.GetVote()
}

// mutateRead changes a value that a starting node reads.
func mutateRead(op core.Op) []byte {
	if mutant.On("VoteForgotten") && hardState(op) != nil {
		hard := hardState(op)
		hard.Vote = nil
		return logv1.Encode(hard)
	}
	return op.Value
}

// mutateLoss returns the part of a lost batch that survives a crash. Without a planted bug, that is
// nothing.
func mutateLoss(b core.Batch) core.Batch {
	isLost := func(op core.Op) bool {
		keepsHardState := mutant.On("HardStateFirst") && hardState(op) != nil
		keepsMeta := mutant.On("AppliedApart") && op.Table == core.State && string(op.Key) == "m"
		return !keepsHardState && !keepsMeta
	}
	return core.Batch{Ops: slices.DeleteFunc(slices.Clone(b.Ops), isLost)}
}

func hardState(op core.Op) *raftpb.HardState {
	if op.Table != core.Meta || !bytes.Equal(op.Key, []byte("hardstate")) {
		return nil
	}
	hard := &raftpb.HardState{}
	if proto.Unmarshal(op.Value, hard) != nil {
		return nil
	}
	return hard
}
