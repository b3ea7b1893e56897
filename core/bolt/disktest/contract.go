package disktest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/core"
	"pgregory.net/rapid"
)

// Contract tests a disk. Each of the many calls of open must return a new harness with an empty
// disk.
func Contract(t *testing.T, open func(t *testing.T) Harness) {
	for _, s := range scenarios {
		t.Run(s.name, func(t *testing.T) {
			l := newLife(t, open(t))
			for _, ops := range s.batches {
				l.writeBatch(ops)
			}
			l.awaitReports()
			l.crashAndReopen(0)
			l.finishTest()
		})
	}

	t.Run("any number of batches may be lost, but in order", func(t *testing.T) {
		for choice := range uint64(16) {
			l := newLife(t, open(t))
			for i := range byte(10) {
				l.writeBatch([]core.Op{putOp(core.Log, string('a'+i), "entry"), putOp(core.Meta, "last", string('a'+i))})
				if uint64(i) == choice {
					l.awaitReports()
				}
			}
			l.crashAndReopen(choice)
			l.finishTest()
		}
	})

	t.Run("against the model", func(t *testing.T) {
		rapid.Check(t, func(r *rapid.T) {
			l := newLife(r, open(t))
			r.Repeat(map[string]func(*rapid.T){
				"write": func(r *rapid.T) {
					l.t = r
					l.writeBatch(rapid.SliceOfN(anyOp, 0, 12).Draw(r, "ops"))
				},
				"settle": func(r *rapid.T) {
					l.t = r
					l.awaitReports()
				},
				"crash": func(r *rapid.T) {
					l.t = r
					l.crashAndReopen(rapid.Uint64().Draw(r, "choice"))
				},
				"close": func(r *rapid.T) {
					l.t = r
					l.closeAndReopen()
				},
			})
			l.t = r
			l.finishTest()
		})
	})
}

// fataler is the subset of *testing.T and *rapid.T that the contract uses.
type fataler interface {
	Helper()
	Fatalf(format string, args ...any)
}

// life drives a harness and the model side by side.
type life struct {
	t    fataler
	h    Harness
	disk core.Disk
	// after[n] is the model after batch n since the last Open. after[0] is its initial content.
	after []tables
}

func newLife(t fataler, h Harness) *life {
	l := &life{t: t, h: h, after: []tables{tables{}.clone()}}
	l.openDisk(0, 0)
	return l
}

// openDisk opens the disk, which must equal one of after[from..to].
func (l *life) openDisk(from, to int) {
	l.t.Helper()
	disk, image := l.h.Open()
	var difference string
	for n := to; n >= from; n-- {
		difference = l.after[n].diffImage(image)
		if difference == "" {
			l.disk = disk
			l.after = []tables{l.after[n]}
			return
		}
	}
	l.t.Fatalf("the disk does not match any of the batches %d to %d: compared with %d %s",
		from, to, from, difference)
}

func (l *life) batchCount() int { return len(l.after) - 1 }

func (l *life) writeBatch(ops []core.Op) {
	b := core.Batch{Seq: uint64(len(l.after)), Ops: ops}
	l.after = append(l.after, l.after[l.batchCount()].applyBatch(b))
	l.disk.Write(b)
}

// lastReported checks the reports and returns the last.
func (l *life) lastReported() int {
	l.t.Helper()
	reports := l.h.Reports()
	var last uint64
	for _, seq := range reports {
		if seq <= last || seq > uint64(l.batchCount()) {
			l.t.Fatalf("reports do not ascend, or run ahead of batch %d: %v", l.batchCount(), reports)
		}
		last = seq
	}
	return int(last)
}

func (l *life) awaitReports() {
	l.t.Helper()
	l.h.Settle()
	if got := l.lastReported(); got != l.batchCount() {
		l.t.Fatalf("batch %d of %d was the last one reported", got, l.batchCount())
	}
}

