package vmm

import (
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const killTime = 6 * second

func (r *rig) abandonVM() {
	r.Want = &logv1.Assignment{Uid: r.UID, Incarnation: r.Want.Incarnation, Remove: true, Abandon: true}
}

func (r *rig) wantAcknowledged(want bool) {
	r.t.Helper()
	if got := r.Observation().Removed; got != want {
		r.t.Fatalf("the removal is acknowledged: %t, want %t", got, want)
	}
}

func TestAbandonedVMIsReleasedAfterTheKillTime(t *testing.T) {
	r := runningRig(t)
	r.abandonVM()
	r.wantActions(Abandon)
	r.wantNoMoreActions()
	r.wantAcknowledged(false)

	r.finishAction(Abandon, "")
	r.wantNoActionsFor(killTime - 1)
	r.wantAcknowledged(false)
	r.wantNoActionsFor(1)
	r.wantAcknowledged(true)

	// The files go when the disk has let the processes end.
	r.wantNoMoreActions()
	r.endGuest(nil)
	r.wantActions(Remove)
	if failure := r.Observation().LastFailure; failure != nil {
		t.Errorf("the kill counts as the failure %v", failure)
	}
}

func TestFailedAbandonReleasesNothing(t *testing.T) {
	r := runningRig(t)
	r.abandonVM()
	r.wantActions(Abandon)
	r.finishAction(Abandon, "the process is stuck")
	r.wantNoActionsFor(killRetry - 1)

	r.now += killTime
	r.wantActions(Abandon)
	r.wantAcknowledged(false)
}

func TestAbandonOvertakesHungStart(t *testing.T) {
	r := builtRig(t)
	r.abandonVM()
	r.wantActions(Abandon)
	r.finishAction(Abandon, "")
	r.wantNoActionsFor(killTime)
	r.wantAcknowledged(true)
}

func TestAbandonCoversOnlyItsIncarnation(t *testing.T) {
	r := runningRig(t)
	r.abandonVM()
	r.wantActions(Abandon)
	r.finishAction(Abandon, "")
	r.wantNoActionsFor(killTime)

	r.replaceVM()
	r.wantActions(Abandon)
	r.wantAcknowledged(false)
}

func TestAbandonedVMKeepsItsFullVolumes(t *testing.T) {
	r := runningRig(t)
	r.Want.Volumes = []*logv1.VolumeConfig{
		{Volume: &logv1.DesiredVolume{Uid: "plain"}},
		{Volume: &logv1.DesiredVolume{Uid: "copied", Replication: &logv1.DesiredReplication{Writer: true}}},
	}
	r.report.Paused = true
	r.report.DiskFull = true
	r.wantActions()

	r.abandonVM()
	r.wantActions(Abandon)
	r.endGuest(nil)
	r.wantActions()
	if got := r.FullVolumes(); !slices.Equal(got, []string{"copied"}) {
		t.Errorf("the full volumes are %q", got)
	}
}
