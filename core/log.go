package core

import (
	"iter"
	"math"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/vmm/mark"
)

const (
	// Applied state is written lazily. A batch may exceed Limits.FlushBytes by flushFactor times the size of its entries,
	// so that the state keeps up with the log.
	flushFactor = 8
	// Changes join a batch only after flushAfter, or once flushMany are waiting. A record that changes
	// often or is deleted soon is then written at most once.
	flushAfter = 100 * milli
	flushMany  = 2048
	// After flushEvery, changes get a batch of their own.
	flushEvery = 500 * milli
	// defaultKeepEntries is the default of Config.KeepEntries.
	defaultKeepEntries = 10_000
	// maxKeepEntries limits Config.KeepEntries, so that its products don't overflow.
	maxKeepEntries = 1 << 30
	// keptEntryBytes is the average size of entries above which the log keeps fewer of them.
	keptEntryBytes = 4 << 10
)

// storage is Raft's view of the log: all of it in memory, so that no read made
// inside a step waits for a disk.
type storage struct {
	*raft.MemoryStorage
	server *server
}

// lastIndex returns the index of the last entry.
func (s *storage) lastIndex() uint64 {
	index, _ := s.LastIndex() // a log in memory returns no error
	return index
}

// Snapshot freezes the state in memory and returns only its metadata. The records are sent in
// Message.State.
func (s *storage) Snapshot() (*raftpb.Snapshot, error) {
	state := s.server.state
	meta := startMeta(state)
	s.server.frozen = &frozen{index: meta.GetIndex(), state: state.ReadOnlyCopy()}
	return &raftpb.Snapshot{Metadata: meta}, nil
}

// frozen is the state of the newest snapshot that Raft asked for, kept because
// more may be applied before its message leaves.
type frozen struct {
	index uint64
	state *cluster.State
}

// writer builds batches, and tracks how much is durable.
type writer struct {
	seq          uint64
	busy         bool              // a batch is in flight
	dirty        []cluster.Change  // applied, not yet in a batch, oldest first
	hardState    *raftpb.HardState // owned by Raft; read-only
	dirtySince   int64             // when dirty last became non-empty
	flushedIndex uint64            // applied index of the last batch, durable or not
	durableIndex uint64            // applied index that is durable
	logStart     uint64            // the log on disk begins after this entry
	nextLogStart uint64            // logStart after the batch in flight; 0 if unchanged
	extraOps     []Op              // added to the next batch
	keepEntries  uint64            // length of the log's tail to keep
	untilMeasure int               // bytes of new entries after which the log is measured again
}

// addChanges queues the changes of an applied entry for writing.
func (w *writer) addChanges(now int64, changes []cluster.Change) {
	if len(w.dirty) == 0 {
		w.dirtySince = now
	}
	w.dirty = append(w.dirty, changes...)
}

// appendEntries adds operations that write entries. If they overlap the log, which ends at last, the
// log is truncated first.
func (w *writer) appendEntries(ops []Op, entries []*raftpb.Entry, last uint64) []Op {
	if len(entries) == 0 {
		return ops
	}

	if first := entries[0].GetIndex(); first <= last {
		mark.Reach("raft: a new leader overwrites the end of a log")
		ops = append(ops, Op{Table: Log, Key: indexKey(first), Range: true})
	}
	ops = slices.Grow(ops, len(entries)+1) // finishBatch adds the hard state
	for _, e := range entries {
		ops = append(ops, putMessage(Log, indexKey(e.GetIndex()), e))
		w.untilMeasure -= len(e.Data)
	}
	return ops
}

// flushState adds the oldest dirty changes to ops, if they are due. The changes of one entry are
// never split between batches.
func (w *writer) flushState(now int64, ops []Op) []Op {
	isDue := now-w.dirtySince >= flushAfter || len(w.dirty) >= flushMany
	if len(w.dirty) == 0 || !isDue {
		return ops
	}

	limit := record.CurrentLimits().FlushBytes
	for _, op := range ops {
		limit += flushFactor * len(op.Value)
	}

	replacedAt := w.replacements()
	count := w.countWithin(limit, replacedAt)
	ops = slices.Grow(ops, count)
	for change := range w.newestChanges(count, replacedAt) {
		ops = append(ops, Op{Table: State, Key: []byte(change.Key), Value: change.Value()})
	}

	w.flushedIndex = w.dirty[count-1].Index
	w.dropDirty(count)
	return ops
}

// replacements returns for each dirty change the position of the next one with its key, or else len(w.dirty).
func (w *writer) replacements() []int {
	replacedAt := make([]int, len(w.dirty))
	newest := make(map[string]int, len(w.dirty))
	for i, change := range w.dirty {
		if earlier, ok := newest[change.Key]; ok {
			replacedAt[earlier] = i
		}
		newest[change.Key] = i
		replacedAt[i] = len(w.dirty)
	}
	return replacedAt
}

