package core

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestLogIsCutByEntriesAndByBytes(t *testing.T) {
	// The tail has 4 entries or 16 KiB. Each case lists the start of the log after each entry.
	for _, c := range []struct {
		sizes  []int
		lag    uint64 // entries that are not durably applied
		starts []uint64
	}{
		{sizes: []int{1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1}, starts: []uint64{0, 0, 0, 0, 0, 0, 0, 4, 4, 4, 4, 8}},
		{sizes: []int{8192, 8192, 8192, 8192, 8192}, starts: []uint64{0, 0, 1, 1, 3}},
		{sizes: []int{16384, 16383, 1}, starts: []uint64{0, 0, 1}},
		{sizes: []int{16385, 16385}, starts: []uint64{1, 2}},
		{sizes: []int{16385, 1, 1}, lag: 1, starts: []uint64{0, 1, 1}},
		{sizes: []int{1, 1, 1, 1, 1, 1, 1, 16384}, starts: []uint64{0, 0, 0, 0, 0, 0, 0, 7}},
		{sizes: []int{1, 16379, 1, 1, 1, 1, 0, 1}, starts: []uint64{0, 0, 0, 0, 0, 0, 0, 4}},
	} {
		w := &writer{keepEntries: 4}
		log := raft.NewMemoryStorage()
		var starts []uint64
		for i, size := range c.sizes {
			index := uint64(i + 1)
			entries := []*raftpb.Entry{{Index: &index, Data: make([]byte, size)}}
			w.appendEntries(nil, entries, index-1)
			log.Append(entries)
			w.durableIndex = index - c.lag
			if ops := w.compactLog(nil, log); ops != nil {
				w.logStart = w.nextLogStart
				if err := log.Compact(w.logStart); err != nil {
					t.Fatal(err)
				}
			}
			starts = append(starts, w.logStart)
		}
		if !slices.Equal(starts, c.starts) {
			t.Errorf("sizes %v: the log starts at %v, want %v", c.sizes, starts, c.starts)
		}
	}
}

func TestStateOnDiskKeepsUpWithLargeBatches(t *testing.T) {
	w := &writer{}
	index := uint64(0)
	for batch := range int64(20) {
		var ops []Op
		for range 1000 {
			index++
			ops = append(ops, putOp(Log, indexKey(index), make([]byte, 800)))
			w.addChanges(batch*second, []cluster.Change{{Index: index, Key: fmt.Sprint(index), Record: &logv1.Event{Message: strings.Repeat("x", 1500)}}})
		}
		w.flushState(batch*second, ops)
	}
	if len(w.dirty) > 2000 {
		t.Errorf("%d changes are not written", len(w.dirty))
	}
}
