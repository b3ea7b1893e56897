package cluster

import (
	"strings"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// observeContainers returns VMStatus.containers after an observation, and adds the events of the containers.
func (tx *tx) observeContainers(node *logv1.Node, vm *logv1.VM, observed *logv1.Observation) (list []*logv1.ContainerStatus) {
	if !bootspec.IsPod(vm.Spec) {
		return nil
	}

	// The containers of another instance count their starts and failures from the beginning.
	var known []*logv1.ContainerStatus
	if observed.Attempt == vm.Status.GetAttempt() && observed.SpecGeneration == vm.Status.GetSpecGeneration() {
		known = vm.Status.GetContainers()
	}
	if len(observed.Containers) == 0 {
		return withoutInstance(known, observed.Phase)
	}

	for _, reported := range observed.Containers[:min(len(observed.Containers), vmspec.MaxContainers)] {
		name := reported.GetName()
		if vmspec.ValidateName(name) == nil && record.Named(list, name) == nil {
			list = append(list, tx.observeContainer(node, vm, record.Named(known, name), boundedReport(reported)))
		}
	}
	return list
}

// withoutInstance returns what remains of the containers' statuses after the end of their instance.
func withoutInstance(known []*logv1.ContainerStatus, phase logv1.Phase) (list []*logv1.ContainerStatus) {
	for _, status := range known {
		status = clone(status)
		status.Health = logv1.HealthState_HEALTH_STATE_UNSPECIFIED
		status.HealthMessage = ""
		status.Replica = logv1.ReplicaState_REPLICA_STATE_STARTING
		if phase == logv1.Phase_PHASE_STOPPED || phase == logv1.Phase_PHASE_FAILED {
			status.Replica = logv1.ReplicaState_REPLICA_STATE_DOWN
		}
		list = append(list, status)
	}
	return list
}

// observeContainer returns the next status of a container. old may be nil, and reported is modified.
func (tx *tx) observeContainer(node *logv1.Node, vm *logv1.VM, old, reported *logv1.ContainerStatus) *logv1.ContainerStatus {
	// The guest has not told a restarted daemon or the target of a move about its containers yet.
	next := reported
	if reported.Phase == logv1.Phase_PHASE_UNSPECIFIED {
		next = &logv1.ContainerStatus{Name: reported.Name, Phase: logv1.Phase_PHASE_STARTING, Reason: string(vocab.Starting)}
		if old != nil {
			next = clone(old)
		}
	}

	// The rules for the reports about a VM apply to a container too.
	before := &logv1.VM{
		Name: bootspec.JoinName(vm.Name, next.Name),
		Run:  vm.Run,
		Status: &logv1.VMStatus{
			Attempt:     old.GetAttempt(),
			Failures:    old.GetFailures(),
			LastFailure: old.GetLastFailure(),
			Health:      old.GetHealth(),
			Replica:     old.GetReplica(),
		},
	}
	observed := &logv1.Observation{
		Attempt:       next.Attempt,
		Failures:      next.Failures,
		LastFailure:   next.LastFailure,
		Health:        next.Health,
		HealthMessage: next.HealthMessage,
		Replica:       reported.Replica,
	}
	next.LastFailure = tx.recordFailure(node, before, observed)
	tx.recordHealthChange(node, before, observed)
	observed.Health = reported.Health
	next.Replica = network.ObserveReplica(before.Status, observed)

	next.ChangeTime = old.GetChangeTime()
	if next.Phase != old.GetPhase() || next.Attempt != old.GetAttempt() {
		next.ChangeTime = tx.wallTime()
	}
	return next
}

// boundedReport returns a copy of a report whose texts are short, because a record has those of up to 64 containers.
func boundedReport(reported *logv1.ContainerStatus) *logv1.ContainerStatus {
	const (
		maxReason  = 64
		maxMessage = 2048
	)
	cut := func(s string, most int) string { return strings.ToValidUTF8(s[:min(len(s), most)], "") }

	status := clone(reported)
	status.Reason = cut(status.Reason, maxReason)
	status.Message = cut(status.Message, maxMessage)
	status.HealthMessage = cut(status.HealthMessage, maxMessage)
	if failure := status.LastFailure; failure != nil {
		failure.Reason = cut(failure.Reason, maxReason)
		failure.Message = cut(failure.Message, maxMessage)
	}
	return status
}

// recordFinishedContainers records the runs that a host has reported as finished, so that no later instance repeats
// them. The caller must store the modified vm.
func (tx *tx) recordFinishedContainers(vm *logv1.VM, observed *logv1.Observation) {
	// The snapshot is about to replace what these runs have written.
	if vm.Restore != nil {
		mark.ReachIf(len(observed.Containers) > 0, "pods: containers are reported during a revert")
		return
	}

	// The desired states are those for the next instance, in which a name may belong to another container.
	if awaitsNewestSpec(vm, observed.SpecGeneration) {
		mark.ReachIf(len(observed.Containers) > 0, "pods: containers are reported while an update awaits its restart")
		return
	}

	for i, desired := range vm.DesiredContainers {
		reported := record.Named(observed.Containers, desired.Name)
		if !reported.GetFinished() || !isToRun(desired) {
			continue
		}
		if reported.RunGeneration != desired.RunGeneration {
			mark.Reach("pods: an earlier run of a container is reported as finished")
			continue
		}

		desired = clone(desired)
		desired.FinishedRun = desired.RunGeneration
		desired.ExitCode = reported.ExitCode
		vm.DesiredContainers[i] = desired
	}
}
