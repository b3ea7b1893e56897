package bolt

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"go.etcd.io/bbolt"
)

// Disk is a core.Disk on a bbolt file.
type Disk struct {
	path string
	opts Options
	file vfs.File
	db   *bbolt.DB
	// summaries describe the committed tables. Only the writing goroutine uses them, wal and db.
	summaries summaries
	wal       wal
	// The last reservation: the file's size, the time, and whether there was too little space. Only
	// the writing goroutine uses these fields.
	reservedAtSize int64
	reserveTime    time.Time
	reserveIsShort bool

	mu     sync.Mutex
	wake   *sync.Cond
	queue  []core.Batch
	closed bool

	done   chan struct{} // closed when the writing goroutine has ended
	failed error         // set before done
}

// crashPoint is a place where a test can simulate a crash.
type crashPoint int

const (
	beforeCommit crashPoint = iota
	beforeReport
)

var errGate = errors.New("ended by a test")

// Write queues a batch and returns at once. The batch, with its keys and values, must never
// change. Write panics if an operation exceeds the limits.
func (d *Disk) Write(b core.Batch) {
	for i, op := range b.Ops {
		if err := validateOp(op); err != nil {
			panic(fmt.Sprintf("bolt: operation %d of batch %d: %v", i, b.Seq, err))
		}
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.closed {
		d.queue = append(d.queue, b)
		d.wake.Signal()
	}
}

// Close writes the queued batches, removes the write-ahead log and releases the file. Later batches are
// dropped. Close returns the error that was passed to Failed, if any.
func (d *Disk) Close() error {
	d.mu.Lock()
	d.closed = true
	d.wake.Signal()
	d.mu.Unlock()
	<-d.done

	d.wal.close()
	if errors.Is(d.failed, errPanic) {
		releaseFile(d.file)
		return d.failed
	}
	return errors.Join(d.failed, d.db.Close())
}

// writeLoop writes until the disk is closed or a write fails.
func (d *Disk) writeLoop() {
	defer close(d.done)
	for {
		group := d.takeBatches()
		if group == nil {
			d.failed = d.removeWAL()
			return
		}

		begin := time.Now()
		if err := d.commitBatches(group); err != nil {
			d.stopWithError(group, err)
			return
		}
		d.reserveSpace()
		if d.opts.Took != nil {
			d.opts.Took(time.Since(begin))
		}

		if !d.passGate(beforeReport) {
			d.failed = errGate
			return
		}
		if d.opts.Wrote != nil {
			d.opts.Wrote(core.Wrote{Seq: group[len(group)-1].Seq})
		}
	}
}

// takeBatches waits for batches and returns all queued ones, or nil after Close.
func (d *Disk) takeBatches() []core.Batch {
	d.mu.Lock()
	defer d.mu.Unlock()
	for len(d.queue) == 0 && !d.closed {
		d.wake.Wait()
	}
	group := d.queue
	d.queue = nil
	return group
}

func (d *Disk) stopWithError(group []core.Batch, err error) {
	d.mu.Lock()
	d.closed = true
	d.queue = nil
	d.mu.Unlock()

	if errors.Is(err, errGate) {
		d.failed = err
		return
	}
	d.failed = fmt.Errorf("bolt: write batch %d to %s: %w; the node stops; %s", group[0].Seq, d.path, err, adviceFor(err))
	if d.opts.Failed != nil {
		d.opts.Failed(d.failed)
	}
}

func (d *Disk) passGate(p crashPoint) bool { return d.opts.gate == nil || d.opts.gate(p) }

// commitBatches writes a group of batches atomically.
func (d *Disk) commitBatches(group []core.Batch) error {
	if !d.passGate(beforeCommit) {
		return errGate
	}

	ops := slices.Clip(group[0].Ops) // append must not write into the caller's array
	for _, b := range group[1:] {
		ops = append(ops, b.Ops...)
	}

	isAppended, err := d.wal.tryAppend(ops)
	if err != nil {
		return err
	}
	if isAppended {
		return nil
	}

	// The log is full, or may not be used before a checkpoint, or does not exist yet.
	if d.wal.file == nil {
		d.wal, err = createWAL(d.opts.Machine, d.path+walSuffix)
		if err != nil { // without the log, writes are only slower
			return d.checkpoint(ops, withoutWAL)
		}
	}
	return d.checkpoint(ops, d.newCheckpointID())
}

// withoutWAL is the id of a checkpoint that no write-ahead log follows.
const withoutWAL = 0

// newCheckpointID returns a random id. An odd one differs from withoutWAL, and from the id in unused sectors.
func (d *Disk) newCheckpointID() uint64 {
	return d.opts.Machine.Random() | 1
}

// removeWAL moves the content of the write-ahead log into the database, which is then complete without it.
func (d *Disk) removeWAL() error {
	if d.wal.file == nil {
		return nil
	}
	if !d.passGate(beforeCommit) {
		return errGate
	}
	if err := d.checkpoint(nil, withoutWAL); err != nil {
		return fmt.Errorf("bolt: close %s: %w; %s", d.path, err, adviceFor(err))
	}
	return d.opts.Machine.FS.Remove(d.path + walSuffix)
}

// checkpoint writes the operations of the write-ahead log and more in one transaction. Later frames of the log have the id.
func (d *Disk) checkpoint(more []core.Op, id uint64) (err error) {
	defer recoverFault(&err)()

	// The summaries in memory change only if the transaction succeeds.
	changed := d.summaries
	changed.checkpoint = id

	tx, err := d.db.Begin(true)
	if err != nil {
		return err
	}
	if err := applyOps(tx, &changed, d.wal.ops, more); err != nil {
		return errors.Join(err, tx.Rollback())
	}
	if err := d.opts.Machine.Commit(tx); err != nil {
		return err
	}

	d.summaries = changed
	d.wal.restart(id)
	return nil
}

// replayWAL returns the content of the disk with the operations of the write-ahead log. Nothing is written, so a full disk can be opened.
func (d *Disk) replayWAL() (image core.DiskContents, err error) {
	defer recoverFault(&err)()
	tx, err := d.db.Begin(true)
	if err != nil {
		return image, err
	}
	scratch := d.summaries // the transaction is rolled back
	if err := applyOps(tx, &scratch, d.wal.ops); err != nil {
		return image, errors.Join(err, tx.Rollback())
	}

	for table := range core.Table(core.Tables) {
		cursor := tableBucket(tx, table).Cursor()
		for key, stored := cursor.First(); key != nil; key, stored = cursor.Next() {
			value := stored[:len(stored)-crcLen]
			image[table] = append(image[table], core.KV{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		}
	}
	return image, tx.Rollback()
}
