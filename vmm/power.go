package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// FlushTime is how long a guest may write its files after the grace period of a PowerOrder, in nanoseconds.
const FlushTime = 10 * second

// stopOrder returns the request that has given the live instance its own grace period, or nil.
func (u *Unit) stopOrder() *logv1.PowerOrder {
	o := u.Want.GetPowerOrder()
	if o == nil || o.StopGraceMs == nil {
		return nil
	}
	if u.incarnation > o.Revision || u.runGeneration > o.RunGeneration {
		return nil
	}
	return o
}

// awaitsClient reports whether a client waits for the run of an assignment.
func awaitsClient(w *logv1.Assignment) bool {
	o := w.PowerOrder
	return o.GetAwaitClient() && w.Incarnation.GetIndex() <= o.Revision && w.RunGeneration == o.RunGeneration+1
}

// countStart counts the start of an assignment, and reports whether it is the first one of its run.
func (u *Unit) countStart(w *logv1.Assignment) (isFirst bool) {
	isFirst = w.RunGeneration > u.runGeneration || w.Incarnation.GetIndex() != u.incarnation
	if isFirst {
		u.restarts = 0
	} else if u.lastExit != nil && !u.exitOrdered && !u.lastExit.isBlameless() {
		u.restarts++
	}
	return isFirst
}

func (u *Unit) hasRestartsLeft() bool {
	limit := u.Want.GetSpec().GetMaxRestarts()
	return limit == 0 || u.restarts < limit
}
