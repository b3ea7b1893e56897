package cluster

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Hosts run the health checks (package vmm). This file adds events for changes, and describes failures.

// recordHealthChange adds an event when an attempt of a VM becomes unhealthy, or when the VM recovers.
func (tx *tx) recordHealthChange(n *logv1.Node, vm *logv1.VM, o *logv1.Observation) {
	wasUnhealthy := vm.GetStatus().GetHealth() == logv1.HealthState_HEALTH_STATE_UNHEALTHY
	isUnhealthy := o.Health == logv1.HealthState_HEALTH_STATE_UNHEALTHY
	isHealthy := o.Health == logv1.HealthState_HEALTH_STATE_HEALTHY

	switch {
	case isUnhealthy && !isShownUnhealthy(vm, o.Attempt):
		tx.addContainerEvent(vocab.EventVMUnhealthy, vm, n, o.HealthMessage)
	case isHealthy && wasUnhealthy:
		tx.addContainerEvent(vocab.EventVMHealthy, vm, n, text.VMHealthy.With())
	}
}

// recordFailedUnits adds an event when another unit of a guest fails, and when the last one recovers.
func (tx *tx) recordFailedUnits(n *logv1.Node, vm *logv1.VM, o *logv1.Observation) {
	known := vm.GetStatus().GetBoot().GetFailedUnits()
	failed := o.Boot.GetFailedUnits()
	works := o.Boot.GetState() == logv1.BootState_BOOT_STATE_BOOTED && o.Health != logv1.HealthState_HEALTH_STATE_UNHEALTHY

	switch {
	case slices.ContainsFunc(failed, func(unit string) bool { return !slices.Contains(known, unit) }):
		tx.addEvent(vocab.EventVMUnhealthy, vm.Name, n.Name, text.UnitsFailed.With(strings.Join(failed, ", ")))
	case works && len(known) > 0 && len(failed) == 0:
		tx.addEvent(vocab.EventVMHealthy, vm.Name, n.Name, text.UnitsRecovered.With())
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

// recordFailure returns the last failure of a container, and adds events for a new one and for the start of a
// crash loop.
func (tx *tx) recordFailure(node *logv1.Node, vm *logv1.VM, observed *logv1.Observation) *logv1.Failure {
	// Each observation repeats the last failure.
	failure := observed.LastFailure
	known := vm.GetStatus().GetLastFailure()
	isNew := failure != nil && (failure.Attempt != known.GetAttempt() || failure.Reason != known.GetReason())
	if isNew {
		failure = clone(failure)
		failure.Time = tx.wallTime()
		known = failure
		if !continuesWait(vm.GetStatus(), observed) {
			tx.addEndEvents(node, vm, failure)
		}
	}

	beginsCrashLoop := isCrashLoop(observed.Failures, known) && !isCrashLoop(vm.GetStatus().GetFailures(), vm.GetStatus().GetLastFailure())
	if vm.Run && beginsCrashLoop {
		sentence := text.VMCrashLoop
		if bootspec.IsContainerName(vm.Name) {
			sentence = text.ContainerCrashLoop
		}
		tx.addContainerEvent(vocab.EventVMCrashLoop, vm, node, sentence.With(observed.Failures))
	}
	return known
}

// continuesWait reports whether an observed failure only repeats the wait in a status. The host counts from zero after a
// start has succeeded or a user has stopped the VM, so each wait has one event.
func continuesWait(status *logv1.VMStatus, observed *logv1.Observation) bool {
	before := status.GetLastFailure()
	now := observed.LastFailure
	isSame := before.GetReason() == now.Reason && before.GetMessage() == now.Message
	return isSame && record.IsWait(vocab.ReasonOf(now)) && status.GetFailures() > 0 && observed.Failures > 1
}

func isCrashLoop(failures uint32, last *logv1.Failure) bool {
	return failures >= record.CrashLoops && !record.IsWait(vocab.ReasonOf(last))
}

// recordKill adds an event if the host has killed another attempt since the status of vm.
func (tx *tx) recordKill(node *logv1.Node, vm *logv1.VM, observed *logv1.Observation) {
	kill := observed.LastKill
	if kill == nil || kill.Attempt == vm.GetStatus().GetKilledAttempt() {
		return
	}

	message := text.VMKilledAtLeaseEnd.With(kill.Attempt)
	if kill.GraceMs > 0 {
		message = text.VMKilledAfterGrace.With(kill.Attempt, text.Millis(kill.GraceMs))
	}
	tx.addEvent(vocab.EventVMKilled, vm.Name, node.Name, message)
}

// addEndEvents adds the events for an attempt that has ended without a request.
func (tx *tx) addEndEvents(node *logv1.Node, vm *logv1.VM, failure *logv1.Failure) {
	if record.IsCleanExit(vocab.ReasonOf(failure), failure.ExitCode) {
		tx.addContainerEvent(vocab.EventVMExited, vm, node, text.VMExited.With(failure.Attempt))
		return
	}

	// A host sends only its newest observation, and it may end an unhealthy VM between two heartbeats.
	cause, remedy := advice.CutRemedy(failure.Message)
	message := record.FirstLine(cause)
	if vocab.ReasonOf(failure) == vocab.Unhealthy && !isShownUnhealthy(vm, failure.Attempt) {
		tx.addContainerEvent(vocab.EventVMUnhealthy, vm, node, message)
	}
	tx.addContainerEvent(vocab.EventVMFailed, vm, node, remedy.After(text.VMFailed.With(failure.Attempt, failure.Reason, message)))
}
