package vmm

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	migrationID = 61

	stepListening  = logv1.MigrationStep_MIGRATION_STEP_LISTENING
	stepSending    = logv1.MigrationStep_MIGRATION_STEP_SENDING
	stepLoaded     = logv1.MigrationStep_MIGRATION_STEP_LOADED
	stepHandedOver = logv1.MigrationStep_MIGRATION_STEP_HANDED_OVER
)

// assignSource orders the reported attempt to be sent.
func (r *rig) assignSource() *logv1.MigrationTask {
	r.Want.Migration = &logv1.MigrationTask{
		Id: migrationID, Role: logv1.MigrationRole_MIGRATION_ROLE_SOURCE, PeerNodeId: 14, Attempt: r.report.Instance.Attempt, Send: true,
	}
	return r.Want.Migration
}

func (r *rig) assignTarget() *logv1.MigrationTask {
	r.Want.Run = false
	r.Want.Migration = &logv1.MigrationTask{Id: r.Want.Incarnation.Index, Role: logv1.MigrationRole_MIGRATION_ROLE_TARGET, PeerNodeId: 14}
	return r.Want.Migration
}

// endMigration ends the migration, and lets the VM run on this host.
func (r *rig) endMigration() {
	r.Want.Migration = nil
	r.Want.Run = true
}

// wantStep requires a report of the step, or no report for 0.
func (r *rig) wantStep(step logv1.MigrationStep) {
	r.t.Helper()
	var want *logv1.MigrationReport
	if step != 0 {
		want = &logv1.MigrationReport{Id: r.Want.Migration.Id, Step: step}
	}
	r.deliverReport()
	wantValue(r.t, "the report of the migration", r.Observation().Migration, want)
}

func (r *rig) wantFailedMigration(cause string) {
	r.t.Helper()
	if m := r.Observation().Migration; m.GetStep() != logv1.MigrationStep_MIGRATION_STEP_FAILED || !strings.Contains(m.Message, cause) {
		r.t.Fatalf("the migration is reported as %v, want a failure with %q", m, cause)
	}
}

// sendingRig returns a source whose Send is pending.
func sendingRig(t *testing.T) *rig {
	r := runningRig(t)
	r.assignSource()
	r.wantActions(Send)
	return r
}

// incomingRig returns a target whose instance was started by an earlier daemon.
func incomingRig(t *testing.T, progress Incoming) *rig {
	r := adoptedRig(t)
	r.assignTarget()
	r.report.Ready = false
	r.report.Incoming = progress
	r.wantActions()
	return r
}

func TestSourceSendsAndReportsProgress(t *testing.T) {
	r := sendingRig(t)
	r.finishAction(Send, "")
	r.wantStep(0)
	r.wantActionsAfter(second, Send)
	r.finishAction(Send, "")
	r.report.Outgoing = Outgoing{Migration: migrationID, SentBytes: 700, LeftBytes: 300, ExpectedDowntimeMs: 25}
	r.wantNoMoreActions()
	wantEqual(t, r.Observation().Migration, &logv1.MigrationReport{
		Id: migrationID, Step: stepSending, Progress: &logv1.MigrationProgress{SentBytes: 700, LeftBytes: 300, ExpectedDowntimeMs: 25},
	})
	r.report.Outgoing.Failed = true
	r.wantStep(0)
}

func TestSendNeedsListeningTargetAndRunningGuest(t *testing.T) {
	runCases(t, changes{
		"not listening": func(r *rig) { r.Want.Migration.Send = false },
		"offline":       func(r *rig) { r.Want.Migration.Offline = true },
		"booting":       func(r *rig) { r.report.Ready = false },
		"paused": func(r *rig) {
			r.report.Paused = true
			r.Want.Paused = true
		},
	}, func(t *testing.T, change func(*rig)) {
		r := runningRig(t)
		r.assignSource()
		change(r)
		r.wantActions()
		r.wantStep(0)
	})
}

// migrationFailure is a way in which a migration fails on one host.
type migrationFailure struct {
	fail      func(*rig)
	wantCause string // a part of the reported message
}

