package cluster

import (
	"strings"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// admitStart gives a deallocated VM its ports, volumes, vCPUs and memory again, or returns a refusal. Each
// operation that lets a VM run again must call it. The caller stores the modified vm, and adds its placement to the host.
func (s *State) admitStart(vm *logv1.VM, caller *logv1.Credential) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if !vm.Deallocated {
		return nil
	}

	vm.Deallocated = false
	if resp := s.attachInterfaces(vm, caller); resp != nil {
		return resp
	}
	for _, h := range vm.Volumes {
		if by := s.blockingUser(h.Uid, vm, h.ReadOnly); by != "" {
			return refuse(code, text.VolumeWritten, by, h.Volume)
		}
	}
	if _, resp := s.planStartCopies(vm); resp != nil {
		return resp
	}

	p := vm.Placement
	if p == nil {
		return nil
	}

	// An update may fall back to the stored spec, so the host needs room for the larger of both.
	host := placement.HostOf(s.Node(p.NodeId), s.vcpuOvercommit())
	need := s.vmNeed(vm)
	stored := s.VM(vm.Name) // without the caller's changes
	storedNeed := s.vmNeed(stored)
	need.MilliCPU = max(need.MilliCPU, storedNeed.MilliCPU)
	need.MemoryMiB = max(need.MemoryMiB, storedNeed.MemoryMiB)

	// The placement has kept its disk space, so only the additional space must be free.
	diskMiB := max(s.specNeed(vm.Spec).DiskMiB, p.DiskMib)
	need.DiskMiB = diskMiB - p.DiskMib + s.idleMiB(vm)
	s.fillTakenPorts(host, need, vm.Uid)
	if why := record.Shortage(host, need, s.placedOn(p.NodeId), s.Volume); why != nil {
		return refuse(code, text.StartDoesNotFit, p.Node, vm.Name, strings.Join(why, ", "))
	}

	p.Vcpus = uint32(need.MilliCPU / 1000)
	p.MemoryMib = need.MemoryMiB
	p.DiskMib = diskMiB
	p.Ports = record.HostPorts(vm.Spec)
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
	return s.describeUser(volumeUID, func(o *logv1.VM, reads bool) bool {
		return record.BlocksVolume(o, vm, readOnly && reads, record.IsMigrating(o))
	})
}
