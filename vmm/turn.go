package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A VM with start_after waits for its turn when it is built and about to start:
//
//	this host                           leader
//	lists the VM in each Sync      ──►  looks at the dependencies
//	waits, or orders Start         ◄──  answers with a Turn
//
// Only the first start of a run waits: on a new host, after a stop, and after the host has ended its guests. A restart
// does not, so that it needs no quorum and adds no time to an update.

const (
	// turnLimit is how long a VM waits for a dependency that could start.
	turnLimit = 300 * second
	// extendedTurnLimit also covers the time in which a dependency can't start yet, as during the restore of its disks.
	extendedTurnLimit = 24 * 3600 * second
)

// turn is the state of the wait for the dependencies.
type turn struct {
	passedIn uint64 // the index of the incarnation whose run needs no further wait, or 0
	isAsking bool   // the newest Plan has postponed a start

	begunIn             uint64 // the index of the incarnation that waits
	begunAt, extendedAt int64
	awaited             *blixardv1.Dependency // as in the newest answer
}

// waitsForTurn reports whether a start that is due must wait for the dependencies, and sets the status if so.
func (u *Unit) waitsForTurn(now int64) bool {
	t := &u.turn
	if len(u.Want.Spec.GetStartAfter()) == 0 || t.passedIn == u.Want.Incarnation.GetIndex() {
		return false
	}

	// A VM that has left may return before the host forgets it.
	if index := u.Want.Incarnation.GetIndex(); t.begunIn != index {
		t.begunIn = index
		t.begunAt = now
		t.extendedAt = now
	}
	if !u.waitsUntil(now, min(t.extendedAt+turnLimit, t.begunAt+extendedTurnLimit)) {
		return false
	}

	t.isAsking = true
	u.setStatus(logv1.Phase_PHASE_PENDING, vocab.Waiting, describeWait(t.awaited))
	return true
}

func describeWait(awaited *blixardv1.Dependency) string {
	switch {
	case awaited == nil:
		return "waiting for its dependencies"
	case awaited.Condition == blixardv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY:
		return "waiting for " + awaited.Name + " to be healthy"
	case awaited.Condition == blixardv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED:
		return "waiting for " + awaited.Name + " to complete"
	}
	return "waiting for " + awaited.Name + " to start"
}

// AwaitsTurn reports whether the VM's start waits for TakeTurn.
func (u *Unit) AwaitsTurn() bool { return u.turn.isAsking }

// TakeTurn records the leader's answer to a Sync that was sent at askedAt. The caller must then call Plan.
func (u *Unit) TakeTurn(now, askedAt int64, answer *logv1.Turn) {
	// An answer to an earlier question is about an earlier start.
	if !u.AwaitsTurn() || askedAt < u.turn.begunAt {
		return
	}

	if answer.Awaited == nil {
		u.turn = turn{passedIn: u.Want.GetIncarnation().GetIndex()}
		return
	}
	u.turn.awaited = answer.Awaited
	if answer.Extended {
		u.turn.extendedAt = now
	}
}

// restartClock lets the wait begin again. While a host may start no VM, the dependencies probably can't start either.
func (t *turn) restartClock() { *t = turn{passedIn: t.passedIn} }

// endsOtherGuests reports whether the cause of an exit has probably also ended the VM's dependencies.
func (e *Exit) endsOtherGuests() bool {
	return e.Reason == vocab.Lapsed || e.Reason == vocab.HostRestarted || e.Reason == vocab.HostShutdown
}
