package cluster

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/blixard/blixard/core/copies"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// diskSearch is a restored cluster of three hosts that has not settled.
type diskSearch struct {
	*scene
	before *logv1.VM // web in the backup
	// home is the host of web in the backup, if it had one.
	home, second, third uint64
}

// inBothOrders restores a scene twice, and runs the two steps of a test in each order before its check.
func inBothOrders(t *testing.T, old *scene, a, b, check func(diskSearch)) {
	for i, steps := range [][]func(diskSearch){{a, b, check}, {b, a, check}} {
		t.Run(fmt.Sprint("order ", i), func(t *testing.T) {
			s := newDiskSearch(t, old)
			for _, step := range steps {
				step(s)
			}
		})
	}
}

func newDiskSearch(t *testing.T, s *scene) diskSearch {
	r, vm, hosts := *s, s.VM("web"), s.hostsByID()
	if i := slices.Index(hosts, vm.Placement.GetNodeId()); i > 0 {
		hosts[0], hosts[i] = hosts[i], hosts[0]
	}
	_, state, err := ReadBackup(bytes.NewReader(s.takeBackup()))
	if err != nil {
		t.Fatal(err)
	}
	r.t = t
	r.State, r.index, r.term = state, s.index+RestoreGap-1, s.term+1
	wantAccepted(t, r.apply(&logv1.RestoreOp{Node: &logv1.AddNodeOp{Name: "n9", Address: "b", Server: true, Level: 1}}))
	return diskSearch{&r, vm, hosts[0], hosts[1], hosts[2]}
}

// reportFiles reports the files of web on a host. Index 0 is the incarnation in the backup.
func (s diskSearch) reportFiles(node, index, handedOver uint64, disks ...string) {
	f := &logv1.FoundVM{Uid: s.before.Uid, Incarnation: &logv1.Incarnation{Generation: 1, Index: index}, HandedOver: handedOver, Disks: disks}
	if index == 0 {
		f.Incarnation = s.before.Placement.Incarnation
	}
	s.apply(&logv1.FoundOp{NodeId: node, Found: []*logv1.FoundVM{f}})
}

func (s diskSearch) reportNothing(node uint64) { s.apply(&logv1.FoundOp{NodeId: node}) }

func (s diskSearch) removeAsOff(node uint64) {
	s.accept(&logv1.RemoveNodeOp{Name: s.Node(node).Name, Lost: true, Off: true})
}

func (s diskSearch) wantVolumeOn(node uint64) {
	s.t.Helper()
	v := s.Volume("data")
	if v.NodeId != node || v.Uid != s.before.Volumes[0].Uid || copies.On(v, node) != nil || s.diskOf(s.nameOf(node)) != 100 || s.VM("web").Searching {
		s.t.Errorf("want the volume on %d, which reserves %d MiB; searching: %t; got %v", node, s.diskOf(s.nameOf(node)), s.VM("web").Searching, v)
	}
}

func (s diskSearch) wantDiskOn(node uint64, uid string) {
	s.t.Helper()
	if d := s.VM("web").Disks[0]; d.NodeId != node || d.Uid != uid || !d.Made || d.Missing != "" {
		s.t.Errorf("want the disk %s on %d, got %v", uid, node, d)
	}
}

func TestRestoreDoesNotUseVolumeThatMayHaveMovedToLostHost(t *testing.T) {
	old, _ := volumesScene(t, "data")
	oldUID := old.Volume("data").Uid
	handedOver := func(s diskSearch) { s.reportFiles(s.home, 0, 900) }
	lose := func(s diskSearch) { s.removeAsOff(s.second) }
	check := func(s diskSearch) {
		s.reportNothing(s.third)
		v := s.Volume("data")
		if v.Uid == oldUID || !v.Status.Made || v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_LOST || s.VM("web").Volumes[0].Uid != v.Uid {
			s.t.Fatalf("the VM would start with the older copy: %v", v)
		}
		news := s.UnrecordedVolumes(s.home, &logv1.VolumeInventory{Revision: v.OrderRevision, Sequence: 9, Volumes: []*logv1.VolumeReport{
			{Uid: oldUID, SizeMib: 100}, {Uid: v.Uid, Absent: true, Error: "it is gone"},
		}})
		if len(news.Orphans) != 1 || len(news.Changed) != 0 {
			s.t.Errorf("the older copy must be orphaned, and the status must keep its reason: %v", news)
		}
	}
	inBothOrders(t, old, handedOver, lose, check)
	// The source deletes the VM's directory before its copy of the volume.
	inBothOrders(t, old, func(s diskSearch) { s.reportNothing(s.home) }, lose, check)
	// A host that is empty in the backup can be removed without --lost.
	inBothOrders(t, old, handedOver, func(s diskSearch) {
		s.accept(&logv1.RemoveNodeOp{Name: s.Node(s.second).Name})
	}, check)
	// The VM has not moved.
	inBothOrders(t, old, func(s diskSearch) { s.reportFiles(s.home, 0, 0) }, lose, func(s diskSearch) {
		s.reportNothing(s.third)
		s.wantVolumeOn(s.home)
	})
}

