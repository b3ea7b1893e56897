package replica

// A block server is suspended with its VM, usually because the network is gone, and notices that only by a jump of its
// clock. No mirror is responsible for such a pause, or for the outage before it. So each time limit begins again.

const (
	// PauseTime is the longest step of the clock that is not a pause.
	PauseTime = second / 2
	// pauseGrace is the time after a pause in which the writer gets the answers that have arrived meanwhile.
	pauseGrace = 3 * second / 10
	// longestUnsuspendedOutage is how long a VM with the default lease can run after its host has lost the network.
	// So if the writer runs after a longer silence, an outage has ended.
	longestUnsuspendedOutage = 35 * second / 10
)

// waitedSince returns how long the session has waited since a time, or since its last pause if that is later.
func (w *Writer) waitedSince(start int64) int64 { return w.now - max(start, w.resumedAt) }

// hasStaleStream reports whether a mirror is probably silent because of an outage that has ended. Then one side
// waits for TCP's next retransmission, which can take minutes, and a new stream is faster.
//
// Any other stream is kept, because a new one needs the daemon of the mirror's host, which may not be running.
func (w *Writer) hasStaleStream(l *link) bool {
	if !l.awaitsAnswer() {
		return false
	}

	isSilentSincePause := l.silentSince < w.resumedAt
	if isSilentSincePause {
		// After a short pause, the mirror may only be waiting for its disk.
		isOverdue := w.now-l.silentSince > Timeout/2
		return isOverdue && w.now-w.resumedAt >= pauseGrace
	}

	// An outage can also end just before the suspension, or so soon after it that the clock shows no pause. The mirror
	// gets one new stream, for the time that remains until its Drop.
	isFirstStream := l.failures == 0
	return l.counted && isFirstStream && w.silence(l) > longestUnsuspendedOutage
}
