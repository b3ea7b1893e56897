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

func (s *State) replicaPlaces(vm *logv1.VM) []schedule.Replica {
	return network.ReplicaPlaces(s.otherReplicas(vm), func(id uint64) map[string]string { return placement.HostLabels(s.Node(id)) })
}

// awaitsReplica reports whether a drain must not stop a VM yet, because of another replica.
func (s *State) awaitsReplica(vm *logv1.VM) bool {
	return network.AwaitedReplica(vm, s.otherReplicas(vm)) != nil
}

// drainOrder returns the VMs of a host by priority, except that the unhealthy replicas of a service come
// just before its first healthy one, which would wait for them.
func (s *State) drainOrder(node uint64) []*logv1.VM {
	placed := s.placedByPriority(node)
	isReached := map[string]bool{} // by service: its first healthy replica is in the list
	var list []*logv1.VM
	for i, vm := range placed {
		service := vm.Spec.GetService()
		isHealthy := network.MayServe(vm)
		if !isHealthy && isReached[service] {
			continue
		}

		if isHealthy && !isReached[service] {
			isReached[service] = true
			for _, later := range placed[i+1:] {
				if later.Spec.GetService() == service && !network.MayServe(later) {
					list = append(list, later)
				}
			}
		}
		list = append(list, vm)
	}
	return list
}

// predictReplicaStop adds to the plan for a VM that is to stop what it waits for, or that its service is
// interrupted. others are the other replicas.
func predictReplicaStop(move *logv1.DrainMove, vm *logv1.VM, others []*logv1.VM) {
	if awaited := network.AwaitedReplica(vm, others); awaited != nil {
		move.AwaitedReplica = awaited.Name
		move.Message += "; " + text.DrainAwaitsReplica.With(awaited.Name)
		return
	}
	if network.MayServe(vm) && !slices.ContainsFunc(others, network.InService) {
		move.Message += "; " + text.DrainInterruptsService.With(vm.Spec.Service)
	}
}
