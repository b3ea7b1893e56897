package replica

import (
	"math"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// progress is the part of a link that shows whether a catch-up will end.
type progress struct {
	// leastWork is the lowest result of link.work so far, and advancedAt its time. An answer alone is no progress,
	// because the guest may write faster, and a broken stream may undo it.
	leastWork  uint64
	advancedAt int64
}

// work returns a measure of what a mirror lacks. A comparison lowers it, even if the chunk must then be sent.
func (l *link) work() uint64 { return l.dirty.count + 2*(l.unknown.count+l.checking+l.blocked.count) }

func (l *link) resetProgress(now int64) {
	l.leastWork = math.MaxUint64
	l.advancedAt = now
}

func (l *link) noteProgress(now int64) {
	if l.work() < l.leastWork {
		l.leastWork = l.work()
		l.advancedAt = now
	}
}

// watchProgress follows each tick.
func (w *Writer) watchProgress(l *link) {
	// A wait in the queue, or for the writer's disk, is not the mirror's fault.
	waitsForOthers := l.peer.Queued || !l.blocked.isEmpty()
	if l.up && waitsForOthers {
		l.resetProgress(w.now)
	}
	// The writes during a long absence must not count against the mirror when it is back.
	if !l.up && w.silence(l) > stallTime {
		l.leastWork = math.MaxUint64
	}
}

// Progress returns what the cluster should know about the mirrors: why they are not in sync, and how far their
// catch-ups and verifications are.
func (w *Writer) Progress() (list []*logv1.CopyProgress) {
	for _, l := range w.links {
		progress := &logv1.CopyProgress{Ref: l.peer.Ref, Condition: w.condition(l)}
		if l.scrub != nil {
			progress.Percent = l.scrub.percent()
		} else if !l.peer.InSync {
			progress.Percent = w.percent(l)
		}

		if l.scrub != nil || progress.Condition != logv1.CopyCondition_COPY_CONDITION_UNSPECIFIED {
			list = append(list, progress)
		}
	}
	return list
}

// percent returns how much of the volume a mirror is known to have, rounded down.
func (w *Writer) percent(l *link) uint32 {
	size := w.config.Size
	missing := min(l.dirty.bytes()+l.unknown.bytes()+l.checking*w.config.Chunk+l.blocked.bytes(), size)
	return uint32((size - missing) * 100 / max(size, 1))
}

// condition returns why a mirror is not in sync, or is unreliable. The first case that applies takes precedence.
func (w *Writer) condition(l *link) logv1.CopyCondition {
	isStalled := !l.counted && w.waitedSince(l.advancedAt) > stallTime
	isOverdue := l.awaitsAnswer() && w.silence(l) > Timeout
	isSilent := !l.up || isOverdue
	waitsForWriter := l.up && !l.counted && !l.blocked.isEmpty()

	switch {
	case l.peer.Retiring || l.newer != nil:
		return logv1.CopyCondition_COPY_CONDITION_UNSPECIFIED
	case waitsForWriter:
		return logv1.CopyCondition_COPY_CONDITION_WRITER_UNREADABLE
	case isStalled && isSilent:
		return logv1.CopyCondition_COPY_CONDITION_UNREACHABLE
	case isStalled || l.strikes >= maxStrikes:
		return logv1.CopyCondition_COPY_CONDITION_TOO_SLOW
	case l.up && !l.peer.InSync:
		return logv1.CopyCondition_COPY_CONDITION_CATCHING_UP
	}
	return logv1.CopyCondition_COPY_CONDITION_UNSPECIFIED
}
