package replica

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A checkpoint passes these steps, and no write of the guest waits for any of them:
//
//  1. The writer syncs its file, and stores the checkpoint in its label.
//  2. Each counted mirror gets that label with a flush, and stores the checkpoint too.
//  3. The writer's next label has the checkpoint as confirmed, and the mirrors get that in the same way.
//  4. Some checkpoints become the start of the activity log, which then loses the regions that were not written later.
//     That requires all mirrors, also those out of sync: the log is how they find what they have missed.

// checkpoints is the state of those steps.
type checkpoints struct {
	count    uint64
	isNeeded bool  // the file has writes that no stored or pending checkpoint covers
	nextAt   int64 // the time of the next step of an open session

	pending  *logv1.Checkpoint // waits for the local sync with the number syncedBy; may be nil
	syncedBy uint64

	stored   uint64 // the number at which the checkpoints in the label have last changed
	storedAt int64

	nextLog      *logv1.ActivityLog // will replace the label's log; may be nil
	nextLogSince int64
}

func (c *checkpoints) noteWrite(offset, length uint64, config Config) {
	c.isNeeded = true
	if c.nextLog != nil && !isLogged(c.nextLog, offset, length) {
		c.nextLog = withRange(c.nextLog, offset, length, config)
	}
}

// takeCheckpoints does the next step that is due. A session that has not opened takes none, because its mirrors must
// be able to show that its file has gone back in time.
func (w *Writer) takeCheckpoints() {
	c := &w.checkpoints
	if !w.hasOpened || w.phase == ended {
		return
	}

	isPendingSynced := c.pending != nil && w.synced >= c.syncedBy
	if isPendingSynced {
		checkpoint := c.pending
		c.pending = nil
		w.storeCheckpoint(checkpoint)
	}

	isDue := w.phase == open && w.now >= c.nextAt
	isLastDue := w.phase == closing && c.isNeeded
	if !isDue && !isLastDue {
		return
	}
	c.nextAt = w.now + checkpointInterval

	// A slow disk delays the next checkpoint, but must not delay the confirmation of the last one.
	if c.pending != nil {
		if w.phase == open && w.label.Checkpoint != nil {
			w.storeCheckpoint(w.label.Checkpoint)
		}
		return
	}

	newest := w.label.Checkpoint
	if c.isNeeded {
		newest = w.startCheckpoint()
	} else {
		w.storeCheckpoint(newest) // only the confirmed checkpoint and the log can change
	}
	w.prepareNextLog(newest)
}

// startCheckpoint returns a new checkpoint after all writes so far, which is pending until the local file is synced.
func (w *Writer) startCheckpoint() *logv1.Checkpoint {
	c := &w.checkpoints
	c.count++
	c.isNeeded = false
	c.pending = &logv1.Checkpoint{Epoch: w.desired.Epoch, Count: c.count}
	c.syncedBy = w.syncFile()
	return c.pending
}

// prepareNextLog starts a log at the newest checkpoint, which may later replace the one in the label.
func (w *Writer) prepareNextLog(newest *logv1.Checkpoint) {
	c := &w.checkpoints
	if c.nextLog != nil || isEmptyLog(w.label.Log) {
		return
	}
	// A log that begins at the checkpoint is empty only if no write has followed that checkpoint.
	if c.isNeeded {
		return
	}

	c.nextLog = &logv1.ActivityLog{Since: newest}
	c.nextLogSince = w.now
}

// storeCheckpoint stores a checkpoint that the local file has, with what the mirrors have confirmed meanwhile.
func (w *Writer) storeCheckpoint(checkpoint *logv1.Checkpoint) {
	c := &w.checkpoints
	log := w.label.Log
	isLogReplaced := w.mayReplaceLog()
	if isLogReplaced {
		log = c.nextLog
	}

	if err := w.storeProgress(checkpoint, log); err != nil {
		if w.phase == closing {
			w.Fail(err)
			return
		}
		// The guest's next write repeats the store and gets its error, which may only mean that the disk is full.
		c.isNeeded = true
		return
	}

	if isLogReplaced {
		c.nextLog = nil
	}
}

// mayReplaceLog reports whether the next log is old enough, and no copy needs the regions from before its start.
func (w *Writer) mayReplaceLog() bool {
	c := &w.checkpoints
	if c.nextLog == nil || w.now-c.nextLogSince < holdTime {
		return false
	}
	return w.allCopiesHave(c.nextLog.Since)
}

// storeProgress stores a checkpoint and a log in the label. If that changes, the counted mirrors get it with a flush.
func (w *Writer) storeProgress(checkpoint *logv1.Checkpoint, log *logv1.ActivityLog) error {
	if log.GetSince() == nil {
		log = &logv1.ActivityLog{Since: checkpoint, RegionBytes: log.GetRegionBytes(), Bitmap: log.GetBitmap()}
	}

	before := w.label
	err := w.relabel(func(label *logv1.CopyLabel) {
		label.Confirmed = w.confirmed()
		label.Checkpoint = checkpoint
		label.Log = log
	})

	if w.label != before {
		w.checkpoints.stored = w.nextNumber()
		w.checkpoints.storedAt = w.now
	}
	return err
}

// confirmed returns the newest checkpoint that all counted copies are known to have stored.
func (w *Writer) confirmed() *logv1.Checkpoint {
	common := w.label.Checkpoint
	for _, l := range w.links {
		if l.counted {
			common = earlier(common, l.checkpoint)
		}
	}
	return later(w.label.Confirmed, common)
}

// allCopiesHave reports whether all mirrors are in sync, and have stored a checkpoint, as the writer has.
func (w *Writer) allCopiesHave(checkpoint *logv1.Checkpoint) bool {
	if isBefore(w.label.Checkpoint, checkpoint) {
		return false
	}
	isBehind := func(l *link) bool { return !l.isInSync() || isBefore(l.checkpoint, checkpoint) }
	return !slices.ContainsFunc(w.links, isBehind)
}

// hasLastCheckpoint reports whether a closing session has passed a checkpoint with all its writes to the counted copies.
func (w *Writer) hasLastCheckpoint() bool {
	c := &w.checkpoints
	isStored := !c.isNeeded && c.pending == nil
	return isStored && w.isMirrored(c.stored)
}

// storeLastLabel confirms the last checkpoint, and empties the log if all copies have that checkpoint.
func (w *Writer) storeLastLabel() error {
	if !w.hasOpened {
		return nil
	}

	last := w.label.Checkpoint
	log := w.label.Log
	if w.allCopiesHave(last) {
		log = &logv1.ActivityLog{Since: last}
	}
	return w.storeProgress(last, log)
}

// hasCheckpointWork reports whether a checkpoint has not passed all its steps.
func (w *Writer) hasCheckpointWork() bool {
	c := &w.checkpoints
	isUnstored := c.isNeeded || c.pending != nil
	isUnconfirmed := isBefore(w.label.Confirmed, w.label.Checkpoint)
	return isUnstored || isUnconfirmed || !isEmptyLog(w.label.Log)
}
