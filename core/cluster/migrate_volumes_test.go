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

// sendInventoryAt reports the files of a host that has applied its desired state up to a revision.
func (s *scene) sendInventoryAt(host string, revision uint64, list ...*logv1.VolumeReport) {
	s.sendInventory(host, &logv1.VolumeInventory{Revision: revision, Sequence: s.node(host).Host.VolumeSequence + 1, Volumes: list})
}

// wantOnlyDesired checks the one volume in the desired state of a host.
func (s *scene) wantOnlyDesired(host string, want fields) {
	s.t.Helper()
	_, list := s.DesiredVolumes(s.id(host))
	if len(list) != 1 {
		s.t.Fatalf("%s has the desired volumes %v, want one with %v", host, list, want)
	}
	wantFields(s.t, list[0], want)
}

func TestVolumeChangesItsHostAtTheSwitch(t *testing.T) {
	s := movingVolumeScene(t, "data")
	move := s.VM("web").Migration.Id
	s.wantOnlyDesired("ant", fields{"Arriving": false, "Remove": false})
	s.reconcileVolumes("bee")
	wantFields(t, s.Volume("data"), fields{"NodeId": s.id("ant")})

	s.advanceToSwitch()
	wantFields(t, s.Volume("data"), fields{"NodeId": s.id("bee"), "CopyId": move})
	wantFields(t, s.assigned("bee", "web").Volumes[0].Volume, fields{"Arriving": false, "Created": true, "CopyId": move})
}

func TestMovedVolumeReservesSpaceOnBothHostsUntilTheOldCopyIsGone(t *testing.T) {
	s := movingVolumeScene(t, "data")
	s.wantReservedDisk("ant", 30)
	s.wantReservedDisk("bee", 30)

	s.advanceToSwitch()
	s.reconcileVolumes("bee")
	s.wantReservedDisk("ant", 30)
	s.wantReservedDisk("bee", 30)

	s.reconcileVolumes("ant")
	wantList(t, s.Volume("data").Copies)
	s.wantReservedDisk("ant", 0)
	s.wantReservedDisk("bee", 30)
}

func TestArrivingCopyIsNoOrphan(t *testing.T) {
	s := movingVolumeScene(t, "data")
	s.reconcileVolumes("bee")
	wantList(t, s.node("bee").Host.OrphanVolumes)
}

func TestCopyOnTheSourceIsNoOrphanAfterTheSwitch(t *testing.T) {
	s := movingVolumeScene(t, "data")
	s.advanceToSwitch()
	v := s.Volume("data")

	s.sendInventoryAt("ant", v.DesiredRevision, &logv1.VolumeReport{Uid: v.Uid, Name: "data", Format: formatRaw, SizeMib: 30})
	wantList(t, s.node("ant").Host.OrphanVolumes)
	wantFields(t, s.Volume("data"), fields{"Status.Phase": volumeReady, "Copies": v.Copies, "Copies.0.IsRemoving": false})
}

// cancelledVolumeMoveScene returns a scene in which bee has ended its part of a cancelled move, but
// still has its copy of the volume data.
func cancelledVolumeMoveScene(t *testing.T) *scene {
	s := movingVolumeScene(t, "data")
	s.reconcileVolumes("bee")
	s.accept(&logv1.CancelMigrationOp{Name: "web"})
	s.observeOther("web", asRemoved)
	return s
}

func TestCancelledMoveReservesSpaceUntilTheTargetHasDeletedItsCopy(t *testing.T) {
	s := cancelledVolumeMoveScene(t)
	s.wantOnlyDesired("bee", fields{"Arriving": true, "Remove": true})
	s.wantReservedDisk("bee", 30)

	// An inventory from before the request proves nothing, although it lacks the copy.
	s.sendInventoryAt("bee", s.Volume("data").DesiredRevision-1)
	s.wantReservedDisk("bee", 30)

	s.reconcileVolumes("bee")
	wantList(t, s.Volume("data").Copies)
	s.wantReservedDisk("bee", 0)
	s.wantReservedDisk("ant", 30)
}