// sourceFailures begin while the Send is pending.
var sourceFailures = map[string]migrationFailure{
	"the Send fails": {
		fail:      func(r *rig) { r.finishAction(Send, "refused") },
		wantCause: "refused",
	},
	"the transfer fails with a message": {
		fail: func(r *rig) {
			r.report.Outgoing = Outgoing{Migration: migrationID, Failed: true, Message: "stream broke"}
			r.finishAction(Send, "")
		},
		wantCause: "stream broke",
	},
	"the transfer fails without a message": {
		fail: func(r *rig) {
			r.report.Outgoing = Outgoing{Migration: migrationID, Failed: true}
			r.finishAction(Send, "")
		},
		wantCause: "the reason is not known",
	},
	"another attempt runs than the one to send": {
		fail: func(r *rig) {
			r.report.Instance.Attempt++
			r.finishAction(Send, "")
		},
		wantCause: "the VM was restarted",
	},
	"the guest crashes": {
		fail: func(r *rig) {
			r.endGuest(crash)
			r.finishAction(Send, "")
		},
		wantCause: "the VM ended during its move",
	},
}

func failedSourceRig(t *testing.T, failure migrationFailure) *rig {
	r := sendingRig(t)
	failure.fail(r)
	r.wantNoMoreActions()
	return r
}

func TestSourceReportsWhyMigrationFailed(t *testing.T) {
	runCases(t, sourceFailures, func(t *testing.T, failure migrationFailure) {
		r := failedSourceRig(t, failure)
		r.wantFailedMigration(failure.wantCause)
	})
}

func TestLaterCrashOfSourceDoesNotReplaceCauseOfFailure(t *testing.T) {
	runCases(t, sourceFailures, func(t *testing.T, failure migrationFailure) {
		r := failedSourceRig(t, failure)
		r.endGuest(crash)
		r.wantNoMoreActions()
		r.wantFailedMigration(failure.wantCause)
	})
}

// The cluster may have recorded a handover, even if the source reports a failure.
func TestSourceThatExitsAfterSendRestartsOnlyWhenMigrationEnds(t *testing.T) {
	runCases(t, sourceFailures, func(t *testing.T, failure migrationFailure) {
		r := failedSourceRig(t, failure)
		r.endGuest(crash)
		r.wantNoMoreActions()
		r.wantStatus(pending, "NotMigrated", "ended during its move")

		r.endMigration()
		r.wantActions(Start)
	})
}

func TestSourceThatExitsBeforeSendIsRestarted(t *testing.T) {
	r := runningRig(t)
	r.assignSource().Send = false
	r.endGuest(crash)
	r.wantBackoff(1, Start)
	r.wantFailedMigration("ended during")
}

func TestEarlierMigrationIsCancelledBeforeNextOne(t *testing.T) {
	r := sendingRig(t)
	r.report.Outgoing.Migration = migrationID
	r.assignSource().Id++
	r.finishAction(Send, "refused")
	r.wantActions(CancelMigration)
	r.finishAction(CancelMigration, "timeout")
	r.wantActionsAfter(second, CancelMigration)
	r.finishAction(CancelMigration, "")
	r.wantStep(0)
	r.report.Outgoing = Outgoing{}
	r.wantActions(Send)
}

// handedOverRig returns a source whose guest has stopped for the target. Its restart policy is "never", so any
// Start is due to the migration.
func handedOverRig(t *testing.T) *rig {
	r := sendingRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.finishAction(Send, "")

	r.report.Ready = false
	r.report.HandedOver = migrationID
	r.wantNoMoreActions()
	return r
}

func TestSourceReportsItsHandover(t *testing.T) {
	r := handedOverRig(t)
	r.wantStatus(paused, "HandedOver", "has stopped here")
	r.wantStep(stepHandedOver)
}

func TestHandedOverSourceIsKilledWhenMigrationSucceeds(t *testing.T) {
	r := handedOverRig(t)
	r.deleteVM() // the cluster removes the VM from its old host
	r.wantActions(Kill)
}

func TestHandedOverSourceIsRestartedWhenMigrationFails(t *testing.T) {
	r := handedOverRig(t)
	r.endMigration()
	r.wantActions(Kill)
	r.wantStatus(stopping, "NotMigrated", "so the VM is restarted")

	r.endGuest(nil)
	r.wantActions(Start)
}

