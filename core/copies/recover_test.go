package copies

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestRecoverySkipsVolumesThatNeedNone(t *testing.T) {
	s := newScene(t)
	healthy := proto.CloneOf(s.volume)
	unbound := &logv1.ClusterVolume{Replication: &logv1.Replication{}}

	s.volume.Status.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST
	for _, c := range slices.Concat(s.volume.Copies, healthy.Copies) {
		c.GetMirror().State = outOfSync
	}

	edits, err := s.view.Recover(Group{Volumes: []*logv1.ClusterVolume{healthy, unbound, s.volume}}, s.view.Node(2))
	if err != nil || len(edits) != 1 {
		t.Errorf("got %d recoveries and the error %v, want that of the lost volume", len(edits), err)
	}
}
