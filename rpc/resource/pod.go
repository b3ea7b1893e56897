package resource

import (
	"maps"
	"slices"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Container returns the container of a converted pod that has a name, or nil. The name "" stands for the VM itself.
func Container(vm *blixardv1.VM, container string) *blixardv1.VM {
	if container == "" {
		return vm
	}
	return record.Named(vm.Containers, bootspec.JoinName(vm.Name, container))
}

// addContainers adds its containers to a converted pod, and sums up their health.
func addContainers(out *blixardv1.VM, pod *logv1.VM, nodeName func(uint64) string) {
	var replicas []*logv1.VM
	for _, view := range record.Containers(pod) {
		view.PortConflicts = network.ConflictsOf(view, pod.PortConflicts)
		written := vmspec.ContainerNamed(record.WrittenSpec(pod), record.ContainerName(view))

		container := VM(view, nodeName)
		container.Labels = overlay(container.Labels, written.GetLabels())
		container.Annotations = overlay(container.Annotations, written.GetAnnotations())
		if !record.HasOwnExit(pod, written.GetName()) {
			container.Status.ExitCode = nil
		}
		out.Containers = append(out.Containers, container)

		if record.IsStoppedOrCompleted(view) {
			continue
		}
		if view.Spec.Service != "" {
			replicas = append(replicas, view)
		}
		if out.Status.Phase == blixardv1.VMPhase_VM_PHASE_RUNNING {
			addHealth(out.Status, container)
			out.Status.Starting = out.Status.Starting || container.Status.Starting
		}
	}

	// This includes a container that does not run yet.
	if out.Status.Phase == blixardv1.VMPhase_VM_PHASE_RUNNING && out.Status.Health == blixardv1.HealthState_HEALTH_STATE_UNKNOWN {
		out.Status.Starting = true
	}

	isOutOfService := func(replica *logv1.VM) bool { return !network.InService(replica) }
	out.Status.InService = len(replicas) > 0 && !slices.ContainsFunc(replicas, isOutOfService)
}

// overlay returns the entries of two maps, and changes neither. Those of top take precedence.
func overlay(base, top map[string]string) map[string]string {
	if len(top) == 0 {
		return base
	}
	both := map[string]string{}
	maps.Copy(both, base)
	maps.Copy(both, top)
	return both
}

// bestHealthFirst orders the states of health.
var bestHealthFirst = []blixardv1.HealthState{
	blixardv1.HealthState_HEALTH_STATE_UNSPECIFIED,
	blixardv1.HealthState_HEALTH_STATE_HEALTHY,
	blixardv1.HealthState_HEALTH_STATE_UNKNOWN,
	blixardv1.HealthState_HEALTH_STATE_UNHEALTHY,
}

// addHealth gives a running pod the health of a container that should run, if that is worse.
func addHealth(pod *blixardv1.VMStatus, container *blixardv1.VM) {
	status := container.Status
	health := status.Health
	message := status.HealthMessage
	if status.Phase == blixardv1.VMPhase_VM_PHASE_FAILED {
		health = blixardv1.HealthState_HEALTH_STATE_UNHEALTHY
		message = record.FirstLine(status.Message)
	} else if status.Phase != blixardv1.VMPhase_VM_PHASE_RUNNING {
		health = blixardv1.HealthState_HEALTH_STATE_UNKNOWN
	}

	if slices.Index(bestHealthFirst, health) <= slices.Index(bestHealthFirst, pod.Health) {
		return
	}
	pod.Health = health
	if health == blixardv1.HealthState_HEALTH_STATE_UNHEALTHY {
		_, name := bootspec.SplitName(container.Name)
		pod.HealthMessage = text.Sentence(text.AboutContainer.With(name, message))
	}
}

// ContainerFulfils is Fulfils for a container that a pod has. The name "" stands for the whole VM.
func ContainerFulfils(vm *logv1.VM, name string, condition blixardv1.VMCondition, revision uint64) (bool, *logv1.Error) {
	isAboutProgram := needsProgram(condition) || condition == blixardv1.VMCondition_VM_CONDITION_STOPPED
	if name == "" || !isAboutProgram {
		return Fulfils(vm, condition, revision)
	}

	// A container releases nothing by itself. But a stop that also stops the VM is complete only with that.
	container := record.Container(vm, name)
	container.Deallocated = vm.Run || vm.Deallocated
	if job := blockingJob(vm, name); job != nil && container.Run {
		return waitedVM{VM: container}.failWaitBecause("waits for "+job.Name+", which has failed", job.Status.Message, "blixard logs "+job.Name)
	}
	return Fulfils(container, condition, revision)
}

// blockingJob returns a container that has failed permanently, and for whose success another one waits, or nil.
func blockingJob(pod *logv1.VM, container string) *logv1.VM {
	names := []string{container}
	for i := 0; i < len(names); i++ {
		if vocab.ReasonOf(record.Container(pod, names[i]).Status) != vocab.Waiting {
			continue
		}

		for _, dependency := range vmspec.ContainerNamed(pod.Spec, names[i]).StartAfter {
			other := record.Container(pod, dependency.Name)
			needsSuccess := dependency.Condition == blixardv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED && !dependency.Optional
			if needsSuccess && record.HasFinished(other) && !record.IsStoppedOrCompleted(other) {
				return other
			}
			if !slices.Contains(names, dependency.Name) {
				names = append(names, dependency.Name)
			}
		}
	}
	return nil
}

// needsProgram reports whether a condition requires that the program of a VM has started.
func needsProgram(condition blixardv1.VMCondition) bool {
	switch condition {
	case blixardv1.VMCondition_VM_CONDITION_STARTED, blixardv1.VMCondition_VM_CONDITION_BOOTED,
		blixardv1.VMCondition_VM_CONDITION_RUNNING, blixardv1.VMCondition_VM_CONDITION_HEALTHY:
		return true
	}
	return false
}

// containersFulfil reports whether each container of a started pod fulfils a condition, or is not expected to run.
func containersFulfil(pod *logv1.VM, condition blixardv1.VMCondition, revision uint64) (bool, *logv1.Error) {
	all := true
	for _, container := range record.Containers(pod) {
		if record.IsStoppedOrCompleted(container) {
			continue
		}

		// The others may wait for a container that has failed, so all are checked.
		done, err := Fulfils(container, condition, revision)
		if err != nil {
			return false, err
		}
		all = all && done
	}
	return all, nil
}
