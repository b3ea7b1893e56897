package record

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A container is seen as the record that it would have as a VM, so that each rule about VMs also serves the
// containers of a pod. Such a view has the name POD/CONTAINER, and the uid, the placement and the tags of its pod. It
// shares messages with the pod's record, and is never stored.

// Containers returns a view for each container in the newest spec of a pod. Any other VM, even nil, counts as one unnamed container.
func Containers(vm *logv1.VM) []*logv1.VM {
	containers := bootspec.PodContainers(vm.GetSpec())
	if len(containers) == 0 {
		return []*logv1.VM{vm}
	}

	views := make([]*logv1.VM, len(containers))
	for i, container := range containers {
		views[i] = viewOf(vm, container)
	}
	return views
}

// Container returns the view of one container, or nil if the VM is nil or lacks it. The name "" stands for the VM itself.
func Container(vm *logv1.VM, name string) *logv1.VM {
	if name == "" {
		return vm
	}
	if container := vmspec.ContainerNamed(vm.GetSpec(), name); container != nil {
		return viewOf(vm, container)
	}
	return nil
}

// ContainerName returns the name that a container has in its pod, or "" for a whole VM.
func ContainerName(container *logv1.VM) string {
	_, name := bootspec.SplitName(container.GetName())
	return name
}

// VMName returns the name of the VM that has a container.
func VMName(container *logv1.VM) string {
	name, _ := bootspec.SplitName(container.GetName())
	return name
}

// CheckContainer returns NOT_FOUND unless the name is "", or the newest spec of a VM has that container.
func CheckContainer(vm *logv1.VM, name string) *logv1.Error {
	if name != "" && vmspec.ContainerNamed(vm.Spec, name) == nil {
		return text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", text.ContainerNotFound, vm.Name, name)
	}
	return nil
}

// Named returns the desired state or the status of the container with a name, or nil.
func Named[T interface{ GetName() string }](list []T, name string) (none T) {
	for _, entry := range list {
		if entry.GetName() == name {
			return entry
		}
	}
	return none
}

func viewOf(pod *logv1.VM, container *blixardv1.Container) *logv1.VM {
	name := container.Name
	desired := Named(pod.DesiredContainers, name)
	reported := Named(pod.Status.GetContainers(), name)

	view := logv1.Shallow(pod)
	view.Name = bootspec.JoinName(pod.Name, name)
	view.Spec = bootspec.SpecOf(pod.Spec, container)
	view.WrittenSpec = vmspec.ContainerSpec(pod.WrittenSpec, name)
	view.DesiredContainers = nil
	view.Run = pod.Run && !desired.GetStopped()
	view.RunGeneration = desired.GetRunGeneration()
	view.FinishedRun = desired.GetFinishedRun()
	view.Status = containerStatus(pod, desired, reported)
	view.RestartMark = pendingRestart(pod, desired, reported, view.Status.Attempt)

	view.Attachments = slices.DeleteFunc(view.Attachments, func(a *logv1.Attachment) bool { return a.Container != name })
	view.Volumes = slices.DeleteFunc(view.Volumes, func(hold *logv1.VolumeHold) bool {
		return !slices.ContainsFunc(container.Volumes, func(m *blixardv1.VolumeMount) bool { return m.Volume == hold.Volume })
	})
	return view
}

// containerStatus returns the status of a container's view. The host's report about the container, which may be nil,
// decides only while the VM runs.
func containerStatus(pod *logv1.VM, desired *logv1.DesiredContainer, reported *logv1.ContainerStatus) *logv1.VMStatus {
	status := inheritedStatus(pod, reported)
	isPodRunning := status.Phase == logv1.Phase_PHASE_RUNNING
	hasEnded := isEnd(reported.GetPhase())
	mayRun := reported.GetAttempt() > 0 && !hasEnded && !HasEnded(pod)

	switch {
	case pod.Deleting:
		// The container ends with its VM.
	case IsRunFinished(desired):
		showFinished(status, desired, reported)
		if desired.Stopped || !pod.Run { // a stop also ends the phase FAILED, as for a VM
			status.Phase = logv1.Phase_PHASE_STOPPED
		}
	case desired.GetStopped() && !isPodRunning && !mayRun:
		setPhase(status, logv1.Phase_PHASE_STOPPED, vocab.Stopped, "the container is stopped")
	case !isPodRunning:
		// The container is in the phase of its VM.
	case reported == nil && desired.GetStopped():
		setPhase(status, logv1.Phase_PHASE_STOPPED, vocab.Created, "the container has not been started")
	case reported == nil:
		setPhase(status, logv1.Phase_PHASE_PENDING, vocab.Created, "the container starts with the next start of its VM")
	case hasEnded && !desired.GetStopped() && pod.Status.AssignmentRevision < desired.GetStartRevision():
		// A client that waits for this start must not see the old exit.
		setPhase(status, logv1.Phase_PHASE_PENDING, vocab.StartAsked, text.StartRequested.With())
	default:
		showReported(status, reported)
	}
	return status
}