func TestHandoverDoesNotCountForNextMigration(t *testing.T) {
	r := handedOverRig(t)
	r.assignSource().Id = migrationID + 1
	r.wantActions(Kill)
	r.wantStep(0)
}

func TestHandedOverSourceGetsLeaseOfNewEpoch(t *testing.T) {
	r := handedOverRig(t)
	r.host.Epoch++
	r.wantActions(Rebind)
}

func TestHandedOverSourceThatExitsRestartsOnlyWhenMigrationEnds(t *testing.T) {
	r := handedOverRig(t)
	r.endGuest(crash)
	r.wantNoMoreActions()
	r.wantStatus(paused, "HandedOver", "has ended here")
	r.wantStep(stepHandedOver)

	r.endMigration()
	r.wantActions(Start)
}

// buildingTargetRig returns a target whose Build is pending.
func buildingTargetRig(t *testing.T) *rig {
	r := newRig(t)
	r.assignTarget()
	r.wantActions(Build)
	return r
}

// beginReceive completes the pending Build of a target, so that its Receive is pending.
func (r *rig) beginReceive() {
	r.t.Helper()
	r.finishAction(Build, "")
	r.wantActions(Receive)
}

// receivingRig returns a target that has started its instance, and is about to get a report of the progress.
func receivingRig(t *testing.T, progress Incoming) *rig {
	r := buildingTargetRig(t)
	r.beginReceive()
	r.finishAction(Receive, "")

	r.report = reportOf(r.last[Receive])
	r.report.Incoming = progress
	return r
}

// takeOver ends the migration of a loaded target, and completes its TakeOver. The guest is not ready yet.
func (r *rig) takeOver() {
	r.t.Helper()
	r.endMigration()
	r.wantActions(TakeOver)
	r.finishAction(TakeOver, "")
	r.report.Incoming = 0
}

func TestTargetBuildsOnlyWithLease(t *testing.T) {
	r := newRig(t)
	r.assignTarget()
	clear(r.leases)
	r.wantActions()
	r.wantStatus(pending, "NoLease", "no lease")

	r.leases[shortLease.ms] = never
	r.wantActions(Build)
	r.wantStatus(building, "Building", "fetching")
}

func TestNewerSpecReplacesPendingBuildOfTarget(t *testing.T) {
	r := buildingTargetRig(t)
	r.report = Report{Instance: instanceOf(0), Liveness: Down}
	r.updateSpec()
	r.wantActions(Build)

	r.finishAction(Build, "")
	r.wantActions(Receive)
}

func TestBuiltTargetReceivesGuestAsItsFirstAttempt(t *testing.T) {
	r := buildingTargetRig(t)
	r.report = Report{Instance: instanceOf(0), Liveness: Down, RunGeneration: r.Want.RunGeneration} // the files of the Build
	r.finishAction(Build, "")
	r.wantStep(0)

	receive := r.wantActions(Receive)
	wantValue(t, "the instance of the Receive", receive.Instance, instanceOf(1))
	r.wantStatus(starting, "Incoming", "being copied")
}

func TestTargetAwaitsFirstReportOfItsInstance(t *testing.T) {
	r := buildingTargetRig(t)
	r.beginReceive()
	r.finishAction(Receive, "")
	r.wantNoActionsFor(firstReportTimeout - 1)
	r.wantStep(0)
}

func TestTargetWaitsForItsIncomingGuest(t *testing.T) {
	type waitCase struct {
		progress Incoming
		wait     int64
	}
	runCases(t, map[string]waitCase{
		"opening may take the boot timeout": {progress: Opening, wait: bootTimeout - 1},
		"listening has no time limit":       {progress: Listening, wait: hour},
		"loaded has no time limit":          {progress: Loaded, wait: hour},
	}, func(t *testing.T, c waitCase) {
		r := receivingRig(t, c.progress)
		r.wantNoActionsFor(c.wait)
		r.wantStatus(starting, "Incoming", c.progress.String())
	})
}

