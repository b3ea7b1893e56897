package check

import (
	"cmp"
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// In a healed world, each container of a running pod runs, was stopped by its user, has finished, or waits for one
// that needs a user. Its status shows which.

// podMismatch describes how a container of a guest differs from its desired state or its status, or returns "".
func podMismatch(vm *logv1.VM, guest *world.Guest) string {
	if guest.Dir.Pod == nil || vm.Paused {
		return ""
	}
	if guest.Unhealthy {
		return "has an agent that hangs"
	}

	for i := range guest.Containers {
		c := &guest.Containers[i]
		if why := containerMismatch(vm, guest, c); why != "" {
			return fmt.Sprintf("has the container %s, which %s: it has %+v, the desired state {%v} and the status {%v}",
				c.Name, why, c.ContainerReport, newest.DesiredContainerOf(vm, c.Name), newest.StatusOf(vm, c.Name))
		}
	}
	return ""
}

func containerMismatch(vm *logv1.VM, guest *world.Guest, c *world.Container) string {
	desired := newest.DesiredContainerOf(vm, c.Name)
	status := newest.StatusOf(vm, c.Name)

	switch {
	case status == nil || status.Attempt != c.Attempt:
		return "is shown with another attempt"
	case c.IsAlive():
		return liveContainerMismatch(vm, guest, c)
	case desired.GetStopped():
		if status.Phase != logv1.Phase_PHASE_STOPPED {
			return "is not shown as stopped"
		}
	case newest.IsFinished(desired):
		if !status.Finished || status.ExitCode != desired.ExitCode {
			return "is not shown as finished"
		}
	case !waitsForUser(vm, guest, c):
		return "should run"
	case vocab.ReasonOf(status) != vocab.Waiting:
		return "is not shown as waiting"
	}
	return ""
}

func liveContainerMismatch(vm *logv1.VM, guest *world.Guest, c *world.Container) string {
	desired := newest.DesiredContainerOf(vm, c.Name)
	status := newest.StatusOf(vm, c.Name)
	switch {
	case desired.GetStopped() || desired.GetRunGeneration() != c.RunGeneration || newest.IsFinished(desired):
		return "should not have this run"
	case c.WillEnd():
		return "has not ended yet"
	case status.Phase != logv1.Phase_PHASE_RUNNING:
		return "is not shown as running"
	}

	// The check is that of the start, and the policy that of the newest spec.
	started := containerIn(guest.Dir.Pod.Spec, c.Name)
	policy := cmp.Or(containerIn(vm.Spec, c.Name), started).RestartPolicy
	return probedMismatch(started.Health, policy, c.Unhealthy, status.Health)
}

// waitsForUser reports whether a container that is down is right to wait, provided that all others are at rest.
func waitsForUser(vm *logv1.VM, guest *world.Guest, c *world.Container) bool {
	if owner := guest.Container(containerIn(guest.Dir.Pod.Spec, c.Name).PidOf); owner != nil && !owner.IsAlive() {
		return true
	}

	isRestartByPolicy := c.Attempt != 0 && !c.AskedToStop && c.RunGeneration == newest.DesiredContainerOf(vm, c.Name).GetRunGeneration()
	return !isRestartByPolicy && hasStuckDependency(vm, guest, c.Name)
}

func hasStuckDependency(vm *logv1.VM, guest *world.Guest, name string) bool {
	for _, dependency := range containerIn(guest.Dir.Pod.Spec, name).StartAfter {
		if isStuck(vm, guest, dependency) {
			return true
		}
	}
	return false
}

// isStuck reports whether a dependency that is at rest holds up its dependents (docs/spec/pods.md).
func isStuck(vm *logv1.VM, guest *world.Guest, dependency *blixardv1.Dependency) bool {
	other := guest.Container(dependency.Name)
	desired := newest.DesiredContainerOf(vm, other.Name)

	switch {
	case other.IsAlive():
		return dependency.Condition == completed
	case newest.IsFinished(desired) && other.Attempt == 0 && hasStuckDependency(vm, guest, other.Name):
		return true
	case desired.GetStopped():
		return needsSuccess(dependency) && other.Attempt != 0 && !hasCompleted(other, desired)
	case newest.IsFinished(desired):
		return !isMetByExit(dependency, desired.ExitCode)
	}
	return true // it waits itself
}

// hasCompleted reports whether the newest attempt of a container has the run of its desired state, and has ended by itself with 0.
func hasCompleted(c *world.Container, desired *logv1.DesiredContainer) bool {
	hasEndedByItself := c.Exit != nil && !c.AskedToStop
	return hasEndedByItself && c.Exit.Code == 0 && c.RunGeneration == desired.RunGeneration
}
