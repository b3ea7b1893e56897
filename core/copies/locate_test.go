package copies

import (
	"maps"
	"slices"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// label returns the label of a copy that was the writer in one epoch, and has last had the data of a session in another.
func label(wrote, session uint64, inSyncCopies ...uint64) *logv1.CopyLabel {
	l := &logv1.CopyLabel{Session: epoch(session), Checkpoint: checkpoint(session, 1)}
	if wrote != 0 {
		l.LastWriteEpoch = epoch(wrote)
	}
	for _, node := range inSyncCopies {
		l.InSyncCopies = append(l.InSyncCopies, &logv1.CopyRef{NodeId: node, CopyId: node})
	}
	return l
}

type labelsByNode map[uint64]*logv1.CopyLabel

// locateWith returns a volume that was in epoch 5 at the backup, after hosts have reported its files. Host 4 is full.
func locateWith(labels labelsByNode) *Edit {
	view := View{Generation: 2, Index: 100, Node: func(id uint64) *logv1.Node {
		return &logv1.Node{Id: id, Host: &logv1.HostState{Facts: &logv1.HostFacts{Capacity: &logv1.Resources{DiskMib: 4 - id}}}}
	}}
	e := view.Edit(&logv1.ClusterVolume{
		Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 2}, Replication: &logv1.Replication{Epoch: epoch(5), SessionKey: key(1)},
	})
	e.StartLocating(1)

	for _, node := range slices.Sorted(maps.Keys(labels)) {
		report := &logv1.VolumeReport{CopyId: node, SizeMib: 1, Label: labels[node], Replication: &logv1.ReplicationReport{Key: key(2)}}
		e.Volume.GetLocating().Found = append(e.Volume.GetLocating().Found, &logv1.FoundCopy{NodeId: node, Report: report})
	}
	return e
}

func TestLabelsProveTheNewestFile(t *testing.T) {
	witness := label(0, 5)
	witness.Checkpoint = checkpoint(5, 8)
	witness.Confirmed = checkpoint(5, 7)

	for name, c := range map[string]struct {
		labels labelsByNode
		newest uint64
		doubt  string
	}{
		"nothing has changed":               {labelsByNode{1: label(5, 5, 1, 2), 2: label(0, 5)}, 1, ""},
		"the writer was alone":              {labelsByNode{1: label(5, 5, 1)}, 1, ""},
		"the mirror was promoted":           {labelsByNode{1: label(5, 5, 1, 2), 2: label(9, 9, 2)}, 2, ""},
		"a later copy is the writer":        {labelsByNode{1: label(5, 9, 1, 2), 3: label(9, 9, 3, 1)}, 3, ""},
		"an orphan from before the backup":  {labelsByNode{1: label(5, 5, 1), 2: label(3, 3, 2)}, 1, ""},
		"only that orphan is left":          {labelsByNode{2: label(3, 3, 2)}, 2, text.LocateFoundOlder.With()},
		"the mirror may have written":       {labelsByNode{1: label(5, 5, 1, 2)}, 1, text.LocateLacksCopy.With()},
		"only the mirror is left":           {labelsByNode{2: label(0, 5)}, 2, text.LocateFoundOlder.With()},
		"the writer has gone back in time":  {labelsByNode{1: label(5, 5, 1, 2), 2: witness}, 2, text.LocateFoundOlder.With()},
		"a recovery has left a writer":      {labelsByNode{1: label(5, 5, 1), 2: label(9, 9, 2)}, 2, text.LocateFoundRivals.With()},
		"a host claims to be the successor": {labelsByNode{1: label(5, 5, 1), 3: label(99, 99, 3, 1)}, 3, text.LocateFoundRivals.With()},
		"a label is unreadable":             {labelsByNode{1: label(5, 5, 1), 2: nil}, 1, text.LocateLacksLabel.With()},
		"only a partial copy is left":       {labelsByNode{2: {Partial: true}}, 0, text.LocateFoundNothing.With()},
	} {
		v := locateWith(c.labels).Volume
		if newest := Newest(v).GetNodeId(); newest != c.newest {
			t.Errorf("%s: the newest file is on host %d, want %d", name, newest, c.newest)
		}
		if doubt := WhyInDoubt(v); doubt != c.doubt {
			t.Errorf("%s: the doubt is %q, want %q", name, doubt, c.doubt)
		}
	}
}

func TestOnlyProvenWriterKeepsItsMirrors(t *testing.T) {
	labels := labelsByNode{1: label(5, 5, 1, 2, 4), 2: label(0, 5), 3: label(3, 3, 3), 4: label(0, 5)}

	proven := locateWith(labels)
	proven.FinishLocating()
	if got := proven.Volume.Copies; len(got) != 1 || got[0].NodeId != 2 || got[0].GetMirror().IsInSync() {
		t.Errorf("got the copies %v, want a mirror on host 2 that catches up", got)
	}

	accepted := locateWith(labels)
	accepted.Accept(Newest(accepted.Volume))
	if got := accepted.Volume.Copies; len(got) != 0 {
		t.Errorf("got the copies %v, want that the other files stay orphaned", got)
	}
}

func TestLocatingIgnoresImplausibleFiles(t *testing.T) {
	v := &logv1.ClusterVolume{Name: "data", Uid: "1-5", Spec: &logv1.VolumeSpec{}}
	for name, report := range map[string]*logv1.VolumeReport{
		"an earlier volume": {Name: "data", Uid: "1-4"},
		"a path as uid":     {Name: "data", Uid: "1-6/../x"},
		"another format":    {Name: "data", Uid: "1-6", Format: logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY},
		"a huge size":       {Uid: "1-5", SizeMib: 1 << 60},
		"a huge label":      {Uid: "1-5", Label: label(5, 5, make([]uint64, maxInSyncCopies+1)...)},
	} {
		if BelongsTo(report, v) {
			t.Errorf("%s counts as a file of the volume", name)
		}
	}
}

func TestOnlyMirrorThatTheLabelLacksIsSuperseded(t *testing.T) {
	e := locateWith(labelsByNode{1: label(5, 5, 1, 2), 2: label(0, 5), 3: label(0, 4)})
	e.FinishLocating()
	if On(e.Volume, 2).GetMirror().Superseded || !On(e.Volume, 3).GetMirror().Superseded {
		t.Errorf("got the copies %v", e.Volume.Copies)
	}
}

func TestShrunkFileIsNotOffered(t *testing.T) {
	v := locateWith(labelsByNode{1: label(5, 5, 1)}).Volume
	v.GetLocating().Found[0].Report.Fault = shrunk
	if file := Newest(v); file != nil {
		t.Errorf("got {%v}", file)
	}
}
