package check

import (
	"cmp"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The promises about the containers of a pod.
const (
	ContainerStartsInOrder = "a container starts after its dependencies"
	ContainerFollowsPolicy = "a container starts only if its user or its policy asks for that"
	ContainerKeepsRunning  = "no container is ended that should run"
	FinishesTruly          = "a run counts as finished only after its program has ended by itself"
	UpdateRepeatsJobs      = "an update with a restart runs each job with the new spec"
)

// podsChecker compares each request for an agent with the containers in its guest, and with the assignment that the host had.
// It also compares the finished runs in the log with the exits in the guests. pods_rest.go has the rules for a healed world.
type podsChecker struct {
	*env
	ownExits map[containerRun][]ownExit
	// failures counts the exits that a guest's restart policy applies to.
	failures map[runInGuest]uint32
	stopping map[attemptInGuest]bool
	// updated has the spec generation of the last update with a restart, by uid.
	updated map[string]uint32
	// finishedBeforeUpdate has the index of the update that has given a finished container a run.
	finishedBeforeUpdate map[containerRun]uint64
}

// containerRun is one run generation of a container.
type containerRun struct {
	uid, container string
	run            uint32
}

type runInGuest struct {
	memory uint64 // stays the same in a live move
	containerRun
}

// attemptInGuest is one start of a container on one host, or with only the guest a whole instance.
type attemptInGuest struct {
	guest     *world.Guest
	container string
	attempt   uint32
}

// ownExit is an exit that no user has asked for.
type ownExit struct {
	code           int32
	specGeneration uint32
}

func (ck *podsChecker) subscribe(w *env) {
	*ck = podsChecker{
		env:      w,
		ownExits: map[containerRun][]ownExit{},
		failures: map[runInGuest]uint32{},
		stopping: map[attemptInGuest]bool{},
	}
	w.eachGeneration(func() {
		ck.updated = map[string]uint32{}
		ck.finishedBeforeUpdate = map[containerRun]uint64{}
	})

	on(w, func(e world.ContainerEnded) { ck.noteExit(e.Guest, e.Container) })
	on(w, ck.onRestored)
	on(w, ck.onAction)
	on(w, ck.onEntry)
}

func isUnhealthy(c *world.Container) bool {
	return c.FailedProbes > 0 && c.FailedProbes >= c.FailureThreshold
}

func runOf(guest *world.Guest, c *world.Container) runInGuest {
	return runInGuest{guest.Memory, containerRun{guest.Instance.UID, c.Name, c.RunGeneration}}
}

func (ck *podsChecker) noteExit(guest *world.Guest, c *world.Container) {
	run := runOf(guest, c)
	note := func(code int32) {
		ck.ownExits[run.containerRun] = append(ck.ownExits[run.containerRun], ownExit{code, guest.Dir.SpecGeneration})
	}

	if isUnhealthy(c) {
		note(max(c.Exit.Code, 1))
	}
	if !c.AskedToStop {
		note(c.Exit.Code)
		ck.failures[run]++
	}
}

// onRestored counts the exits in the memory of a snapshot for the VM that resumes from it.
func (ck *podsChecker) onRestored(e world.SnapshotRestored) {
	guest := e.Dir.Guest
	if guest == nil {
		return
	}
	for i := range guest.Containers {
		if c := &guest.Containers[i]; c.Exit != nil {
			ck.noteExit(guest, c)
		}
	}
}

func (ck *podsChecker) onAction(e world.ActionIssued) {
	action := e.Action
	if !isOneOf(action.Verb, vmm.StartContainer, vmm.StopContainer) {
		return
	}
	dir, ok := e.Daemon.Machine.Dirs.Get(action.Instance.UID)
	if !ok || dir.Guest == nil || dir.Guest.Instance != action.Instance {
		return
	}

	// The agent ignores a request that its last report has overtaken.
	ck.checks["pods"]++
	c := dir.Guest.Container(action.Container)
	switch {
	case action.Verb == vmm.StartContainer && action.ContainerStart.Attempt > c.Attempt:
		ck.checkStart(dir.Guest, c, action)
	case action.Verb == vmm.StopContainer && c.IsAlive():
		ck.checkStop(dir.Guest, c, action)
	}
}

func (ck *podsChecker) checkStart(guest *world.Guest, c *world.Container, action vmm.Action) {
	assignment := action.Assignment
	desired := newest.DesiredContainerOf(assignment, c.Name)
	run := action.ContainerStart.RunGeneration

	// The instance that an update replaces must not repeat a job either, whatever number it gives that run.
	isFinished := run != 0 && run == desired.GetFinishedRun()
	updatedAt := ck.finishedBeforeUpdate[containerRun{assignment.Uid, c.Name, desired.GetRunGeneration()}]
	if updatedAt != 0 && updatedAt == desired.StartRevision && run != desired.RunGeneration {
		isFinished = true
	}
	breaksPolicy := run == c.RunGeneration && ck.hasFinalExit(guest, c, assignment.Spec)
	isUnwanted := desired == nil || desired.Stopped
	if isUnwanted || isFinished || breaksPolicy {
		ck.FailRun(ContainerFollowsPolicy, "%s starts %s/%s as %+v, after %+v and with the desired state {%v}",
			guest.Machine.Name, assignment.Name, c.Name, action.ContainerStart, c.ContainerReport, desired)
	}

	if c.Attempt != 0 {
		return
	}
	if missed := ck.unmetDependency(guest, c.Name, assignment); missed != nil {
		ck.FailRun(ContainerStartsInOrder, "%s starts %s/%s, and its dependency {%v} has %+v",
			guest.Machine.Name, assignment.Name, c.Name, missed, guest.Container(missed.Name))
	}
}

// hasFinalExit reports whether a container has ended by itself, and a pod's spec forbids its restart.
func (ck *podsChecker) hasFinalExit(guest *world.Guest, c *world.Container, pod *blixardv1.VMSpec) bool {
	if c.Exit == nil || c.AskedToStop {
		return false
	}

	spec := cmp.Or(containerIn(pod, c.Name), containerIn(guest.Dir.Pod.Spec, c.Name))
	hasUsedAllRestarts := spec.MaxRestarts != 0 && ck.failures[runOf(guest, c)] > spec.MaxRestarts
	return hasUsedAllRestarts || newest.ForbidsRestart(spec.RestartPolicy, c.Exit.Code == 0 && !isUnhealthy(c))
}

// containerIn returns a container of a spec, or nil.
func containerIn(spec *blixardv1.VMSpec, name string) *blixardv1.Container {
	container, _ := bootspec.FindContainer(spec, name)
	return container.PodEntry
}

// unmetDependency returns a dependency of a container that has never had its condition in a guest, and has no excuse, or nil.
func (ck *podsChecker) unmetDependency(guest *world.Guest, name string, assignment *logv1.Assignment) *blixardv1.Dependency {
	for _, dependency := range containerIn(guest.Dir.Pod.Spec, name).StartAfter {
		other := guest.Container(dependency.Name)
		desired := newest.DesiredContainerOf(assignment, other.Name)
		if desired == nil || desired.Stopped {
			wasInterrupted := other.AskedToStop && other.Exit != nil && !other.HasSucceeded
			if wasInterrupted && needsSuccess(dependency) && !newest.IsFinished(desired) {
				return dependency
			}
			continue
		}

		// An instance that is about to be replaced still has the run before the newest.
		isOutdated := assignment.RunGeneration != guest.Dir.RunGeneration || assignment.SpecGeneration != guest.Dir.SpecGeneration
		isFinished := newest.IsFinished(desired) || (isOutdated && desired.GetFinishedRun() != 0)
		wasMetEarlier := isFinished && isMetByExit(dependency, desired.ExitCode)
		if !wasMetEarlier && !ck.hasMet(guest, dependency) {
			return dependency
		}

		if newest.IsFinished(desired) && other.Attempt == 0 {
			if inherited := ck.unmetDependency(guest, other.Name, assignment); inherited != nil {
				return inherited
			}
		}
	}
	return nil
}

// hasMet reports whether a dependency has had its condition in a guest, or has had some failure and may be given up.
func (ck *podsChecker) hasMet(guest *world.Guest, dependency *blixardv1.Dependency) bool {
	other := guest.Container(dependency.Name)
	age := time.Duration(guest.Machine.BootTime() - guest.ReadyAt)
	hasFailed := other.Attempt > 1 || other.Exit != nil || other.FailedProbes > 0
	switch {
	case dependency.Optional && hasFailed:
		return true
	case dependency.Condition == completed:
		return other.HasSucceeded
	case hasFailed && age >= longestWait:
		ck.Excuse(exemption.ContainerDependencyTimesOut)
		return true
	case needsHealth(guest, dependency):
		return other.WasHealthy
	}
	return other.Ready || hasFailed
}

const completed = blixardv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED

// isMetByExit reports whether a run that has finished in an earlier guest lets its dependents start.
func isMetByExit(dependency *blixardv1.Dependency, code int32) bool {
	return code == 0 || !needsSuccess(dependency)
}

func needsSuccess(dependency *blixardv1.Dependency) bool {
	return dependency.Condition == completed && !dependency.Optional
}

func needsHealth(guest *world.Guest, dependency *blixardv1.Dependency) bool {
	asksForHealth := dependency.Condition == blixardv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY
	return asksForHealth && hasProbes(containerIn(guest.Dir.Pod.Spec, dependency.Name).Health)
}

func hasProbes(health *blixardv1.Health) bool {
	return health.GetProbe() != nil && health.GetProcess() == nil
}

// checkStop checks that the first request to stop an attempt has a reason.
func (ck *podsChecker) checkStop(guest *world.Guest, c *world.Container, action vmm.Action) {
	attempt := attemptInGuest{guest, c.Name, c.Attempt}
	isRepetition := ck.stopping[attempt] || c.AskedToStop
	ck.stopping[attempt] = true
	if isRepetition || isUnhealthy(c) {
		return
	}

	desired := newest.DesiredContainerOf(action.Assignment, c.Name)
	isAskedByUser := desired == nil || desired.Stopped || desired.RunGeneration != c.RunGeneration
	if !isAskedByUser {
		ck.FailRun(ContainerKeepsRunning, "%s stops %s/%s, which has %+v and the desired state {%v}",
			guest.Machine.Name, action.Assignment.Name, c.Name, *c, desired)
	}
}

func (ck *podsChecker) onEntry(e world.EntryApplied) {
	for _, change := range ck.Newest.ChangedVMs {
		vm := change.New
		if len(vm.GetDesiredContainers()) == 0 || change.Old.GetUid() != vm.Uid {
			continue
		}

		ck.checks["pods"]++
		if cmd := ck.access.acceptedCommand(e.Changes); cmd != nil {
			ck.noteRequest(cmd, change.Old, vm)
			continue
		}
		if change.Old.Restore != nil { // desiredStateChecker compares the desired state with that of the snapshot
			continue
		}
		for _, desired := range vm.DesiredContainers {
			if newest.IsFinished(desired) && !newest.IsFinished(newest.DesiredContainerOf(change.Old, desired.Name)) {
				ck.checkFinished(vm, desired)
			}
		}
	}
}

// noteRequest checks that an update with a restart leaves no job finished, and records its spec.
func (ck *podsChecker) noteRequest(cmd *logv1.Command, old, vm *logv1.VM) {
	if !cmd.GetUpdateVm().GetRestart() || vm.SpecGeneration == old.SpecGeneration {
		return
	}

	ck.updated[vm.Uid] = vm.SpecGeneration
	for _, container := range bootspec.PodContainers(vm.Spec) {
		desired := newest.DesiredContainerOf(vm, container.Name)
		if newest.IsFinished(newest.DesiredContainerOf(old, desired.Name)) {
			ck.finishedBeforeUpdate[containerRun{vm.Uid, desired.Name, desired.RunGeneration}] = ck.Newest.Index
		}
		if newest.IsFinished(desired) && !desired.Stopped {
			ck.FailRun(UpdateRepeatsJobs, "index %d: %s/%s stays finished", ck.Newest.Index, vm.Name, desired.Name)
		}
	}
}

// checkFinished checks a run that the newest entry has recorded as finished.
func (ck *podsChecker) checkFinished(vm *logv1.VM, desired *logv1.DesiredContainer) {
	exits := ck.ownExits[containerRun{vm.Uid, desired.Name, desired.FinishedRun}]
	if !slices.ContainsFunc(exits, func(exit ownExit) bool { return exit.code == desired.ExitCode }) {
		ck.FailRun(FinishesTruly, "index %d: %s has {%v}, and that run has had the exits %+v", ck.Newest.Index, vm.Name, desired, exits)
	}

	needsNewSpec := ck.updated[vm.Uid] == vm.SpecGeneration && containerIn(vm.Spec, desired.Name) != nil
	hasNewSpec := slices.ContainsFunc(exits, func(exit ownExit) bool { return exit.specGeneration == vm.SpecGeneration })
	if needsNewSpec && !hasNewSpec {
		ck.FailRun(UpdateRepeatsJobs, "index %d: %s has the spec %d and {%v}, and that run has had the exits %+v",
			ck.Newest.Index, vm.Name, vm.SpecGeneration, desired, exits)
	}
}
