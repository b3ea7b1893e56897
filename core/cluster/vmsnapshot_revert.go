package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The memory and the disks of a snapshot fit only the guest that has written them. So a revert includes a rollback to
// that guest, if the VM has another one now. The policies of the VM and the sizes of its disks stay as they are.
// A VM with containers also gets the kernel of the snapshot, which no generation needs to have.

// generationOf returns the generation that a VM needs for a revert, or nil if it has the guest of the snapshot.
func (s *State) generationOf(vm *logv1.VM, snapshot *logv1.VMSnapshot) (*logv1.Generation, *logv1.Response) {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if disk := vmspec.AddedDisk(snapshot.Spec, vm.Spec); disk != "" {
		return nil, refuse(code, text.SnapshotLacksDisk, vm.Name, snapshot.Name, disk)
	}
	if len(vm.Spec.AttachedShares()) > 0 { // a share may belong to a user, who alone may change the spec
		return nil, refuse(code, text.SnapshotLacksShare, vm.Name, snapshot.Name)
	}

	present := &logv1.Generation{
		SpecGeneration: vm.SpecGeneration,
		Spec:           vm.Spec,
		WrittenSpec:    vm.WrittenSpec,
		Pins:           vm.Pins,
		Runner:         vm.Runner,
	}
	hasSavedLayers := slices.Equal(record.WritableLayers(vm.Spec), record.WritableLayers(snapshot.Spec))
	if hasGuestOfSnapshot(present, snapshot) && hasSavedLayers {
		return nil, nil
	}

	// The snapshot's own spec won't do, because only a generation has the spec as its user wrote it.
	history := s.History(vm.Name)
	generations := append(slices.Clip(history), present)
	for _, generation := range slices.Backward(generations) {
		// A revert must not open ports that neither the VM nor the snapshot has.
		addsNoPorts := generation == present || vmspec.SameEndpoints(generation.Spec, snapshot.Spec)
		if !hasGuestOfSnapshot(generation, snapshot) || !addsNoPorts {
			continue
		}

		next := vmspec.WithPoliciesAndSizes(generation, vm)
		next = s.withoutOutdatedReplace(next, vm)
		s.imageChange(vm).Revert(next.Spec, snapshot.Spec) // sets the writable layers in next.Spec
		return next, nil
	}
	return nil, refuse(code, text.SnapshotOfOtherSpec, vm.Name, snapshot.Name)
}

// hasGuestOfSnapshot reports whether the memory and the disks of a snapshot fit the guest of a generation.
func hasGuestOfSnapshot(generation *logv1.Generation, snapshot *logv1.VMSnapshot) bool {
	if generation.SpecGeneration == snapshot.SpecGeneration {
		return true
	}

	hasSameSystem := generation.Runner.GetStorePath() == snapshot.Runner.GetStorePath()
	return hasSameSystem && vmspec.FitsSnapshot(generation.Spec, snapshot.Spec)
}

// startFrom stores a placed VM with the request to start from a snapshot, or returns a refusal. next is the result of generationOf.
func (tx *tx) startFrom(vm *logv1.VM, from *logv1.RestoreFrom, next *logv1.Generation) *logv1.Response {
	saved := tx.Snapshot(from.Name).Spec.GetBoot()
	if next != nil {
		next.Spec = vmspec.WithKernelOf(next.Spec, saved)
		next.WrittenSpec = vmspec.WithKernelOf(next.WrittenSpec, saved)
		return tx.replaceSpec(vm, next, change{event: vocab.EventVMRolledBack, restart: true, restore: from})
	}

	vm = copyVM(vm)
	if resp := tx.admitStart(vm, tx.cmd.Credential); resp != nil {
		return resp
	}

	tx.requestRestore(vm, from)
	tx.switchKernel(vm, bootspec.KernelOf(saved))
	tx.putVMAndHost(vm, tx.reaccount(vm))
	return vmResponse(vm)
}

// requestRestore begins a new run of a VM, from a snapshot. The caller must store the modified vm.
func (tx *tx) requestRestore(vm *logv1.VM, from *logv1.RestoreFrom) {
	vm.Run = true
	vm.Paused = false
	vm.RunGeneration++
	vm.Restore = from

	// A client that waits for this start must not see the old exit.
	if record.HasEnded(vm) && !vm.Placement.GetHeld() {
		tx.setPhase(vm, logv1.Phase_PHASE_PENDING, vocab.RestoreAsked, text.RestoreRequested.With(from.Name))
	}
}
