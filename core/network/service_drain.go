package network

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// A drain stops a healthy replica only while all other replicas that should run are in service. A replica is out of
// service from its request to leave until it is healthy on its next host. So replicas restart one at a time, however
// many hosts are drained, and no record has to store whose turn it is.

// AwaitedReplica returns a replica that must be in service before a drain stops vm, or nil. A broken one is
// preferred, because it needs the user. others are the other replicas, from State.WithDerivedStatus.
func AwaitedReplica(vm *logv1.VM, others []*logv1.VM) *logv1.VM {
	// A service loses nothing with a replica that does not serve, and two of them would wait for each other.
	served := servedBy(vm)

	var awaited *logv1.VM
	for _, other := range others {
		if !slices.Contains(served, other.Spec.Service) || !shouldServe(other) || InService(other) {
			continue
		}
		if IsBroken(other) {
			mark.Reach("services: a broken replica blocks a drain")
			return other
		}
		if awaited == nil {
			awaited = other
		}
	}
	return awaited
}

// servedBy returns the services for which a container of a VM may serve, each once.
func servedBy(vm *logv1.VM) (services []string) {
	for _, container := range record.Containers(vm) {
		if MayServe(container) && !slices.Contains(services, container.Spec.Service) {
			services = append(services, container.Spec.Service)
		}
	}
	return services
}

// InterruptedServices returns the services of a VM for which none of the other replicas is in service.
func InterruptedServices(vm *logv1.VM, others []*logv1.VM) []string {
	return slices.DeleteFunc(servedBy(vm), func(service string) bool {
		return slices.ContainsFunc(others, func(other *logv1.VM) bool { return other.Spec.Service == service && InService(other) })
	})
}

// MayServe reports whether a VM is a replica that was healthy at its last report. Unlike InService, it includes a
// guest whose restart is still to come, and one whose host has returned and has not reported it yet.
func MayServe(vm *logv1.VM) bool {
	return replicaStateOf(vm) > down && vm.Status.GetReplica() >= portless
}

// shouldServe reports whether a replica is neither finished, nor stopped or paused on purpose.
func shouldServe(vm *logv1.VM) bool {
	isSuspended := vm.Paused || vm.Placement.GetHeld()
	return vm.Run && !isSuspended && !record.HasFinished(vm)
}

// IsBroken reports whether a replica from AwaitedReplica may never get into service without help.
func IsBroken(vm *logv1.VM) bool {
	status := vm.GetStatus()
	switch {
	case status.GetPhase() == logv1.Phase_PHASE_UNREACHABLE:
		return true
	case vm.Placement.GetLeaving(): // the next host may cure it
		return false
	case vm.Placement == nil:
		return vocab.ReasonOf(status) != vocab.Released
	}

	reason := vocab.ReasonOf(status)
	switch reason {
	case vocab.BootOverdue, vocab.DiskFull, vocab.DiskHung, vocab.HostShutdown:
		return true
	}

	// The containers of a pod can stay pending without a limit. The host reports one as down once its wait is overdue.
	hasWaitedTooLong := reason == vocab.Waiting && status.Replica == down
	needsRestartOfPod := reason == vocab.Created && !hasRestartPending(vm)
	if hasWaitedTooLong || needsRestartOfPod {
		return true
	}

	hasFailed := status.GetFailures() > 0 || status.GetBuildMessage() != ""
	isUnhealthy := status.GetHealth() == logv1.HealthState_HEALTH_STATE_UNHEALTHY
	return hasFailed || isUnhealthy || replicaStateOf(vm) == down
}

// StoppedReplicas has the VMs that the earlier steps of a dry run stop. The value reports whether the replica then starts on another host.
type StoppedReplicas map[string]bool

// Apply replaces the stopped ones among replicas with records that have those requests, and returns the list.
func (s StoppedReplicas) Apply(replicas []*logv1.VM) []*logv1.VM {
	for i, r := range replicas {
		if leaves, ok := s[record.VMName(r)]; ok {
			replicas[i] = proto.CloneOf(r)
			replicas[i].Placement.Leaving = leaves
			replicas[i].Placement.Held = !leaves
		}
	}
	return replicas
}
