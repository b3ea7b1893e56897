package sim

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
)

// Disk simulates core.Disk for one machine.
//
// The only guarantees are those of core/env.go: batches are atomic, become durable in order, and are
// reported once durable. After a power loss or a kill, any prefix of the pending batches may have
// survived.
//
// The disk may be slow, stall, or fail a write. A failed write stores nothing of its batch, and
// stops the daemon.
type Disk struct {
	starts []uint64 // the numbers of all daemons that have opened it, for judgeStarts

	tables  [core.Tables]map[string][]byte // sorted only when read
	log     []core.KV                      // the table core.Log, sorted by key
	pending []core.Batch
	logged  func(key, value []byte) // called for every durable log entry
	rand    *rand.Rand

	// Faults in effect.
	slow         float64 // latency factor; 0 means 1
	stalledUntil int64   // nothing becomes durable before this real time
	broken       bool    // the next write fails
	full         bool    // every write fails
	corrupt      bool    // nothing can be read
	last         int64   // when the latest batch becomes durable
}

func newDisk(r *rand.Rand) *Disk {
	d := &Disk{rand: r}
	for t := range d.tables {
		d.tables[t] = map[string][]byte{}
	}
	return d
}

// clone returns a disk with the same durable content.
func (d *Disk) clone() *Disk {
	c := newDisk(d.rand)
	for t := range d.tables {
		c.tables[t] = maps.Clone(d.tables[t])
	}
	c.log, c.starts = slices.Clone(d.log), d.starts
	return c
}

// queueBatch accepts a batch, and returns the time at which it becomes durable.
func (d *Disk) queueBatch(now int64, b core.Batch) int64 {
	latency := uniformDelay(d.rand, 50*time.Microsecond, time.Millisecond) + expDelay(d.rand, 500*time.Microsecond, 200*time.Millisecond)
	if d.slow > 1 {
		latency = int64(float64(latency) * d.slow)
	}
	d.pending = append(d.pending, b)
	d.last = max(d.last+1, now+latency, d.stalledUntil)
	return d.last
}

// commitOldest makes the oldest pending batch durable and returns its number.
func (d *Disk) commitOldest() uint64 {
	b := d.pending[0]
	d.pending = d.pending[1:]
	d.applyBatch(b)
	return b.Seq
}

// losePending simulates a crash: a random prefix of the pending batches survives.
func (d *Disk) losePending() {
	kept := d.rand.IntN(len(d.pending) + 1)
	for _, b := range d.pending[:kept] {
		d.applyBatch(b)
	}
	for _, b := range d.pending[kept:] {
		d.applyBatch(mutateLoss(b))
	}
	d.pending, d.last = nil, 0
}

func (d *Disk) applyBatch(b core.Batch) {
	for i := range b.Ops {
		op := &b.Ops[i]
		if op.Table == core.Log {
			d.applyLog(op)
			continue
		}
		t := d.tables[op.Table]
		switch {
		case op.Range:
			from, end := string(op.Key), string(op.End)
			maps.DeleteFunc(t, func(k string, _ []byte) bool { return k >= from && (end == "" || k < end) })
		case op.Value == nil:
			delete(t, string(op.Key))
		default:
			t[string(op.Key)] = op.Value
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
	if !op.Range && op.Value != nil && d.logged != nil {
		d.logged(op.Key, op.Value)
	}
}

// searchLog returns the position of a key in the log, or where it would be inserted.
func (d *Disk) searchLog(key []byte) (at int, found bool) {
	if n := len(d.log); n == 0 || bytes.Compare(d.log[n-1].Key, key) < 0 {
		return n, false
	}
	return slices.BinarySearchFunc(d.log, key, func(kv core.KV, key []byte) int { return bytes.Compare(kv.Key, key) })
}

func (d *Disk) valueOf(t core.Table, key []byte) []byte {
	if t != core.Log {
		return d.tables[t][string(key)]
	}
	if at, found := d.searchLog(key); found {
		return d.log[at].Value
	}
	return nil
}

// Image returns the durable content, as a starting daemon reads it.
func (d *Disk) Image() core.Image {
	var img core.Image
	for t := range d.tables {
		for _, k := range slices.Sorted(maps.Keys(d.tables[t])) {
			img[t] = append(img[t], core.KV{Key: []byte(k), Value: bytes.Clone(d.tables[t][k])})
		}
	}
	for _, kv := range d.log {
		img[core.Log] = append(img[core.Log], core.KV{Key: bytes.Clone(kv.Key), Value: bytes.Clone(kv.Value)})
	}
	return img
}
