package replica

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// Unconnected returns the mirrors that the caller should connect to.
func (w *Writer) Unconnected() (peers []*logv1.CopyPeer) {
	for _, l := range w.links {
		if w.needsStream(l) {
			peers = append(peers, l.peer)
		}
	}
	return peers
}

func (w *Writer) needsStream(l *link) bool {
	isActive := w.phase >= reconciling && w.phase <= closing
	if !isActive || l.up {
		return false
	}
	return !l.peer.Retiring && l.newer == nil
}

// Connected begins a stream to a mirror, with the result of Receiver.Accept. The label is untrusted, but has passed
// DecodeLabel. If the result is false, the caller closes the connection.
func (w *Writer) Connected(ref *logv1.CopyRef, mirrorLabel *logv1.CopyLabel) bool {
	l := w.linkTo(ref)
	if l == nil || !w.needsStream(l) {
		return false
	}
	defer w.step()

	if !w.isAsLeft(l, mirrorLabel) {
		if isAdopted := w.adopt(l, mirrorLabel); !isAdopted {
			return false
		}
	}

	l.up = true
	l.wasWhole = !l.counted && !mirrorLabel.Partial
	if l.counted {
		w.send(l, Message{Kind: Adopt}, sent{})
	} else {
		w.send(l, Message{Kind: AdoptPartial}, sent{})
	}
	return true
}

// isAsLeft reports whether a mirror is as the last stream of this session has left it, so that the bitmaps are right.
func (w *Writer) isAsLeft(l *link, mirrorLabel *logv1.CopyLabel) bool {
	return l.adopted && w.isOfSession(mirrorLabel) && mirrorLabel.Mark >= l.mark
}

func (w *Writer) isOfSession(mirrorLabel *logv1.CopyLabel) bool {
	return CompareEpochs(mirrorLabel.Session, w.desired.Epoch) == 0
}

// adopt finds the chunks in which a mirror may differ, from its label. The result is false if the mirror must not be
// changed now: it is newer than the writer, or it must be dropped first.
func (w *Writer) adopt(l *link, mirrorLabel *logv1.CopyLabel) bool {
	l.adopted = false
	l.checkpoint = nil

	if l.counted && w.hasOpened {
		mark.Reach("copies: a mirror returns without writes on which flushes have relied")
		l.drop()
		return false
	}
	if w.isNewer(l, mirrorLabel) {
		l.newer = mirrorLabel.Confirmed
		return false
	}

	areLogsComplete := w.areLogsComplete(l, mirrorLabel)
	l.unknown.clear()
	if areLogsComplete {
		l.unknown.addLogged(w.label.Log)
		l.unknown.addLogged(mirrorLabel.Log)
	} else {
		l.unknown.add(0, w.config.Size)
	}

	// After a crash, an in-sync mirror differs only by writes that no guest was told are durable. Either version of
	// those is right, so the mirror stays usable while it is reconciled, and the guest waits up to reconcileTimeout.
	hasConfirmedWrites := !mirrorLabel.Partial && !isBefore(mirrorLabel.Checkpoint, w.label.Confirmed)
	mayStayInSync := hasConfirmedWrites && areLogsComplete
	if l.counted && !mayStayInSync {
		mark.ReachIf(!hasConfirmedWrites, "copies: a new session finds an in-sync mirror without confirmed writes")
		l.drop()
		return false
	}

	mark.ReachIf(l.counted && !l.unknown.isEmpty(), "copies: a new session reconciles the writes of an interrupted one")
	l.adopted = true
	l.mark = 0
	if w.isOfSession(mirrorLabel) {
		l.mark = mirrorLabel.Mark
	}

	// A mirror that has never been complete has nothing that is worth saving.
	l.isInDoubt = !areLogsComplete && mirrorLabel.Checkpoint != nil
	mark.ReachIf(l.isInDoubt, "copies: the logs don't show where a mirror with data may differ")
	l.resetProgress(w.now)
	return true
}

// isInHistory reports whether a checkpoint in a mirror's label is one that the writer's file has had, or includes.
//
// The writer's own checkpoint can't tell that. It grows with each session, also on a file that has gone back in time.
// So the measure is the last checkpoint that the writer had while the mirror could get them.
func (w *Writer) isInHistory(l *link, checkpoint *logv1.Checkpoint) bool {
	switch {
	case CompareEpochs(checkpoint.GetEpoch(), w.desired.Epoch) == 0:
		return !isBefore(w.label.Checkpoint, checkpoint)
	case !l.peer.InSync && l.peer.LeftAt != nil:
		return !isBefore(l.peer.LeftAt, checkpoint)
	}
	return !isBefore(w.base, checkpoint)
}

// isNewer reports whether a mirror has confirmed writes that the writer lacks. Then the writer's file, or that of an
// earlier writer, has gone back in time.
func (w *Writer) isNewer(l *link, mirrorLabel *logv1.CopyLabel) bool {
	// A user has given up such writes, or this session has examined the mirror before.
	if l.peer.Superseded || w.isOfSession(mirrorLabel) {
		return false
	}
	// No honest mirror has this, and the cluster would not accept it.
	if CompareEpochs(mirrorLabel.Confirmed.GetEpoch(), w.desired.Epoch) >= 0 {
		return false
	}
	return !w.isInHistory(l, mirrorLabel.Confirmed)
}

// areLogsComplete reports whether the activity logs of the writer and of a mirror have all writes that only one of them has.
func (w *Writer) areLogsComplete(l *link, mirrorLabel *logv1.CopyLabel) bool {
	if l.peer.Superseded {
		return false
	}

	ownStart := w.label.Log.GetSince()
	mirrorStart := mirrorLabel.Log.GetSince()
	if ownStart == nil || mirrorStart == nil {
		return false
	}

	// Each copy must have the checkpoint at which the log of the other begins.
	return !isBefore(mirrorLabel.Checkpoint, ownStart) && w.isInHistory(l, mirrorStart)
}
