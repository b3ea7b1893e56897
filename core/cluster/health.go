package cluster

import (
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// Hosts run the health checks (package vmm). This file adds events for changes, and describes failures.

// recordHealthChange adds an event when an attempt of a VM becomes unhealthy, or when the VM recovers.
func (tx *tx) recordHealthChange(n *logv1.Node, vm *logv1.VM, o *logv1.Observation) {
	wasUnhealthy := vm.GetStatus().GetHealth() == logv1.HealthState_HEALTH_STATE_UNHEALTHY
	switch {
	case o.Health == logv1.HealthState_HEALTH_STATE_UNHEALTHY && !isShownUnhealthy(vm, o.Attempt):
		tx.addEvent(vocab.EventVMUnhealthy, vm.Name, n.Name, o.HealthMessage)
	case o.Health == logv1.HealthState_HEALTH_STATE_HEALTHY && wasUnhealthy:
		tx.addEvent(vocab.EventVMHealthy, vm.Name, n.Name, text.VMHealthy.With())
	}
}

// isShownUnhealthy reports whether the stored status of a VM has an attempt as unhealthy.
func isShownUnhealthy(vm *logv1.VM, attempt uint32) bool {
	st := vm.GetStatus()
	return st.GetHealth() == logv1.HealthState_HEALTH_STATE_UNHEALTHY && st.GetAttempt() == attempt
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
		tx.addEndEvents(n, vm, f)
	}

	if vm.Run && o.Failures >= record.CrashLoops && vm.GetStatus().GetFailures() < record.CrashLoops {
		tx.addEvent(vocab.EventVMCrashLoop, vm.Name, n.Name, text.VMCrashLoop.With(o.Failures))
	}
}

// addEndEvents adds the events for an attempt that has ended without an order.
func (tx *tx) addEndEvents(n *logv1.Node, vm *logv1.VM, f *logv1.Failure) {
	if record.IsCleanExit(vocab.ReasonOf(f), f.ExitCode) {
		tx.addEvent(vocab.EventVMExited, vm.Name, n.Name, text.VMExited.With(f.Attempt))
		return
	}

	// A host sends only its newest observation, and it may end an unhealthy VM between two Syncs.
	message := record.FirstLine(f.Message)
	if vocab.ReasonOf(f) == vocab.Unhealthy && !isShownUnhealthy(vm, f.Attempt) {
		tx.addEvent(vocab.EventVMUnhealthy, vm.Name, n.Name, message)
	}
	tx.addEvent(vocab.EventVMFailed, vm.Name, n.Name, text.VMFailed.With(f.Attempt, f.Reason, message))
}
