package vmrecord

import (
	"errors"
	"fmt"

	"github.com/blixard/blixard/vmm/shim"
)

// The head of core/cluster/migrate.go describes a move. These are the steps that its hosts record:
//
//	live source       Offer ──► the hypervisor's last step ──► HandOver, or WithdrawOffer
//	live target       NextAttempt, as Incoming ──► the guest is loaded ──► TakeOver ──► the guest is resumed
//	offline source    CheckUnused ──► HandOverDisks
//	offline target    the disks are copied ──► NoteArrival ──► TakeOver
//
// Only HandedOver is reported, and the target runs only after that report. So an offer whose instance ends is void.

var (
	// ErrNotOwner rejects an action on a guest that is migrating, or was handed over.
	ErrNotOwner = errors.New("this host may not run its guest, which belongs to another host")
	// ErrNotOffered rejects the hand-over of a guest without an open offer.
	ErrNotOffered = errors.New("the guest is not offered to another host")

	errMayHaveLeft = errors.New("this host may not resume the guest, which may have moved to another host")
)

// BelongsElsewhere reports whether the guest may not run on this host, because it was not taken over yet or was handed over.
func (r *Record) BelongsElsewhere() bool { return r.Incoming || r.HandedOver != 0 }

// MayHaveLeft reports whether another host may run the guest, so that nothing must resume it here.
func (r *Record) MayHaveLeft() bool { return r.isRebuilt || r.Offered != 0 || r.HandedOver != 0 }

// CheckResume returns an error unless a paused guest may continue on this host.
func (r *Record) CheckResume() error {
	if r.BelongsElsewhere() {
		return ErrNotOwner
	}
	if r.MayHaveLeft() {
		return errMayHaveLeft
	}
	return nil
}

// Offer records that the guest may leave. The hypervisor may take its last step only after a success.
func (r *Record) Offer(migration uint64, pausedMs uint32, store Store) error {
	next := *r
	next.Offered = migration
	next.PausedMs = pausedMs
	return r.commit(next, store)
}

// An Outcome is what has become of an offer.
type Outcome int

// The outcomes of an offer.
const (
	Undecided Outcome = iota // the record has no open offer, or its transfer is still in progress
	Left                     // HandOver is due
	Stayed                   // WithdrawOffer is due
)

// ResolveOffer returns what a state of the hypervisor means for the offer. hasMigrated is set if the hypervisor reports a
// complete transfer, and isSending while this daemon has one in progress.
func (r *Record) ResolveOffer(hasMigrated, isSending bool) Outcome {
	switch {
	case r.Offered == 0 || r.HandedOver != 0:
		return Undecided
	case hasMigrated:
		return Left
	case isSending:
		return Undecided
	default: // an earlier daemon has begun a last step that did not complete
		return Stayed
	}
}

// WithdrawOffer records that the guest has not left, and reports whether it was offered.
func (r *Record) WithdrawOffer() bool {
	if r.Offered == 0 {
		return false
	}
	r.Offered = 0
	r.PausedMs = 0
	return true
}

// HandOver records that the guest of an offer has left. After a failed write the offer stays, so the guest runs on
// neither host until the call is repeated.
func (r *Record) HandOver(migration uint64, store Store) error {
	if r.Offered != migration || r.HandedOver != 0 {
		return ErrNotOffered
	}

	next := *r
	next.HandedOver = migration
	return r.commit(next, store)
}

// CheckStays returns nil if the guest of an instance whose transfer was cancelled certainly stays here. The receiver is
// nil if the VM has no files.
func (r *Record) CheckStays(instance shim.Instance, isAlive bool) error {
	switch {
	case r == nil || r.Instance != instance:
		return nil
	case r.HandedOver != 0:
		return fmt.Errorf("the VM was handed over by migration %d", r.HandedOver)
	case r.Offered != 0 && isAlive:
		return errors.New("the hypervisor has not reported yet whether the guest has left")
	}
	return nil
}

// HandOverDisks lets the target of an offline move copy the VM's disks, until the next attempt. CheckUnused comes first.
func (r *Record) HandOverDisks(migration uint64, store Store) error {
	next := *r
	next.HandedOver = migration
	return r.commit(next, store)
}

// NoteArrival records that all disks of an offline move are complete.
func (r *Record) NoteArrival(store Store) error {
	next := *r
	next.Incoming = true
	return r.commit(next, store)
}

// TakeOver records that the guest, or its disks, belong to this host. The guest may be resumed only after a success.
func (r *Record) TakeOver(store Store) error {
	next := *r
	next.Incoming = false
	return r.commit(next, store)
}
