package cluster

import (
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// newClusterWithVolumes returns a cluster of three hosts, in which the VM web runs with ready
// volumes.
func newClusterWithVolumes(t *testing.T, volumes ...string) (d *driver, from *logv1.Node) {
	t.Helper()
	d = newStorageCluster()
	for _, v := range volumes {
		name, _, _ := strings.Cut(v, ":")
		wantAccepted(t, d.requestVolume(name, 100, ""))
	}
	wantAccepted(t, d.createWithVolumes("web", volumes...))
	from = d.Node(d.VM("web").Placement.NodeId)
	d.reportInventory(from.Id, 1)
	d.reportRunning("web")
	return d, from
}

func (d *driver) diskOf(node uint64) uint64 { return d.Node(node).Host.GetAllocated().GetDiskMib() }

// advanceToSwitch takes the migration of web through its switch.
func (d *driver) advanceToSwitch(t *testing.T) {
	t.Helper()
	d.reportStep(d.VM("web"), false, listening)
	d.reportStep(d.VM("web"), true, handed)
	d.reportStep(d.VM("web"), false, loaded)
	vm := d.VM("web")
	d.sendSwitch(vm, vm.Migration.Id, d.term)
	if vm = d.VM("web"); vm.Migration.State != switched {
		t.Fatalf("not switched: %v", vm.Migration)
	}
}

// A volume changes its host at the switch. The source keeps its copy until the target confirms the
// volume, and reserves the space until the copy is gone.
func TestVolumeMovesWithVM(t *testing.T) {
	d, from := newClusterWithVolumes(t, "data")
	uid := d.Volume("data").Uid
	wantAccepted(t, d.requestMigration("web", ""))
	to := d.VM("web").Migration.Other.NodeId
	if d.diskOf(from.Id) != 100 || d.diskOf(to) != 100 {
		t.Fatalf("its room is %d MiB here and %d there", d.diskOf(from.Id), d.diskOf(to))
	}
	wantRefused(t, d.growTo("data", 200), "is moving to another host")
	if _, list := d.VolumeOrders(to); len(list) != 1 || !list[0].Arriving || list[0].Copy != d.VM("web").Migration.Id || list[0].Remove {
		t.Fatalf("the target is told %v", list)
	}
	if _, list := d.VolumeOrders(from.Id); len(list) != 1 || list[0].Arriving || list[0].Remove {
		t.Fatalf("the source is told %v", list)
	}
	d.reportInventory(to, 2)
	if v := d.Volume("data"); v.NodeId != from.Id || len(d.Node(to).Host.OrphanVolumes) > 0 {
		t.Fatalf("%v; orphans %v", v, d.Node(to).Host.OrphanVolumes)
	}

	// The migration is cancelled.
	wantAccepted(t, d.requestCancel("web", false))
	d.removedFrom(d.VM("web"))
	_, list := d.VolumeOrders(to)
	if len(list) != 1 || !list[0].Arriving || !list[0].Remove || d.diskOf(to) != 100 {
		t.Fatalf("the target is told %v, and its room is %d MiB", list, d.diskOf(to))
	}
	if r := d.requestMigration("web", d.Node(to).Name); !strings.Contains(r.GetError().GetMessage(), "has not yet deleted its old copy") {
		t.Fatalf("it goes again where something of it is: %v", r.Error)
	}
	early := d.Volume("data").Copies[0].OrderRevision - 1
	d.sendInventory(to, &logv1.VolumeInventory{Revision: early, Sequence: 3}) // an inventory from before the removal order
	if d.diskOf(to) != 100 {
		t.Fatal("what was said before it was ordered counts")
	}
	d.reportInventory(to, 4)
	if v := d.Volume("data"); len(v.Copies) > 0 || d.diskOf(to) != 0 || d.diskOf(from.Id) != 100 {
		t.Fatalf("%v; room %d and %d", v, d.diskOf(from.Id), d.diskOf(to))
	}

	wantAccepted(t, d.requestMigration("web", ""))
	to = d.VM("web").Migration.Other.NodeId
	d.advanceToSwitch(t)
	v := d.Volume("data")
	if v.NodeId != to || v.Copy != d.VM("web").Migration.Id || d.diskOf(from.Id) != 100 || d.diskOf(to) != 100 {
		t.Fatalf("%v; room %d and %d", v, d.diskOf(from.Id), d.diskOf(to))
	}
	if a := d.volumeConfigs(d.VM("web"), to); a[0].Volume.Arriving || a[0].Volume.Copy != v.Copy || !a[0].Volume.Made {
		t.Fatalf("the target is told %v", a)
	}
	// A stale inventory changes nothing, and the source's copy is not an orphan.
	d.sendInventory(to, &logv1.VolumeInventory{Revision: v.OrderRevision - 1, Sequence: 5})
	d.sendInventory(from.Id, &logv1.VolumeInventory{Revision: v.OrderRevision, Sequence: 5, Volumes: []*logv1.VolumeReport{{Uid: uid, Name: "data", Format: v.Spec.Format, SizeMib: 100}}})
	_, list = d.VolumeOrders(from.Id)
	if v := d.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_READY || len(v.Copies) != 1 || v.Copies[0].Removing || len(list) > 0 || len(d.Node(from.Id).Host.OrphanVolumes) > 0 {
		t.Fatalf("%v; the source is told %v", v, list)
	}
	wantRefused(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: from.Name}}}), "still has VMs (1)")
	d.reportRunning("web")
	d.removedFrom(d.VM("web"))
	wantRefused(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: from.Name}}}), "has not yet deleted its old copies")
	d.reportInventory(to, 6)
	if _, list = d.VolumeOrders(from.Id); len(list) != 1 || !list[0].Remove || list[0].Arriving || list[0].Copy != 0 {
		t.Fatalf("the source is told %v", list)
	}
	d.reportInventory(from.Id, 6)
	if v := d.Volume("data"); len(v.Copies) > 0 || d.diskOf(from.Id) != 0 || d.diskOf(to) != 100 {
		t.Fatalf("%v; room %d and %d", v, d.diskOf(from.Id), d.diskOf(to))
	}
	wantAccepted(t, d.requestMigration("web", from.Name))
}

