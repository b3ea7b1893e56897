package cluster

import (
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// Hosts run the health checks (package vmm). This file adds events for changes, and describes failures.

// recordHealthChange adds an event when a VM becomes unhealthy or recovers.
func (tx *tx) recordHealthChange(n *logv1.Node, vm *logv1.VM, o *logv1.Observation) {
	const healthy, unhealthy = logv1.HealthState_HEALTH_STATE_HEALTHY, logv1.HealthState_HEALTH_STATE_UNHEALTHY
	switch was := vm.GetStatus().GetHealth(); {
	case o.Health == unhealthy && was != unhealthy:
		tx.addEvent(vocab.EventVMUnhealthy, vm.Name, n.Name, o.HealthMessage)
	case o.Health == healthy && was == unhealthy:
		tx.addEvent(vocab.EventVMHealthy, vm.Name, n.Name, text.VMHealthy.With())
	}
}

// recordDiskFull adds an event when a full disk pauses a VM, and when the VM runs again.
func (tx *tx) recordDiskFull(n *logv1.Node, vm *logv1.VM, o *logv1.Observation) {
	wasFull := vocab.ReasonOf(vm.GetStatus()) == vocab.DiskFull
	switch {
	case vocab.ReasonOf(o) == vocab.DiskFull && !wasFull:
		tx.addEvent(vocab.EventVMPaused, vm.Name, n.Name, o.Message)
	case wasFull && o.Phase == logv1.Phase_PHASE_RUNNING:
		tx.addEvent(vocab.EventVMResumed, vm.Name, n.Name, text.VMResumed.With())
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
		tx.addEvent(vocab.EventVMFailed, vm.Name, n.Name, text.VMFailed.With(f.Attempt, f.Reason, record.FirstLine(f.Message)))
	}

	if vm.Run && o.Failures >= record.CrashLoops && vm.GetStatus().GetFailures() < record.CrashLoops {
		tx.addEvent(vocab.EventVMCrashLoop, vm.Name, n.Name, text.VMCrashLoop.With(o.Failures))
	}
}