func TestTargetReportsProgressAsMigrationStep(t *testing.T) {
	type stepCase struct {
		progress Incoming
		wantStep logv1.MigrationStep
	}
	runCases(t, map[string]stepCase{
		"opening is not a step": {progress: Opening},
		"listening is a step":   {progress: Listening, wantStep: stepListening},
		"loaded is a step":      {progress: Loaded, wantStep: stepLoaded},
	}, func(t *testing.T, c stepCase) {
		r := receivingRig(t, c.progress)
		r.wantNoActionsFor(bootTimeout - 1)
		r.wantStep(c.wantStep)
	})
}

func TestLoadedTargetTakesOverWhenMigrationEnds(t *testing.T) {
	r := receivingRig(t, Loaded)
	r.wantActions()

	r.endMigration()
	r.wantActions(TakeOver)
	r.wantStatus(starting, "TakingOver", "has arrived")
}

func TestTransferDoesNotCountAsTimeToBoot(t *testing.T) {
	r := receivingRig(t, Loaded)
	r.wantNoActionsFor(2 * bootTimeout)

	r.takeOver()
	r.wantNoActionsFor(bootTimeout - 1)
}

func TestGuestThatHasArrivedRunsUntilRestartIsRequested(t *testing.T) {
	r := receivingRig(t, Loaded)
	r.takeOver()
	r.report.Ready = true
	r.wantNoMoreActions()

	r.restartVM()
	r.wantActions(Stop)
}

// targetFailures begin while the Build is pending.
var targetFailures = map[string]migrationFailure{
	"the Build fails": {
		fail:      func(r *rig) { r.finishAction(Build, "no network") },
		wantCause: "can't build or fetch the VM's files: no network",
	},
	"the Receive fails": {
		fail: func(r *rig) {
			r.beginReceive()
			r.finishAction(Receive, "no memory")
		},
		wantCause: "no memory",
	},
	"the instance is never reported": {
		fail: func(r *rig) {
			r.beginReceive()
			r.finishAction(Receive, "")
			r.wantNoActionsFor(firstReportTimeout)
		},
		wantCause: "the hypervisor on the new host has ended",
	},
	"the instance crashes": {
		fail: func(r *rig) {
			r.beginReceive()
			r.finishAction(Receive, "")
			r.report = reportOf(r.last[Receive])
			r.endGuest(crash)
		},
		wantCause: crash.Message,
	},
}

func failedTargetRig(t *testing.T, failure migrationFailure) *rig {
	r := buildingTargetRig(t)
	failure.fail(r)
	r.wantActions()
	return r
}

func TestTargetReportsWhyMigrationFailed(t *testing.T) {
	runCases(t, targetFailures, func(t *testing.T, failure migrationFailure) {
		r := failedTargetRig(t, failure)
		r.wantNoMoreActions()
		r.wantFailedMigration(failure.wantCause)
	})
}

// The source would not connect to a second instance.
func TestFailedTargetDoesNotTryAgainForNewSpec(t *testing.T) {
	runCases(t, targetFailures, func(t *testing.T, failure migrationFailure) {
		r := failedTargetRig(t, failure)
		r.updateSpec()
		r.wantNoMoreActions()
	})
}

func TestFailedTargetTriesAgainInNextMigration(t *testing.T) {
	runCases(t, targetFailures, func(t *testing.T, failure migrationFailure) {
		r := failedTargetRig(t, failure)

		// The files are removed, and the next migration has a new incarnation.
		r.report = Report{}
		r.replaceVM()
		r.assignTarget()
		r.wantActions(Build)
	})
}

func TestTargetThatCannotRunIsKilled(t *testing.T) {
	for _, c := range []struct {
		progress Incoming
		change   func(*rig)
	}{
		{Loaded, (*rig).deleteVM},
		{Loaded, func(r *rig) { r.endMigration(); r.stopVM() }},
		{Listening, (*rig).endMigration},
	} {
		r := incomingRig(t, c.progress)
		c.change(r)
		r.wantActions(Kill)
		r.wantStatus(stopping, "NotMigrated", "move failed")
	}
}

