package cluster

import (
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Hosts run the health checks (package vmm). This file adds events for changes, and describes failures.

// recordHealthChange adds an event when a VM becomes unhealthy or recovers.
func (tx *tx) recordHealthChange(n *logv1.Node, vm *logv1.VM, o *logv1.Observation) {
	const healthy, unhealthy = logv1.HealthState_HEALTH_STATE_HEALTHY, logv1.HealthState_HEALTH_STATE_UNHEALTHY
	switch was := vm.GetStatus().GetHealth(); {
	case o.Health == unhealthy && was != unhealthy:
		tx.addEvent("VMUnhealthy", vm.Name, n.Name, o.HealthMessage)
	case o.Health == healthy && was == unhealthy:
		tx.addEvent("VMHealthy", vm.Name, n.Name, text.VMHealthy.With())
	}
}

// diskFull is the reason of a VM that is paused because its host's disk is full, as package
// vmm reports it.
const diskFull = "DiskFull"

// recordDiskFull adds an event when a full disk pauses a VM, and when the VM runs again.
func (tx *tx) recordDiskFull(n *logv1.Node, vm *logv1.VM, o *logv1.Observation) {
	switch was := vm.GetStatus().GetReason() == diskFull; {
	case o.Reason == diskFull && !was:
		tx.addEvent("VMPaused", vm.Name, n.Name, o.Message)
	case was && o.Phase == logv1.Phase_PHASE_RUNNING:
		tx.addEvent("VMResumed", vm.Name, n.Name, text.VMResumed.With())
	}
}

// recordFailure stores a newly reported failure in st, and adds events for it and for the start of a
// crash loop.
func (tx *tx) recordFailure(n *logv1.Node, vm *logv1.VM, o *logv1.Observation, st *logv1.VMStatus) {
	if f, old := o.LastFailure, vm.GetStatus().GetLastFailure(); f != nil && (f.Attempt != old.GetAttempt() || f.Reason != old.GetReason()) {
		f = clone(f)
		f.Time = tx.wallTime()
		st.LastFailure = f
		tx.addEvent("VMFailed", vm.Name, n.Name, text.VMFailed.With(f.Attempt, f.Reason, firstLine(f.Message)))
	}
	if vm.Run && o.Failures >= CrashLoops && vm.GetStatus().GetFailures() < CrashLoops {
		tx.addEvent("VMCrashLoop", vm.Name, n.Name, text.VMCrashLoop.With(o.Failures))
	}
}

func firstLine(text string) string {
	line, _, _ := strings.Cut(text, "\n")
	return line
}

// CrashLoops is the number of failures without a stable run in between that counts as a crash loop.
const CrashLoops = 3

// describeRestart returns the failure after which a VM was restarted, or "".
func describeRestart(vm *logv1.VM) string {
	f, st := vm.GetStatus().GetLastFailure(), vm.GetStatus()
	if f == nil || st.GetAttempt() <= f.Attempt || !vm.Run || vm.Paused {
		return ""
	}
	why := f.Reason + ": " + firstLine(f.Message)
	if f.Reason == "Unhealthy" {
		why = firstLine(f.Message)
	}
	return text.RestartedBecause.With(f.Time.AsTime().Format("2006-01-02 15:04:05 UTC"), f.Attempt, why)
}

// describeCrashLoop returns a message with advice if the VM is in a crash loop, or "".
func describeCrashLoop(vm *logv1.VM) string {
	st := vm.GetStatus()
	if st.GetFailures() < CrashLoops || !vm.Run {
		return ""
	}
	return text.InCrashLoop.With(st.GetFailures(), LastEnd(st), vm.Name)
}

// LastEnd returns how a VM ended last, as a clause that follows "it ended". A VM that has never run,
// because its build failed or a port was in use, has no exit code.
func LastEnd(st *logv1.VMStatus) string {
	reason := st.GetLastFailure().GetReason()
	if st.GetPhase() == logv1.Phase_PHASE_FAILED {
		reason = st.GetReason()
	}
	if st.GetExitCode() == 0 && reason != "" {
		return text.Sentence(text.BySignal.With(reason))
	}
	return text.Sentence(text.WithExitCode.With(st.GetExitCode()))
}
