package check

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The rules of volumesChecker for the two kinds of disks (docs/spec/disks.md#ephemeral-and-persistent-disks). onDiskEnd
// has the rule that a persistent disk is replaced only by its name.

// KeepsKind is the promise about the kinds of disks.
const KeepsKind = "only a disk that was always disposable is ephemeral"

// checkStaysPersistent compares the records under one name before and after an entry, so it also covers the successor
// of a disk. volume may be nil.
func checkStaysPersistent(w *env, old, volume *logv1.ClusterVolume) {
	if !old.Ephemeral && volume.GetEphemeral() {
		w.FailRun(KeepsKind, "index %d: the persistent disk %s becomes ephemeral", w.Newest.Index, old.Name)
	}

	becomesPersistent := old.Ephemeral && volume.GetUid() == old.Uid && !volume.Ephemeral
	if owner := w.Newest.VMByUID(old.Owner); becomesPersistent && hasOnlyDisposableDisk(owner, volume) {
		w.FailRun(KeepsKind, "index %d: the disk %s becomes persistent without a reason", w.Newest.Index, old.Name)
	}
}

// checkEphemeralHasNoCopies checks a changed volume, which may be nil.
func checkEphemeralHasNoCopies(w *env, volume *logv1.ClusterVolume) {
	hasCopies := volume.GetReplication() != nil || volume.GetSpec().GetCopyCount() > 1
	if volume.GetEphemeral() && hasCopies {
		w.FailRun(KeepsKind, "index %d: the ephemeral disk %s has copies", w.Newest.Index, volume.Name)
	}
}

// checkKindSuitsSpec checks a volume that a VM holds.
func checkKindSuitsSpec(w *env, vm *logv1.VM, volume *logv1.ClusterVolume) {
	if volume.Owner == "" {
		return
	}

	hasReplace := vm.Spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	if hasReplace && !volume.Ephemeral {
		w.FailRun(KeepsKind, "index %d: %s has on_host_loss replace and the persistent disk %s", w.Newest.Index, vm.Name, volume.Disk)
	}
	if !hasReplace && volume.Ephemeral && !isDisposableByDefault(vm, volume) {
		w.FailRun(KeepsKind, "index %d: %s keeps its data, but its disk %s is ephemeral", w.Newest.Index, vm.Name, volume.Disk)
	}

	isNewVM := vm.SpecGeneration == 1 && vm.SpecRevision == w.Newest.Index && vm.Run // a restored VM is stopped
	if isNewVM && !volume.Ephemeral && hasOnlyDisposableDisk(vm, volume) {
		w.FailRun(KeepsKind, "index %d: %s gets the persistent disk %s without a reason", w.Newest.Index, vm.Name, volume.Disk)
	}
}

// hasOnlyDisposableDisk reports whether a disk is the only one of a VM, which may be nil, and nothing makes it persistent.
func hasOnlyDisposableDisk(vm *logv1.VM, disk *logv1.ClusterVolume) bool {
	return len(vm.GetVolumes()) == 1 && vm.TakeOver == "" && isDisposableByDefault(vm, disk)
}

// isDisposableByDefault reports whether a disk may be ephemeral although its VM lacks on_host_loss replace.
func isDisposableByDefault(vm *logv1.VM, disk *logv1.ClusterVolume) bool {
	spec := vm.Spec
	waits := spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	if waits || spec.Copies != 0 || len(spec.Volumes) > 0 {
		return false
	}

	isLayerOfService := vmspec.DeployedProject(vm) != "" && disk.Disk == bootspec.WritableLayerDisk
	return spec.DeleteAfterEnd || isLayerOfService
}

// onHostLossAfterReturn returns the policy of a VM that a rollback, a revert or a restore returns to a spec with the policy earlier.
func onHostLossAfterReturn(before newest.Records, vm *logv1.VM, earlier blixardv1.OnHostLoss) blixardv1.OnHostLoss {
	if earlier == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE && newest.HasPersistentDisk(before, vm) {
		return vm.Spec.OnHostLoss
	}
	return earlier
}

// generationAfterRestore returns what a VM gets of a saved generation. vm is nil if the restore creates it.
func generationAfterRestore(before newest.Records, vm *logv1.VM, saved *logv1.Generation) *logv1.Generation {
	if vm == nil {
		return saved
	}
	policy := onHostLossAfterReturn(before, vm, saved.Spec.OnHostLoss)

	next := proto.CloneOf(saved)
	for _, spec := range []*blixardv1.VMSpec{next.Spec, cmp.Or(next.WrittenSpec, next.Spec)} {
		if policy != saved.Spec.OnHostLoss {
			spec.OnHostLoss = policy
		}
		if saved.Spec.DeleteAfterEnd && !vm.Spec.DeleteAfterEnd {
			spec.DeleteAfterEnd = false
		}
	}
	return next
}
