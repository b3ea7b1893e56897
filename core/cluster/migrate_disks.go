package cluster

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// This file begins the offline move of a VM with volumes. The head of migrate.go describes the protocol.
// A stopped VM moves in the same way, and stays stopped.

// StoppedForMigration reports whether a VM must not run, because its disks are being copied.
func StoppedForMigration(vm *logv1.VM) bool {
	if !record.IsMigrating(vm) {
		return false
	}
	return vm.Migration.Offline && vm.Migration.State != logv1.MigrationState_MIGRATION_STATE_PREPARING
}

// isDown reports whether a placed VM is to stay stopped on its host.
func isDown(vm *logv1.VM) bool { return !vm.Run || record.HasFinished(vm) || vm.Placement.GetHeld() }

// movesWithDisks reports whether an offline move of a VM takes volumes along.
func movesWithDisks(vm *logv1.VM) bool { return len(vm.Volumes) > 0 }

// hasVolumeOnAHost reports whether a VM has a volume whose host is chosen.
func (s *State) hasVolumeOnAHost(vm *logv1.VM) bool {
	return slices.ContainsFunc(s.HeldVolumes(vm), func(v *logv1.ClusterVolume) bool { return v.NodeId != 0 })
}

// besideVolumes returns a stopped VM without a host as if it had stopped on the host of its volumes, because only a
// placement lets that host hand them over. The result is not stored. Any other VM is returned unchanged.
func (tx *tx) besideVolumes(vm *logv1.VM) *logv1.VM {
	isStoppedWithoutHost := vm.Placement == nil && vm.Deallocated
	if !isStoppedWithoutHost || !movesWithDisks(vm) {
		return vm
	}
	if reason, _ := tx.whyBlocked(vm); reason != "" {
		return vm
	}

	firstVolume := tx.Volume(vm.Volumes[0].Volume)
	node := tx.Node(firstVolume.GetNodeId())
	if node.GetHost() == nil {
		return vm
	}

	// The VM stays there if the move fails, so the host must suit it. A stopped VM uses no vCPUs, memory or ports.
	need := tx.instanceNeed(vm)
	need.Resources = schedule.Resources{DiskMiB: record.KeptDiskMiB(vm.Spec, need.DiskMiB)}
	need.Ports = nil
	host := tx.hostFor(node.Id, need, vm.Uid)
	ignoreAvailability(host)
	_, kind, fits := chooseOnlyHost(host, need)
	if !fits {
		return vm
	}

	vm = copyVM(vm)
	vm.AwaitsRestoredDisks = false
	vm.Placement = &logv1.Placement{
		NodeId:      node.Id,
		Node:        node.Name,
		Epoch:       node.Host.Epoch,
		Incarnation: &logv1.Incarnation{Generation: tx.meta.Generation, Index: tx.index},
		Hypervisor:  blixardv1.Hypervisor(kind),
		DiskMib:     need.DiskMiB,
		Devices:     tx.allocateDevices(vm.Spec, node, nil),
		HasDisks:    tx.hasEarlierDisks(vm),
	}
	tx.setTargetLease(vm, vm.Placement, node)
	return vm
}

// whyNotOffline returns why a VM can't be stopped on its host and started on another, and the remedy. why is "" if it can.
func (s *State) whyNotOffline(vm *logv1.VM) (why, advice string) {
	if !movesWithDisks(vm) {
		return "", ""
	}
	if len(vm.Placement.Devices) > 0 {
		return text.DevicesStay.With(vm.Placement.Node), text.CreateElsewhereAndCopy.With()
	}

	isUnbuilt := vmspec.NixBuilt(vm.Spec) && (vm.Runner == nil || vm.Fresh)
	if isUnbuilt {
		return text.IsBeingBuilt.With(), text.WaitForBuild.With(vm.Name)
	}
	return s.whyVolumesStay(vm)
}

// offlineMoveAdvice returns advice on moving a VM that can't migrate live. to is the requested target, or "".
func (s *State) offlineMoveAdvice(vm *logv1.VM, to string) string {
	if _, advice := s.whyNotOffline(vm); advice != "" {
		return advice
	}
	if to != "" {
		return text.MoveOfflineTo.With(vm.Name, to)
	}
	return text.MoveOffline.With(vm.Name)
}

// stoppedMoveAdvice is offlineMoveAdvice for a stopped VM.
func stoppedMoveAdvice(vm *logv1.VM, to string) string {
	if to != "" {
		return text.MoveStoppedTo.With(vm.Name, to)
	}
	return text.MoveStopped.With(vm.Name)
}

// offlineNeed returns the requirements for the target of an offline move that takes the volumes along.
func (s *State) offlineNeed(vm *logv1.VM) schedule.Requirements {
	// The volumes move too, so the VM is not tied to their host, and the target needs space for them.
	need := placement.NeedOf(s.vmNeed(vm), vm.Placement)
	need.Local = nil
	need.DiskMiB += s.volumesSize(vm)

	// The placement keeps its hypervisor. A Nix runner includes its own.
	kind := hypervisor.Get(record.HypervisorOf(vm))
	if kind != nil && !vmspec.NixBuilt(vm.Spec) {
		need.Accept = []schedule.HypervisorOption{placement.ChoiceOf(kind)}
	}
	return need
}

// whyUnfitForDisks returns why a host can't be the target of such a move, ignoring capacity, or "".
func (s *State) whyUnfitForDisks(vm *logv1.VM, to *logv1.Node) string {
	return cmp.Or(s.whyCopyConflicts(vm, to), s.whyReaderBlocksCopy(vm, to))
}

// offlineTarget chooses the target of such a move, and claims its capacity in r. If to is not nil, only that
// host is considered. The result is nil if no host fits.
func (s *State) offlineTarget(r *room, vm *logv1.VM, to *logv1.Node) *logv1.Node {
	need := s.offlineNeed(vm)
	fits := func(id uint64) bool {
		isAllowed := to == nil || id == to.Id
		return isAllowed && s.whyUnfitForDisks(vm, s.Node(id)) == ""
	}

	if target := r.claimCopyHost(vm, need, fits); target != nil {
		return target
	}
	return r.claimTarget(vm, need, to, fits)
}

// migrateWithDisks begins an offline move that takes the volumes along. A nil target means any host.
func (tx *tx) migrateWithDisks(vm *logv1.VM, to *logv1.Node, op *logv1.MigrateVMOp) *logv1.Response {
	room := tx.newRoom(vm.Placement.NodeId)
	target := tx.offlineTarget(room, vm, to)
	if target == nil {
		whyUnfit := func(node *logv1.Node) string { return tx.whyUnfitForDisks(vm, node) }
		return tx.refuseNoTarget(vm, to, room, tx.offlineNeed(vm), whyUnfit, "")
	}

	// The move stores the placement that besideVolumes has given to a VM without a host.
	hadNoHost := tx.VM(vm.Name).Placement == nil
	if hadNoHost && !op.ValidateOnly {
		source := vm.Placement.Node
		tx.addEvent(vocab.EventVMPlaced, vm.Name, source, text.VMPlaced.With(source))
	}
	return vmResponse(tx.startLiveMigration(vm, target, op))
}
