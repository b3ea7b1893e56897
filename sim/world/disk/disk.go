// Package disk simulates core.Disk, the store of a node.
//
// The only guarantees are those of core/env.go: batches are atomic, become durable in order, and are
// reported once durable. After a power loss or a kill, any prefix of the pending batches may have
// survived.
//
// The disk may be slow, stall, or fail a write. A failed write stores nothing of its batch, and
// stops the daemon.
package disk

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/seed/chance"
)

// A Disk has the durable tables of one machine, and the batches that are not durable yet.
type Disk struct {
	Starts []uint64 // the numbers of all daemons that have opened it, for startsChecker

	tables  [core.Tables]map[string][]byte // sorted only when read
	log     []core.KV                      // the table core.Log, sorted by key
	Pending []core.Batch
	OnEntry func(key, value []byte) // called for every durable log entry
	Rand    *rand.Rand

	// Faults in effect.
	Slow         float64 // latency factor; 0 means 1
	SyncDelay    int64   // is added to each latency, with up to a tenth more
	StalledUntil int64   // nothing becomes durable before this real time
	Broken       bool    // the next write fails
	Full         bool    // every write fails
	Corrupt      bool    // nothing can be read
	last         int64   // when the latest batch becomes durable
}

// New returns an empty disk, which draws its latencies and losses from r.
func New(r *rand.Rand) *Disk {
	d := &Disk{Rand: r}
	for t := range d.tables {
		d.tables[t] = map[string][]byte{}
	}
	return d
}

// Clone returns a disk with the same durable content.
func (d *Disk) Clone() *Disk {
	c := New(d.Rand)
	for t := range d.tables {
		c.tables[t] = maps.Clone(d.tables[t])
	}
	c.log = slices.Clone(d.log)
	c.Starts = d.Starts
	return c
}

// Queue accepts a batch, and returns the time at which it becomes durable.
func (d *Disk) Queue(now int64, b core.Batch) int64 {
	latency := chance.Uniform(d.Rand, 50*time.Microsecond, time.Millisecond)
	latency += chance.Exponential(d.Rand, 500*time.Microsecond, 200*time.Millisecond)
	if d.Slow > 1 {
		latency = int64(float64(latency) * d.Slow)
	}
	if d.SyncDelay > 0 {
		latency += d.SyncDelay + d.Rand.Int64N(d.SyncDelay/10+1)
	}

	d.Pending = append(d.Pending, b)
	d.last = max(d.last+1, now+latency, d.StalledUntil)
	return d.last
}

// CommitOldest makes the oldest pending batch durable and returns its number.
func (d *Disk) CommitOldest() uint64 {
	b := d.Pending[0]
	d.Pending = d.Pending[1:]
	d.Apply(b)
	return b.Seq
}

// LosePending simulates a crash: a random prefix of the pending batches survives.
func (d *Disk) LosePending() {
	kept := d.Rand.IntN(len(d.Pending) + 1)
	for _, b := range d.Pending[:kept] {
		d.Apply(b)
	}
	for _, b := range d.Pending[kept:] {
		d.Apply(mutateLoss(b))
	}

	d.Pending = nil
	d.last = 0
}

// Apply makes a batch durable at once.
func (d *Disk) Apply(b core.Batch) {
	for i := range b.Ops {
		op := &b.Ops[i]
		if op.Table == core.Log {
			d.applyLog(op)
			continue
		}

		table := d.tables[op.Table]
		switch {
		case op.Range:
			from := string(op.Key)
			end := string(op.End)
			maps.DeleteFunc(table, func(k string, _ []byte) bool { return k >= from && (end == "" || k < end) })
		case op.Value == nil:
			delete(table, string(op.Key))
		default:
			table[string(op.Key)] = op.Value
		}
	}
}

func (d *Disk) applyLog(op *core.Op) {
	at, found := d.searchLog(op.Key)
	switch {
	case op.Range:
		end := len(d.log)
		if len(op.End) > 0 {
			end, _ = d.searchLog(op.End)
		}
		d.log = slices.Delete(d.log, at, max(at, end))
	case op.Value == nil && found:
		d.log = slices.Delete(d.log, at, at+1)
	case op.Value == nil:
	case found:
		d.log[at].Value = op.Value
	default:
		d.log = slices.Insert(d.log, at, core.KV{Key: op.Key, Value: op.Value})
	}

	storesEntry := !op.Range && op.Value != nil
	if storesEntry && d.OnEntry != nil {
		d.OnEntry(op.Key, op.Value)
	}
}

// searchLog returns the position of a key in the log, or where it would be inserted.
func (d *Disk) searchLog(key []byte) (at int, found bool) {
	if n := len(d.log); n == 0 || bytes.Compare(d.log[n-1].Key, key) < 0 {
		return n, false
	}
	return slices.BinarySearchFunc(d.log, key, func(kv core.KV, key []byte) int { return bytes.Compare(kv.Key, key) })
}

// Get returns the durable value of a key, or nil.
func (d *Disk) Get(t core.Table, key []byte) []byte {
	if t != core.Log {
		return d.tables[t][string(key)]
	}
	if at, found := d.searchLog(key); found {
		return d.log[at].Value
	}
	return nil
}

// Contents returns the durable content, as a starting daemon reads it.
func (d *Disk) Contents() core.DiskContents {
	var img core.DiskContents
	for t := range d.tables {
		for _, k := range slices.Sorted(maps.Keys(d.tables[t])) {
			op := core.Op{Table: core.Table(t), Key: []byte(k), Value: bytes.Clone(d.tables[t][k])}
			img[t] = append(img[t], core.KV{Key: op.Key, Value: mutateRead(op)})
		}
	}

	for _, kv := range d.log {
		img[core.Log] = append(img[core.Log], core.KV{Key: bytes.Clone(kv.Key), Value: bytes.Clone(kv.Value)})
	}
	return img
}