func (l *life) crashAndReopen(choice uint64) {
	l.t.Helper()
	l.h.Crash(choice)
	l.openDisk(l.lastReported(), l.batchCount())
}

func (l *life) closeAndReopen() {
	l.t.Helper()
	l.h.Close()
	l.openDisk(l.batchCount(), l.batchCount())
}

// finishTest checks that the contents survive reopening, and closes the disk.
func (l *life) finishTest() {
	l.t.Helper()
	l.closeAndReopen()
	l.h.Close()
}

func putOp(t core.Table, key, value string) core.Op {
	return core.Op{Table: t, Key: []byte(key), Value: []byte(value)}
}

func deleteOp(t core.Table, key string) core.Op { return core.Op{Table: t, Key: []byte(key)} }

func delRange(t core.Table, from, to string) core.Op {
	return core.Op{Table: t, Key: []byte(from), End: []byte(to), Range: true}
}

func numberKey(i int) string { return fmt.Sprintf("%06d", i) }

// manyPuts puts records of growing size, so that pages split and some are long.
func manyPuts(from, to int) []core.Op {
	var ops []core.Op
	for i := from; i < to; i++ {
		ops = append(ops, putOp(core.State, numberKey(i), strings.Repeat("x", i*i%9000)))
	}
	return ops
}

// scenarios are hand-written cases that document the contract.
var scenarios = []struct {
	name    string
	batches [][]core.Op
}{
	{"nothing", nil},
	{"an empty batch", [][]core.Op{{}}},
	{"tables do not mix", [][]core.Op{{putOp(core.Meta, "k", "m"), putOp(core.Log, "k", "l"), putOp(core.State, "k", "s")}, {deleteOp(core.Log, "k")}}},
	{"an empty value is a value", [][]core.Op{{putOp(core.State, "k", "")}, {putOp(core.State, "l", "x")}}},
	{"delete, then put", [][]core.Op{{putOp(core.State, "k", "1")}, {deleteOp(core.State, "k"), putOp(core.State, "k", "2")}}},
	{"put, then delete", [][]core.Op{{putOp(core.State, "k", "1"), deleteOp(core.State, "k")}}},
	{"the last put counts", [][]core.Op{{putOp(core.State, "k", "1"), putOp(core.State, "k", "2"), putOp(core.State, "k", "")}}},
	{"delete nothing", [][]core.Op{{deleteOp(core.State, "k"), delRange(core.Log, "a", "b")}}},
	{"a range without its end", [][]core.Op{{putOp(core.Log, "a", "1"), putOp(core.Log, "b", "2"), putOp(core.Log, "c", "3")}, {delRange(core.Log, "a", "c")}}},
	{"a range to the end of the table", [][]core.Op{
		{putOp(core.Log, "a", "1"), putOp(core.Log, "b", "2"), putOp(core.Log, "\xff\xff", "3"), putOp(core.State, "z", "4")},
		{delRange(core.Log, "b", "")},
	}},
	{"a whole table, then a put", [][]core.Op{
		{putOp(core.State, "a", "1"), putOp(core.State, "b", "2")},
		{delRange(core.State, "", ""), putOp(core.State, "b", "3")},
	}},
	{"a backward range", [][]core.Op{{putOp(core.Log, "a", "1"), putOp(core.Log, "b", "2")}, {delRange(core.Log, "b", "a"), delRange(core.Log, "a", "a")}}},
	{"keys are ordered as bytes", [][]core.Op{{
		putOp(core.State, "b", ""), putOp(core.State, "a\x00", ""), putOp(core.State, "a", ""),
		putOp(core.State, "\x00", ""), putOp(core.State, "\xff", ""), putOp(core.State, "B", ""),
	}}},
	{"much in one batch", [][]core.Op{manyPuts(0, 500), manyPuts(250, 700), {delRange(core.State, numberKey(100), numberKey(600))}}},
}
