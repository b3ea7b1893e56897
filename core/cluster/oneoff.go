package cluster

import (
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// Invariant: a one-off boots at most once for each start or restart by a user.
//
// A host keeps that promise within one incarnation (vmm.Unit.mayRepeatInterruptedRun), and the cluster keeps it between
// incarnations. Suppose that n2 gets a one-off, and is lost before its first report. The program may have done its
// work, so the fence finishes the run, and no other host gets it. Only a live migration continues a run elsewhere.

// interruptedExitCode is the exit code of a one-off whose end no host has reported: that of SIGKILL.
const interruptedExitCode = 137

// isRunningOneOff reports whether a VM is a one-off that is started, and has not finished.
func isRunningOneOff(vm *logv1.VM) bool {
	return vm.Spec.GetOneOff() && vm.Run && !vm.Deleting && !record.HasFinished(vm)
}

// interruptOneOff finishes the run of a one-off that loses its incarnation, and reports whether it did so. The caller
// must store the modified vm.
func (tx *tx) interruptOneOff(vm *logv1.VM, why string) bool {
	if !isRunningOneOff(vm) {
		return false
	}

	mark.Reach("one-offs: the cluster does not repeat an interrupted run")
	vm.FinishedRun = vm.RunGeneration
	vm.Status = &logv1.VMStatus{
		Phase:      logv1.Phase_PHASE_FAILED,
		Reason:     string(vocab.Interrupted),
		Message:    text.OneOffInterrupted.With(why),
		ChangeTime: tx.wallTime(),
		ExitCode:   interruptedExitCode,

		Attempt:        vm.Status.GetAttempt(),
		SpecGeneration: vm.Status.GetSpecGeneration(),
	}
	return true
}
