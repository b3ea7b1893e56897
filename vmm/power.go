package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// FlushTime is how long a guest may write its files after the grace period of a PowerRequest, in nanoseconds.
const FlushTime = 10 * second

// stopRequest returns the request that has given the live instance its own grace period, or nil.
func (u *Unit) stopRequest() *logv1.PowerRequest {
	request := u.Want.GetPowerRequest()
	if request == nil || request.StopGraceMs == nil {
		return nil
	}

	// A request does not apply to an incarnation or a run that began after it.
	if u.incarnation > request.Revision || u.runGeneration > request.RunGeneration {
		return nil
	}
	return request
}

// awaitsClient reports whether a client waits for the run of an assignment.
func awaitsClient(assignment *logv1.Assignment) bool {
	request := assignment.PowerRequest
	if !request.GetAwaitClient() {
		return false
	}

	isLaterIncarnation := assignment.Incarnation.GetIndex() > request.Revision
	isRequestedRun := assignment.RunGeneration == request.RunGeneration+1
	return isRequestedRun && !isLaterIncarnation
}

// countStart counts the start of an assignment, and reports whether it is the first one of its run.
func (u *Unit) countStart(assignment *logv1.Assignment) (isFirst bool) {
	if assignment.RunGeneration > u.runGeneration || assignment.Incarnation.GetIndex() != u.incarnation {
		u.restarts = 0
		return true
	}

	followsFailure := u.lastExit != nil && !u.exitRequested && !u.lastExit.isBlameless()
	if followsFailure && u.lastExit.Reason != vocab.Displaced && !u.disks.awaitsMount {
		u.restarts++
	}
	return false
}

// restartsAfter reports whether the restart policy of a spec follows an exit with another attempt, in a run that has had
// a number of restarts.
func restartsAfter(exit *Exit, spec *blixardv1.VMSpec, restarts uint32) bool {
	policy := spec.GetRestartPolicy()
	if policy == blixardv1.RestartPolicy_RESTART_POLICY_NEVER {
		return false
	}
	if policy == blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE && exit.isSuccess() {
		return false
	}

	limit := spec.GetMaxRestarts()
	return limit == 0 || restarts < limit
}
