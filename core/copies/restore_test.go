package copies

import (
	"fmt"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// label returns the label of a copy that was the writer in one epoch, and has last seen a session in another.
func label(wrote, session uint64, members ...uint64) *logv1.CopyLabel {
	l := &logv1.CopyLabel{Session: &logv1.Incarnation{Generation: 1, Index: session}}
	if wrote != 0 {
		l.Wrote = &logv1.Incarnation{Generation: 1, Index: wrote}
	}
	for _, node := range members {
		l.Members = append(l.Members, &logv1.CopyID{NodeId: node, Copy: node})
	}
	return l
}

// restored returns a volume of a backup with the writer on host 1 and a mirror on host 2, after the hosts have reported labels.
func restored(labels map[uint64]*logv1.CopyLabel) (Site, *logv1.ClusterVolume) {
	s := Site{Generation: 2, Index: 100, HasAllReports: func() bool { return true }, Node: func(id uint64) *logv1.Node {
		facts := &logv1.HostFacts{Capacity: &logv1.Resources{DiskMib: 4 - id}} // host 4 is full
		return &logv1.Node{Id: id, Name: fmt.Sprint("n", id), Host: &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE, Facts: facts}}
	}}
	e := s.Edit(&logv1.ClusterVolume{
		Name: "data", NodeId: 1, Copy: 1, Spec: &logv1.VolumeSpec{SizeMib: 1, Copies: 2}, Status: &logv1.VolumeStatus{Made: true},
		Replication: &logv1.Replication{}, Copies: []*logv1.VolumeCopy{{NodeId: 2, Copy: 2, Mirror: &logv1.Mirror{InSync: true, Made: true}}},
	})
	e.StartSearch()
	for node, l := range labels {
		e.Find(node, &logv1.VolumeReport{Copy: node, SizeMib: 1, Replication: &logv1.ReplicationReport{Label: l, Key: make([]byte, keyBytes)}})
	}
	e.continueSearch()
	return s, e.Volume
}

func describeCopies(v *logv1.ClusterVolume) string {
	text := fmt.Sprint("in sync ", InSyncHosts(v))
	for _, c := range v.Copies {
		text += fmt.Sprint(" mirror ", c.NodeId)
	}
	return text
}

func TestRestoreTakesTheNewestWriterOnceItsMembersHaveReported(t *testing.T) {
	const waits = "in sync [] mirror 2"
	for name, c := range map[string]struct {
		labels map[uint64]*logv1.CopyLabel
		want   string
	}{
		"nothing has changed":          {map[uint64]*logv1.CopyLabel{1: label(5, 5, 1, 2), 2: label(0, 5)}, "in sync [1] mirror 2"},
		"the mirror may have written":  {map[uint64]*logv1.CopyLabel{1: label(5, 5, 1, 2)}, waits},
		"a later mirror has no space":  {map[uint64]*logv1.CopyLabel{1: label(5, 5, 1, 4), 4: label(0, 5)}, "in sync [1]"},
		"the writer was alone":         {map[uint64]*logv1.CopyLabel{1: label(5, 5, 1)}, "in sync [1]"},
		"the mirror was promoted":      {map[uint64]*logv1.CopyLabel{2: label(9, 9, 2)}, "in sync [2]"},
		"only the mirror reports":      {map[uint64]*logv1.CopyLabel{2: label(0, 5)}, waits},
		"a later copy is the writer":   {map[uint64]*logv1.CopyLabel{1: label(5, 9, 1, 2), 3: label(9, 9, 3, 1)}, "in sync [3] mirror 1"},
		"that copy has not reported":   {map[uint64]*logv1.CopyLabel{1: label(5, 9, 1, 2), 2: label(0, 9)}, waits},
		"a recovery has left a writer": {map[uint64]*logv1.CopyLabel{1: label(5, 5, 1), 2: label(9, 9, 2)}, "in sync [2]"},
	} {
		if _, v := restored(c.labels); describeCopies(v) != c.want {
			t.Errorf("%s: got %s, want %s", name, describeCopies(v), c.want)
		}
	}
}

func TestRecoveryAfterRestoreRefusesPartialCopy(t *testing.T) {
	partial := label(0, 5)
	partial.Partial = true
	s, v := restored(map[uint64]*logv1.CopyLabel{2: label(0, 5), 3: partial})
	if err := s.WhyNotRecoverable(v, s.Node(3)); err.GetReason() != text.RecoverPartial.Name {
		t.Errorf("the partial copy: %v", err)
	}
	edits, err := s.Recover(Group{Volumes: []*logv1.ClusterVolume{v}}, s.Node(2))
	if err != nil {
		t.Fatal(err)
	}
	if edits[0].continueRecovery(false); describeCopies(edits[0].Volume) != "in sync [2]" {
		t.Errorf("got %s", describeCopies(edits[0].Volume))
	}
}

