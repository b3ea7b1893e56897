package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// A pod has a desired state for each container of its newest spec. These states outlast instances, so a failover starts no
// stopped container, and repeats no finished run. A desired state is shared with the stored record, and is replaced as a whole.

// desiredContainersFor returns a desired state for each container of a spec: its earlier one, or else a first run. The new containers
// among stopped wait for a start.
func desiredContainersFor(spec *blixardv1.VMSpec, earlier []*logv1.DesiredContainer, stopped []string) (desiredContainers []*logv1.DesiredContainer) {
	for _, container := range bootspec.PodContainers(spec) {
		desired := record.Named(earlier, container.Name)
		if desired == nil {
			desired = &logv1.DesiredContainer{Name: container.Name, RunGeneration: 1, Stopped: slices.Contains(stopped, container.Name)}
		}
		desiredContainers = append(desiredContainers, desired)
	}
	return desiredContainers
}

// assignedContainers returns Assignment.desired_containers. The guest of a snapshot has followed the desired states of that time. The VM
// gets those only when the revert is done, because it may be cancelled.
func (s *State) assignedContainers(vm *logv1.VM) []*logv1.DesiredContainer {
	if !isReverting(vm) {
		return vm.DesiredContainers
	}
	return desiredContainersFor(vm.Spec, s.Snapshot(vm.Restore.Name).GetDesiredContainers(), nil)
}

func isReverting(vm *logv1.VM) bool { return vm.Restore != nil && !vm.Restore.Clone }

// awaitsNewestSpec reports whether an instance with a generation of the spec is to restart with another one.
func awaitsNewestSpec(vm *logv1.VM, running uint32) bool {
	return vm.RestartWhenBuilt && running != vm.SpecGeneration
}

// restoredContainers returns the desired states for the containers of a backup. A repository is not trusted, and its numbers may be
// those of another cluster, so only their meaning is taken over.
func restoredContainers(vm *logv1.VM, saved []*logv1.DesiredContainer) (desiredContainers []*logv1.DesiredContainer) {
	for _, present := range vm.DesiredContainers {
		was := record.Named(saved, present.Name)
		desired := &logv1.DesiredContainer{Name: present.Name, RunGeneration: present.RunGeneration + 1, Stopped: was.GetStopped()}
		if record.IsRunFinished(was) {
			mark.Reach("pods: a backup with a finished job is restored")
			desired.FinishedRun = desired.RunGeneration
			desired.ExitCode = was.ExitCode
		}
		desiredContainers = append(desiredContainers, desired)
	}
	return desiredContainers
}

// checkStoppedContainers refuses a request that wants to keep a container stopped which its spec lacks.
func checkStoppedContainers(spec *blixardv1.VMSpec, names []string) *logv1.Response {
	for _, name := range names {
		if vmspec.ContainerNamed(spec, name) == nil {
			return &logv1.Response{Error: text.Invalid("stopped_containers", text.ContainerUnknown, name)}
		}
	}
	return nil
}

// checkAwaitClient refuses a start that would let a pod wait for a client.
func checkAwaitClient(spec *blixardv1.VMSpec, awaitClient bool) *logv1.Response {
	if awaitClient && bootspec.IsPod(spec) {
		return &logv1.Response{Error: text.Invalid("await_client", text.PodAwaitsNoClient)}
	}
	return nil
}

func isToRun(desired *logv1.DesiredContainer) bool {
	return !desired.Stopped && !record.IsRunFinished(desired)
}

// nextRun returns the desired state with which a container starts or restarts. It keeps the finished run, which an instance that
// awaits its restart must not repeat.
func (tx *tx) nextRun(desired *logv1.DesiredContainer, stopGraceMs *uint32) *logv1.DesiredContainer {
	desired = clone(desired)
	desired.Stopped = false
	desired.RunGeneration++
	desired.StartRevision = tx.index
	desired.StopGraceMs = record.LimitGrace(stopGraceMs)
	return desired
}

