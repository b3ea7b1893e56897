package network

import (
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// This file makes the cluster's decisions about replicas: the VMs that have one VMSpec.service.
//
//	host's report ──► ObserveReplica ──► VMStatus.replica ──► replicaStateOf ──► the table of all hosts
//
// service_address.go gives a service its addresses, and package netplan chooses the replicas that get connections. A host
// withdraws a replica before it stops the guest: see vmm/service.go.

const (
	down      = logv1.ReplicaState_REPLICA_STATE_DOWN
	withdrawn = logv1.ReplicaState_REPLICA_STATE_WITHDRAWN
	starting  = logv1.ReplicaState_REPLICA_STATE_STARTING
	unchecked = logv1.ReplicaState_REPLICA_STATE_UNCHECKED
	fallback  = logv1.ReplicaState_REPLICA_STATE_FALLBACK
	portless  = logv1.ReplicaState_REPLICA_STATE_PORTLESS
	serving   = logv1.ReplicaState_REPLICA_STATE_SERVING
)

// ObserveReplica returns VMStatus.replica after a report. A restarted daemon and the target of a live move have not checked
// the guest yet, so the earlier result stays until they have one. After a restore of the cluster, the attempts may
// begin again, but with another generation of the spec.
func ObserveReplica(old *logv1.VMStatus, o *logv1.Observation) logv1.ReplicaState {
	isUnchecked := starting <= o.Replica && o.Replica <= fallback && o.Health != logv1.HealthState_HEALTH_STATE_UNHEALTHY
	isSameStart := o.Attempt == old.GetAttempt() && o.SpecGeneration == old.GetSpecGeneration()
	if isUnchecked && isSameStart {
		mark.ReachIf(o.Replica < old.GetReplica(), "services: a new daemon has not checked a healthy replica yet")
		return max(o.Replica, old.GetReplica())
	}
	return o.Replica
}

// replicaStateOf returns the state by which hosts treat a VM, which may be nil.
func replicaStateOf(vm *logv1.VM) logv1.ReplicaState {
	if vm.GetSpec().GetService() == "" {
		return logv1.ReplicaState_REPLICA_STATE_UNSPECIFIED
	}

	phase := vm.Status.GetPhase()
	hasHost := vm.Placement != nil && !vm.Placement.Held
	if isStopped(vm) || !hasHost || phase == logv1.Phase_PHASE_FAILED {
		return down
	}

	reported := vm.Status.GetReplica()
	isKnown := down <= reported && reported <= serving
	if !isKnown || phase == logv1.Phase_PHASE_PENDING {
		return starting
	}
	return reported
}

// IsWithdrawn reports whether a host with the VM's current row leads no new connection to the VM.
func IsWithdrawn(vm *logv1.VM) bool { return replicaStateOf(vm) <= withdrawn }

// InService reports whether a VM is a healthy replica for which no stop or restart is requested. The result considers
// the VM's host only for a VM from State.WithDerivedStatus.
func InService(vm *logv1.VM) bool {
	if replicaStateOf(vm) < portless {
		return false
	}
	if vm.Paused || vm.Status.Phase == logv1.Phase_PHASE_UNREACHABLE {
		return false
	}
	movesOffline := record.IsMigrating(vm) && vm.Migration.Offline
	if vm.Placement.Leaving || movesOffline {
		return false
	}
	return !hasRestartPending(vm)
}

// hasRestartPending reports whether a placed VM with a status has not yet reported a restart that is requested.
func hasRestartPending(vm *logv1.VM) bool {
	status := vm.Status
	if vm.RestartWhenBuilt && status.SpecGeneration != vm.SpecGeneration {
		return true
	}
	return record.AwaitsRequestedRestart(vm)
}
