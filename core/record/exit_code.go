package record

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// FinalExitCode returns the exit code of a VM that is deleted because it has ended, and otherwise nil.
func FinalExitCode(vm *logv1.VM) *int32 {
	if !vm.Spec.GetDeleteAfterEnd() || vm.DeletedBy != "" {
		return nil
	}
	return new(vm.Status.GetExitCode())
}

// IsCleanExit reports whether an attempt has ended by itself with exit code 0. A host lists such an end as a failure too.
func IsCleanExit(reason vocab.VMReason, exitCode int32) bool {
	return reason == vocab.Exited && exitCode == 0
}
