package vmm

import (
	"cmp"
	"fmt"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// ending is what the manager knew about an instance when the instance ended.
type ending struct {
	stopping     bool  // Stop or Kill was issued
	killed       bool  // Kill was issued
	bootTimedOut bool  // the instance was killed because it never became ready
	wasFenced    bool  // the instance was killed because it could never continue
	unhealthy    bool  // the instance was stopped for its health, and the VM is still to run
	stable       bool  // the instance has run well for long enough to reset the failure count
	readyAt      int64 // when the instance became ready, or 0
	health       health
}

// recordExit resets the state of an instance that is no longer alive. Once per attempt, it also
// classifies the exit as a requested stop, a blameless exit or a failure with backoff.
func (u *Unit) recordExit(now int64) {
	if u.Seen.Liveness == Alive {
		return
	}
	u.failPendingSnapshots()
	end := u.currentEnding(now)
	u.resetInstanceState()

	isNewExit := u.Seen.Liveness == Down && u.Seen.Instance.Attempt > u.exitedAttempt
	if !isNewExit {
		return
	}

	exit := u.explainExit(end)
	u.lastExit = exit
	u.status.exitCode = exit.Code
	u.exitedAttempt = u.Seen.Instance.Attempt
	isToRunAgain := end.bootTimedOut || end.unhealthy || (end.wasFenced && u.shouldRun())
	u.exitRequested = end.stopping && !isToRunAgain
	u.exitForced = u.exitRequested && end.killed
	u.recordKill(exit)
	if end.stable {
		u.failures = 0
	}
	if exit.endsOtherGuests() {
		u.dependencyWait = dependencyWait{}
	}

	switch {
	case u.exitRequested:
		u.resetBackoff()
		u.setStatus(logv1.Phase_PHASE_STOPPED, vocab.Stopped, "the VM was stopped")
	case exit.isBlameless():
		u.retryAt = blamelessRetryAt(now, exit, end.readyAt)
		u.setStatus(logv1.Phase_PHASE_PENDING, exit.Reason, exit.Message)
	default:
		u.recordFailedAttempt(now)
	}
}

// recordKill stores an exit for the cluster's events, if the guest was killed after its grace period or for its lease.
func (u *Unit) recordKill(exit *Exit) {
	// The guest may have powered off just before the Kill, and a lease may have ended before the start.
	if exit.Code != codeSIGKILL {
		return
	}

	kill := &logv1.Kill{Attempt: u.exitedAttempt}
	switch {
	case exit.Reason == vocab.Lapsed:
	case u.Seen.KilledAfterMs > 0: // without a grace period, the user has asked for the kill
		kill.GraceMs = u.Seen.KilledAfterMs
	default:
		return
	}
	u.status.lastKill = kill
	u.status.killedIncarnation = u.Seen.Instance.Index
}

// currentEnding returns the facts that recordExit needs after resetInstanceState.
func (u *Unit) currentEnding(now int64) ending {
	unhealthy := u.whole.health.mustRestart && u.shouldRun()
	ranLong := u.whole.readyAt != 0 && now-u.whole.readyAt >= stableRun
	neverHealthy := unhealthy && !u.whole.health.everPassed
	isCancelledStart := u.startCancelledAt != 0 && u.Seen.Exit != nil && u.Seen.Exit.Reason == vocab.StartFailed
	wasCancelled := isCancelledStart || u.hasIssuedAbandon()

	return ending{
		stopping:     u.stopDeadline != 0 || u.Seen.Stopped || wasCancelled,
		killed:       u.killedAt != 0 || u.Seen.KilledAfterMs != 0,
		bootTimedOut: u.bootTimedOut,
		wasFenced:    u.wasFenced,
		unhealthy:    unhealthy,
		stable:       ranLong && !neverHealthy,
		readyAt:      u.whole.readyAt,
		health:       u.whole.health,
	}
}

// resetInstanceState clears the state that belongs to one live instance.
func (u *Unit) resetInstanceState() {
	u.aliveAt = 0
	u.bootingSince = 0
	u.bootTimedOut = false
	u.wasFenced = false

	u.stopDeadline = 0
	u.killedAt = 0
	u.shutdownRequested = false

	for m := range u.workloads {
		m.resetAttempt()
	}
	u.balloon = balloon{}
	u.pause.snapshotResumes = false
	u.pause.forgetAction()
	u.lease.rebindFailed = false
	u.migration.takeOverAt = 0
}

// explainExit returns the reported exit. If this host has ended the instance, the reason is why it did so.
func (u *Unit) explainExit(end ending) *Exit {
	exit := u.Seen.Exit
	if exit == nil {
		exit = &Exit{Code: codeSIGKILL, Reason: vocab.Killed, Message: "the shim was killed, and the VM with it"}
	}

	switch {
	case end.wasFenced:
		exit = &Exit{Code: exit.Code, Reason: vocab.Lapsed, Message: fencedWhileSuspended}
	case u.Seen.Shutdown && !exit.isBlameless():
		exit = &Exit{
			Code:    exit.Code,
			Reason:  vocab.HostShutdown,
			Message: "the VM was stopped for a shutdown of its host",
		}
	case end.bootTimedOut:
		exit = &Exit{
			Code:    exit.Code,
			Reason:  vocab.BootTimedOut,
			Message: "the VM did not become ready within two minutes of its start, and was killed; its console may show the reason",
		}
	case exit.Reason == vocab.Rebooted && u.isTryingKernel(): // as after a triple fault
		exit = &Exit{Code: 1, Reason: vocab.BootFailed, Message: "the guest was reset before its agent had started"}
	}

	mark.ReachIf(exit.Reason == vocab.Displaced, "memory: the kernel ends a VM because its host is short of memory")
	hasOtherCause := exit.isBlameless() || exit.isSignalCrash() || exit.Reason == vocab.Displaced
	if end.unhealthy && !hasOtherCause {
		return end.health.explain(exit, "VM")
	}
	return exit
}

// blamelessRetryAt returns the earliest time of the start that follows a blameless exit, or 0 for no delay.
func blamelessRetryAt(now int64, exit *Exit, readyAt int64) int64 {
	switch {
	case exit.Reason == vocab.Rebooted && readyAt != 0:
		return readyAt + rebootPause
	case exit.Reason == vocab.CopyLost:
		return now + lostCopyPause
	}
	return 0
}

// isWait reports whether a start was refused only until the host has the VM's data, or has stopped its original.
func (e *Exit) isWait() bool { return e.Reason == vocab.DiskMissing || e.Reason == vocab.OriginalOn }

// mayRestart reports whether the VM may start again after its newest exit. If the restart policy
// forbids that, mayRestart sets the final status.
func (u *Unit) mayRestart() bool {
	if !u.hasExited() || u.disks.awaitsMount {
		return true
	}
	if u.wasInterrupted() {
		return u.mayRepeatInterruptedRun()
	}
	if restartsAfter(u.lastExit, u.Want.GetSpec(), u.restarts) {
		return true
	}

	// The policy of an earlier spec may have begun a restart and changed the status.
	u.setStatus(u.lastExit.finalPhase(), u.lastExit.Reason, u.lastExit.Message)
	u.status.remedy = u.remedyFor(u.lastExit)
	return false
}

// mayRepeatInterruptedRun reports whether a VM may start again after an interruption. If not, it sets the final status.
//
// Whose fault an end was does not decide whether a repetition is safe. A service returns after a power cut, whatever
// its restart policy is. A one-off that has appended to a ledger would append again.
func (u *Unit) mayRepeatInterruptedRun() bool {
	if !u.Want.GetSpec().GetOneOff() {
		return true
	}

	// A guest that was still loading its template has executed nothing.
	hasNotBegun := u.lastExit.Reason == vocab.Interrupted
	restartsForUpdate := u.Want.RestartWhenBuilt && u.specGeneration != u.Want.SpecGeneration
	if hasNotBegun || restartsForUpdate {
		return true
	}

	mark.Reach("one-offs: a host does not repeat an interrupted run")
	cause := u.lastExit.Message
	if u.exitRequested && u.lastExit.Reason != vocab.HostShutdown {
		cause = "the cluster has stopped the VM"
	}

	// A program may exit with 0 when it is told to stop, although its work is not done.
	u.status.exitCode = cmp.Or(u.lastExit.Code, codeSIGTERM)
	u.setStatus(logv1.Phase_PHASE_FAILED, vocab.Interrupted, cause+"; a one-off does not start again by itself")
	return false
}

// hasExited reports whether the newest attempt belongs to the assigned incarnation, and has ended.
func (u *Unit) hasExited() bool {
	isAssigned := u.incarnation == u.Want.GetIncarnation().GetIndex()
	return isAssigned && u.exitedAttempt != 0 && u.exitedAttempt >= u.attempt
}

// wasInterrupted reports whether the newest attempt has not ended by itself, so that the restart policy does not apply.
func (u *Unit) wasInterrupted() bool {
	// A displaced VM restarts under any policy, but with the backoff of a failure, because it may grow again.
	wasEndedByHost := u.exitRequested || u.Seen.HandedOver != 0 || u.Seen.SwitchError != "" || u.lastExit.Reason == vocab.Displaced
	return wasEndedByHost || u.lastExit.isBlameless()
}

// ProgramExit returns the exit of a container whose program has ended with a code.
func ProgramExit(code int32) *Exit {
	return &Exit{Code: code, Reason: vocab.Exited, Message: fmt.Sprintf("the program ended with exit code %d", code)}
}

func (e *Exit) isSuccess() bool { return e.Code == 0 && e.Reason == vocab.Exited }

// finalPhase returns the phase after an exit that no restart follows.
func (e *Exit) finalPhase() logv1.Phase {
	if e.isSuccess() {
		return logv1.Phase_PHASE_STOPPED
	}
	return logv1.Phase_PHASE_FAILED
}

// remedyFor returns the advice for an exit of the VM or of one of its containers, or nil.
func (u *Unit) remedyFor(e *Exit) *advice.Remedy {
	return cmp.Or(e.Remedy, bootspec.RemedyFor(e.DiskFault, u.Want.GetName(), u.Want.GetSpec()))
}

// describeExit returns the message of an exit with its remedy, for a report.
func (u *Unit) describeExit(e *Exit) string { return u.remedyFor(e).After(sanitizeMessage(e.Message)) }

func (u *Unit) asFailure(e *Exit, attempt uint32) *logv1.Failure {
	return &logv1.Failure{Attempt: attempt, Reason: string(e.Reason), Message: u.describeExit(e), ExitCode: e.Code}
}
