package check

import (
	"cmp"
	"fmt"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
)

// This file is the part of the checker "convergence" that compares one VM with what its user has requested.

// vmMismatch describes how a VM of a healed world differs from its desired state or its status, or returns "".
func (w *env) vmMismatch(state *cluster.State, vm *logv1.VM) string {
	host := w.ByID(vm.GetPlacement().GetNodeId())
	if w.isStillBroken(host) {
		return w.brokenHostMismatch(state, vm, host)
	}

	// The operator of a machine may wait for one that stays broken.
	hasNoMachine := host == nil && vm.Placement != nil
	isHostBusy := host != nil && host.Busy
	if !w.isFullyHealed() && (hasNoMachine || isHostBusy) {
		return ""
	}

	// Both comparisons always run, because the second one counts a check.
	ofDesiredState := w.desiredStateMismatch(state, vm)
	ofStatus := w.statusMismatch(state, vm)
	return cmp.Or(ofDesiredState, ofStatus)
}

// withStatus adds the status of a VM and the machines of its live instances to the description of a mismatch.
func (w *env) withStatus(vm *logv1.VM, what string) string {
	_, machines := w.Live(vm.Uid)
	status := vm.GetStatus()
	return fmt.Sprintf("%s; phase %s (%s: %s), live %v", what, status.GetPhase(), status.GetReason(), status.GetMessage(), machines)
}

// desiredStateMismatch describes how a VM differs from what its user has requested, or returns "".
func (w *env) desiredStateMismatch(state *cluster.State, vm *logv1.VM) string {
	instanceCount, _ := w.Live(vm.Uid)
	isDown := instanceCount == 0
	if what := w.unfinishedWork(state, vm, isDown); what != "" {
		return w.withStatus(vm, what)
	}

	switch {
	case !vm.Run, vm.Placement.GetHeld():
		if !isDown || vm.Status.GetPhase() != logv1.Phase_PHASE_STOPPED {
			return w.withStatus(vm, "is stopped by its user, or for its host's drain")
		}
		return ""
	case newest.WaitsForPlacement(vm):
		if !w.fitsNowhere(state, vm, eventually) {
			explanation, _ := state.Explain(vm.Name, 0)
			return w.withStatus(vm, fmt.Sprint("waits, and a host has room: ", explanation.Verdicts))
		}
		return ""
	case isDown && w.cannotStart(state, vm):
		return ""
	case isDown && vm.Spec.RestartPolicy != blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS:
		return w.endedMismatch(vm)
	}
	return w.runningMismatch(vm)
}

// unfinishedWork describes a step that the cluster still has to take for a VM, or returns "".
func (w *env) unfinishedWork(state *cluster.State, vm *logv1.VM, isDown bool) string {
	if vm.Deleting {
		return "is still being deleted"
	}
	if vm.GetMigration().GetOther() != nil {
		return "is still in a move"
	}
	if what := w.drainMismatch(state, vm); what != "" {
		return what
	}
	if vocab.ReasonOf(vm.Status.GetLastFailure()) == vocab.Rebooted {
		return "has a reboot counted as a failure"
	}
	if vm.Spec.DeleteAfterEnd && isDown && hasEndedPermanently(vm) {
		return "has ended, and is not deleted"
	}

	needsNoResources := !vm.Run || record.HasFinished(vm)
	if needsNoResources && !vm.Deallocated {
		return "has ended, and is not deallocated"
	}
	return ""
}

// hasEndedPermanently reports whether a VM without a guest has run, and neither its policy nor the end of a drain restarts it.
func hasEndedPermanently(vm *logv1.VM) bool {
	hasRun := vm.Status.GetAttempt() > 0 && vm.Placement != nil
	if !hasRun || vm.Placement.Held {
		return false
	}

	neverRestarts := vm.Spec.RestartPolicy == blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	return !vm.Run || (neverRestarts && vocab.ReasonOf(vm.Status) == vocab.Exited) || isInterruptedOneOff(vm)
}

// cannotStart reports whether a VM that should run is right to stay down until a user acts.
func (w *env) cannotStart(state *cluster.State, vm *logv1.VM) bool {
	return w.Excuses(exemption.MissingDisk, w.waitsForData(vm)) || w.Excuses(exemption.PortOfOtherProgram, w.waitsForPort(state, vm))
}

// waitsForPort reports whether a VM is right to stay down because of a taken port. The status must
// name that cause. A VM that has no data on its host must have been tried on another one.
func (w *env) waitsForPort(state *cluster.State, vm *logv1.VM) bool {
	host := w.ByID(vm.Placement.GetNodeId())
	if host == nil || vocab.ReasonOf(vm.Status) != vocab.PortTaken || !host.HasTakenPort(vm.Spec) {
		return false
	}

	dir, hasDir := host.Dirs.Get(vm.Uid)
	hasMovedHere := placedAt(vm) == vm.Migration.GetId()
	hasNeverRun := hasDir && (dir.HasNeverRun() || dir.HasFailedOnlyAtPorts())
	needsDisks := vm.Placement.HasDisks || vm.Restore != nil || len(w.Newest.MissingDisks(vm)) > 0
	if !hasNeverRun || hasMovedHere || needsDisks {
		return true
	}

	wasTriedElsewhere := len(vm.StartFailures) > 0
	isDrained := state.Node(host.ID).GetDrain() != nil
	return wasTriedElsewhere || isDrained || w.fitsNowhere(state, vm, eventually)
}