// Seed 41049 of the profile copies: the label of a deleted file blocked the search.
func TestRestoreIgnoresCopyThatBackupRemoves(t *testing.T) {
	s, v := restored(map[uint64]*logv1.CopyLabel{2: label(0, 5)})
	v.Copies = append(v.Copies, &logv1.VolumeCopy{NodeId: 3, Copy: 3, Removing: true})
	e := s.Edit(v)
	e.Find(3, &logv1.VolumeReport{Copy: 3, Replication: &logv1.ReplicationReport{Label: label(0, 9), Key: make([]byte, keyBytes)}})
	if e.IsChanged() {
		t.Errorf("the search has found %v", e.Volume.Replication.Found)
	}
}

func TestRestoredVolumeWithOnlyPartialCopiesIsLost(t *testing.T) {
	partial := label(0, 5)
	partial.Partial = true
	s, v := restored(map[uint64]*logv1.CopyLabel{2: partial})
	if !s.IsLost(v) {
		t.Fatalf("the volume can be neither recovered nor given up: %v", v.Status)
	}
	early := s
	if early.HasAllReports = func() bool { return false }; early.IsLost(v) {
		t.Error("the volume is lost, although a host has not reported")
	}
	e := s.Edit(v)
	e.Find(3, &logv1.VolumeReport{Copy: 3, Replication: &logv1.ReplicationReport{Label: label(0, 5), Key: make([]byte, keyBytes)}})
	if e.continueSearch(); s.IsLost(e.Volume) {
		t.Error("the volume is lost, although a later host has a complete copy")
	}
}

func TestRecoverySkipsVolumesThatNeedNone(t *testing.T) {
	s, searched := restored(map[uint64]*logv1.CopyLabel{2: label(0, 5)})
	_, found := restored(map[uint64]*logv1.CopyLabel{1: label(5, 5, 1)})
	givenUp := s.Edit(searched)
	givenUp.GiveUp("2-100")
	edits, err := s.Recover(Group{Volumes: []*logv1.ClusterVolume{found, givenUp.Volume, searched}}, s.Node(2))
	if err != nil || len(edits) != 1 {
		t.Errorf("got %d recoveries and the error %v, want that of the searched volume", len(edits), err)
	}
}

func TestRestoreFollowsLabelThatLosesMember(t *testing.T) {
	s, v := restored(map[uint64]*logv1.CopyLabel{1: label(5, 5, 1, 2)})
	e := s.Edit(v)
	e.Observe(1, &logv1.VolumeReport{Copy: 1, SizeMib: 1, Replication: &logv1.ReplicationReport{Label: label(5, 5, 1)}}, 0)
	if e.continueSearch(); describeCopies(e.Volume) != "in sync [1]" {
		t.Errorf("the volume still waits for a copy that the writer has dropped: %s", describeCopies(e.Volume))
	}
}

// Seed 1286630: the status advised a recovery from a file that had vanished during the search.
func TestRestoredVolumeIsLostWhileItsLastCopyIsGone(t *testing.T) {
	s, v := restored(map[uint64]*logv1.CopyLabel{2: label(0, 5)})
	e := s.Edit(v)
	e.Observe(2, &logv1.VolumeReport{Absent: true}, 0)
	if e.continueSearch(); !s.IsLost(e.Volume) {
		t.Fatalf("the volume can be neither recovered nor given up: %v", e.Volume.Status)
	}
	e.Observe(2, &logv1.VolumeReport{Copy: 2, Replication: &logv1.ReplicationReport{Label: label(0, 5)}}, 0)
	if e.continueSearch(); s.IsLost(e.Volume) {
		t.Error("the volume is lost, although its file has returned")
	}
}

// The search kept only the first 16 reports, and chose an older writer although a later report had the newest data.
func TestRestoreConsidersEachReport(t *testing.T) {
	const hosts = 20
	s, _ := restored(nil)
	e := s.Edit(&logv1.ClusterVolume{NodeId: 1, Spec: &logv1.VolumeSpec{Copies: 2}, Status: &logv1.VolumeStatus{Made: true}})
	for node := uint64(1); node <= hosts; node++ {
		e.Find(node, &logv1.VolumeReport{Copy: node, Replication: &logv1.ReplicationReport{Label: label(node, node, node), Key: make([]byte, keyBytes)}})
	}
	if e.continueSearch(); e.Volume.NodeId != hosts {
		t.Errorf("the writer is on host %d, want %d", e.Volume.NodeId, hosts)
	}
}
