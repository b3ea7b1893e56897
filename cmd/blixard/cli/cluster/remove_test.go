package cluster

import (
	"slices"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestRemovalNamesVolumesWithoutAnotherInSyncCopy(t *testing.T) {
	volume := func(name, host string, copies ...*blixardv1.VolumeCopy) *blixardv1.Volume {
		return &blixardv1.Volume{Name: name, Status: &blixardv1.VolumeStatus{Node: host, Replication: &blixardv1.Replication{Copies: copies}}}
	}
	writer := &blixardv1.VolumeCopy{Node: "n1", InSync: true}

	got := volumesOnlyOn("n1", []*blixardv1.Volume{
		volume("single", "n1"),
		volume("elsewhere", "n2"),
		volume("copied", "n1", writer, &blixardv1.VolumeCopy{Node: "n2", InSync: true}),
		volume("outdated", "n1", writer, &blixardv1.VolumeCopy{Node: "n2"}),
		volume("only-mirror", "n2", &blixardv1.VolumeCopy{Node: "n2"}, &blixardv1.VolumeCopy{Node: "n1", InSync: true}),
	})
	if want := []string{"single", "outdated", "only-mirror"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestRemovalNamesReadySnapshotsOfTheHost(t *testing.T) {
	snapshot := func(name, host string, phase blixardv1.SnapshotPhase) *blixardv1.Snapshot {
		return &blixardv1.Snapshot{Name: name, Status: &blixardv1.SnapshotStatus{Node: host, Phase: phase}}
	}

	got := readySnapshotsOn("n1", []*blixardv1.Snapshot{
		snapshot("ready", "n1", blixardv1.SnapshotPhase_SNAPSHOT_PHASE_READY),
		snapshot("failed", "n1", blixardv1.SnapshotPhase_SNAPSHOT_PHASE_FAILED),
		snapshot("elsewhere", "n2", blixardv1.SnapshotPhase_SNAPSHOT_PHASE_READY),
	})
	if want := []string{"ready"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
