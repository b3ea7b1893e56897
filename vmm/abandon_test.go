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
	r.wantOrders(Abandon)
	r.wantNoMoreOrders()
	r.wantAcknowledged(false)

	r.finishOrder(Abandon, "")
	r.wantNoOrdersFor(killTime - 1)
	r.wantAcknowledged(false)
	r.wantNoOrdersFor(1)
	r.wantAcknowledged(true)

	// The files go when the disk has let the processes end.
	r.wantNoMoreOrders()
	r.endGuest(nil)
	r.wantOrders(Remove)
	if failure := r.Observation().LastFailure; failure != nil {
		t.Errorf("the kill counts as the failure %v", failure)
	}
}

func TestFailedAbandonReleasesNothing(t *testing.T) {
	r := runningRig(t)
	r.abandonVM()
	r.wantOrders(Abandon)
	r.finishOrder(Abandon, "the process is stuck")
	r.wantNoOrdersFor(killRetry - 1)

	r.now += killTime
	r.wantOrders(Abandon)
	r.wantAcknowledged(false)
}

func TestAbandonOvertakesHungStart(t *testing.T) {
	r := builtRig(t)
	r.abandonVM()
	r.wantOrders(Abandon)
	r.finishOrder(Abandon, "")
	r.wantNoOrdersFor(killTime)
	r.wantAcknowledged(true)
}

func TestAbandonCoversOnlyItsIncarnation(t *testing.T) {
	r := runningRig(t)
	r.abandonVM()
	r.wantOrders(Abandon)
	r.finishOrder(Abandon, "")
	r.wantNoOrdersFor(killTime)

	r.replaceVM()
	r.wantOrders(Abandon)
	r.wantAcknowledged(false)
}

func TestAbandonedVMKeepsItsFullVolumes(t *testing.T) {
	r := runningRig(t)
	r.Want.Volumes = []*logv1.VolumeConfig{
		{Volume: &logv1.VolumeOrder{Uid: "plain"}},
		{Volume: &logv1.VolumeOrder{Uid: "copied", Replication: &logv1.ReplicationOrder{Writer: true}}},
	}
	r.report.Paused = true
	r.report.DiskFull = true
	r.wantOrders()

	r.abandonVM()
	r.wantOrders(Abandon)
	r.endGuest(nil)
	r.wantOrders()
	if got := r.FullVolumes(); !slices.Equal(got, []string{"copied"}) {
		t.Errorf("the full volumes are %q", got)
	}
}