// If the target is lost before it confirms the volume, the source's copy stays until the volume is
// deleted.
func TestLostTargetKeepsSourceCopy(t *testing.T) {
	d, from := newClusterWithVolumes(t, "data")
	wantAccepted(t, d.requestMigration("web", ""))
	to := d.Node(d.VM("web").Migration.Other.NodeId)
	d.advanceToSwitch(t)
	d.removedFrom(d.VM("web"))
	n := copyNode(to)
	d.txAt(d.Revision() + 1).loseVolumes(n)
	if v := d.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_LOST || len(v.Copies) != 1 || v.Copies[0].Removing {
		t.Fatal(v)
	}
	v := d.txAt(d.Revision() + 2).startVolumeDeletion(d.Volume("data"))
	if v = d.Volume(v.Name); v == nil || !v.Copies[0].Removing {
		t.Fatalf("what %s has is forgotten: %v", from.Name, v)
	}
}

func TestUnmovableVolumePreventsMigration(t *testing.T) {
	d, _ := newClusterWithVolumes(t, "data:ro")
	wantRefused(t, d.requestMigration("web", ""), "read-only")
	d, _ = newClusterWithVolumes(t, "data")
	wantAccepted(t, d.growTo("data", 200))
	wantRefused(t, d.requestMigration("web", ""), "gets a new size")
	d, from := newClusterWithVolumes(t, "data")
	for _, id := range d.hostsByID() {
		if v := d.Volume("data"); id != from.Id {
			d.sendInventory(id, &logv1.VolumeInventory{Revision: 1, Sequence: 9, Volumes: []*logv1.VolumeReport{{Uid: v.Uid, Name: "data", SizeMib: 100}}})
		}
	}
	wantRefused(t, d.requestMigration("web", ""), "has the orphaned disk")
	d, from = newClusterWithVolumes(t, "data")
	for i, id := range d.hostsByID() {
		if id != from.Id {
			wantAccepted(t, d.requestVolume("big"+string(rune('a'+i)), 950, d.Node(id).Name))
		}
	}
	wantRefused(t, d.requestMigration("web", ""), "of free disk space")
}

