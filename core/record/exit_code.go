package record

import logv1 "github.com/blixard/blixard/proto/blixard/log/v1"

// FinalExitCode returns the exit code of a VM that is deleted because it has ended, and otherwise nil.
func FinalExitCode(vm *logv1.VM) *int32 {
	if !vm.Spec.GetDeleteAfterEnd() || vm.DeletedBy != "" {
		return nil
	}
	return new(vm.Status.GetExitCode())
}
