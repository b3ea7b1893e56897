package mutants

import (
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
)

// podBugs are the bugs in the supervision of containers.
var podBugs = []Mutant{
	podBug("ContainerIgnoresHealth", "a container starts before its dependency is healthy", check.ContainerStartsInOrder),
	podBug("FinishedJobIsRepeated", "each instance of a pod runs its jobs", check.ContainerFollowsPolicy),
	podBug("StopSignalFinishesRun", "a container that ends after a stop signal counts as finished", check.FinishesTruly),
	podBug("FailureStopsAllContainers", "the failure of one container restarts the others", check.ContainerKeepsRunning),
	podBug("ContainerIsNotWithdrawn", "a container stops while it gets connections", check.WithdrawnBeforeStop),
	podBug("LostStartIsNotRepeated", "a container stays down if the agent has lost its order", atRest),
}

func podBug(name, what, promise string) Mutant {
	return Mutant{Name: name, What: what, Caught: []string{promise}, Harder: sim.Pods}
}
