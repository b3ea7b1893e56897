package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func TestShutdownStopsGuestAndKeepsItsRun(t *testing.T) {
	runCases(t, map[string]bool{"guest powers off": false, "guest ignores the button": true}, func(t *testing.T, ignored bool) {
		r := runningRig(t)
		r.Want.Spec.RestartPolicy = restartNever
		r.shutdownAt = r.now
		wantEqual(t, r.wantActions(Stop).Shutdown, true)
		r.wantStatus(stopping, vocab.HostShutdown, "asked to power off")
		part := "starts again"
		if ignored {
			r.wantActionsAfter(grace, Kill)
			part = "was killed"
		}
		wantEqual(t, r.MayHaveProcess(), true)
		r.endGuest(powerOff)
		r.wantNoMoreActions()
		r.wantStatus(pending, vocab.HostShutdown, part)
		wantEqual(t, r.MayHaveProcess() || r.Observation().Finished, false)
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
