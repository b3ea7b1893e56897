package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// shuttingDownRig returns a VM whose guest was asked to power off for a shutdown. Its restart policy is "never", so any
// Start is due to the shutdown.
func shuttingDownRig(t *testing.T) *rig {
	r := runningRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.shutdownAt = r.now
	r.wantActions(Stop)
	return r
}

func TestShutdownAsksGuestToPowerOff(t *testing.T) {
	r := shuttingDownRig(t)
	wantValue(t, "the Shutdown flag of the Stop", r.last[Stop].Shutdown, true)
	r.wantStatus(stopping, vocab.HostShutdown, "asked to power off")
}

func TestShutdownKillsGuestAfterGraceAndReportsIt(t *testing.T) {
	r := shuttingDownRig(t)
	r.wantActionsAfter(grace, Kill)

	r.endGuest(powerOff)
	r.wantActions()
	r.wantStatus(pending, vocab.HostShutdown, "was killed")
}

func TestShutdownWaitsForProcessUntilItsExitIsReported(t *testing.T) {
	runCases(t, answersToStop, func(t *testing.T, answer func(*rig)) {
		r := shuttingDownRig(t)
		answer(r)
		wantValue(t, "MayHaveProcess before the exit", r.MayHaveProcess(), true)

		r.endGuest(powerOff)
		r.wantActions()
		wantValue(t, "MayHaveProcess after the exit", r.MayHaveProcess(), false)
	})
}

func TestVMStaysPendingDuringShutdown(t *testing.T) {
	runCases(t, answersToStop, func(t *testing.T, answer func(*rig)) {
		r := shuttingDownRig(t)
		answer(r)
		r.endGuest(powerOff)

		r.wantNoMoreActions()
		r.wantStatus(pending, vocab.HostShutdown, "starts again")
		wantValue(t, "Finished", r.Observation().Finished, false)
	})
}

func TestVMStartsAfterCancelledShutdownWhenClusterReleasesHost(t *testing.T) {
	runCases(t, answersToStop, func(t *testing.T, answer func(*rig)) {
		r := shuttingDownRig(t)
		answer(r)
		r.endGuest(powerOff)
		r.wantActions()

		// The host has cancelled the shutdown, but the cluster still records it.
		r.shutdownAt = 0
		r.held = true
		r.wantNoMoreActions()

		r.held = false
		r.wantActions(Start)
		r.wantFailures(0)
	})
}

func TestVMStartsAfterRebootUnderAnyPolicy(t *testing.T) {
	r := adoptedRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.endGuest(crash)
	r.report.Shutdown = true
	r.wantActions(Build)
	wantEqual(t, r.Observation().LastFailure, nil)
}

func TestShutdownWithoutAssignmentUsesRecordedGrace(t *testing.T) {
	r := adoptedRig(t)
	r.Want = nil
	r.report.StopGraceMs = 3000
	r.plan = r.ShutDown
	r.shutdownAt = r.now
	r.wantActions(Stop)
	r.wantActionsAfter(3*second, Kill)
	r.endGuest(crash)
	r.wantNoMoreActions()
}

func TestStopContinuesAfterCancelledShutdown(t *testing.T) {
	r := runningRig(t)
	r.shutdownAt = r.now
	r.wantActions(Stop)
	r.shutdownAt = 0
	r.wantActionsAfter(grace, Kill)

	r = adoptedRig(t)
	r.report.Shutdown = true
	r.wantActions(Stop)
}

func TestShutdownInterruptsSnapshot(t *testing.T) {
	r := runningRig(t)
	r.Want.Snapshots = []*logv1.SnapshotRequest{{Uid: "3-60", SpecGeneration: r.Want.SpecGeneration}}
	r.wantActions(Snapshot)
	r.shutdownAt = r.now
	r.wantActions(Stop)
}

func TestShutdownWaitsForSwitchOfLoadedGuest(t *testing.T) {
	for incoming, wait := range map[Incoming]int64{Listening: 0, Loaded: grace} {
		r := adoptedRig(t)
		r.Want.Run = false
		r.Want.Migration = &logv1.MigrationTask{Id: 41, Role: logv1.MigrationRole_MIGRATION_ROLE_TARGET}
		r.report.Ready = false
		r.report.Incoming = incoming
		r.shutdownAt = r.now
		if wait > 0 {
			r.wantActionsAfter(wait, Kill)
		} else {
			r.wantActions(Kill)
		}
		r.endGuest(crash)
		r.wantNoMoreActions()
		wantEqual(t, r.Observation().Migration.GetStep(), logv1.MigrationStep_MIGRATION_STEP_FAILED)
	}
}
