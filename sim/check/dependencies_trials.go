package check

import (
	"cmp"
	"math/rand/v2"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/seed/chance"
)

// tryDependencies asks whether a new VM would wait for a random VM, container or service (docs/spec/dependencies.md).
func (w *env) tryDependencies(r *rand.Rand, state *cluster.State) {
	vm := pickVM(r, state, func(*logv1.VM) bool { return true })
	if vm == nil {
		return
	}

	target := chance.Pick(r, record.Containers(vm)...)
	dependency := &blixardv1.Dependency{
		Name:      cmp.Or(target.Spec.Service, target.Name),
		Condition: blixardv1.DependencyCondition(1 + r.IntN(3)),
		Optional:  r.IntN(4) == 0,
	}
	isCurrent := r.IntN(4) > 0
	replicas := append(otherReplicas(&w.Newest, target), target)

	var isAnyOnItsWay, mayAnyBeReady, isAnyReady, mayAnyRun, passesOn bool
	for _, replica := range replicas {
		hasFinished := replica.Run && replica.FinishedRun == replica.RunGeneration
		passesOn = passesOn || hasFinished
		if hasFinished || isHopeless(replica) {
			continue
		}

		mayAnyRun = true
		isOnSilentHost := replica.Placement != nil && !fit.Responds(state.Node(replica.Placement.NodeId))
		counts := !dependency.Optional || !isOnSilentHost
		must, may := meetsDependency(replica, dependency)
		isAnyOnItsWay = isAnyOnItsWay || counts
		isAnyReady = isAnyReady || (must && counts && isCurrent)
		mayAnyBeReady = mayAnyBeReady || (may && isCurrent)
	}

	w.checks["dependencies"]++
	dependent := &logv1.VM{Name: "trial", Spec: &blixardv1.VMSpec{StartAfter: []*blixardv1.Dependency{dependency}}}
	awaited := state.DependencyStatusOf(dependent, func(*logv1.VM) bool { return isCurrent }).Awaited

	isRight := !isAnyOnItsWay || mayAnyBeReady
	if awaited == dependency {
		isRight = mayAnyRun && !isAnyReady
	} else if awaited != nil {
		isRight = isRight && passesOn
	}
	if !isRight {
		w.FailRun(StartsInOrder, "index %d: a VM with {%v} waits for {%v}; current: %t\n%v", state.Revision(), dependency, awaited, isCurrent, replicas)
	}
}

// isHopeless reports whether a VM is in the list "A VM does not wait for a dependency that".
func isHopeless(vm *logv1.VM) bool {
	if !vm.Run || vm.Paused || vm.Placement.GetHeld() {
		return true
	}

	isInCrashLoop := vm.Status.GetPhase() == logv1.Phase_PHASE_FAILED && vm.Status.Failures >= record.CrashLoops
	return isInCrashLoop || isOneOf(vocab.ReasonOf(vm.Status), vocab.NoHostFits, vocab.NoHostCan, vocab.DiskMissing, vocab.ShareMissing)
}

// meetsDependency reports whether a VM that has not finished certainly or possibly has the condition of a dependency.
func meetsDependency(vm *logv1.VM, dependency *blixardv1.Dependency) (must, may bool) {
	status := vm.Status
	hasBooted := status.GetPhase() == logv1.Phase_PHASE_RUNNING && status.Boot.GetState() != logv1.BootState_BOOT_STATE_BOOTING
	if !hasBooted || vm.Placement == nil || dependency.Condition == blixardv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED {
		return false, false
	}

	isReplica := vm.Spec.Service != ""
	switch {
	case dependency.Condition == blixardv1.DependencyCondition_DEPENDENCY_CONDITION_STARTED:
		may = !isReplica || status.Replica >= logv1.ReplicaState_REPLICA_STATE_UNCHECKED
	case status.Health == logv1.HealthState_HEALTH_STATE_UNHEALTHY:
		may = dependency.Optional
	case isReplica:
		may = status.Replica >= logv1.ReplicaState_REPLICA_STATE_PORTLESS
	case vm.Spec.Health == nil, status.Health == logv1.HealthState_HEALTH_STATE_HEALTHY:
		may = true
	default: // a host checks only the newest spec
		hasProbe := vm.Spec.Health.GetProbe() != nil && vm.Spec.Health.GetProcess() == nil
		return false, !hasProbe || status.SpecGeneration != vm.SpecGeneration
	}
	return may && !vm.Placement.Leaving, may
}