// Seeds 4000585 and 4001119: the result of TakeOver came before the report of the running guest.
func TestGuestThatMayHaveResumedGetsItsGracePeriod(t *testing.T) {
	requests := map[string]func(*rig){"stop": (*rig).stopVM, "delete": (*rig).deleteVM}
	runCases(t, requests, func(t *testing.T, request func(*rig)) {
		r := incomingRig(t, Loaded)
		r.endMigration()
		r.wantActions(TakeOver)

		request(r)
		r.finishAction(TakeOver, "")
		r.wantActions(Stop)
		r.wantActionsAfter(r.gracePeriod(), Kill)
	})
}

// A daemon that starts after the switch must first check whether the guest has arrived. The instance
// may be the only copy.
func TestOpeningTargetIsKeptUntilBootTimeout(t *testing.T) {
	for _, switched := range []bool{false, true} {
		r := incomingRig(t, Opening)
		if switched {
			r.endMigration()
			r.wantActions()
			r.wantStatus(starting, "TakingOver", "checking")
		}
		r.now += second
		r.host.Epoch++
		r.wantActions(Rebind)
		r.report.Epoch++
		r.finishAction(Rebind, "")
		r.wantActionsAfter(bootTimeout-second+catchUpTime, Kill)
	}
}

func TestPausedDaemonAwaitsReportOfOpeningTarget(t *testing.T) {
	r := incomingRig(t, Opening)
	r.endMigration()
	r.wantActions()

	r.now += 2 * bootTimeout
	r.wantNoActionsFor(second)
	r.report.Incoming = Loaded
	r.wantActions(TakeOver)
}

func TestPausedDaemonAwaitsReportOfTakeOver(t *testing.T) {
	r := incomingRig(t, Loaded)
	r.endMigration()
	r.wantActions(TakeOver)

	r.now += 2 * takeOverTime
	r.finishAction(TakeOver, "")
	r.wantActions(TakeOver) // the report is still the old one
	r.finishAction(TakeOver, "")

	r.report.Incoming = 0
	r.report.Ready = true
	r.wantNoMoreActions()
}

func TestTakeOverIsRetriedForLimitedTime(t *testing.T) {
	r := incomingRig(t, Loaded)
	r.endMigration()
	for range 2 { // each instance has the full time
		r.wantActions(TakeOver)
		for range (takeOverTime+catchUpTime)/second - 1 {
			r.finishAction(TakeOver, "timeout")
			r.wantActionsAfter(second, TakeOver)
		}
		r.finishAction(TakeOver, "timeout")
		r.wantActionsAfter(second, Kill)
		r.wantStatus(stopping, "NotMigrated", "can't resume")
		loaded := r.report
		r.endGuest(nil)
		r.stopVM()
		r.wantActions()
		r.report = loaded
		r.Want.Run = true
		r.report.Instance.Attempt++
	}
}

func TestOnlyLiveAssignedInstanceReportsProgress(t *testing.T) {
	for _, progress := range []func(*rig){
		func(r *rig) { r.assignTarget(); r.report.Incoming = Listening },
		func(r *rig) { r.assignTarget(); r.report.Incoming = Loaded },
		func(r *rig) { r.report.Outgoing.Migration = r.assignSource().Id },
	} {
		for _, change := range []func(*rig){
			(*rig).replaceVM,
			func(r *rig) { r.report.Liveness = Down },
			func(r *rig) { r.assignSource().Id++ },
			func(r *rig) { r.report.HandedOver = migrationID; r.replaceVM() },
		} {
			r := adoptedRig(t)
			progress(r)
			change(r)
			r.wantStep(0)
		}
	}
}

// The target may run only after the process of a cloud-hypervisor has ended.
func TestCloudHypervisorEndsBeforeHandoverIsReported(t *testing.T) {
	// A flake is placed before its build, so its assignment can name another hypervisor.
	r := sendingRig(t)
	r.Want.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_QEMU
	r.report.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
	r.finishAction(Send, "")
	r.report.Ready = false
	r.report.HandedOver = migrationID
	r.wantActions(Kill)
	r.wantStep(0)

	r.endGuest(nil)
	r.wantNoMoreActions()
	r.wantStep(stepHandedOver)
}
