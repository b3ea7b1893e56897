package cluster

import (
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// An own disk is ephemeral or persistent from its creation, and all disks of a VM have the same kind.
//
//	ephemeral ── the VM gets a spec that keeps its data ──► persistent
//
// Invariants: a VM with on_host_loss replace has only ephemeral disks, and an ephemeral disk has no copies. So the code
// that replaces disks (disk.go) never meets data that a user has asked to keep.
//
// The reverse is not true: a VM with ephemeral disks need not have replace. That policy also shortens the lease, so a
// deploy adds it only once the cluster can outlast the loss of a machine.

// firstPersistentDisk returns a persistent disk of a VM, or nil. The disks of earlier specs count, because a rollback
// brings them back.
func (s *State) firstPersistentDisk(vm *logv1.VM) *logv1.ClusterVolume {
	for _, disk := range s.OwnVolumes(vm) {
		if !disk.Ephemeral && !isObsoleteDisk(disk) {
			return disk
		}
	}
	return nil
}

// isObsoleteDisk reports whether no spec of its VM can use a disk again.
func isObsoleteDisk(disk *logv1.ClusterVolume) bool { return disk.IsDeleting() || disk.IsReplaced() }

// allowsEphemeralDisks reports whether the new disks of a VM are ephemeral, and its present ones may remain so. The VM
// need not be stored yet.
func (tx *tx) allowsEphemeralDisks(vm *logv1.VM) bool {
	if vm.TakeOver != "" { // the disks begin with the data of the original
		return false
	}
	return vmspec.AllowsEphemeralDisks(vm.Spec, tx.isDeployed(vm)) && tx.firstPersistentDisk(vm) == nil
}

// isDeployed reports whether a deploy manages a VM. A new VM gets the tags of its command only after its disks.
func (tx *tx) isDeployed(vm *logv1.VM) bool {
	tags := vm.Tags
	if tx.cmd.GetTags() != nil {
		tags = record.ApplyTags(tags, tx.cmd.Tags, tx.index)
	}
	return tags.GetAnnotations()[vmspec.RecordAnnotation] != ""
}

// settleDiskKinds makes the stored disks of a VM persistent if its new spec requires that.
func (tx *tx) settleDiskKinds(vm *logv1.VM) {
	if tx.allowsEphemeralDisks(vm) {
		return
	}

	for _, disk := range tx.OwnVolumes(vm) {
		if disk.Ephemeral && !isObsoleteDisk(disk) {
			mark.Reach("volumes: an ephemeral disk becomes persistent")
			disk = clone(disk)
			disk.Ephemeral = false
			tx.putRecord(volumeKey(disk.Name), disk)
		}
	}
}

// checkReplaceSuitsDisks refuses a spec with on_host_loss replace for a VM that has a persistent disk, or would get one.
func (s *State) checkReplaceSuitsDisks(vm *logv1.VM, spec *blixardv1.VMSpec) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if spec.OnHostLoss != blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE {
		return nil
	}

	if disk := s.firstPersistentDisk(vm); disk != nil {
		return refuse(code, text.DiskIsPersistent, vm.Name, disk.Disk)
	}
	if disks := vmspec.OwnDisks(spec); vm.TakeOver != "" && len(disks) > 0 {
		return refuse(code, text.DiskIsPersistent, vm.Name, disks[0].Name)
	}
	return nil
}

// withoutOutdatedReplace returns an earlier generation of a VM with the present on_host_loss in place of replace, if the
// disks have become persistent since. A user can't edit that generation, so a refusal would leave no way back to it.
func (s *State) withoutOutdatedReplace(earlier *logv1.Generation, vm *logv1.VM) *logv1.Generation {
	hasReplace := earlier.Spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	if !hasReplace || s.firstPersistentDisk(vm) == nil {
		return earlier
	}

	next := clone(earlier)
	next.Spec.OnHostLoss = vm.Spec.OnHostLoss
	if next.WrittenSpec != nil {
		next.WrittenSpec.OnHostLoss = vm.Spec.OnHostLoss
	}
	return next
}
