package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// stopState tracks the stop of the live instance.
type stopState struct {
	stopDeadline      int64  // end of the grace period; 0 unless stopping
	stopGrace         int64  // length of that period, which a later spec does not change
	stopRevision      uint64 // revision of the PowerRequest that has set stopDeadline, or 0
	killedAt          int64  // when Kill was last issued
	shutdownRequested bool   // Stop was issued for a shutdown of the host
}

// planStop withdraws a replica, presses the power button, and kills the instance after the grace period.
func (u *Unit) planStop(now int64, c Context) *Action {
	phase, reason := u.stopStatus()
	if action, waits := u.planWithdrawals(now, c); waits {
		u.setStatus(phase, reason, withdrawingMessage)
		if action != nil {
			return action
		}
		return u.planRebind(now, c)
	}

	// A later request with its own grace period begins the stop again, unless the instance was already killed.
	request := u.stopRequest()
	isNewRequest := request != nil && request.Revision != u.stopRevision
	beginsAgain := isNewRequest && u.killedAt == 0
	if u.stopDeadline == 0 || beginsAgain {
		u.stopGrace = u.gracePeriod()
		u.stopDeadline = now + u.stopGrace
		u.stopRevision = request.GetRevision()
		u.setStatus(phase, reason, "asked to power off")

		action := u.newAction(c, Stop)
		action.StopRequest = request
		return action
	}

	// A frozen guest can't use its grace period. A shutdown waits for just that period, in which the quorum may return.
	if u.isSuspended() && u.killedAt == 0 && c.ShutdownAt == 0 {
		return nil
	}

	if u.waitsUntil(now, u.stopDeadline) {
		if u.Want == nil || u.killedAt != 0 {
			return nil
		}

		// A host that shuts down takes a longer lease, so that its guests can finish without a quorum.
		return u.planRebind(now, c)
	}
	u.setStatus(phase, reason, "the VM did not power off within its grace time, and was killed")
	isFirstCause := u.killedAt == 0
	action := u.planKill(now, c)
	if isFirstCause {
		action.GraceMs = uint32(u.stopGrace / milli)
	}
	return action
}

// stopStatus returns the status of an instance that is being stopped.
func (u *Unit) stopStatus() (logv1.Phase, vocab.VMReason) {
	switch {
	case u.shouldRemove():
		return logv1.Phase_PHASE_DELETING, vocab.Deleting
	case u.shutdownRequested:
		return logv1.Phase_PHASE_STOPPING, vocab.HostShutdown
	case u.whole.health.mustRestart && u.Want.GetRun():
		return logv1.Phase_PHASE_STOPPING, vocab.Unhealthy
	}
	return logv1.Phase_PHASE_STOPPING, vocab.Stopping
}

// gracePeriod returns how long the guest may take to power off, in nanoseconds. The result is positive.
func (u *Unit) gracePeriod() int64 {
	if request := u.stopRequest(); request != nil {
		grace := int64(request.GetStopGraceMs()) * milli
		if bootspec.HasPrograms(u.Want.Spec.GetBoot()) {
			grace += FlushTime
		}
		return max(grace, 1)
	}

	graceMs := u.Want.GetSpec().StopGraceMs()
	if graceMs == 0 { // for example in ShutDown, which has no assignment
		graceMs = u.Seen.StopGraceMs
	}
	return max(int64(graceMs)*milli, 1)
}

// planKill issues Kill, and repeats it after killRetry.
func (u *Unit) planKill(now int64, c Context) *Action {
	if u.killedAt != 0 && u.waitsUntil(now, u.killedAt+killRetry) {
		return nil
	}

	u.killedAt = now
	if u.stopDeadline == 0 {
		u.stopDeadline = now // the stop state shows recordExit that the exit was requested
	}
	return u.newAction(c, Kill)
}