func TestRestoreFindsNewestVolume(t *testing.T) {
	newest := func(s diskSearch) { s.reportFiles(s.third, 950, 0) }
	check := func(s diskSearch) { s.wantVolumeOn(s.third) }
	old, from := volumesScene(t, "data")
	t.Run("two moves", func(t *testing.T) {
		inBothOrders(t, old, func(s diskSearch) { s.reportFiles(s.second, 900, 950) }, newest, check)
	})
	t.Run("the source is lost", func(t *testing.T) {
		inBothOrders(t, old, func(s diskSearch) {
			s.removeAsOff(s.home)
			if s.Node(s.home) != nil {
				s.fence(s.nameOf(s.home), epochFenced, epochFencedLong)
			}
		}, newest, check)
	})
	source := old.VM("web").Placement.Incarnation.Index
	old.accept(&logv1.MigrateVMOp{Name: "web"})
	m := old.VM("web").Migration
	duringMove := func(t *testing.T) {
		inBothOrders(t, old,
			func(s diskSearch) { s.reportFiles(from.Id, source, m.Id) },
			func(s diskSearch) { s.reportFiles(m.Other.NodeId, m.Id, 0) },
			func(s diskSearch) { s.wantVolumeOn(m.Other.NodeId) })
	}
	t.Run("backup before the switch", duringMove)
	old.advanceToSwitch()
	t.Run("backup after the switch", duringMove)
	t.Run("backup before the first placement", func(t *testing.T) {
		old := storageScene(t)
		for _, id := range old.hostsByID() {
			old.request(&logv1.CordonOp{Name: old.Node(id).Name, Cordoned: true})
		}
		old.accept(volumeOp("data", 100, ""))
		old.accept(createCmd("web", specWithVolumes("data")))
		s := newDiskSearch(t, old)
		found := &logv1.FoundVM{Uid: s.before.Uid, Incarnation: &logv1.Incarnation{Generation: 1, Index: 950}}
		volume := &logv1.VolumeReport{Uid: s.Volume("data").Uid, SizeMib: 100}
		s.apply(&logv1.FoundOp{NodeId: s.third, Found: []*logv1.FoundVM{found}, Volumes: []*logv1.VolumeReport{volume}})
		check(s)
	})
}

func TestRestoreFindsDiskThatWasReplacedAfterBackup(t *testing.T) {
	newest := func(s diskSearch) { s.reportFiles(s.second, 900, 0, "1-900/data") }
	check := func(s diskSearch) {
		s.reportNothing(s.third)
		s.wantDiskOn(s.second, "1-900/data")
	}
	t.Run("failover", func(t *testing.T) {
		inBothOrders(t, disksScene(t, replace, "data"), func(s diskSearch) { s.reportFiles(s.home, 0, 0, s.before.Disks[0].Uid) }, newest, check)
	})
	t.Run("backup during an offline move", func(t *testing.T) {
		old := disksScene(t, replace, "data")
		old.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
		inBothOrders(t, old, func(s diskSearch) { s.fence(s.nameOf(s.home), epochFenced, epochFencedLong) }, newest, check)
	})
	t.Run("tried on another host", func(t *testing.T) {
		old := storageScene(t)
		old.accept(createCmd("web", withDisks(wait, "data")))
		inBothOrders(t, old, func(s diskSearch) { s.reportNothing(s.home) }, newest, check)
	})
}

func TestRestoreIgnoresDiskThatWasReplacedBeforeBackup(t *testing.T) {
	old := disksScene(t, replace, "data")
	replaced := old.VM("web")
	old.fence(replaced.Placement.Node, epochFenced, epochFencedLong)
	s := newDiskSearch(t, old)
	s.reportFiles(replaced.Placement.NodeId, replaced.Placement.Incarnation.Index, 0, replaced.Disks[0].Uid)
	if vm := s.VM("web"); !vm.Searching || vm.Placement.GetNodeId() != s.home || vm.Disks[0].Uid == replaced.Disks[0].Uid {
		t.Errorf("searching: %t, at %v with %v", vm.Searching, vm.Placement, vm.Disks)
	}
}