// A drain plans and starts a live migration for a VM with volumes. stop_local stops the VM only if
// it can't migrate.
func TestDrainMigratesVolume(t *testing.T) {
	d, from := newClusterWithVolumes(t, "data")
	said := d.DrainMoves(false, d.Node(from.Id))
	if len(said) != 1 || said[0].Step != logv1.DrainStep_DRAIN_STEP_NEXT || !strings.Contains(said[0].Message, "while running") {
		t.Fatalf("it says %v", said)
	}
	d.requestDrain(from.Name)
	if vm := d.VM("web"); vm.Migration.GetState() != preparing || vm.Placement.Held || d.Node(from.Id).Drain.Done {
		t.Fatalf("%v", vm)
	}
	// A failed migration is not repeated in the same drain.
	d.reportStep(d.VM("web"), false, broken)
	d.removedFrom(d.VM("web"))
	if vm := d.VM("web"); vm.Migration.GetState() != failed || vm.Placement.Leaving || !d.Node(from.Id).Drain.Done {
		t.Fatalf("%v; %v", vm, d.Node(from.Id).Drain)
	}
	wantAccepted(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_Drain{Drain: &logv1.DrainOp{Name: from.Name, StopLocal: true}}}))
	if vm := d.VM("web"); !vm.Placement.Held {
		t.Fatalf("it is not stopped: %v", vm)
	}
	d, from = newClusterWithVolumes(t, "data:ro")
	if said := d.DrainMoves(true, d.Node(from.Id)); said[0].Step != logv1.DrainStep_DRAIN_STEP_STOPPING || !strings.Contains(said[0].Message, "read-only") {
		t.Fatalf("it says %v", said)
	}
}

// newMovingVolume returns a site in which the VM web has begun to move from ant to bee. The
// volumes have 30 MiB each.
func newMovingVolume(t *testing.T, volumes ...string) site {
	s := newSite(t)
	for _, name := range volumes {
		s.addVolume(name, 30, "ant")
	}
	s.executeOrders(s.ant)
	s.runVM("web", specWithVolumes(volumes...))
	s.accept(&logv1.MigrateVMOp{Name: "web", To: "bee"})
	return s
}

func TestEachStepOfAVolumeMoveHasItsOrders(t *testing.T) {
	s := newMovingVolume(t, "data")
	uid, previous := s.Volume("data").Uid, uint64(0)
	order := func(o *logv1.VolumeOrder) *logv1.VolumeOrder {
		o.Uid, o.Name, o.Format, o.SizeMib, o.OvercommitMilli = uid, "data", formatRaw, 30, 1000
		return o
	}
	for _, hosts := range [][2]uint64{{s.ant, s.bee}, {s.bee, s.ant}} {
		from, to, id := s.Node(hosts[0]), s.Node(hosts[1]), s.index
		arriving := order(&logv1.VolumeOrder{Copy: id, Arriving: true})
		s.wantOrders(to.Id, id, arriving)
		wantProto(t, s.webAssignment(to.Name).Volumes[0].Volume, arriving)
		wantProto(t, s.webAssignment(from.Name).Volumes[0].Volume, order(&logv1.VolumeOrder{Copy: previous, Made: true}))
		s.refuse(&logv1.GrowVolumeOp{Name: "data", SizeMib: 40}, codePrecondition, text.VolumeMoving, "data")

		s.advanceToSwitch(t)
		s.wantEvent("VolumeMoved", "", to.Name, text.VolumeMoved.With("data", from.Name, "web"))
		wantFields(t, s.Volume("data"), fields{"Node": to.Name, "Status.Message": text.VolumeArriving.With(from.Name, to.Name)})
		s.wantOrders(to.Id, s.index, order(&logv1.VolumeOrder{Copy: id, Made: true}))
		s.wantOrders(from.Id, s.index)

		s.reportVolumes(to.Id, &logv1.VolumeReport{Uid: uid, SizeMib: 30, Copy: id})
		s.wantOrders(from.Id, s.index, order(&logv1.VolumeOrder{Copy: previous, Remove: true}))
		s.reportVolumes(from.Id)
		s.wantOrders(from.Id, 0)

		s.reportRunning("web")
		s.removedFrom(s.VM("web"))
		s.accept(&logv1.MigrateVMOp{Name: "web", To: from.Name})
		previous = id
	}
}

