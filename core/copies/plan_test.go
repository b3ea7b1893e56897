package copies

import (
	"iter"
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Seed 300331: the drain of host 2 never ended, and the volume stayed lost.
func TestLastCurrentCopyIsPromotedOnDrainedHost(t *testing.T) {
	s := Site{Generation: 1, Index: 100, Node: func(id uint64) *logv1.Node {
		n := &logv1.Node{Id: id, Host: &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE}}
		if id == 2 {
			n.Drain = &logv1.Drain{}
		}
		return n
	}}
	for phase, want := range map[logv1.VolumePhase]uint64{logv1.VolumePhase_VOLUME_PHASE_READY: 1, logv1.VolumePhase_VOLUME_PHASE_LOST: 2} {
		v := &logv1.ClusterVolume{
			NodeId: 1, Spec: &logv1.VolumeSpec{SizeMib: 1, Copies: 2}, Status: &logv1.VolumeStatus{Phase: phase, Made: true},
			Replication: &logv1.Replication{}, Copies: []*logv1.VolumeCopy{{NodeId: 2, Mirror: &logv1.Mirror{InSync: true, Made: true}}},
		}
		g := Group{Volumes: []*logv1.ClusterVolume{v}, Candidates: func(uint64) iter.Seq[*logv1.Node] { return slices.Values([]*logv1.Node{}) }}
		if got := s.Plan(g)[0].Volume.NodeId; got != want {
			t.Errorf("the file on host 1 is %s, and the writer is host %d, want %d", phase, got, want)
		}
	}
}

// Seed 1122073: the host of the first volume has a left-behind file of the second, which therefore never got a mirror.
func TestGroupAvoidsHostWithLeftBehindFile(t *testing.T) {
	s := Site{Generation: 1, Index: 100, Labels: func(*logv1.Node) map[string]string { return nil }, Node: func(id uint64) *logv1.Node {
		h := &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE, Facts: &logv1.HostFacts{Capacity: &logv1.Resources{DiskMib: 10}}}
		if id == 1 {
			h.OrphanVolumes = []*logv1.VolumeReport{{Uid: "b"}}
		}
		return &logv1.Node{Id: id, Host: h}
	}}
	volume := func(uid string, node uint64, copies ...*logv1.VolumeCopy) *logv1.ClusterVolume {
		return &logv1.ClusterVolume{Uid: uid, NodeId: node, Spec: &logv1.VolumeSpec{SizeMib: 1, Copies: 2}, Replication: &logv1.Replication{}, Copies: copies}
	}
	for _, e := range s.Plan(Group{
		Volumes:    []*logv1.ClusterVolume{volume("a", 1, &logv1.VolumeCopy{NodeId: 2, Mirror: &logv1.Mirror{InSync: true, Made: true}}), volume("b", 2)},
		Candidates: func(uint64) iter.Seq[*logv1.Node] { return slices.Values([]*logv1.Node{s.Node(1), s.Node(3)}) },
	}) {
		if e.Volume.NodeId != 2 || On(e.Volume, 3) == nil {
			t.Errorf("the volume must be on the hosts 2 and 3: %v", e.Volume)
		}
	}
}
