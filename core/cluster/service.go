package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// replicasOf returns the VMs and containers that have a service as WithDerivedStatus does, except those of one VM.
func (s *State) replicasOf(service, except string) (list []*logv1.VM) {
	for _, replica := range s.addresses.Replicas(service) {
		if name, container := bootspec.SplitName(replica); name != except {
			list = append(list, record.Container(s.WithDerivedStatus(s.VM(name)), container))
		}
	}
	return list
}

// otherReplicas returns the replicas that other VMs have of a VM's services, as WithDerivedStatus does. The replicas in one pod
// stop together, so they can neither wait for each other nor be spread.
func (s *State) otherReplicas(vm *logv1.VM) (list []*logv1.VM) {
	for _, service := range vmspec.Services(vm.Spec) {
		list = append(list, s.replicasOf(service, vm.Name)...)
	}
	return list
}

// checkServiceJoins refuses a new service with a guarded replica, because the VM would get a share of its connections. stored may be nil.
func (s *State) checkServiceJoins(vm, stored *logv1.VM) *logv1.Error {
	for _, service := range vmspec.Services(vm.Spec) {
		if slices.Contains(vmspec.Services(stored.GetSpec()), service) {
			continue
		}
		for _, replica := range s.replicasOf(service, vm.Name) {
			if access.IsGuarded(s, s.VM(record.VMName(replica))) {
				return text.Error(logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED, "spec.service", text.ServiceIsPrivileged, service, replica.Name)
			}
		}
	}
	return nil
}

// replicaPlaces returns where the other replicas of a VM's service are, for the scheduler.
func (s *State) replicaPlaces(vm *logv1.VM) []schedule.Replica {
	labelsOf := func(id uint64) map[string]string { return placement.HostLabels(s.Node(id)) }
	return network.ReplicaPlaces(s.otherReplicas(vm), labelsOf)
}

// awaitsReplica reports whether a drain must not stop a VM yet, because of another replica.
func (s *State) awaitsReplica(vm *logv1.VM) bool {
	return network.AwaitedReplica(vm, s.otherReplicas(vm)) != nil
}

// drainOrder returns the VMs of a host by priority, except that the unhealthy replicas of a service come
// just before its first healthy one, which would wait for them.
func (s *State) drainOrder(node uint64) (list []*logv1.VM) {
	placed := s.placedByPriority(node)
	unhealthy := map[string][]*logv1.VM{} // by service
	for _, vm := range placed {
		for _, container := range record.Containers(vm) {
			if service := container.Spec.GetService(); service != "" && !network.MayServe(container) {
				unhealthy[service] = append(unhealthy[service], vm)
			}
		}
	}

	isListed := map[string]bool{}
	add := func(vms ...*logv1.VM) {
		for _, vm := range vms {
			if !isListed[vm.Uid] {
				isListed[vm.Uid] = true
				list = append(list, vm)
			}
		}
	}
	for _, vm := range placed {
		for _, container := range record.Containers(vm) {
			if network.MayServe(container) {
				add(unhealthy[container.Spec.Service]...)
			}
		}
		add(vm)
	}
	return list
}

// predictReplicaStop adds a note to the plan for stopping a VM: which replica the stop waits for, or that it
// interrupts the service. others are the other replicas.
func predictReplicaStop(move *logv1.DrainMove, vm *logv1.VM, others []*logv1.VM) {
	if awaited := network.AwaitedReplica(vm, others); awaited != nil {
		move.AwaitedReplica = awaited.Name
		move.Message += "; " + text.DrainAwaitsReplica.With(awaited.Name)
		return
	}

	for _, service := range network.InterruptedServices(vm, others) {
		move.Message += "; " + text.DrainInterruptsService.With(service)
	}
}