func TestSourceKeepsItsCopyUntilTheTargetHasTheVolume(t *testing.T) {
	s := newMovingVolume(t, "data")
	s.advanceToSwitch(t)
	v := s.Volume("data")
	complete := &logv1.VolumeReport{Uid: v.Uid, SizeMib: 30, Copy: v.Copy}
	wantEqual(t, s.newsOf(s.bee, v.OrderRevision-1, complete), nil)
	wantEqual(t, s.newsOf(s.ant, v.OrderRevision), nil)
	s.ignoreNews(s.bee, &logv1.VolumeNews{Revision: v.OrderRevision - 1, Changed: []*logv1.VolumeReport{complete}, Gone: []string{v.Uid}})
	s.ignoreNews(s.ant, &logv1.VolumeNews{Revision: v.OrderRevision, Gone: []string{v.Uid}})
	for _, r := range []*logv1.VolumeReport{{Absent: true}, {Absent: true, Copy: v.Copy}, {Arriving: true}, {Arriving: true, Copy: v.Copy}} {
		r.Uid, r.SizeMib = v.Uid, 30
		s.reportVolumes(s.bee, r)
		wantFields(t, s.Volume("data"), fields{"Copy": v.Copy, "Copies": v.Copies})
	}
	s.reportVolumes(s.bee, complete)
	wantFields(t, s.Volume("data"), fields{"Copies.0.Removing": true})
}

func TestCopyIsGoneOnlyAfterItsRemovalWasOrdered(t *testing.T) {
	for _, arriving := range []bool{true, false} {
		s := newMovingVolume(t, "data")
		uid := s.Volume("data").Uid
		wantEqual(t, s.newsOf(s.bee, s.index, &logv1.VolumeReport{Uid: uid, Absent: true}), nil)
		if arriving {
			s.accept(&logv1.CancelMigrationOp{Name: "web"})
		} else {
			s.advanceToSwitch(t)
			s.executeOrders(s.bee)
		}
		c, ordered := s.Volume("data").Copies[0], s.index
		for r, gone := range map[*logv1.VolumeReport]bool{
			{Uid: uid, Copy: c.Copy, Arriving: arriving}:               false,
			{Uid: uid, Copy: c.Copy, Arriving: arriving, Absent: true}: true,
			{Uid: uid, Copy: 55, Arriving: arriving}:                   true,
			{Uid: uid, Copy: c.Copy, Arriving: !arriving}:              arriving,
			{Uid: "3-4", Absent: true}:                                 true,
		} {
			wantEqual(t, s.newsOf(c.NodeId, ordered-1, r), nil)
			if news := s.newsOf(c.NodeId, ordered, r); slices.Equal(news.GetGone(), []string{uid}) != gone {
				t.Errorf("the copy %v with the report %v: %v", c, r, news)
			}
		}
		s.ignoreNews(c.NodeId, &logv1.VolumeNews{Revision: ordered - 1, Gone: []string{uid}})
		s.accept(&logv1.GrowVolumeOp{Name: "data", SizeMib: 40}) // the copy keeps its size
		wantPlaced := s.awaitDisk(c.NodeId)
		s.reportVolumes(c.NodeId)
		wantPlaced()
	}
}

func TestVolumeAdoptsMigrationThatTheBackupLacks(t *testing.T) {
	s := newSite(t)
	v := s.addVolume("data", 30, "ant")
	s.executeOrders(s.ant)
	s.reportVolumes(s.ant, &logv1.VolumeReport{Uid: v.Uid, SizeMib: 30, Copy: 55})
	s.wantOrders(s.ant, s.index, &logv1.VolumeOrder{Uid: v.Uid, Name: "data", Format: formatRaw, SizeMib: 30, OvercommitMilli: 1000, Made: true, Copy: 55})
}

func TestDeletedVolumeDisappearsWithItsLastCopy(t *testing.T) {
	for _, order := range [][]string{{"ant", "bee", "cat"}, {"cat", "bee", "ant"}, {"bee", "cat", "ant"}} {
		s := newMovingVolume(t, "data")
		s.accept(&logv1.CancelMigrationOp{Name: "web"})
		cancelled, uid := s.index, s.Volume("data").Uid
		s.removedFrom(s.VM("web"))
		s.addHost("cat", func(f *logv1.HostFacts) { f.Hypervisors[1].Version = "8.2" })
		s.accept(&logv1.MigrateVMOp{Name: "web", To: "cat"})
		s.advanceToSwitch(t)
		s.removedFrom(s.VM("web"))
		s.deleteAndAck("web")
		s.accept(&logv1.DeleteVolumeOp{Name: "data"})
		wantValues(t, []uint64{s.VolumeRevision(s.ant), s.VolumeRevision(s.bee)}, s.index, cancelled)
		for _, host := range order {
			s.reportVolumes(s.NodeByName(host).Id)
			if v := s.Volume("data"); v.GetNode() == host {
				t.Errorf("%s has deleted the volume, and still is its host: %v", host, v)
			}
		}
		s.wantRemoved(logv1.Kind_KIND_VOLUME, "data", uid)
	}
}

