package cluster

import (
	"github.com/blixard/blixard/core/record"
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
	wasFull := vm.GetStatus().GetReason() == diskFull
	switch {
	case o.Reason == diskFull && !wasFull:
		tx.addEvent("VMPaused", vm.Name, n.Name, o.Message)
	case wasFull && o.Phase == logv1.Phase_PHASE_RUNNING:
		tx.addEvent("VMResumed", vm.Name, n.Name, text.VMResumed.With())
	}
}

// recordFailure stores a newly reported failure in st, and adds events for it and for the start of a
// crash loop.
func (tx *tx) recordFailure(n *logv1.Node, vm *logv1.VM, o *logv1.Observation, st *logv1.VMStatus) {
	f := o.LastFailure
	old := vm.GetStatus().GetLastFailure()
	isNew := f != nil && (f.Attempt != old.GetAttempt() || f.Reason != old.GetReason())
	if isNew {
		f = clone(f)
		f.Time = tx.wallTime()
		st.LastFailure = f
		tx.addEvent("VMFailed", vm.Name, n.Name, text.VMFailed.With(f.Attempt, f.Reason, record.FirstLine(f.Message)))
	}

	if vm.Run && o.Failures >= record.CrashLoops && vm.GetStatus().GetFailures() < record.CrashLoops {
		tx.addEvent("VMCrashLoop", vm.Name, n.Name, text.VMCrashLoop.With(o.Failures))
	}
}
