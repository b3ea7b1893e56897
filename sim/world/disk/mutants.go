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
	if !mutant.On("VoteNotStored") {
		return b
	}

	b.Ops = slices.Clone(b.Ops)
	for i, op := range b.Ops {
		if hard := hardState(op); hard != nil {
			hard.Vote = nil
			b.Ops[i].Value = logv1.Encode(hard)
		}
	}
	return b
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
		keepsMeta := mutant.On("AppliedApart") && op.Table == core.State && string(op.Key) == "m"
		return !keepsMeta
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