// newestChanges yields the last change of each key among the n oldest changes.
func (w *writer) newestChanges(n int, replacedAt []int) iter.Seq[*cluster.Change] {
	return func(yield func(*cluster.Change) bool) {
		for i := range n {
			if replacedAt[i] >= n && !yield(&w.dirty[i]) {
				return
			}
		}
	}
}

// countWithin returns the number of changes of the oldest entries within limit bytes. The oldest entry is
// always included, because the changes of an entry can't be divided.
func (w *writer) countWithin(limit int, replacedAt []int) int {
	oldestEntryEnd := w.entryEnd(1)

	// The size is known only after encoding, so halve the number of changes until they fit.
	for count := len(w.dirty); count > oldestEntryEnd; {
		if changesFit(w.newestChanges(count, replacedAt), limit) {
			return count
		}
		middleEntry := w.dirty[count/2].Index
		middleStart := slices.IndexFunc(w.dirty, func(c cluster.Change) bool { return c.Index == middleEntry })
		count = w.entryEnd(middleStart)
	}
	return oldestEntryEnd
}

// changesFit reports whether the keys and values of changes have at most limit bytes.
func changesFit(changes iter.Seq[*cluster.Change], limit int) bool {
	size := 0
	for change := range changes {
		size += len(change.Key) + len(change.Value())
		if size > limit {
			return false
		}
	}
	return true
}

// dropDirty removes the n oldest changes. An emptied slice is reused, unless a burst has made it large.
func (w *writer) dropDirty(n int) {
	w.dirty = slices.Delete(w.dirty, 0, n)
	if len(w.dirty) == 0 && cap(w.dirty) > 2*flushMany {
		w.dirty = nil
	}
}

// entryEnd rounds the position n in dirty up to the end of an entry's changes.
func (w *writer) entryEnd(n int) int {
	n = max(n, 1)
	for n < len(w.dirty) && w.dirty[n].Index == w.dirty[n-1].Index {
		n++
	}
	return n
}

// needsBatch reports whether extra operations or old dirty changes need a batch of their own.
func (w *writer) needsBatch(now int64) bool {
	hasOldChanges := len(w.dirty) > 0 && now-w.dirtySince >= flushEvery
	return len(w.extraOps) > 0 || hasOldChanges
}

// ensureBatch returns ops, or the hard state if ops is empty. A Ready without operations would not wait for the disk.
func (w *writer) ensureBatch(ops []Op) []Op {
	if len(ops) > 0 {
		return ops
	}
	return []Op{putMessage(Meta, keyHardState, w.hardState)}
}

// finishBatch turns ops into the batch in flight. Every batch includes the hard state, with a commit
// index that is not behind the applied state (etcd#10217).
func (w *writer) finishBatch(ops []Op) *Batch {
	ops = append(ops, w.extraOps...)
	w.extraOps = nil

	if w.hardState != nil {
		commit := max(w.hardState.GetCommit(), w.flushedIndex)
		hardState := &raftpb.HardState{Term: w.hardState.Term, Vote: w.hardState.Vote, Commit: proto.Uint64(commit)}
		ops = append(ops, putMessage(Meta, keyHardState, hardState))
	}

	w.seq++
	w.busy = true
	return &Batch{Seq: w.seq, Ops: ops}
}

// compactLog adds operations that shorten the log on disk to keepEntries durably applied entries,
// once it has twice as many. Large entries are dropped earlier.
func (w *writer) compactLog(ops []Op, log *raft.MemoryStorage) []Op {
	cut := w.lastExcessEntry(log)
	if w.durableIndex >= w.logStart+2*w.keepEntries {
		cut = max(cut, w.durableIndex-w.keepEntries)
	}
	if cut == 0 {
		return ops
	}

	term, err := log.Term(cut)
	if err != nil {
		return ops
	}

	w.nextLogStart = cut
	meta := &raftpb.SnapshotMetadata{Index: proto.Uint64(cut), Term: proto.Uint64(term)}
	return append(ops,
		Op{Table: Log, Key: indexKey(0), End: indexKey(cut + 1), Range: true},
		putMessage(Meta, keyStart, meta))
}

// lastExcessEntry returns the newest entry that exceeds the size of the log's tail, or 0. The log
// is measured only after it has grown by that size.
func (w *writer) lastExcessEntry(log *raft.MemoryStorage) uint64 {
	if w.untilMeasure > 0 || w.durableIndex <= w.logStart {
		return 0
	}

	tailBytes := int(w.keepEntries) * keptEntryBytes
	w.untilMeasure = tailBytes

	entries, _ := log.Entries(w.logStart+1, w.durableIndex+1, math.MaxUint64) // none after a snapshot
	size := 0
	for _, e := range slices.Backward(entries) {
		size += len(e.Data)
		if size > tailBytes {
			return e.GetIndex()
		}
	}
	return 0
}
