package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A VM with start_after waits for its dependencies when it is built and about to start:
//
//	this host                           leader
//	lists the VM in each heartbeat ──►  looks at the dependencies
//	waits, or issues Start         ◄──  answers with a DependencyStatus
//
// Only the first start of a run waits: on a new host, after a stop, and after the host has ended its guests. A restart
// does not, so that it needs no quorum and adds no time to an update.

const (
	// dependencyTimeout is how long a VM waits for a dependency that could start.
	dependencyTimeout = 300 * second
	// extendedDependencyTimeout also covers the time in which a dependency can't start yet, as during the restore of its disks.
	extendedDependencyTimeout = 24 * 3600 * second
)

// dependencyWait is the state of the wait for the dependencies.
type dependencyWait struct {
	passedIn uint64 // the index of the incarnation whose run needs no further wait, or 0
	isAsking bool   // the newest Plan has postponed a start

	begunIn             uint64 // the index of the incarnation that waits
	begunAt, extendedAt int64
	awaited             *blixardv1.Dependency // as in the newest answer
}

// waitsForDependencies reports whether a start that is due must wait for the dependencies, and sets the status if so.
func (u *Unit) waitsForDependencies(now int64) bool {
	t := &u.dependencyWait
	if len(u.Want.Spec.GetStartAfter()) == 0 || t.passedIn == u.Want.Incarnation.GetIndex() {
		return false
	}

	// A VM that has left may return before the host forgets it.
	if index := u.Want.Incarnation.GetIndex(); t.begunIn != index {
		t.begunIn = index
		t.begunAt = now
		t.extendedAt = now
	}
	if !u.waitsUntil(now, min(t.extendedAt+dependencyTimeout, t.begunAt+extendedDependencyTimeout)) {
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

// AwaitsDependencyStatus reports whether the VM's start waits for SetDependencyStatus.
func (u *Unit) AwaitsDependencyStatus() bool { return u.dependencyWait.isAsking }

// SetDependencyStatus records the leader's answer to a heartbeat that was sent at askedAt. The caller must then call Plan.
func (u *Unit) SetDependencyStatus(now, askedAt int64, answer *logv1.DependencyStatus) {
	// An answer to an earlier question is about an earlier start.
	if !u.AwaitsDependencyStatus() || askedAt < u.dependencyWait.begunAt {
		return
	}

	if answer.Awaited == nil {
		u.dependencyWait = dependencyWait{passedIn: u.Want.GetIncarnation().GetIndex()}
		return
	}
	u.dependencyWait.awaited = answer.Awaited
	if answer.Extended {
		u.dependencyWait.extendedAt = now
	}
}

// restartClock lets the wait begin again. While a host may start no VM, the dependencies probably can't start either.
func (t *dependencyWait) restartClock() { *t = dependencyWait{passedIn: t.passedIn} }

// endsOtherGuests reports whether the cause of an exit has probably also ended the VM's dependencies.
func (e *Exit) endsOtherGuests() bool {
	return e.Reason == vocab.Lapsed || e.Reason == vocab.HostRestarted || e.Reason == vocab.HostShutdown
}