// endedMismatch describes why a VM without a guest may not stay down under its restart policy, or returns "".
func (w *env) endedMismatch(vm *logv1.VM) string {
	status := vm.GetStatus()
	reason := vocab.ReasonOf(status)
	isShownAsEnded := isOneOf(status.GetPhase(), logv1.Phase_PHASE_STOPPED, logv1.Phase_PHASE_FAILED)
	if w.oneOffs.hasEndedAsOneOff(vm) {
		return ""
	}
	if !isShownAsEnded || isOneOf(reason, vocab.Interrupted, vocab.Rebooted, vocab.HostShutdown) {
		return w.withStatus(vm, "has ended")
	}

	exitedCleanly := status.ExitCode == 0 && reason == vocab.Exited
	mayStayDown := newest.HasUsedAllRestarts(vm) || newest.ForbidsRestart(vm.Spec.RestartPolicy, exitedCleanly)
	wasEndedByHost := isOneOf(reason, vocab.Lapsed, vocab.HostRestarted) // the policy doesn't apply
	if !mayStayDown || wasEndedByHost {
		return w.withStatus(vm, "has ended, and must be started again")
	}
	return ""
}

// runningMismatch describes how a VM that should have a guest differs from its record, or returns "".
func (w *env) runningMismatch(vm *logv1.VM) string {
	status := vm.GetStatus()
	host := w.ByID(vm.Placement.GetNodeId())
	phase := logv1.Phase_PHASE_RUNNING
	if vm.Paused {
		phase = logv1.Phase_PHASE_PAUSED
	}

	instanceCount, machines := w.Live(vm.Uid)
	runsOnHost := instanceCount == 1 && host != nil && machines[0] == host.Name
	if !runsOnHost || status.GetPhase() != phase {
		return w.withStatus(vm, fmt.Sprintf("should be %v on %s", phase, world.NameOf(host)))
	}

	// The guest must be the one that was requested.
	dir, _ := host.Dirs.Get(vm.Uid)
	guest := dir.Guest
	if guest.Paused != vm.Paused {
		return w.withStatus(vm, fmt.Sprintf("paused is %t, and should be %t", guest.Paused, vm.Paused))
	}
	if !isInstanceOf(guest.Instance, vm.Placement) {
		return "runs as another incarnation: " + guest.Instance.String()
	}
	if dir.RunGeneration < requestedRuns(vm) {
		return fmt.Sprintf("is in its run %d, and run %d was requested", dir.RunGeneration, requestedRuns(vm))
	}

	awaitsRestart := vm.RestartWhenBuilt && status.SpecGeneration != vm.SpecGeneration
	if status.BuiltGeneration != vm.SpecGeneration || awaitsRestart {
		return fmt.Sprintf("its spec %d is not what was built (%d: %s) and runs (%d)",
			vm.SpecGeneration, status.BuiltGeneration, status.BuildMessage, status.SpecGeneration)
	}
	return w.guestMismatch(vm, host, guest)
}

// guestMismatch describes what is wrong with the guest that a VM should have, or returns "".
func (w *env) guestMismatch(vm *logv1.VM, host *world.Machine, guest *world.Guest) string {
	if why := w.balloonMismatch(vm, guest); why != "" {
		return why
	}

	isRestoredAsPaused := vm.Paused && guest.AwaitsResume // such a VM has not run yet
	if vm.Restore != nil && !isRestoredAsPaused {
		return w.withStatus(vm, "has not been restored from its snapshot")
	}

	status := vm.Status
	isStable := status.Health == 0 && time.Duration(host.BootTime()-guest.ReadyAt) > StableRun
	if status.Failures > 0 && isStable {
		return w.withStatus(vm, fmt.Sprintf("has run for a minute, and still counts %d failures", status.Failures))
	}

	if why := healthMismatch(vm, guest); why != "" {
		return why
	}
	if why := podMismatch(vm, guest); why != "" {
		return why
	}
	if why := templateMismatch(vm, guest); why != "" {
		return why
	}
	if why := bootMismatch(vm, guest); why != "" {
		return why
	}
	if guest.SharesLost {
		return "waits for folders that nothing serves"
	}
	if vmspec.NixBuilt(vm.Spec) != (vm.Runner != nil) {
		return fmt.Sprintf("its runner is %v", vm.Runner)
	}
	return ""
}

// healthMismatch describes a wrong health status or a missing restart, or returns "".
func healthMismatch(vm *logv1.VM, guest *world.Guest) string {
	if vm.Status.SpecGeneration != vm.SpecGeneration || vm.Paused { // the check of the newest spec does not run
		return ""
	}
	return probedMismatch(vm.Spec.Health, vm.Spec.RestartPolicy, guest.Unhealthy, vm.Status.Health)
}

// probedMismatch is healthMismatch for a VM or a container whose check, which may be nil, runs.
func probedMismatch(check *blixardv1.Health, policy blixardv1.RestartPolicy, isSick bool, shown logv1.HealthState) string {
	if !hasProbes(check) {
		return ""
	}

	want := logv1.HealthState_HEALTH_STATE_HEALTHY
	if isSick {
		want = logv1.HealthState_HEALTH_STATE_UNHEALTHY
		mustRestart := policy != blixardv1.RestartPolicy_RESTART_POLICY_NEVER && check.GetCommand() == nil
		if mustRestart {
			return "is sick, and runs on"
		}
	}
	if shown != want {
		return fmt.Sprintf("is said to be %s, and sick is %t", shown, isSick)
	}
	return ""
}
