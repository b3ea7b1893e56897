package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A VM waits for those entries of start_after that are on their way to their condition. It does not wait for one that
// will not get there without a user. The host limits the time: see vmm/dependencies.go.

// maxDependencyVMs limits the VMs that one search of the dependencies reads.
const maxDependencyVMs = 4096

// DependencyStatusOf returns the first dependency for which a VM must wait, if any. isCurrent reports whether the status of a
// placed VM is known to be true now.
func (s *State) DependencyStatusOf(vm *logv1.VM, isCurrent func(*logv1.VM) bool) *logv1.DependencyStatus {
	dependencies := slices.Clone(vm.Spec.StartAfter)
	seen := map[string]bool{vm.Name: true}

	for i := 0; i < len(dependencies) && i < maxDependencyVMs; i++ {
		dependency := dependencies[i]
		targets := s.vmsNamed(dependency.Name)
		awaited := s.awaitedAmong(targets, dependency, isCurrent)
		if awaited != nil && !s.mayDependOn(awaited, vm) {
			return &logv1.DependencyStatus{Uid: vm.Uid, Awaited: dependency, Extended: s.isQueued(s.VMByUID(awaited.Uid), isCurrent)}
		}

		// A finished job does not run again. A VM that depends only on the migration of a database still needs that database.
		for _, target := range targets {
			if record.HasFinished(target) && !seen[target.Name] {
				seen[target.Name] = true
				dependencies = append(dependencies, s.dependenciesOf(target)...)
			}
		}
	}
	return &logv1.DependencyStatus{Uid: vm.Uid}
}

// dependenciesOf returns what a container starts after: the dependencies of its VM, and other containers of its pod.
func (s *State) dependenciesOf(container *logv1.VM) []*blixardv1.Dependency {
	list := slices.Clone(container.Spec.StartAfter)
	pod, name := bootspec.SplitName(container.Name)
	for _, sibling := range vmspec.ContainerNamed(s.VM(pod).Spec, name).GetStartAfter() {
		sibling = clone(sibling)
		sibling.Name = bootspec.JoinName(pod, sibling.Name)
		list = append(list, sibling)
	}
	return list
}

// vmsNamed returns the replicas of a service, or else the VM or the container with that name.
func (s *State) vmsNamed(name string) (vms []*logv1.VM) {
	for _, replica := range s.addresses.Replicas(name) {
		vms = append(vms, s.containerNamed(replica))
	}
	if single := s.containerNamed(name); single != nil && len(vms) == 0 {
		vms = append(vms, single)
	}
	return vms
}

// containerNamed returns the VM or the view of a container for the name VM or VM/CONTAINER, or nil.
func (s *State) containerNamed(name string) *logv1.VM {
	vm, container := bootspec.SplitName(name)
	return record.Container(s.VM(vm), container)
}

// awaitedAmong returns a VM of a dependency that is on its way to the condition, or nil. One ready replica is enough,
// because it serves the clients of all. A job is never ready, so each of its replicas must end.
func (s *State) awaitedAmong(targets []*logv1.VM, dependency *blixardv1.Dependency, isCurrent func(*logv1.VM) bool) (awaited *logv1.VM) {
	for _, vm := range targets {
		if !slices.ContainsFunc(record.Containers(vm), isExpectedToRun) {
			continue
		}
		if dependency.Optional && s.isTiedToSilentHost(vm) {
			continue
		}
		isAwaited := func(target *logv1.VM) bool { return isExpectedToRun(target) && !isReadyFor(target, dependency) }
		if !slices.ContainsFunc(record.Containers(vm), isAwaited) && isCurrent(vm) {
			return nil
		}
		awaited = vm
	}
	return awaited
}

// isTiedToSilentHost reports whether a VM can't run before a host returns.
func (s *State) isTiedToSilentHost(vm *logv1.VM) bool {
	return vm.Placement != nil && record.WaitsForHost(vm) && isUnresponsive(s.Node(vm.Placement.NodeId))
}

// isExpectedToRun reports whether a VM runs, or may do so without the help of a user.
func isExpectedToRun(vm *logv1.VM) bool {
	if isDown(vm) || vm.Deleting {
		return false
	}

	isInCrashLoop := vm.Status.GetFailures() >= record.CrashLoops && vm.Status.Phase == logv1.Phase_PHASE_FAILED
	if vm.Paused || isInCrashLoop {
		return false
	}

	switch vocab.ReasonOf(vm.Status) {
	case vocab.NoHostFits, vocab.NoHostCan, vocab.DiskMissing, vocab.ShareMissing:
		return false
	}
	return true
}

// isReadyFor reports whether the status of a VM shows a running guest with the condition of a dependency.
func isReadyFor(vm *logv1.VM, dependency *blixardv1.Dependency) bool {
	status := vm.Status
	staysOnHost := vm.Placement != nil && !vm.Placement.Leaving
	hasBooted := status.GetPhase() == logv1.Phase_PHASE_RUNNING && status.Boot.GetState() != logv1.BootState_BOOT_STATE_BOOTING
	if !staysOnHost || !hasBooted {
		return false
	}

	isReplica := vm.Spec.Service != ""
	switch dependency.Condition {
	case blixardv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED:
		return false
	case blixardv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY:
		if status.Health == logv1.HealthState_HEALTH_STATE_UNHEALTHY {
			return dependency.Optional
		}
		if isReplica {
			return status.Replica >= logv1.ReplicaState_REPLICA_STATE_PORTLESS
		}
		return status.Health == logv1.HealthState_HEALTH_STATE_HEALTHY || !isProbed(vm)
	}

	// A program starts some time after its hypervisor, so a replica must listen, or have had its time for that.
	return !isReplica || status.Replica >= logv1.ReplicaState_REPLICA_STATE_UNCHECKED
}

// isProbed reports whether the host of a running VM checks its health.
func isProbed(vm *logv1.VM) bool {
	check := vm.Spec.Health
	return check.GetProbe() != nil && check.GetProcess() == nil && vm.Status.SpecGeneration == vm.SpecGeneration
}

// isQueued reports whether a VM can't begin its start yet, because it waits for a restore or for its own dependencies.
func (s *State) isQueued(vm *logv1.VM, isCurrent func(*logv1.VM) bool) bool {
	switch vocab.ReasonOf(vm.Status) {
	case vocab.RestoreUnconfirmed:
		return true
	case vocab.DisksSearched, vocab.DisksRestoring:
		// Until all volumes are located, the hosts that may have their files take no others.
		if s.HasUnlocatedVolumes() {
			return true
		}

		// A restore that has no host does not advance, and the dependents of its VM must not stay down for a day.
		volume := s.unpopulatedVolumeOf(vm)
		return volume == nil || s.canPopulate(volume)
	case vocab.Waiting:
		return vm.Placement != nil && isCurrent(vm)
	}
	return false
}

// mayDependOn reports whether start_after leads from one VM to another, or to too many VMs to tell. The VMs of a cycle
// would wait for each other.
func (s *State) mayDependOn(from, to *logv1.VM) bool {
	reached := []*logv1.VM{from}
	seen := map[string]bool{}

	for i := 0; i < len(reached); i++ {
		if reached[i].Uid == to.Uid || len(reached) > maxDependencyVMs {
			return true
		}
		for _, dependency := range reached[i].Spec.StartAfter {
			if !seen[dependency.Name] {
				seen[dependency.Name] = true
				reached = append(reached, s.vmsNamed(dependency.Name)...)
			}
		}
	}
	return false
}
