package replica

// A flush gets a number, which is a point in the order of the writes. The flush is answered when the local file and
// each counted mirror are durable up to that number.
//
// The local file has one sync at a time, which serves all requests from before its beginning:
//
//	synced ≤ covered ≤ requested
//
// Suppose that the guest flushes, and that it writes and flushes twice more while that sync runs. The sync may have
// missed those writes, so its end answers only the first flush. One further sync then answers both of the others.

// flush is a request that waits until all writes up to number are durable.
type flush struct {
	number   uint64
	since    int64
	complete func()
}

// Flush calls complete when all earlier writes are durable on all in-sync copies. Flushes complete in order, and
// complete must not call the Writer. If a session with writes ends first, or has ended, complete is never called.
func (w *Writer) Flush(complete func()) {
	// The target of a move flushes before its session can open.
	if !w.hasWritten {
		complete()
		return
	}
	if w.phase == ended {
		return
	}

	w.lastFlush = w.syncFile()
	w.flushes = append(w.flushes, flush{number: w.lastFlush, since: w.now, complete: complete})
	w.step()
}

// completeFlushes answers the oldest flushes, as far as their writes are durable.
func (w *Writer) completeFlushes() {
	for w.phase != ended && len(w.flushes) > 0 {
		oldest := w.flushes[0]
		if !w.isDurable(oldest.number) || !w.assertDurable(oldest.number) {
			return
		}
		oldest.complete()
		w.flushes = w.flushes[1:]
	}
}

// nextNumber returns a point after all writes so far.
func (w *Writer) nextNumber() uint64 {
	w.number++
	return w.number
}

// syncFile starts to make all writes so far durable in the local file, and returns their number.
func (w *Writer) syncFile() uint64 {
	number := w.nextNumber()
	w.own.noteRequested(number)
	w.requestSync(number)
	return number
}

// requestSync makes the local file durable up to a number. While a sync is under way, EndSync requests the next one.
func (w *Writer) requestSync(number uint64) {
	isIdle := w.synced == w.requested
	w.requested = number
	if isIdle {
		w.effects.Sync()
	}
}

// BeginSync follows Effects.Sync, and precedes the sync of the local file. The caller may use the Writer during that sync.
func (w *Writer) BeginSync() { w.covered = w.requested }

// EndSync passes the result of the sync that has followed BeginSync. An error ends the session, because the file may
// have lost any write since its last sync.
func (w *Writer) EndSync(err error) {
	if err != nil {
		w.Fail(err)
	}
	if w.phase == ended {
		return
	}
	if err := w.endIfShrunk(); err != nil {
		return
	}

	w.synced = w.covered
	w.own.noteSynced(w.synced)
	if w.synced < w.requested {
		w.effects.Sync()
	}

	if w.phase == syncing {
		w.begin()
	}
	w.step()
}
