package cluster

import (
	"strings"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// admitStart gives a deallocated VM its ports, volumes, vCPUs and memory again, or returns a refusal. Each
// operation that lets a VM run again must call it. The caller stores the modified vm, and adds its placement to the host.
func (s *State) admitStart(vm *logv1.VM, caller *logv1.Credential) *logv1.Response {
	if !vm.Deallocated {
		return nil
	}
	vm.Deallocated = false

	// While the VM was deallocated, other VMs may have taken its ports or volumes, or changed the number of copies.
	if refusal := s.attachInterfaces(vm, vm.Project, caller); refusal != nil {
		return refusal
	}
	for _, hold := range vm.Volumes {
		if user := s.blockingUser(hold.Uid, vm, hold.ReadOnly); user != "" {
			mark.Reach("volumes: a VM starts after another one has taken its volume")
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeWritten, user, hold.Volume)
		}
	}
	if _, refusal := s.planStartCopyCounts(vm); refusal != nil {
		return refusal
	}

	if vm.Placement == nil { // the scheduler checks the resources when it chooses a host
		return nil
	}
	return s.reallocatePlacement(vm)
}

// reallocatePlacement writes the resources that a starting VM needs into its placement, or refuses the start if
// its host lacks them.
func (s *State) reallocatePlacement(vm *logv1.VM) *logv1.Response {
	placed := vm.Placement
	host := placement.HostOf(s.Node(placed.NodeId), s.vcpuOvercommit())

	// The caller may have given vm a new spec, while the state still has the previous one. An update may fall
	// back to that spec, so the host needs enough for the larger of both.
	need := s.vmNeed(vm)
	previousNeed := s.vmNeed(s.VM(vm.Name))
	need.Resources = need.Max(previousNeed.Resources)

	// The placement has kept its disk space, so only the additional space must be free.
	diskMiB := max(s.specNeed(vm.Spec).DiskMiB, placed.DiskMib)
	need.DiskMiB = diskMiB - placed.DiskMib + s.idleMiB(vm)

	s.fillTakenPorts(host, need, vm.Uid)
	if shortages := record.Shortage(host, need, s.placedOn(placed.NodeId), s.Volume); shortages != nil {
		mark.Reach("placement: a VM starts after others have taken its resources")
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.StartDoesNotFit, placed.Node, vm.Name, strings.Join(shortages, ", "))
	}

	record.SetResources(placed, need.Resources)
	placed.DiskMib = diskMiB
	placed.Ports = record.HostPorts(vm.Spec)
	return nil
}

// reaccount returns a copy of a VM's host, with the placement of vm in place of any stored one. The caller stores both.
func (s *State) reaccount(vm *logv1.VM) *logv1.Node {
	node := copyNode(s.Node(vm.Placement.NodeId))
	if stored := s.VM(vm.Name).Placement; stored != nil {
		record.Release(node, stored)
	}
	record.Reserve(node, vm.Placement)
	return node
}

// blockingUser describes a VM that keeps vm from having a volume, or returns "".
func (s *State) blockingUser(volumeUID string, vm *logv1.VM, readOnly bool) string {
	return s.describeUser(volumeUID, func(other *logv1.VM, otherReadOnly bool) bool {
		bothRead := readOnly && otherReadOnly
		return record.BlocksVolume(other, vm, bothRead, record.IsMigrating(other))
	})
}