func TestReplaceableVMDoesNotStartOnSourceOfMoveAfterRestore(t *testing.T) {
	s := newDiskSearch(t, disksScene(t, replace, "data"))
	uid := s.before.Disks[0].Uid
	s.reportFiles(s.home, 0, 900, uid)
	s.apply(&logv1.SettleOp{Term: s.term, WaitedNs: 1 << 60})
	s.reportFiles(s.second, 900, 0, uid)
	s.wantDiskOn(s.second, uid)
}

// The source of a move can delete its disks before the target has taken the guest over.
func TestRestoreKeepsArrivingCopyOfMissingDisk(t *testing.T) {
	s := newDiskSearch(t, disksScene(t, wait, "data"))
	found := []*logv1.FoundVM{{Uid: s.before.Uid, Incarnation: &logv1.Incarnation{Generation: 1, Index: 900}, Arriving: true}}
	s.apply(&logv1.FoundOp{NodeId: s.second, Found: found})
	s.reportNothing(s.home)
	s.reportNothing(s.third)
	s.apply(&logv1.SettleOp{Term: s.term, WaitedNs: 1 << 60})
	if list := s.Disposals(s.second, found); len(list) != 1 || list[0].All {
		t.Errorf("the host may delete %v", list)
	}
}

// Only its host can tell whether a VM has started since it was ordered to leave.
func TestUnconfirmedOrderToLeaveKeepsDisks(t *testing.T) {
	ordered := func(t *testing.T) (*scene, *logv1.VM) {
		old := storageScene(t)
		old.request(&logv1.CordonOp{Name: "n1", Cordoned: true}) // the only server can't be removed
		old.accept(createCmd("web", withDisks(open, "data")))
		old.reportStartFailure("web", 2)
		wantEqual(t, old.VM("web").Placement.UnlessRun, true)
		return old, old.VM("web")
	}
	t.Run("removed as lost", func(t *testing.T) {
		old, vm := ordered(t)
		p := vm.Placement
		old.apply(&logv1.SuspectOp{NodeId: p.NodeId, Epoch: p.Epoch, Suspect: true})
		old.accept(&logv1.RemoveNodeOp{Name: p.Node, Lost: true})
		old.fence(p.Node, epochFenced, epochFencedLong)
		old.refuseWith(startOp("web"), "can't start without its disk data")
		old.accept(&logv1.PowerOp{Name: "web", Run: true, NewDisks: []string{"data"}})
	})
	t.Run("fenced", func(t *testing.T) {
		old, vm := ordered(t)
		old.fence(vm.Placement.Node, epochFenced, epochFencedLong)
		wantEqual(t, old.VM("web").Disks[0].Uid, vm.Disks[0].Uid)
		old.bootHost(vm.Placement.Node)
		old.reportLeft("web")
		if p := old.VM("web").Placement; p == nil || p.NodeId == vm.Placement.NodeId {
			t.Errorf("the host has confirmed the order, and the VM is at %v", p)
		}
	})
	t.Run("restored", func(t *testing.T) {
		old, _ := ordered(t)
		s := newDiskSearch(t, old)
		for _, id := range old.hostsByID() {
			s.reportNothing(id)
		}
		if vm := s.VM("web"); vm.Placement.Leaving || vm.Disks[0].Missing != "" {
			t.Errorf("at %v with %v", vm.Placement, vm.Disks)
		}
	})
}

// A second start from the snapshot would discard what the clone has written since.
func TestRestoreDoesNotRepeatCloneThatHasRun(t *testing.T) {
	for _, neverRun := range []bool{false, true} {
		old, _ := volumesScene(t, "data")
		s := newDiskSearch(t, old)
		vm := copyVM(s.VM("web"))
		vm.Placement, vm.Restore = nil, &logv1.RestoreFrom{Index: 800, NodeId: s.home, Clone: true}
		s.insertRecord(vmKey("web"), storedRecord{msg: vm})
		found := &logv1.FoundVM{Uid: vm.Uid, Incarnation: &logv1.Incarnation{Generation: 1, Index: 900}, NeverRun: neverRun}
		(&tx{State: s.State, index: s.index + 1}).foundVM(copyVM(vm), s.Node(s.home), found)
		if got := s.VM("web").Restore != nil; got != neverRun {
			t.Errorf("never run: %t; starts from the snapshot: %t", neverRun, got)
		}
	}
}