func stoppedContainer(desired *logv1.DesiredContainer, stopGraceMs *uint32) *logv1.DesiredContainer {
	desired = clone(desired)
	desired.Stopped = true
	desired.StopGraceMs = record.LimitGrace(stopGraceMs)
	return desired
}

// rerunFinished lets the finished containers of an updated pod run again when it restarts. A job such as the migration
// of a database belongs to the new spec.
func (tx *tx) rerunFinished(vm *logv1.VM) {
	for i, desired := range vm.DesiredContainers {
		// A job that still runs gets a new run too, because it may finish with the old spec before the restart.
		if !desired.Stopped {
			vm.DesiredContainers[i] = tx.nextRun(desired, nil)
		}
	}
}

// splitPower returns the desired states that the containers of a VM have after a request, and what the request means for the
// VM itself, which may be nothing.
func (tx *tx) splitPower(vm *logv1.VM, op *logv1.PowerOp) (desiredContainers []*logv1.DesiredContainer, ofVM *logv1.PowerOp) {
	desiredContainers = slices.Clone(vm.DesiredContainers)
	if op.Container == "" {
		// A stop and a start of the whole pod leave each container as it was, unless nothing would run then.
		startsAll := op.Restart || (op.Run && !slices.ContainsFunc(desiredContainers, isToRun))
		if startsAll && !op.KeepContainers {
			for i, desired := range desiredContainers {
				desiredContainers[i] = tx.nextRun(desired, op.StopGraceMs)
			}
		}
		return desiredContainers, op
	}

	pidOwner := vmspec.ContainerNamed(vm.Spec, op.Container).PidOf
	for i, desired := range desiredContainers {
		switch {
		case desired.Name == op.Container:
			desiredContainers[i] = tx.desiredAfterPower(record.Container(vm, desired.Name), desired, op)
		case desired.Name == pidOwner && op.Run: // its processes are visible only while it runs
			desiredContainers[i] = tx.desiredAfterPower(record.Container(vm, desired.Name), desired, &logv1.PowerOp{Run: true})
		case op.Run && !vm.Run && isToRun(desired): // the VM starts for the named container alone
			mark.Reach("pods: a stopped pod starts for one container")
			desiredContainers[i] = stoppedContainer(desired, nil)
		}
	}

	if !op.Run && slices.ContainsFunc(desiredContainers, isToRun) {
		return desiredContainers, nil
	}
	ofVM = clone(op)
	ofVM.Restart = false
	return desiredContainers, ofVM
}

// desiredAfterPower returns the desired state of a container after a request that names it. A state that stays is not copied.
func (tx *tx) desiredAfterPower(container *logv1.VM, desired *logv1.DesiredContainer, op *logv1.PowerOp) *logv1.DesiredContainer {
	if !op.Run {
		if desired.Stopped && op.StopGraceMs == nil {
			return desired
		}
		return stoppedContainer(desired, op.StopGraceMs)
	}

	if op.Restart || !container.Run || record.HasEnded(container) {
		return tx.nextRun(desired, op.StopGraceMs)
	}
	return desired
}

// setDesiredContainers stores the desired states of a request that neither starts nor stops the VM.
func (tx *tx) setDesiredContainers(vm *logv1.VM, desiredContainers []*logv1.DesiredContainer, op *logv1.PowerOp) *logv1.Response {
	if slices.Equal(desiredContainers, vm.DesiredContainers) {
		return vmResponse(vm)
	}
	if vm.Paused {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.PodPaused, vm.Name)
	}

	vm = copyVM(vm)
	vm.DesiredContainers = desiredContainers
	tx.addPowerEvent(vm, op)
	tx.putRecord(vmKey(vm.Name), vm)
	return vmResponse(vm)
}

// addContainerEvent adds an event about a container to those of its VM.
func (tx *tx) addContainerEvent(kind vocab.EventType, container *logv1.VM, node *logv1.Node, message string) {
	name, containerName := bootspec.SplitName(container.Name)
	if containerName != "" {
		message = text.AboutContainer.With(containerName, message)
	}
	tx.addEvent(kind, name, node.Name, message)
}