func TestVMDoesNotMoveToAHostWithAnOldCopyOfItsVolume(t *testing.T) {
	s := cancelledVolumeMoveScene(t)
	move := &logv1.MigrateVMOp{Name: "web", To: "bee"}
	s.refuseWith(move, "has not yet deleted its old copy")

	s.reconcileVolumes("bee")
	s.accept(move)
	s.advanceToSwitch()
}

func TestSourceOfAMoveIsNotRemovedWhileItHasTheVMOrACopy(t *testing.T) {
	s := movingVolumeScene(t, "data")
	s.advanceToSwitch()
	s.refuseWith(&logv1.RemoveNodeOp{Name: "ant"}, "still has VMs (1)")

	s.observe("web")
	s.observeOther("web", asRemoved)
	s.refuseWith(&logv1.RemoveNodeOp{Name: "ant"}, "has not yet deleted its old copies")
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

// wantOnlyStep checks the plan of a drain of a host with one VM.
func (s *scene) wantOnlyStep(host string, stopLocal bool, step logv1.DrainStep, words string) {
	s.t.Helper()
	plan := s.DrainMoves(stopLocal, s.node(host))
	if len(plan) != 1 {
		s.t.Fatalf("the plan is %v, want one step %v", plan, step)
	}
	wantFields(s.t, plan[0], fields{"Step": step})
	wantWords(s.t, plan[0].Message, words)
}

func TestDrainBeginsALiveMigrationOfAVMWithAVolume(t *testing.T) {
	s, from := volumesScene(t, "data")
	s.wantOnlyStep(from.Name, false, stepNext, "while running")

	s.accept(&logv1.DrainOp{Name: from.Name})
	s.wantVM("web", fields{"Migration.State": preparing, "Placement.Held": false})
	s.wantNode(from.Name, fields{"Drain.Done": false})
}

// failedDrainScene returns a scene in which a drain of host has failed to migrate web and its volume.
func failedDrainScene(t *testing.T) (s *scene, host string) {
	s, from := volumesScene(t, "data")
	s.accept(&logv1.DrainOp{Name: from.Name})
	s.observeOther("web", s.atStep(broken))
	s.observeOther("web", asRemoved)
	return s, from.Name
}

func TestDrainLeavesAVMWithItsVolumeAfterAFailedMigration(t *testing.T) {
	s, host := failedDrainScene(t)
	s.wantVM("web", fields{"Migration.State": failed, "Placement.Leaving": false})
	s.wantNode(host, fields{"Drain.Done": true})
}

func TestStopLocalStopsAVMWhoseMigrationHasFailed(t *testing.T) {
	s, host := failedDrainScene(t)
	s.accept(&logv1.DrainOp{Name: host, StopLocal: true})
	s.wantVM("web", fields{"Placement.Held": true})
}

func TestStopLocalPlansToStopAVMWithAReadOnlyVolume(t *testing.T) {
	const stopLocal = true
	s, from := volumesScene(t, "data:ro")
	s.wantOnlyStep(from.Name, stopLocal, logv1.DrainStep_DRAIN_STEP_STOPPING, "read-only")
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

func TestVolumeThatTheTargetCannotReadIsNeitherLostNorConfirmed(t *testing.T) {
	for name, isRecordRead := range map[string]bool{"the record is unreadable": false, "the data are unreadable": true} {
		t.Run(name, func(t *testing.T) {
			s := movingVolumeScene(t, "data")
			s.advanceToSwitch()
			v := s.Volume("data")

			report := &logv1.VolumeReport{Uid: v.Uid, Error: "input/output error"}
			if isRecordRead {
				report.Name = v.Name
				report.CopyId = v.CopyId
			}
			s.reportVolumes("bee", report)
			wantFields(t, s.Volume("data"), fields{"Status.Phase": logv1.VolumePhase_VOLUME_PHASE_FAILED, "Copies": v.Copies})
		})
	}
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
