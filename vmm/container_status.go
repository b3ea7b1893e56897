package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// status returns the container's part of the Observation.
func (k *container) status() *logv1.ContainerStatus {
	state := k.state()
	phase, reason, message := k.describe(state)
	status := &logv1.ContainerStatus{
		Name:          k.name,
		Attempt:       k.seen.Attempt,
		RunGeneration: k.seen.RunGeneration,

		Phase:       phase,
		Reason:      string(reason),
		Message:     message,
		ExitCode:    k.exitCode(),
		Failures:    k.failures,
		LastFailure: k.lastFailure,

		Health:        k.health.state,
		HealthMessage: k.health.message,
		Replica:       k.replicaState(),
	}

	// Without a health state, a running container would count as healthy before its first probe.
	if state == containerRunning && k.check != nil {
		status.Health = max(status.Health, logv1.HealthState_HEALTH_STATE_UNKNOWN)
	}
	// The wait may never end, as for a job that has failed. A drain must then ask the user.
	if state == containerWaiting && k.dependencyWait.isOverdue && k.isReplica() {
		status.Replica = logv1.ReplicaState_REPLICA_STATE_DOWN
	}
	if state == containerFinished {
		status.Finished = true
		status.RunGeneration = k.wantedRun()
		status.ExitCode = k.finalExit().Code
	}
	return status
}

// exitCode returns the code of the newest attempt if that has ended, and otherwise that of the last failure.
func (k *container) exitCode() int32 {
	if k.seen.Exit != nil && k.ownExit == nil {
		return k.seen.Exit.Code
	}
	return k.lastFailure.GetExitCode()
}

func (k *container) describe(state containerState) (_ logv1.Phase, _ vocab.VMReason, message string) {
	switch state {
	case containerWaiting:
		return logv1.Phase_PHASE_PENDING, vocab.Waiting, sanitizeMessage(describeWait(k.awaited()))
	case containerDue, containerStarting:
		return logv1.Phase_PHASE_STARTING, vocab.Starting, "the guest has not reported yet that the program runs"
	case containerRunning:
		return logv1.Phase_PHASE_RUNNING, vocab.Running, ""
	case containerStopping:
		return k.describeStop()
	case containerStopped:
		return logv1.Phase_PHASE_STOPPED, vocab.Stopped, "the container was stopped by its user"
	case containerBackingOff:
		return logv1.Phase_PHASE_FAILED, k.ownExit.Reason, k.unit.describeExit(k.ownExit)
	case containerFinished:
		exit := k.finalExit()
		return exit.finalPhase(), exit.Reason, k.unit.describeExit(exit)
	}
	return logv1.Phase_PHASE_UNSPECIFIED, "", ""
}

func (k *container) describeStop() (_ logv1.Phase, _ vocab.VMReason, message string) {
	switch {
	case k.health.mustRestart:
		return logv1.Phase_PHASE_STOPPING, vocab.Unhealthy, "asked to stop"
	case k.isWithdrawing():
		return logv1.Phase_PHASE_STOPPING, vocab.Stopping, withdrawingMessage
	}
	return logv1.Phase_PHASE_STOPPING, vocab.Stopping, "asked to stop"
}
