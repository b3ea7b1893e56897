package vmm

import (
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// A container waits for its start_after before its first start in a guest, and after it was stopped or has finished. As
// for a VM, a restart does not wait. The host has all facts, so the wait needs no quorum.

// containerDependencyWait is the state of the wait for the dependencies.
type containerDependencyWait struct {
	isPassed  bool  // the next start is a restart
	deadline  int64 // dependencyTimeout after the beginning of the wait, or 0
	isOverdue bool  // that time has passed
}

// noteWait begins the time limit of a container that waits.
func (k *container) noteWait(now int64) {
	if k.dependencyWait.deadline == 0 {
		k.dependencyWait.deadline = now + dependencyTimeout
		k.unit.waitsUntil(now, k.dependencyWait.deadline)
	}
}

// crashLoop is the number of consecutive failures from which on a dependency counts as failing.
const crashLoop = 3

// awaited returns the first dependency for which the next start must wait, or nil.
func (k *container) awaited() *blixardv1.Dependency {
	// A PID namespace exists only while its first process runs, so each start needs the owner.
	if owner := k.unit.containerNamed(k.started.PodEntry.PidOf); owner != nil && !owner.keepsRunning() {
		mark.Reach("pods: a container waits for the owner of its processes")
		return &blixardv1.Dependency{Name: owner.name}
	}

	if k.dependencyWait.isPassed {
		return nil
	}

	// A finished job does not run again. A container that depends only on the migration of a database still needs that database.
	dependents := []*container{k}
	for i := 0; i < len(dependents); i++ {
		for _, dependency := range dependents[i].started.PodEntry.StartAfter {
			other := k.unit.containerNamed(dependency.Name)
			if k.waitsFor(other, dependency) {
				mark.ReachIf(i > 0, "pods: a container waits for the dependency of a finished job")
				return dependency
			}
			if other.hasFinishedBeforeBoot() && !slices.Contains(dependents, other) {
				dependents = append(dependents, other)
			}
		}
	}
	return nil
}

// waitsFor reports whether a dependency on another container delays the start.
func (k *container) waitsFor(other *container, dependency *blixardv1.Dependency) bool {
	if other.meets(dependency.Condition) {
		return false
	}

	// A job that has not succeeded may have left its data half changed.
	needsSuccess := dependency.Condition == blixardv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED && !dependency.Optional

	switch {
	case other.desired().Stopped: // the user wants the pod to run without it
		mayHaveBegun := other.seen.Attempt != 0 || other.sent.verb == StartContainer
		mark.ReachIf(needsSuccess && mayHaveBegun, "pods: a required job is stopped before its success")
		return needsSuccess && mayHaveBegun
	case needsSuccess, !other.isFailing():
		return true
	}

	// A server may have worked for weeks beside a dependency whose check fails, and must return after a power cut.
	return !dependency.Optional && !k.dependencyWait.isOverdue
}

// meets reports whether the wanted run of the container has reached a condition.
func (k *container) meets(condition blixardv1.DependencyCondition) bool {
	// The restart policy may repeat a job that has ended.
	exit := k.finalExit()
	if exit == nil && k.isInWantedRun() {
		exit = k.ownExit
	}

	switch {
	case condition == blixardv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED:
		return exit != nil && exit.isSuccess()
	case k.hasFinishedBeforeBoot():
		return true // the dependents may have outlived it, and must return after a power cut
	case condition == blixardv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY && k.check != nil:
		return k.keepsRunning() && k.health.isHealthy()
	}
	return k.keepsRunning() || exit != nil
}

// isFailing reports whether the container will probably reach no further condition without a user.
func (k *container) isFailing() bool {
	return k.finalExit() != nil || k.health.isUnhealthy() || k.failures >= crashLoop
}

func (k *container) keepsRunning() bool { return k.seen.IsAlive() && k.seen.Ready && !k.mustStop() }

func (k *container) hasFinishedBeforeBoot() bool { return k.seen.Attempt == 0 && k.finalExit() != nil }
