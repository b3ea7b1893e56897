package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// otherReplicas returns the other VMs of a VM's service, as Shown does.
func (s *State) otherReplicas(vm *logv1.VM) (list []*logv1.VM) {
	for _, name := range s.addresses.Replicas(vm.Spec.GetService()) {
		if name != vm.Name {
			list = append(list, s.Shown(s.VM(name)))
		}
	}
	return list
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
func (s *State) drainOrder(node uint64) []*logv1.VM {
	placed := s.placedByPriority(node)
	hasHealthyListed := map[string]bool{} // by service

	var list []*logv1.VM
	for i, vm := range placed {
		service := vm.Spec.GetService()
		isHealthy := network.MayServe(vm)
		if !isHealthy && hasHealthyListed[service] {
			continue // listed before the first healthy replica
		}

		if isHealthy && !hasHealthyListed[service] {
			hasHealthyListed[service] = true
			list = append(list, unhealthyReplicasAmong(placed[i+1:], service)...)
		}
		list = append(list, vm)
	}
	return list
}

func unhealthyReplicasAmong(vms []*logv1.VM, service string) (list []*logv1.VM) {
	for _, vm := range vms {
		if vm.Spec.GetService() == service && !network.MayServe(vm) {
			list = append(list, vm)
		}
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

	isLastInService := network.MayServe(vm) && !slices.ContainsFunc(others, network.InService)
	if isLastInService {
		move.Message += "; " + text.DrainInterruptsService.With(vm.Spec.Service)
	}
}
