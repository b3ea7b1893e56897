package vmm

import (
	"cmp"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// container is the manager's state of one container in one instance of a pod.
type container struct {
	workload

	// These fields follow from the assignment that started the instance.
	started       bootspec.Container
	ownInterfaces []*logv1.InterfaceConfig
	check         *blixardv1.Health

	// assigned caches the result of spec for the pod's spec assignedIn.
	assigned, assignedIn *blixardv1.VMSpec

	seen ContainerReport
	sent sentAction
	// ownExit is how the newest attempt has ended, or nil if it is alive or was stopped on request.
	ownExit     *Exit
	lastFailure *logv1.Failure
	backoff
	dependencyWait containerDependencyWait
}

// sentAction is a StartContainer or a StopContainer whose effect no report has shown yet.
type sentAction struct {
	verb      Verb // 0 if there is no such action
	graceMs   uint32
	expiresAt int64
}

// actionLifetime is the time after which an action for the agent counts as lost.
const actionLifetime = 5 * second

// containerState follows from a container's desired state and its report. It is never stored.
//
//	            ┌────────────── backing off ◄─────────────┐
//	            ▼                                         │
//	unknown ─► waiting ─► due ─► starting ─► running ─────┴─► finished
//	            ▲                               │                │
//	            │                               ▼                │
//	            ├────────── stopped ◄─────── stopping            │
//	            └──────────────── a user's start ◄───────────────┘
type containerState uint8

const (
	containerUnknown    containerState = iota // the agent has not reported yet
	containerWaiting                          // a dependency is not ready
	containerDue                              // the container can be started
	containerStarting                         // the start was requested, and the program does not run yet
	containerRunning                          // the program is to keep running
	containerStopping                         // the live attempt must end
	containerStopped                          // a user has stopped the container
	containerBackingOff                       // the restart policy starts the container after a delay
	containerFinished                         // the restart policy forbids another attempt
)

func (k *container) state() containerState {
	switch {
	case !k.isKnown():
		return containerUnknown
	case k.seen.IsAlive() && k.mustStop():
		return containerStopping
	case k.seen.IsAlive() && k.seen.Ready:
		return containerRunning
	case k.seen.IsAlive(), k.sent.verb == StartContainer:
		return containerStarting
	case k.desired().Stopped:
		return containerStopped
	case k.finalExit() != nil:
		return containerFinished
	case k.retryAt != 0 && k.isInWantedRun():
		return containerBackingOff
	case k.awaited() != nil:
		return containerWaiting
	}
	return containerDue
}

// plan returns the next action for the container, or nil.
func (k *container) plan(now int64, c Context) *Action {
	switch k.state() {
	case containerWaiting:
		k.noteWait(now)
	case containerDue:
		return k.planStart(now, c)
	case containerRunning:
		if k.failures != 0 && k.hasBecomeStable(now) {
			k.failures = 0
		}
		return k.planProbes(now, c)
	case containerStopping:
		return k.planStop(now, c)
	case containerStopped:
		k.resetBackoff()
		k.dependencyWait = containerDependencyWait{}
	case containerFinished:
		k.dependencyWait = containerDependencyWait{}
	}
	return nil
}

// expireTimers ends a backoff or a timeout that has passed, and forgets a start that the agent has not carried out.
func (k *container) expireTimers(now int64) {
	if !k.unit.waitsUntil(now, k.retryAt) {
		k.retryAt = 0
	}
	k.dependencyWait.isOverdue = k.dependencyWait.deadline != 0 && !k.unit.waitsUntil(now, k.dependencyWait.deadline)
	if k.sent.verb == StartContainer && !k.unit.waitsUntil(now, k.sent.expiresAt) {
		mark.Reach("pods: the agent does not carry out a start in time")
		k.sent = sentAction{}
	}
}

// planStart requests the next attempt. A repeated action has the same number, so the agent executes only one of them.
func (k *container) planStart(now int64, c Context) *Action {
	if !k.unit.isGuestRunning() {
		return nil
	}

	start := ContainerStart{Attempt: k.seen.Attempt + 1, RunGeneration: k.wantedRun(), Restarts: k.seen.Restarts}
	if !k.isInWantedRun() {
		start.Restarts = 0
		k.resetBackoff()
	} else if k.ownExit != nil {
		start.Restarts++
	}

	k.sent = sentAction{verb: StartContainer, expiresAt: now + actionLifetime}
	action := k.newAction(c, StartContainer)
	action.ContainerStart = start
	return action
}

// planStop withdraws a replica, and then requests its stop until the attempt has ended.
func (k *container) planStop(now int64, c Context) *Action {
	graceMs := k.stopGraceMs()
	if action, waits := k.planWithdrawal(now, c, int64(graceMs)*milli); waits {
		return action
	}
	if !k.unit.isGuestRunning() {
		return nil
	}

	isRepetition := k.sent.verb == StopContainer && k.sent.graceMs == graceMs
	if isRepetition && k.unit.waitsUntil(now, k.sent.expiresAt) {
		return nil
	}

	k.sent = sentAction{verb: StopContainer, graceMs: graceMs, expiresAt: now + actionLifetime}
	action := k.newAction(c, StopContainer)
	action.ContainerStart = k.seen.ContainerStart
	action.GraceMs = graceMs
	return action
}

// mustStop reports whether the live attempt must end. A stop that has begun continues, even if its reason is gone.
func (k *container) mustStop() bool {
	return k.isEndedByUser() || k.health.mustRestart || k.wasAskedToStop()
}

// isEndedByUser reports whether a user has stopped or restarted the container since its newest start.
func (k *container) isEndedByUser() bool { return k.desired().Stopped || !k.isInWantedRun() }

func (k *container) stopGraceMs() uint32 {
	if k.isEndedByUser() && k.desired().StopGraceMs != nil {
		return k.desired().GetStopGraceMs()
	}
	return k.spec().StopGraceMs()
}

// observe records the agent's report. isPoweringOff is set if the whole VM was asked to stop.
func (k *container) observe(now int64, report ContainerReport, isPoweringOff bool) {
	isNewAttempt := report.Attempt != k.seen.Attempt
	isNewExit := report.Exit != nil && (isNewAttempt || k.seen.Exit == nil)
	if isNewAttempt && k.seen.Attempt != 0 {
		k.resetAttempt()
	}
	if isNewAttempt || isNewExit {
		k.sent = sentAction{}
		k.ownExit = nil
		k.retryAt = 0
		k.dependencyWait = containerDependencyWait{isPassed: true}
	}

	k.seen = report
	if report.Ready && k.readyAt == 0 {
		k.readyAt = now
	}
	if isNewExit {
		k.recordExit(now, isPoweringOff)
		k.resetAttempt()
	}
}

// recordExit classifies the end of the newest attempt as a requested stop, or as a failure with backoff.
func (k *container) recordExit(now int64, isPoweringOff bool) {
	// A program may fail because the power button has ended another container. It must run again after the next boot.
	exit := k.seen.Exit
	isVictim := isPoweringOff && !exit.isSuccess()
	isRequested := k.seen.AskedToStop && !k.health.mustRestart
	if isRequested || isVictim {
		mark.ReachIf(!isRequested, "pods: a container fails while its VM powers off")
		k.resetBackoff()
		return
	}

	if k.health.mustRestart {
		exit = k.health.explain(exit, "container")
	}
	k.ownExit = exit
	k.lastFailure = k.unit.asFailure(exit, k.seen.Attempt)
	k.countFailure(now, bootspec.JoinName(k.unit.UID, k.name))
}

// finalExit returns how the wanted run has finished, or nil if it is alive or may have another attempt.
func (k *container) finalExit() *Exit {
	if k.seen.IsAlive() {
		return nil
	}

	hasEndedHere := k.ownExit != nil && k.isInWantedRun()
	if hasEndedHere && !restartsAfter(k.ownExit, k.spec(), k.seen.Restarts) {
		return k.ownExit
	}

	if run := k.desired().FinishedRun; run != 0 && run == k.wantedRun() {
		return ProgramExit(k.desired().ExitCode)
	}
	return nil
}

// wantedRun returns the run generation that the container should have in this instance.
func (k *container) wantedRun() uint32 {
	desired := k.desired()
	if !k.unit.needsRestart() {
		return desired.RunGeneration
	}

	// The newest run belongs to the next instance. Otherwise a job could finish it with the old image, while the new one
	// is still being downloaded.
	if k.seen.Attempt == 0 {
		return desired.FinishedRun
	}
	return k.seen.RunGeneration
}

func (k *container) isInWantedRun() bool { return k.seen.RunGeneration == k.wantedRun() }

// desired returns the container's desired state. One that an update has removed must stop.
func (k *container) desired() *logv1.DesiredContainer {
	for _, desired := range k.unit.Want.GetDesiredContainers() {
		if desired.Name == k.name {
			return desired
		}
	}
	return &logv1.DesiredContainer{Stopped: true}
}

func (k *container) isKnown() bool { return k.unit.Seen.Pod.Containers != nil }

// The remaining methods make a container the subject of its workload.

func (k *container) healthCheck() *blixardv1.Health       { return k.check }
func (k *container) interfaces() []*logv1.InterfaceConfig { return k.ownInterfaces }
func (k *container) mayBeAlive() bool                     { return !k.isKnown() || k.seen.IsAlive() }

func (k *container) wasAskedToStop() bool {
	return k.sent.verb == StopContainer || k.seen.AskedToStop || k.unit.stopDeadline != 0
}

// spec returns the spec of the start for a container that an update has removed.
func (k *container) spec() *blixardv1.VMSpec {
	pod := k.unit.Want.GetSpec()
	if pod == nil {
		return nil
	}

	if pod != k.assignedIn {
		assigned, _ := bootspec.FindContainer(pod, k.name)
		k.assigned = cmp.Or(assigned.Spec, k.started.Spec)
		k.assignedIn = pod
	}
	return k.assigned
}
