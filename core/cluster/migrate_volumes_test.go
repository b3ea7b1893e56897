package cluster

import (
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// volumesScene returns a cluster of three hosts, in which the VM web runs with ready
// volumes.
func volumesScene(t *testing.T, volumes ...string) (s *scene, from *logv1.Node) {
	t.Helper()
	s = storageScene(t)
	for _, v := range volumes {
		name, _, _ := strings.Cut(v, ":")
		s.accept(volumeOp(name, 100, ""))
	}
	s.accept(createCmd("web", specWithVolumes(volumes...)))
	from = s.Node(s.VM("web").Placement.NodeId)
	s.reportInventory(from.Name, 1)
	s.observe("web")
	return s, from
}

func (s *scene) reservedMiB(host string) uint64 { return s.node(host).Host.GetAllocated().GetDiskMib() }

// advanceToSwitch takes the migration of web through its switch.
func (s *scene) advanceToSwitch() {
	s.t.Helper()
	s.reportStep(s.VM("web"), false, listening)
	s.reportStep(s.VM("web"), true, handed)
	s.reportStep(s.VM("web"), false, loaded)
	vm := s.VM("web")
	s.sendSwitch(vm, vm.Migration.Id, s.term)
	if vm = s.VM("web"); vm.Migration.State != switched {
		s.t.Fatalf("not switched: %v", vm.Migration)
	}
}

// A volume changes its host at the switch. The source keeps its copy until the target confirms the
// volume, and reserves the space until the copy is gone.
func TestVolumeMovesWithVM(t *testing.T) {
	s, from := volumesScene(t, "data")
	uid := s.Volume("data").Uid
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	to := s.VM("web").Migration.Other
	if s.reservedMiB(from.Name) != 100 || s.reservedMiB(to.Node) != 100 {
		t.Fatalf("its room is %d MiB here and %d there", s.reservedMiB(from.Name), s.reservedMiB(to.Node))
	}
	s.refuseWith(&logv1.GrowVolumeOp{Name: "data", SizeMib: 200}, "is moving to another host")
	if _, list := s.DesiredVolumes(to.NodeId); len(list) != 1 || !list[0].Arriving || list[0].CopyId != s.VM("web").Migration.Id || list[0].Remove {
		t.Fatalf("the target is told %v", list)
	}
	if _, list := s.DesiredVolumes(from.Id); len(list) != 1 || list[0].Arriving || list[0].Remove {
		t.Fatalf("the source is told %v", list)
	}
	s.reportInventory(to.Node, 2)
	if v := s.Volume("data"); v.NodeId != from.Id || len(s.Node(to.NodeId).Host.OrphanVolumes) > 0 {
		t.Fatalf("%v; orphans %v", v, s.Node(to.NodeId).Host.OrphanVolumes)
	}

	// The migration is cancelled.
	s.accept(&logv1.CancelMigrationOp{Name: "web"})
	s.observeOther("web", asRemoved)
	_, list := s.DesiredVolumes(to.NodeId)
	if len(list) != 1 || !list[0].Arriving || !list[0].Remove || s.reservedMiB(to.Node) != 100 {
		t.Fatalf("the target is told %v, and its room is %d MiB", list, s.reservedMiB(to.Node))
	}
	if r := s.request(&logv1.MigrateVMOp{Name: "web", To: to.Node}); !strings.Contains(r.GetError().GetMessage(), "has not yet deleted its old copy") {
		t.Fatalf("it goes again where something of it is: %v", r.Error)
	}
	early := s.Volume("data").DesiredRevision - 1
	s.sendInventory(to.Node, &logv1.VolumeInventory{Revision: early, Sequence: 3}) // an inventory from before the removal request
	if s.reservedMiB(to.Node) != 100 {
		t.Fatal("what was said before it was requested counts")
	}
	s.reportInventory(to.Node, 4)
	if v := s.Volume("data"); len(v.Copies) > 0 || s.reservedMiB(to.Node) != 0 || s.reservedMiB(from.Name) != 100 {
		t.Fatalf("%v; room %d and %d", v, s.reservedMiB(from.Name), s.reservedMiB(to.Node))
	}

	s.accept(&logv1.MigrateVMOp{Name: "web"})
	to = s.VM("web").Migration.Other
	s.advanceToSwitch()
	v := s.Volume("data")
	if v.NodeId != to.NodeId || v.CopyId != s.VM("web").Migration.Id || s.reservedMiB(from.Name) != 100 || s.reservedMiB(to.Node) != 100 {
		t.Fatalf("%v; room %d and %d", v, s.reservedMiB(from.Name), s.reservedMiB(to.Node))
	}
	if a := s.volumeConfigs(s.VM("web"), to.NodeId, nil); a[0].Volume.Arriving || a[0].Volume.CopyId != v.CopyId || !a[0].Volume.Created {
		t.Fatalf("the target is told %v", a)
	}
	// A stale inventory changes nothing, and the source's copy is not an orphan.
	s.sendInventory(to.Node, &logv1.VolumeInventory{Revision: v.DesiredRevision - 1, Sequence: 5})
	s.sendInventory(from.Name, &logv1.VolumeInventory{Revision: v.DesiredRevision, Sequence: 5, Volumes: []*logv1.VolumeReport{{Uid: uid, Name: "data", Format: v.Spec.Format, SizeMib: 100}}})
	_, list = s.DesiredVolumes(from.Id)
	if v := s.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_READY || len(v.Copies) != 1 || v.Copies[0].IsRemoving() || len(list) > 0 || len(s.Node(from.Id).Host.OrphanVolumes) > 0 {
		t.Fatalf("%v; the source is told %v", v, list)
	}
	s.refuseWith(&logv1.RemoveNodeOp{Name: from.Name}, "still has VMs (1)")
	s.observe("web")
	s.observeOther("web", asRemoved)
	s.refuseWith(&logv1.RemoveNodeOp{Name: from.Name}, "has not yet deleted its old copies")
	s.reportInventory(to.Node, 6)
	if _, list = s.DesiredVolumes(from.Id); len(list) != 1 || !list[0].Remove || list[0].Arriving || list[0].CopyId != 0 {
		t.Fatalf("the source is told %v", list)
	}
	s.reportInventory(from.Name, 6)
	if v := s.Volume("data"); len(v.Copies) > 0 || s.reservedMiB(from.Name) != 0 || s.reservedMiB(to.Node) != 100 {
		t.Fatalf("%v; room %d and %d", v, s.reservedMiB(from.Name), s.reservedMiB(to.Node))
	}
	s.accept(&logv1.MigrateVMOp{Name: "web", To: from.Name})
}

// If the target is lost before it confirms the volume, the source's copy stays until the volume is
// deleted.
func TestLostTargetKeepsSourceCopy(t *testing.T) {
	s, from := volumesScene(t, "data")
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	to := s.Node(s.VM("web").Migration.Other.NodeId)
	s.advanceToSwitch()
	s.observeOther("web", asRemoved)
	n := copyNode(to)
	s.txAt(s.Revision() + 1).loseVolumes(n)
	if v := s.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_LOST || len(v.Copies) != 1 || v.Copies[0].IsRemoving() {
		t.Fatal(v)
	}
	v := s.txAt(s.Revision()+2).startVolumeDeletion(s.Volume("data"), &logv1.Deletion{})
	if v = s.Volume(v.Name); v == nil || !v.Copies[0].IsRemoving() {
		t.Fatalf("what %s has is forgotten: %v", from.Name, v)
	}
}

func TestUnmovableVolumePreventsMigration(t *testing.T) {
	s, _ := volumesScene(t, "data:ro")
	s.refuseWith(&logv1.MigrateVMOp{Name: "web"}, "read-only")
	s, _ = volumesScene(t, "data")
	s.accept(&logv1.GrowVolumeOp{Name: "data", SizeMib: 200})
	s.refuseWith(&logv1.MigrateVMOp{Name: "web"}, "gets a new size")
	s, from := volumesScene(t, "data")
	for _, id := range s.hostsByID() {
		if v := s.Volume("data"); id != from.Id {
			s.sendInventory(s.nameOf(id), &logv1.VolumeInventory{Revision: 1, Sequence: 9, Volumes: []*logv1.VolumeReport{{Uid: v.Uid, Name: "data", SizeMib: 100}}})
		}
	}
	s.refuseWith(&logv1.MigrateVMOp{Name: "web"}, "has the orphaned disk")
	s, from = volumesScene(t, "data")
	for i, id := range s.hostsByID() {
		if id != from.Id {
			s.accept(volumeOp("big"+string(rune('a'+i)), 950, s.Node(id).Name))
		}
	}
	s.refuseWith(&logv1.MigrateVMOp{Name: "web"}, "of free disk space")
}

// A drain plans and starts a live migration for a VM with volumes. stop_local stops the VM only if
// it can't migrate.
func TestDrainMigratesVolume(t *testing.T) {
	s, from := volumesScene(t, "data")
	said := s.DrainMoves(false, s.Node(from.Id))
	if len(said) != 1 || said[0].Step != logv1.DrainStep_DRAIN_STEP_NEXT || !strings.Contains(said[0].Message, "while running") {
		t.Fatalf("it says %v", said)
	}
	s.request(&logv1.DrainOp{Name: from.Name})
	if vm := s.VM("web"); vm.Migration.GetState() != preparing || vm.Placement.Held || s.Node(from.Id).Drain.Done {
		t.Fatalf("%v", vm)
	}
	// A failed migration is not repeated in the same drain.
	s.reportStep(s.VM("web"), false, broken)
	s.observeOther("web", asRemoved)
	if vm := s.VM("web"); vm.Migration.GetState() != failed || vm.Placement.Leaving || !s.Node(from.Id).Drain.Done {
		t.Fatalf("%v; %v", vm, s.Node(from.Id).Drain)
	}
	s.accept(&logv1.DrainOp{Name: from.Name, StopLocal: true})
	if vm := s.VM("web"); !vm.Placement.Held {
		t.Fatalf("it is not stopped: %v", vm)
	}
	s, from = volumesScene(t, "data:ro")
	if said := s.DrainMoves(true, s.Node(from.Id)); said[0].Step != logv1.DrainStep_DRAIN_STEP_STOPPING || !strings.Contains(said[0].Message, "read-only") {
		t.Fatalf("it says %v", said)
	}
}

// movingVolumeScene returns a scene in which the VM web has begun to move from ant to bee. The
// volumes have 30 MiB each.
func movingVolumeScene(t *testing.T, volumes ...string) *scene {
	s := equippedScene(t)
	for _, name := range volumes {
		s.addVolume(name, 30, "ant")
	}
	s.reconcileVolumes("ant")
	s.runVM("web", specWithVolumes(volumes...))
	s.accept(&logv1.MigrateVMOp{Name: "web", To: "bee"})
	return s
}

func TestEachStepOfAVolumeMoveHasItsDesiredState(t *testing.T) {
	s := movingVolumeScene(t, "data")
	uid := s.Volume("data").Uid
	previous := uint64(0)
	desired := func(o *logv1.DesiredVolume) *logv1.DesiredVolume {
		o.Uid = uid
		o.Name = "data"
		o.Format = formatRaw
		o.SizeMib = 30
		o.OvercommitMilli = 1000
		return o
	}
	for _, hosts := range [][2]uint64{{s.id("ant"), s.id("bee")}, {s.id("bee"), s.id("ant")}} {
		from := s.Node(hosts[0])
		to := s.Node(hosts[1])
		id := s.index
		arriving := desired(&logv1.DesiredVolume{CopyId: id, Arriving: true})
		s.wantDesired(to.Name, id, arriving)
		wantProto(t, s.assigned(to.Name, "web").Volumes[0].Volume, arriving)
		wantProto(t, edited(s.assigned(from.Name, "web").Volumes[0].Volume, withoutLabel), desired(&logv1.DesiredVolume{CopyId: previous, Created: true}))
		s.refuse(&logv1.GrowVolumeOp{Name: "data", SizeMib: 40}, codePrecondition, text.VolumeMoving, "data")

		s.advanceToSwitch()
		s.wantEvent("VolumeMoved", "", to.Name, text.VolumeMoved.With("data", from.Name, "web"))
		wantFields(t, s.Volume("data"), fields{"Node": to.Name, "Status.Message": text.VolumeArriving.With(from.Name, to.Name)})
		s.wantDesired(to.Name, s.index, desired(&logv1.DesiredVolume{CopyId: id, Created: true}))
		s.wantDesired(from.Name, s.index)

		s.reportVolumes(to.Name, &logv1.VolumeReport{Uid: uid, SizeMib: 30, CopyId: id})
		deletion := &logv1.Deletion{Cause: logv1.DeletionCause_DELETION_CAUSE_VERIFIED_COPY, KeepMs: weekMs}
		s.wantDesired(from.Name, s.index, desired(&logv1.DesiredVolume{CopyId: previous, Remove: true, Deletion: deletion}))
		s.reportVolumes(from.Name)
		s.wantDesired(from.Name, s.index)

		s.observe("web")
		s.observeOther("web", asRemoved)
		s.accept(&logv1.MigrateVMOp{Name: "web", To: from.Name})
		previous = id
	}
}

func TestSourceKeepsItsCopyUntilTheTargetHasTheVolume(t *testing.T) {
	s := movingVolumeScene(t, "data")
	s.advanceToSwitch()
	v := s.Volume("data")
	complete := &logv1.VolumeReport{Uid: v.Uid, SizeMib: 30, CopyId: v.CopyId}
	wantEqual(t, s.deltaOf("bee", v.DesiredRevision-1, complete), nil)
	wantEqual(t, s.deltaOf("ant", v.DesiredRevision), nil)
	s.ignoreDelta("bee", &logv1.InventoryDelta{Revision: v.DesiredRevision - 1, Changed: []*logv1.VolumeReport{complete}, Gone: []string{v.Uid}})
	s.ignoreDelta("ant", &logv1.InventoryDelta{Revision: v.DesiredRevision, Gone: []string{v.Uid}})
	for _, r := range []*logv1.VolumeReport{{Absent: true}, {Absent: true, CopyId: v.CopyId}, {Arriving: true}, {Arriving: true, CopyId: v.CopyId}} {
		r.Uid = v.Uid
		r.SizeMib = 30
		s.reportVolumes("bee", r)
		wantFields(t, s.Volume("data"), fields{"CopyId": v.CopyId, "Copies": v.Copies})
	}
	s.reportVolumes("bee", complete)
	wantFields(t, s.Volume("data"), fields{"Copies.0.IsRemoving": true})
}

func TestCopyIsGoneOnlyAfterItsRemovalWasRequested(t *testing.T) {
	for _, arriving := range []bool{true, false} {
		s := movingVolumeScene(t, "data")
		uid := s.Volume("data").Uid
		wantEqual(t, s.deltaOf("bee", s.index, &logv1.VolumeReport{Uid: uid, Absent: true}), nil)
		if arriving {
			s.accept(&logv1.CancelMigrationOp{Name: "web"})
		} else {
			s.advanceToSwitch()
			s.reconcileVolumes("bee")
		}
		c := s.Volume("data").Copies[0]
		requested := s.index
		for r, gone := range map[*logv1.VolumeReport]bool{
			{Uid: uid, CopyId: c.CopyId, Arriving: arriving}:               false,
			{Uid: uid, CopyId: c.CopyId, Arriving: arriving, Absent: true}: true,
			{Uid: uid, CopyId: 55, Arriving: arriving}:                     true,
			{Uid: uid, CopyId: c.CopyId, Arriving: !arriving}:              arriving,
			{Uid: "3-4", Absent: true}:                                     true,
		} {
			wantEqual(t, s.deltaOf(s.nameOf(c.NodeId), requested-1, r), nil)
			if delta := s.deltaOf(s.nameOf(c.NodeId), requested, r); slices.Equal(delta.GetGone(), []string{uid}) != gone {
				t.Errorf("the copy %v with the report %v: %v", c, r, delta)
			}
		}
		s.ignoreDelta(s.nameOf(c.NodeId), &logv1.InventoryDelta{Revision: requested - 1, Gone: []string{uid}})
		s.accept(&logv1.GrowVolumeOp{Name: "data", SizeMib: 40}) // the copy keeps its size
		wantPlaced := s.awaitDisk(s.nameOf(c.NodeId))
		s.reportVolumes(s.nameOf(c.NodeId))
		wantPlaced()
	}
}

func TestFileOfAnotherMoveIsNotTheVolume(t *testing.T) {
	s := equippedScene(t)
	v := s.addVolume("data", 30, "ant")
	s.reconcileVolumes("ant")
	s.reportVolumes("ant", &logv1.VolumeReport{Uid: v.Uid, SizeMib: 30, CopyId: 55})
	wantFields(t, s.Volume("data"), fields{"CopyId": 0, "Status.Phase": logv1.VolumePhase_VOLUME_PHASE_LOST})
}

func TestDeletedVolumeDisappearsWithItsLastCopy(t *testing.T) {
	for _, order := range [][]string{{"ant", "bee", "cat"}, {"cat", "bee", "ant"}, {"bee", "cat", "ant"}} {
		s := movingVolumeScene(t, "data")
		s.accept(&logv1.CancelMigrationOp{Name: "web"})
		uid := s.Volume("data").Uid
		s.observeOther("web", asRemoved)
		s.addHost("cat", fields{"Hypervisors.1.Version": "8.2"})
		s.accept(&logv1.MigrateVMOp{Name: "web", To: "cat"})
		s.advanceToSwitch()
		s.observeOther("web", asRemoved)
		s.deleteAndAck("web")
		s.accept(&logv1.DeleteVolumeOp{Name: "data"})
		wantValues(t, []uint64{s.VolumeRevision(s.id("ant")), s.VolumeRevision(s.id("bee"))}, s.index, s.index)
		for _, host := range order {
			s.reportVolumes(host)
			if v := s.Volume("data"); v.GetNode() == host {
				t.Errorf("%s has deleted the volume, and still is its host: %v", host, v)
			}
		}
		s.wantRemoved(logv1.Kind_KIND_VOLUME, "data", uid)
	}
}

func TestAllVolumesOfAVMMoveTogether(t *testing.T) {
	s := movingVolumeScene(t, "data", "logs")
	wantEqual(t, s.volumesSize(s.VM("web")), 60)
	wantList(t, listOf(func(f func(*logv1.ClusterVolume) bool) {
		s.CopiesOn(s.id("bee"), func(v *logv1.ClusterVolume, _ *logv1.VolumeCopy) bool { return f(v) })
	}), listOf(s.Volumes)...)
	s.advanceToSwitch()
	data := s.Volume("data")
	logs := s.Volume("logs")
	s.reportVolumes("bee", &logv1.VolumeReport{Uid: data.Uid, CopyId: data.CopyId}, &logv1.VolumeReport{Uid: logs.Uid, Arriving: true})
	s.reconcileVolumes("bee")
	revision, desiredVolumes := s.DesiredVolumes(s.id("ant"))
	wantEqual(t, len(desiredVolumes), 2)
	wantValues(t, []uint64{revision, s.VolumeRevision(s.id("ant"))}, s.index, s.index)
	wantValues(t, s.deltaOf("ant", s.index).Gone, data.Uid, logs.Uid)
	s.fence("ant", epochFenced, epochFencedLong)
	s.loseHost("ant")
	for v := range s.Volumes {
		wantFields(t, v, fields{"Node": "bee", "Copies": nil, "Status.Phase": volumeReady})
	}
}

func TestVolumeThatStaysHasReasonAndAdvice(t *testing.T) {
	s := equippedScene(t)
	wantStays := func(vm *logv1.VM, why, advice string) {
		t.Helper()
		gotWhy, gotAdvice := s.whyVolumesStay(vm)
		wantValues(t, []string{gotWhy, gotAdvice}, why, advice)
	}
	other := &logv1.VM{Name: "other", Uid: "3-4", Volumes: []*logv1.VolumeHold{{Volume: "data"}}}
	wantStays(other, text.VolumeGone.With("data"), "")
	s.addVolume("data", 30, "ant")
	s.accept(&logv1.DeleteVolumeOp{Name: "data"})
	wantStays(other, text.ItsVolumeDeleting.With("data"), "")
	s.reconcileVolumes("ant")
	uid := s.addVolume("data", 30, "ant").Uid
	s.runVM("web", specWithVolumes("data:ro"))
	s.refuseMoves(false, immobile{nil, text.ReadOnlyVolumeStays.With("data"), text.SeeVolume.With("data")})
	wantStays(other, text.VolumeShared.With(text.TheVM.With("web"), "data"), text.DetachFirst.With("web", "data"))
	wantStays(s.request(restartWith("web", specWithVolumes())).GetVm(), text.MayUseVolume.With("data"), text.RestartFirst.With("web"))
	vm := s.request(restartWith("web", specWithVolumes("data"))).GetVm()
	wantStays(vm, text.ItsVolumeNotReady.With("data", text.VolumeNotCreated.With("ant")), text.SeeVolume.With("data"))
	s.reportVolumes("ant", &logv1.VolumeReport{Uid: uid, SizeMib: 29})
	wantStays(vm, text.ItsVolumeGrowing.With("data"), text.RestartFirst.With("web"))
	s.reconcileVolumes("ant")
	wantStays(vm, "", "")

	s.reportVolumes("bee", &logv1.VolumeReport{Uid: uid})
	wantEqual(t, s.whyCopyConflicts(vm, s.node("bee")), text.HasOrphanedVolume.With("data", uid))
	s.reportVolumes("bee", &logv1.VolumeReport{Uid: "3-4", Name: "data"})
	s.observe("web")
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	wantStays(vm, text.ItsVolumeMoving.With("data"), text.WaitUntilEnded.With())
	wantEqual(t, s.whyCopyConflicts(vm, s.node("bee")), text.HasOldCopy.With("data"))
}

func TestDrainMovesVMOnceItsVolumeIsReady(t *testing.T) {
	s := equippedScene(t)
	s.addVolume("data", 30, "ant")
	s.runVM("web", specWithVolumes("data"))
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.reconcileVolumes("ant")
	wantFields(t, s.VM("web"), fields{"Migration.Id": s.index})
}
