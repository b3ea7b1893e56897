package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The host of a take-over blocks the old service by itself, and keeps that block without the cluster
// (vmm/executor/oldservice). The state only decides when a block may be lifted, and where one is missing.

// BlockingClusterVersion is supported by each host that blocks. The cluster need not have it, because nothing is stored.
const BlockingClusterVersion = 2

// CheckUnblock returns a refusal if an instance of a VM could run beside a service of microvm.nix, such as microvm@mail.
// The state must be current, and read after the block.
//
// The host does not matter, because a machine can join again under another name. Neither does the take-over: a VM
// that was restored from a backup, or deployed again, has the addresses and the shares of the service too.
func (s *State) CheckUnblock(service string) (refusal *logv1.Error) {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if s.AwaitsConfirmation() { // the backup may be from before the take-over
		return text.Error(code, "", text.BlockAwaitsRestore, service)
	}

	isOfService := func(dir string) bool { return bootspec.OriginalService(dir) == service }
	s.VMs("", func(vm *logv1.VM) bool {
		switch {
		case !slices.ContainsFunc(bootspec.OriginalsOf(vm.Name, vm.Spec, vm.Original), isOfService):
		case vm.Deleting: // the record stays until each host has removed its instance, or is fenced
			refusal = text.Error(code, "", text.BlockHasDeletedVM, service, vm.Name, s.describeDeletion(vm))
		default:
			refusal = text.Error(code, "", text.BlockHasVM, service, vm.Name)
		}
		return refusal == nil
	})
	return refusal
}

// HostOfOldService returns the host from which a VM was taken over, or nil if the state doesn't show that. Another host
// may have an unrelated service with the same name, so the VM's present host counts only if the VM can't have moved.
func (s *State) HostOfOldService(vm *logv1.VM) *logv1.Node {
	if vm.Original == "" {
		return nil
	}
	if vm.TakeOver != "" {
		return s.Node(vm.ShareNodeId)
	}

	// Only a VM with disks leaves a record. An older one belongs to an earlier VM with its name.
	for original, node := range overlapping(&s.idx.Originals, vm.Original) {
		imported := s.importRecord(original, node)
		isOwn := imported.Vm == vm.Name && !imported.Time.AsTime().Before(vm.CreateTime.AsTime())
		if original == vm.Original && isOwn {
			return s.NodeByName(node)
		}
	}

	// A VM that has used its shares on another host has ExistingPaths.
	if vm.ShareNodeId != 0 && len(vm.ExistingPaths) == 0 && !vm.UsesSharedPaths {
		return s.Node(vm.ShareNodeId)
	}
	created := record.OriginOf(vm.Uid)
	if placed := vm.Placement.GetIncarnation(); placed != nil && placed.Generation == created.GetGeneration() && placed.Index == created.GetIndex() {
		return s.Node(vm.Placement.NodeId)
	}
	return nil
}
