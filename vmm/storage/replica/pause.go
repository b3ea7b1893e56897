package replica

// A block server is suspended with its VM, usually because the network is gone, and notices that only by a jump of its
// clock. No mirror is responsible for such a pause, or for the outage before it. So each time limit begins again.

const (
	// PauseTime is the longest step of the clock that is not a pause.
	PauseTime = second / 2
	// pauseGrace is the time after a pause in which the writer gets the answers that have arrived meanwhile.
	pauseGrace = 3 * second / 10
)

// waitedSince returns how long the session has waited since a time, or since its last pause if that is later.
func (w *Writer) waitedSince(start int64) int64 { return w.now - max(start, w.resumedAt) }

// hasStaleStream reports whether a mirror has not answered during a pause, or just after it. Then one side probably
// waits for TCP's next retransmission, which can take minutes, and a new stream is faster.
//
// Any other stream is kept, because a new one needs the daemon of the mirror's host, which may not be running.
func (w *Writer) hasStaleStream(l *link) bool {
	isSilentSincePause := l.awaitsAnswer() && l.silentSince < w.resumedAt
	if !isSilentSincePause {
		return false
	}

	// After a short pause, the mirror may only be waiting for its disk.
	isOverdue := w.now-l.silentSince > Timeout/2
	return isOverdue && w.now-w.resumedAt >= pauseGrace
}
