package files

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/bolt"
	"github.com/blixard/blixard/sim/seed/chance"
)

const (
	databasePath = "/db"
	walPath      = "/db-wal"
)

// database is the workload of a node's disk. The disk must have the acknowledged records, changed by the first few
// of the unreported batches.
type database struct {
	*trial
	walBytes     int
	acknowledged records
	unreported   []core.Batch
	lastSeq      uint64
}

// newDatabase draws a small log, so that it is often full.
func newDatabase(t *trial) *database {
	return &database{trial: t, walBytes: chance.Pick(t.Random, 1, 2, 4, 8) * 4096, acknowledged: records{}}
}

type recordKey struct {
	table core.Table
	key   string
}

type records map[recordKey]string

func recordsOf(image core.DiskContents) records {
	all := records{}
	for table, list := range image {
		for _, record := range list {
			all[recordKey{core.Table(table), string(record.Key)}] = string(record.Value)
		}
	}
	return all
}

func (r records) apply(batch core.Batch) {
	for _, op := range batch.Ops {
		switch {
		case op.Range:
			maps.DeleteFunc(r, func(k recordKey, _ string) bool {
				isBeforeEnd := len(op.End) == 0 || k.key < string(op.End)
				return k.table == op.Table && k.key >= string(op.Key) && isBeforeEnd
			})
		case op.Value == nil:
			delete(r, recordKey{op.Table, string(op.Key)})
		default:
			r[recordKey{op.Table, string(op.Key)}] = string(op.Value)
		}
	}
}

func (d *database) open(opts bolt.Options) (*bolt.Disk, core.DiskContents, error) {
	var mapped mapping
	opts.Machine = &bolt.Env{FS: d.process, Random: d.Random.Uint64, WALBytes: d.walBytes, Mappable: mapped.open, Commit: mapped.commit}
	return bolt.Open(databasePath, opts)
}

func (d *database) runProcess() error {
	return d.writeGroups(1+d.Random.IntN(12), func(isLast bool) {
		if isLast && d.Random.IntN(2) == 0 {
			d.process.IsKilled = true
		}
	})
}

// writeGroups opens the disk, writes groups of batches, and closes the disk. onReport follows the report of each group.
//
// The disk's own goroutine queues each group but the first, while this one waits. So the scheduler has no choice.
func (d *database) writeGroups(groups int, onReport func(isLast bool)) error {
	var disk *bolt.Disk
	done := make(chan struct{})
	finish := sync.OnceFunc(func() { close(done) })

	wrote := func(report core.Wrote) {
		d.acknowledge(report.Seq)
		groups--
		if groups < 0 {
			return
		}
		onReport(groups == 0)

		// After the last group, these batches are left for Close.
		for range chance.Pick(d.Random, 1, 1, 1, 2, 3) {
			disk.Write(d.nextBatch())
		}
		if groups == 0 {
			finish()
		}
	}

	disk, image, err := d.open(bolt.Options{Wrote: wrote, Failed: func(error) { finish() }})
	if errors.Is(d.outcome(err), bolt.ErrCorrupt) {
		d.Failf(Recovers, "a crash passes for damage: %v", err)
	}
	if err != nil {
		return err
	}
	if !d.process.IsKilled {
		d.checkRecovered(recordsOf(image))
	}

	disk.Write(d.nextBatch())
	<-done
	if err := d.outcome(disk.Close()); err != nil {
		return err
	}
	if len(d.unreported) > 0 {
		d.Failf(Kept, "the disk was closed without a report of batch %d", d.unreported[0].Seq)
	}
	return nil
}

func (d *database) acknowledge(seq uint64) {
	if d.process.IsKilled {
		return
	}
	d.Trace(fmt.Sprint("acknowledged: batch ", seq))
	for len(d.unreported) > 0 && d.unreported[0].Seq <= seq {
		d.acknowledged.apply(d.unreported[0])
		d.unreported = d.unreported[1:]
	}
}

func (d *database) checkRecovered(found records) {
	d.Trace("recovered: " + found[lastBatchKey])
	want := d.acknowledged[lastBatchKey]

	for !maps.Equal(found, d.acknowledged) {
		if len(d.unreported) == 0 {
			d.Failf(Kept, "the database has neither the records after %q nor those after a later batch; its last batch is %q", want, found[lastBatchKey])
			return
		}
		d.acknowledged.apply(d.unreported[0])
		d.unreported = d.unreported[1:]
	}
	d.unreported = nil
}

// lastBatchKey is the record that each batch writes, so that no two batches have the same result.
var lastBatchKey = recordKey{core.Meta, "last"}

func (d *database) nextBatch() core.Batch {
	d.lastSeq++
	batch := core.Batch{Seq: d.lastSeq}
	for range d.Random.IntN(4) {
		batch.Ops = append(batch.Ops, d.drawOps()...)
	}
	name := core.Op{Table: lastBatchKey.table, Key: []byte(lastBatchKey.key), Value: fmt.Append(nil, "batch ", batch.Seq)}
	batch.Ops = append(batch.Ops, name)

	d.unreported = append(d.unreported, core.Batch{Seq: batch.Seq, Ops: slices.Clone(batch.Ops)})
	return batch
}

// drawOps returns one change of the kinds that a node makes.
func (d *database) drawOps() []core.Op {
	table := core.Table(d.Random.IntN(core.Tables))
	drawKey := func() []byte { return fmt.Appendf(nil, "%02d", d.Random.IntN(16)) }
	drawPut := func(table core.Table) core.Op {
		limit := chance.Pick(d.Random, 1, 40, 40, 600, 600, 600, 1500, 6000)
		return core.Op{Table: table, Key: drawKey(), Value: d.drawBytes(d.Random.IntN(limit))}
	}

	switch d.Random.IntN(24) {
	case 0: // a compaction of the log
		return []core.Op{{Table: core.Log, Range: true, End: drawKey()}}
	case 1: // a new leader replaces the end of the log
		return []core.Op{{Table: core.Log, Range: true, Key: drawKey()}, drawPut(core.Log)}
	case 2: // a snapshot
		return []core.Op{{Table: core.Log, Range: true}, {Table: core.State, Range: true}, drawPut(core.State), drawPut(core.State)}
	case 3:
		return []core.Op{{Table: table, Range: true, Key: drawKey(), End: drawKey()}}
	case 4, 5, 6:
		return []core.Op{{Table: table, Key: drawKey()}}
	}
	return []core.Op{drawPut(table)}
}
