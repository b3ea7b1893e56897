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
		wantEqual(t, r.wantOrders(Stop).Shutdown, true)
		r.wantStatus(stopping, vocab.HostShutdown, "asked to power off")
		part := "starts again"
		if ignored {
			r.wantOrdersAfter(grace, Kill)
			part = "was killed"
		}
		wantEqual(t, r.MayHaveProcess(), true)
		r.endGuest(powerOff)
		r.wantNoMoreOrders()
		r.wantStatus(pending, vocab.HostShutdown, part)
		wantEqual(t, r.MayHaveProcess() || r.Observation().Finished, false)
		r.shutdownAt = 0
		r.held = true
		r.wantNoMoreOrders()
		r.held = false
		r.wantOrders(Start)
		r.wantFailures(0)
	})
}

func TestVMStartsAfterRebootUnderAnyPolicy(t *testing.T) {
	r := adoptedRig(t)
	r.Want.Spec.RestartPolicy = restartNever
	r.endGuest(crash)
	r.report.Shutdown = true
	r.wantOrders(Build)
	wantEqual(t, r.Observation().LastFailure, nil)
}

func TestShutdownWithoutAssignmentUsesRecordedGrace(t *testing.T) {
	r := adoptedRig(t)
	r.Want = nil
	r.report.StopGraceMs = 3000
	r.plan = r.ShutDown
	r.shutdownAt = r.now
	r.wantOrders(Stop)
	r.wantOrdersAfter(3*second, Kill)
	r.endGuest(crash)
	r.wantNoMoreOrders()
}

func TestStopContinuesAfterCancelledShutdown(t *testing.T) {
	r := runningRig(t)
	r.shutdownAt = r.now
	r.wantOrders(Stop)
	r.shutdownAt = 0
	r.wantOrdersAfter(grace, Kill)

	r = adoptedRig(t)
	r.report.Shutdown = true
	r.wantOrders(Stop)
}

func TestShutdownInterruptsSnapshot(t *testing.T) {
	r := runningRig(t)
	r.Want.Snapshots = []*logv1.SnapshotOrder{{Uid: "3-60"}}
	r.wantOrders(Snapshot)
	r.shutdownAt = r.now
	r.wantOrders(Stop)
}

func TestShutdownWaitsForSwitchOfLoadedGuest(t *testing.T) {
	for incoming, wait := range map[Incoming]int64{Listening: 0, Loaded: grace} {
		r := adoptedRig(t)
		r.Want.Run = false
		r.Want.Migration = &logv1.MigrationOrder{Id: 41, Role: logv1.MigrationRole_MIGRATION_ROLE_TARGET}
		r.report.Ready = false
		r.report.Incoming = incoming
		r.shutdownAt = r.now
		if wait > 0 {
			r.wantOrdersAfter(wait, Kill)
		} else {
			r.wantOrders(Kill)
		}
		r.endGuest(crash)
		r.wantNoMoreOrders()
		wantEqual(t, r.Observation().Migration.GetStep(), logv1.MigrationStep_MIGRATION_STEP_FAILED)
	}
}
