package bolt

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/blixard/blixard/core"
	"go.etcd.io/bbolt"
)

// Disk is a core.Disk on a bbolt file.
type Disk struct {
	path string
	opts Options
	file *os.File
	db   *bbolt.DB
	// summaries describe the committed tables. Only the writing goroutine uses them and db.
	summaries summaries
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

// Write queues a batch and returns at once. The batch, with its keys and values, must not change
// until it is reported. Write panics if an operation exceeds the limits.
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

// Close writes the queued batches and releases the file. Later batches are dropped. Close returns
// the error that was passed to Failed, if any.
func (d *Disk) Close() error {
	d.mu.Lock()
	d.closed = true
	d.wake.Signal()
	d.mu.Unlock()
	<-d.done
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
	d.closed, d.queue = true, nil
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

// commitBatches writes a group of batches in one transaction.
func (d *Disk) commitBatches(group []core.Batch) (err error) {
	if !d.passGate(beforeCommit) {
		return errGate
	}
	defer recoverFault(&err)()
	tx, err := d.db.Begin(true)
	if err != nil {
		return err
	}
	changed := d.summaries
	if err := applyBatches(tx, &changed, group); err != nil {
		return errors.Join(err, tx.Rollback())
	}
	if err := tx.Commit(); err != nil {
		return err
	}
	d.summaries = changed
	return nil
}