func TestAllVolumesOfAVMMoveTogether(t *testing.T) {
	s := newMovingVolume(t, "data", "logs")
	wantEqual(t, s.volumesSize(s.VM("web")), 60)
	wantList(t, listOf(func(f func(*logv1.ClusterVolume) bool) {
		s.CopiesOn(s.bee, func(v *logv1.ClusterVolume, _ *logv1.VolumeCopy) bool { return f(v) })
	}), listOf(s.Volumes)...)
	s.advanceToSwitch(t)
	data, logs := s.Volume("data"), s.Volume("logs")
	s.reportVolumes(s.bee, &logv1.VolumeReport{Uid: data.Uid, Copy: data.Copy}, &logv1.VolumeReport{Uid: logs.Uid, Arriving: true})
	s.executeOrders(s.bee)
	revision, orders := s.VolumeOrders(s.ant)
	wantEqual(t, len(orders), 2)
	wantValues(t, []uint64{revision, s.VolumeRevision(s.ant)}, s.index, s.index)
	wantValues(t, s.newsOf(s.ant, s.index).Gone, data.Uid, logs.Uid)
	s.loseHost(s.ant)
	for v := range s.Volumes {
		wantFields(t, v, fields{"Node": "bee", "Copies": nil, "Status.Phase": volumeReady})
	}
}

func TestVolumeThatStaysHasReasonAndAdvice(t *testing.T) {
	s := newSite(t)
	wantStays := func(vm *logv1.VM, why, advice string) {
		t.Helper()
		gotWhy, gotAdvice := s.whyVolumesStay(vm)
		wantValues(t, []string{gotWhy, gotAdvice}, why, advice)
	}
	other := &logv1.VM{Name: "other", Uid: "3-4", Spec: specWithVolumes("data")}
	wantStays(other, text.VolumeGone.With("data"), "")
	s.addVolume("data", 30, "ant")
	s.accept(&logv1.DeleteVolumeOp{Name: "data"})
	wantStays(other, text.ItsVolumeDeleting.With("data"), "")
	s.executeOrders(s.ant)
	uid := s.addVolume("data", 30, "ant").Uid
	wantStays(s.runVM("web", specWithVolumes("data:ro")), text.ReadOnlyVolumeStays.With("data", "ant"), text.OnlyWrittenVolumesMove.With())
	wantStays(other, text.VolumeShared.With(text.TheVM.With("web"), "data"), text.OnlyOwnVolumesMove.With())
	wantStays(s.updateTo("web").GetVm(), text.MayUseVolume.With("data"), text.RestartFirst.With("web"))
	vm := s.updateTo("web", "data").GetVm()
	wantStays(vm, text.ItsVolumeNotReady.With("data", text.VolumeNotMade.With("ant")), text.SeeVolume.With("data"))
	s.reportVolumes(s.ant, &logv1.VolumeReport{Uid: uid, SizeMib: 29})
	wantStays(vm, text.ItsVolumeGrowing.With("data"), text.RestartFirst.With("web"))
	s.executeOrders(s.ant)
	wantStays(vm, "", "")

	s.reportVolumes(s.bee, &logv1.VolumeReport{Uid: uid})
	wantEqual(t, s.whyCopyConflicts(vm, s.Node(s.bee)), text.HasOrphanedVolume.With("data", uid))
	s.reportVolumes(s.bee, &logv1.VolumeReport{Uid: "3-4", Name: "data"})
	s.reportRunning("web")
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	wantStays(vm, text.ItsVolumeMoving.With("data"), text.WaitUntilEnded.With())
	wantEqual(t, s.whyCopyConflicts(vm, s.Node(s.bee)), text.HasOldCopy.With("data"))
}

func TestDrainMovesVMOnceItsVolumeIsReady(t *testing.T) {
	s := newSite(t)
	s.addVolume("data", 30, "ant")
	s.runVM("web", specWithVolumes("data"))
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.executeOrders(s.ant)
	wantFields(t, s.VM("web"), fields{"Migration.Id": s.index})
}
