package replica

import (
	"errors"
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file asserts the writer's part of the invariants in the package comment. The assertions use the cluster's list of
// in-sync copies, and not link.counted, on which the session decides.
//
// A violation ends the session, and the VM with it. To the guest that is a power cut, which loses no durable write.

// ErrInvariant means that a session has ended because of a bug, before it could endanger a durable write.
var ErrInvariant = errors.New("the block server has stopped because of a bug in Blixard")

// assertDurable asserts invariants 1 and 2 before the session relies on the writes up to a number. The result reports
// whether the session continues.
func (w *Writer) assertDurable(number uint64) bool {
	if w.synced < number {
		return w.violate("the writer's file has not synced the writes up to %d", number)
	}

	for _, peer := range w.desired.Peers {
		mayBecomeWriter := peer.InSync || (isAdd(w.proposal) && SameCopy(w.proposal.Ref, peer.Ref))
		if mayBecomeWriter && !w.hasSynced(peer.Ref, number) {
			return w.violate("the copy on node %d may be in sync, and has not synced the writes up to %d", peer.Ref.GetNodeId(), number)
		}
	}

	w.reliedOn = max(w.reliedOn, number)
	return true
}

// assertMayPropose asserts invariant 3 before a proposal. The result reports whether the session continues.
func (w *Writer) assertMayPropose(change *logv1.InSyncChange) bool {
	if isAdd(change) && !w.hasSynced(change.Ref, w.reliedOn) {
		return w.violate("the copy on node %d would be in sync, and has not synced the writes up to %d", change.Ref.GetNodeId(), w.reliedOn)
	}
	return true
}

func isAdd(change *logv1.InSyncChange) bool {
	return change.GetKind() == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD
}

// hasSynced reports whether a mirror has answered a flush that covers all writes up to a number.
func (w *Writer) hasSynced(mirror *logv1.CopyRef, number uint64) bool {
	l := w.linkTo(mirror)
	return l != nil && l.whole >= number
}

// violate ends the session with ErrInvariant, and returns false.
func (w *Writer) violate(format string, args ...any) bool {
	w.Fail(fmt.Errorf("%w: %s", ErrInvariant, fmt.Sprintf(format, args...)))
	return false
}
