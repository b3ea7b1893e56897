package core

import (
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestNewLeaderReplacesTheEndOfTheLog(t *testing.T) {
	for kept := range uint64(4) {
		r := newRig(t).follow()
		old := r.appendAfter(diskRevision, diskTerm, cordonCommand(1), cordonCommand(2), cordonCommand(3))
		replacement := r.appendAfter(diskRevision+kept, diskTerm+1, cordonCommand(4))
		r.receiveFrom(peerID, raftpb.MsgApp, old).receiveFrom(thirdID, raftpb.MsgApp, replacement)
		r.expect(r.stored().entries, old.Entries[:kept], replacement.Entries)
		r.expect(r.out.Write.Ops[0].Range, kept < 3) // a plain append deletes nothing
	}
}

func TestAppliedStateIsWrittenLazily(t *testing.T) {
	r := newRig(t).follow().replicate(cordonCommand(1))
	r.expect(r.wait(flushAfter-1).replicate(cordonCommand(2)).stored().state.Revision(), diskRevision)
	r.expect(r.wait(1).replicate(cordonCommand(3)).stored().state.Revision(), diskRevision+2)
	r.expectNone(r.wait(flushEvery - 1).tick().out.Write)
	r.expect(r.wait(1).tick().stored().state.Hash(), r.node.State().Hash())
	r.expectNone(r.wait(flushEvery).tick().out.Write)

	r.replicate(&logv1.Command{}).wait(flushEvery).tick() // a single change
	r.expect(r.stored().state.Revision(), diskRevision+4)
}

func TestStateIsFlushedInBoundedBatchesOfWholeEntries(t *testing.T) {
	half := record.CurrentLimits().FlushBytes / 2
	type flush struct {
		entries [][]int  // the sizes of the changes of each entry
		want    []uint64 // the last entry of each batch
	}
	runCases(t, map[string]flush{
		"two entries at the limit share a batch":       {[][]int{{half}, {half}}, []uint64{2}},
		"two entries above the limit get a batch each": {[][]int{{half}, {half + 1}}, []uint64{1, 2}},
		"each batch is filled up to the limit":         {[][]int{{half}, {half}, {half}, {half}}, []uint64{2, 4}},
		"a first entry above the limit is not split":   {[][]int{{half, half, half}, {9}}, []uint64{1, 2}},
		"a change above the limit gets its own batch":  {[][]int{{3 * half}, {9}}, []uint64{1, 2}},
		"a last entry above the limit is not split":    {[][]int{{half}, {half}, {half, 9, 9, half}}, []uint64{2, 3}},
	}, func(r *rig, c flush) {
		w := &writer{}
		ends := []int{0}
		for i, sizes := range c.entries {
			for _, size := range sizes {
				record := &logv1.Meta{Applied: 1}
				key := fmt.Sprintf("%*d", size-proto.Size(record), len(w.dirty))
				w.addChanges(0, []cluster.Change{{Index: uint64(i + 1), Key: key, Record: record}})
			}
			ends = append(ends, len(w.dirty))
		}
		var ops []Op
		for _, want := range c.want {
			ops = w.flushState(flushAfter, ops)
			r.expect([]any{w.flushedIndex, len(ops)}, want, ends[want])
		}
		r.expect(slices.ContainsFunc(w.dirty[:cap(w.dirty)], func(c cluster.Change) bool { return c.Record != nil }), false) // releases the records
	})
}

func TestManyChangesAreFlushedAtOnceWithTheirLastValue(t *testing.T) {
	r := newRig(t)
	w := &writer{}
	w.addChanges(0, slices.Repeat([]cluster.Change{{Index: 1, Key: "k", Record: r.meta}}, flushMany-1))
	r.expectNone(w.flushState(0, nil))
	w.addChanges(0, []cluster.Change{{Index: 2, Key: "k"}})
	r.expect(w.flushState(0, nil), Op{Table: State, Key: []byte("k")})
}

func TestStoredCommitIndexIsNotBehindTheState(t *testing.T) {
	hard := func(commit uint64) *raftpb.HardState {
		return &raftpb.HardState{Term: proto.Uint64(diskTerm), Vote: proto.Uint64(peerID), Commit: &commit}
	}
	r := newRig(t)
	w := &writer{hardState: hard(150)}
	r.expect(w.finishBatch(nil), &Batch{Seq: 1, Ops: []Op{putMessage(Meta, keyHardState, hard(150))}})
	w.flushedIndex = 160
	r.expect(w.finishBatch(nil), &Batch{Seq: 2, Ops: []Op{putMessage(Meta, keyHardState, hard(160))}})

	r.open().disk.writeBatch(*w.finishBatch(nil))
	r.expect(r.restart().node.Status().Committed, diskRevision)
}

// Failed elections can raise the term above the last index.
func TestVoteAfterRestartKeepsStoredCommitIndex(t *testing.T) {
	r := newRig(t)
	r.meta.Applied = diskTerm - 2
	hard := r.open().campaign().stored().hard
	r.expect([]uint64{hard.GetVote(), hard.GetCommit()}, selfID, diskTerm-2)
}

func TestLogKeepsTailBeforeTheDurableState(t *testing.T) {
	const keep = 3
	r := newRig(t)
	r.cfg.KeepEntries = keep
	start := r.follow().lastIndex()
	for i := range 28 {
		switch i {
		case 5:
			r.restart()
		case 17: // a flush and a cut are due
			start = r.wait(flushAfter).step(r.snapshotAt(300)).lastIndex()
		}
		if durable := r.stored().state.Revision(); durable >= start+2*keep {
			start = durable - keep
		}
		d := r.wait(flushAfter).replicate(&logv1.Command{}).stored()
		first, _ := r.node.server.log.FirstIndex()
		r.expect([]uint64{d.start.GetIndex(), d.start.GetTerm(), first}, start, diskTerm, start+1)
	}
}

func TestHugeTailKeepsWholeLog(t *testing.T) {
	r := newRig(t)
	r.cfg.KeepEntries = 1 << 63
	d := r.follow().replicate(cordonCommand(1)).stored()
	r.expect([]any{d.start.GetIndex(), len(d.entries)}, diskRevision, 1)
}