// inheritedStatus returns the status of a pod, with the counters and the health of one container.
func inheritedStatus(pod *logv1.VM, reported *logv1.ContainerStatus) *logv1.VMStatus {
	status := &logv1.VMStatus{}
	if pod.Status != nil {
		status = logv1.Shallow(pod.Status)
	}
	status.Containers = nil
	status.BootedMemoryMib = 0
	status.MemoryMib = 0
	status.MemoryMessage = ""

	status.Attempt = reported.GetAttempt()
	status.Health = reported.GetHealth()
	status.HealthMessage = reported.GetHealthMessage()
	status.Replica = reported.GetReplica()
	if reported.GetLastFailure() != nil {
		status.LastFailure = reported.LastFailure
	}
	if isEnd(reported.GetPhase()) && status.Phase != logv1.Phase_PHASE_FAILED {
		status.ExitCode = reported.ExitCode
	}
	return status
}

func showReported(status *logv1.VMStatus, reported *logv1.ContainerStatus) {
	setPhase(status, reported.Phase, vocab.ReasonOf(reported), reported.Message)
	status.ExitCode = reported.ExitCode
	status.Failures = reported.Failures
	status.ChangeTime = reported.ChangeTime
}

// showFinished describes the end of a run. Only the instance in which it has ended has the details.
func showFinished(status *logv1.VMStatus, desired *logv1.DesiredContainer, reported *logv1.ContainerStatus) {
	status.Attempt = max(status.Attempt, 1)
	if reported.GetFinished() && reported.RunGeneration == desired.FinishedRun {
		showReported(status, reported)
		return
	}

	phase := logv1.Phase_PHASE_STOPPED
	if desired.ExitCode != 0 {
		phase = logv1.Phase_PHASE_FAILED
	}
	setPhase(status, phase, vocab.Exited, fmt.Sprint("the container has ended with exit code ", desired.ExitCode))
	status.ExitCode = desired.ExitCode
	status.Failures = 0
}

func setPhase(status *logv1.VMStatus, phase logv1.Phase, reason vocab.VMReason, message string) {
	status.Phase = phase
	status.Reason = string(reason)
	status.Message = message
}

// pendingRestart returns the RestartMark for a container whose reported start precedes a request to restart it, or nil.
func pendingRestart(pod *logv1.VM, desired *logv1.DesiredContainer, reported *logv1.ContainerStatus, attempt uint32) *logv1.RestartMark {
	// The running instance lacks the container, so only a restart of the pod starts it.
	if reported == nil && AwaitsRequestedRestart(pod) {
		return pod.RestartMark
	}

	isOutdated := reported.GetAttempt() > 0 && reported.RunGeneration != desired.GetRunGeneration()
	if !isOutdated || desired.GetStartRevision() == 0 || IsRunFinished(desired) {
		return nil
	}
	return &logv1.RestartMark{Incarnation: pod.Placement.GetIncarnation().GetIndex(), Attempt: attempt, Revision: desired.StartRevision}
}

// IsRunFinished is HasFinished for the desired state of a container, which may be nil.
func IsRunFinished(desired *logv1.DesiredContainer) bool {
	return desired.GetFinishedRun() != 0 && desired.FinishedRun == desired.RunGeneration
}

// HasOwnExit reports whether the end of a container was reported. Otherwise its view has the exit code of the VM.
func HasOwnExit(pod *logv1.VM, container string) bool {
	return isEnd(Named(pod.Status.GetContainers(), container).GetPhase()) || IsRunFinished(Named(pod.DesiredContainers, container))
}

// IsStoppedOrCompleted reports whether a container is stopped, or has finished with exit code 0. Its pod is healthy without it.
func IsStoppedOrCompleted(container *logv1.VM) bool {
	return !container.Run || (HasFinished(container) && container.Status.GetPhase() == logv1.Phase_PHASE_STOPPED)
}
