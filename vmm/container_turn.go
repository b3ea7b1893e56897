package vmm

import (
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A container waits for its start_after before its first start in a guest, and after a user's stop. As for a VM, a
// restart does not wait. The host has all facts, so the wait needs neither the cluster nor a time limit.

// crashLoop is the number of consecutive failures after which an optional dependency is given up.
const crashLoop = 3

// awaited returns the first dependency for which the next start must wait, or nil.
func (k *container) awaited() *blixardv1.Dependency {
	// A PID namespace exists only while its first process runs, so each start needs the owner.
	if owner := k.unit.containerNamed(k.started.Container.PidOf); owner != nil && !owner.keepsRunning() {
		return &blixardv1.Dependency{Name: owner.name}
	}

	isRestart := k.seen.Attempt != 0 && !k.wasLeftStopped
	if isRestart {
		return nil
	}

	// A finished job does not run again. A container that depends only on the migration of a database still needs that database.
	dependents := []*container{k}
	for i := 0; i < len(dependents); i++ {
		for _, dependency := range dependents[i].started.Container.StartAfter {
			other := k.unit.containerNamed(dependency.Name)
			if other.delays(dependency) {
				return dependency
			}
			if other.hasFinishedBeforeBoot() && !slices.Contains(dependents, other) {
				dependents = append(dependents, other)
			}
		}
	}
	return nil
}

// delays reports whether another container, which has a dependency on this one, must wait.
func (k *container) delays(dependency *blixardv1.Dependency) bool {
	// The user wants the pod to run without this container.
	if k.order().GetStopped() {
		return false
	}
	if dependency.Optional && k.isFailing() {
		return false
	}
	return !k.meets(dependency.Condition)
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
