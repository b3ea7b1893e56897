package cluster

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/placement"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// VMs without a host, drains, evacuations and floating addresses wait for conditions that many operations
// change. An operation need not wake them. Once a second the leader tries them in a copy of the state
// (NeedsReplan), and proposes a pass if that changes a record. Work that can't proceed costs no entry.
//
// An entry begins a pass itself (retryPending) for only two reasons: a VM has lost its host, or a new
// VM could otherwise take the room of a waiting one with a higher priority.

// NeedsReplan reports whether a new pass over the waiting work would change a record. The state stays as it is.
//
// One call does the work of one entry: it tries Limits.PerEntry waiting VMs, and all other work. The VMs
// are those after a cursor, which is nil at first and then the result of the previous call.
func (s *State) NeedsReplan(cursor []byte) (isNeeded bool, next []byte) {
	if s.meta.PlaceMore { // a new pass would set back the one that is under way
		return false, cursor
	}

	hasAddressChanges := false
	s.runTask(task{kind: AddressesTask}, func() { hasAddressChanges = len(s.floatingView().Place(nil)) > 0 })
	if hasAddressChanges || len(s.dueRetries()) > 0 {
		return true, cursor
	}
	if !s.hasWaitingWork() {
		return false, nil
	}

	trial := s.newTrial()
	trial.meta.PlaceMore = true
	trial.meta.PlaceAfter = cursor
	trial.placePending()
	next = trial.meta.PlaceAfter

	if !s.meta.DrainMore { // otherwise the next PlaceOp advances the drains anyway
		trial.meta.PlaceMore = false // drains wait while a pass over the VMs is under way
		trial.retryDrains()
		trial.advanceDrains()
	}
	return len(trial.Changes()) > 0, next
}

// newTrial returns the tx of a PlaceOp in a copy of the state.
func (s *State) newTrial() *tx {
	return s.forkedTx(s.meta.Applied+1, &logv1.Command{Op: &logv1.Command_Place{Place: &logv1.PlaceOp{}}})
}

// forkedTx returns the tx of the entry at an index in a copy of the state.
func (s *State) forkedTx(index uint64, cmd *logv1.Command) *tx {
	fork := s.ReadOnlyCopy()
	fork.trackChanges = true
	fork.meta = logv1.Shallow(s.meta)
	fork.meta.Applied = index
	return &tx{State: fork, index: index, term: fork.meta.AppliedTerm, cmd: cmd}
}

// hasWaitingWork reports whether a VM needs a host, or a host is being emptied.
func (s *State) hasWaitingWork() bool {
	return s.idx.PendingVMs.Len() > 0 || s.idx.DrainedNodes.Len() > 0
}

// replan begins a new pass over all that NeedsReplan tries.
func (tx *tx) replan() {
	tx.retryTasks()
	tx.retryPending()
	tx.holdersChanged = true
}

// retryPending begins a new pass over all waiting VMs and drains.
func (tx *tx) retryPending() {
	tx.meta.PlaceMore = true
	tx.meta.PlaceAfter = nil
	tx.retryDrains()
}

// offerRoom begins a pass if a changed record lets a host offer more than before, so that waiting
// VMs get the room before a new one does.
func (tx *tx) offerRoom(old, now proto.Message) {
	if !tx.hasWaitingWork() {
		return
	}

	offersMore := false
	switch old := old.(type) {
	case *logv1.Node:
		offersMore = placement.MayOfferMore(old, now.(*logv1.Node))
	case *logv1.VM: // a VM that waits for the port has the status vocab.NoHostCan, at which 'vm start' gives up
		offersMore = releasesPort(old.Placement, now.(*logv1.VM).Placement)
	}
	if offersMore {
		tx.retryPending()
	}
}

// releasesPort reports whether the placement now lacks a port of old. Either may be nil.
func releasesPort(old, now *logv1.Placement) bool {
	return slices.ContainsFunc(old.GetPorts(), func(port *logv1.HostPort) bool {
		return !slices.ContainsFunc(now.GetPorts(), func(p *logv1.HostPort) bool { return logv1.Equal(p, port) })
	})
}
