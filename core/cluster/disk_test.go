package cluster

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A disk can grow if its host has space. Neither an update nor a rollback can shrink it.
func TestDisksOnlyGrow(t *testing.T) {
	s := networkScene(t, "10.1.0.0/24")
	spec := func(size uint64, readOnly bool) *blixardv1.VMSpec {
		next := imageSpec()
		next.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: size * blixardv1.MiB, Source: aKernel, ReadOnly: readOnly}}
		return next
	}
	s.request(&logv1.CreateVMOp{Name: "a", Spec: spec(100, false)})
	update := func(next *blixardv1.VMSpec) *logv1.Error {
		return s.request(&logv1.UpdateVMOp{Name: "a", Spec: next}).GetError()
	}
	if err := update(spec(300, false)); err != nil || s.diskOf("a", "data").Spec.SizeMib != 300 || s.Node(1).Host.Allocated.DiskMib != 300 {
		t.Fatal(err, s.VM("a").Placement)
	}
	for want, err := range map[string]*logv1.Error{
		"has 300 MiB, and can't be reduced to 200": update(spec(200, false)),
		"can't change or remove the existing disk": update(spec(300, true)),
		"it can only make it larger":               update(imageSpec()),
		"MiB of":                                   update(spec(2<<20, false)),
		"and can't be reduced to 100":              s.request(&logv1.RollbackVMOp{Name: "a"}).GetError(),
	} {
		if err == nil || !strings.Contains(err.Message, want) {
			t.Errorf("%s: %v", want, err)
		}
	}
	if got := s.VM("a").Spec.GetBoot().Disks[0].SizeMiB(); got != 300 {
		t.Error(got)
	}
}

const (
	open    = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	wait    = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	replace = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
)

// withDisks returns an image spec with the named disks.
func withDisks(how blixardv1.OnHostLoss, disks ...string) *blixardv1.VMSpec {
	s := imageSpec()
	s.OnHostLoss = how
	for _, name := range disks {
		s.GetBoot().Disks = append(s.GetBoot().Disks, &blixardv1.Disk{Name: name, SizeBytes: 10 << 20})
	}
	return s
}

// disksScene returns a cluster of three hosts with the VM web, which runs and has written
// its disks.
func disksScene(t *testing.T, how blixardv1.OnHostLoss, disks ...string) *scene {
	t.Helper()
	s := storageScene(t)
	s.accept(createCmd("web", withDisks(how, disks...)))
	s.observe("web")
	return s
}

func TestMissingDiskAllowsReplacement(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	old := s.diskOf("web", "data")
	s.loseFiles("web", "data")

	s.fence("ant", epochFenced)
	s.wantNewDisk("data", "bee")
	s.wantOrphaned(old)
}

// When a host is lost, a VM without on_host_loss waits if it has a disk by then, also one that
// an update has added. The owner's choice takes precedence.
func TestVMWithDisksStaysOnLostHost(t *testing.T) {
	for _, c := range []struct {
		name  string
		how   blixardv1.OnHostLoss
		later bool // an update adds the disk
		stays bool
	}{
		{name: "by default a VM with a disk stays", how: open, stays: true},
		{name: "by default a VM with an added disk stays", how: open, later: true, stays: true},
		{name: "with wait, a VM with an added disk stays", how: wait, later: true, stays: true},
		{name: "with replace, a VM with a disk leaves", how: replace},
		{name: "with replace, a VM with an added disk leaves", how: replace, later: true},
	} {
		s := storageScene(t)
		if c.later {
			s.accept(createCmd("web", withDisks(c.how)))
			s.observe("web")
			s.accept(updateCmd("web", withDisks(c.how, "data")))
		} else {
			s.accept(createCmd("web", withDisks(c.how, "data")))
		}
		s.observe("web")
		from := s.VM("web").Placement.NodeId
		uid := s.VM("web").Volumes[0].Uid
		s.fence(s.nameOf(from), epochFenced, epochFencedLong)
		vm := s.VM("web")
		if stays := vm.Placement == nil || vm.Placement.NodeId == from; stays != c.stays || vm.Volumes[0].Uid == uid != c.stays {
			t.Errorf("%s: the VM is at %v with %v", c.name, vm.Placement, vm.Volumes)
		}
		if c.stays {
			continue
		}

		// The lost host is told to delete the old disk once the guest has run with the new one.
		s.observe("web", fields{"Phase": vmFailed})
		wantFields(t, s.VolumeByUID(uid), fields{"IsReplaced": true, "IsDeleting": false, "NodeId": from})
		s.observe("web")
		wantFields(t, s.VolumeByUID(uid), fields{"IsDeleting": true})
	}
}

// A rollback keeps the disks that were added since, and so does each later change.
func TestRollbackKeepsAddedDisks(t *testing.T) {
	s := disksScene(t, open, "data")
	s.accept(updateCmd("web", withDisks(open, "data", "added")))
	s.observe("web")
	s.accept(rollbackCmd("web", 0))
	names := func() (list []string) {
		for _, disk := range s.VM("web").Spec.GetBoot().Disks {
			list = append(list, disk.Name)
		}
		return list
	}
	if !slices.Equal(names(), []string{"data", "added"}) {
		t.Fatalf("it has the disks %v", names())
	}
	s.accept(&logv1.UpdateVMOp{
		Name: "web", Spec: &blixardv1.VMSpec{Vcpus: 2}, Merge: true, Fields: []string{"vcpus"},
	})
	if !slices.Equal(names(), []string{"data", "added"}) || s.VM("web").Spec.Vcpus != 2 {
		t.Errorf("after a change of another field, it has the disks %v", names())
	}
	with := withDisks(open, "data", "added")
	with.GetBoot().Disks[1].Source = aKernel
	s.refuseWith(updateCmd("web", with), `the existing disk "added"`)
}

func TestRollbackKeepsProtectionOfData(t *testing.T) {
	const wait = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	s := newScene(t, "ant")
	s.keepsWrittenSpecs = true
	s.runVM("web", edited(withDisks(replace, "data"), fields{"Backup": "off"}))
	s.accept(updateCmd("web", edited(withDisks(replace, "data"), fields{"Backup": "off", "Vcpus": 2})))
	s.accept(updateCmd("web", edited(withDisks(wait, "data"), fields{"Backup": "hourly", "Vcpus": 2})))

	s.accept(rollbackCmd("web", 0))

	s.wantVM("web", fields{"Spec.Vcpus": 1, "Spec.OnHostLoss": wait, "Spec.Backup": "hourly"})
	wantFields(t, record.WrittenSpec(s.VM("web")), fields{"OnHostLoss": wait, "Backup": "hourly"})
}

func TestVMThatReturnsBeforeItHasRunOrphansItsOldDisk(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	old := s.diskOf("web", "data")
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant"))

	s.fence("bee", epochFenced)
	s.wantNewDisk("data", "ant")
	s.wantOrphaned(old)
}

func TestVMThatMovesBackBeforeItHasRunOrphansItsOldDisk(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	old := s.diskOf("web", "data")
	s.fence("ant", epochFenced)
	s.observe("web", fields{"Phase": vmFailed})
	s.apply(s.bootOf("ant", "boot-ant"))

	s.accept(&logv1.MigrateVMOp{Name: "web", To: "ant", Offline: true})
	s.advanceTo(sending)
	s.observe("web", s.atStep(handed), fields{"Phase": vmFailed})
	s.advanceTo(switched)
	s.wantOrphaned(old)
}

func TestLossOfTheNewDiskOrphansTheReplacedOne(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	old := s.diskOf("web", "data")
	s.fence("ant", epochFenced)
	s.observe("web", fields{"Phase": vmFailed})

	s.loseFiles("web", "data")
	s.wantOrphaned(old)
}

func TestDisksAreDeletedWithTheirVMUnlessKept(t *testing.T) {
	s := webScene(t, systemSpec("db.img", "old.img"))
	s.dropDisks(systemSpec("db.img"))
	disks := s.OwnVolumes(s.VM("web"))
	wantEqual(t, len(disks), 2)

	kept := s.fork()
	kept.accept(&logv1.DeleteVMOp{Name: "web", KeepDisks: true})
	wantFields(t, kept.assigned("ant", "web"), fields{"Remove": true, "Deleted": false})
	kept.observe("web", asRemoved)
	wantEqual(t, kept.eventsOf("VolumeDeleted"), 0)
	kept.wantEvent("VMDeleted", "web", "", text.VMDeletedDisksKept.With())

	s.accept(&logv1.DeleteVMOp{Name: "web"})
	wantFields(t, s.assigned("ant", "web"), fields{"Remove": true, "Deleted": true})
	s.observe("web", asRemoved)
	for _, v := range disks {
		kept.wantOrphaned(v)
		wantFields(t, s.VolumeByUID(v.Uid), fields{"IsDeleting": true})
	}

	s.fork().accept(&logv1.RemoveNodeOp{Name: "ant"})
	s.removeFiles("ant")
	s.wantEvents()
	s.wantNode("ant", fields{"Host.Allocated.DiskMib": 0})
}

// dropDisks restarts web with a spec that has fewer disks.
func (s *scene) dropDisks(spec *blixardv1.VMSpec) {
	s.accept(&logv1.UpdateVMOp{Name: "web", Spec: spec, Restart: true})
	s.observe("web")
}

// The host may have created the disk, but was lost before its report.
func TestVMThatReturnsKeepsItsUnreportedDisk(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.accept(&logv1.CordonOp{Name: "bee", Cordoned: true})
	uid := s.addVM("web", withDisks(replace, "data")).Volumes[0].Uid

	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant"))
	s.wantVM("web", fields{"Placement.Node": "ant", "Placement.HasDisks": true, "Volumes.0.Uid": uid})
}

// restoreBackup returns the cluster as it was in a backup, restored on a new node.
func (s *scene) restoreBackup(backup []byte) *scene {
	s.t.Helper()
	_, state, err := ReadBackup(bytes.NewReader(backup))
	if err != nil {
		s.t.Fatal(err)
	}
	r := *s
	r.State = state
	r.index = s.index + RestoreGap - 1
	r.term = s.term + 1
	wantAccepted(s.t, r.apply(&logv1.RestoreOp{
		Node: &logv1.AddNodeOp{Name: "n9", Address: "b", Server: true, MaxClusterVersion: MaxClusterVersion},
	}))
	return &r
}

func (s *scene) takeBackup() []byte {
	s.t.Helper()
	var file bytes.Buffer
	if err := s.WriteBackup(&file, &logv1.BackupHeader{}); err != nil {
		s.t.Fatal(err)
	}
	return file.Bytes()
}

// A host with the disks of an unplaced VM can't be removed. If the host is lost, the disks become
// missing.
func TestDisksOfUnplacedVMBlockNodeRemoval(t *testing.T) {
	s := storageScene(t)
	s.request(&logv1.CordonOp{Name: "n1", Cordoned: true}) // the only server can't be removed
	s.accept(createCmd("web", withDisks(replace, "data")))
	s.observe("web")
	host := s.Node(s.VM("web").Placement.NodeId)
	s.apply(&logv1.SuspectOp{NodeId: host.Id, Epoch: host.Host.Epoch, Suspect: true})
	host = s.Node(host.Id)
	vm := copyVM(s.VM("web"))
	vm.Spec = clone(vm.Spec)
	vm.Spec.OnHostLoss = wait // like an update that the host has not received
	n := copyNode(host)
	s.txAt(s.Revision()+1).releasePlacement(vm, n, "its host was fenced")
	s.lastTx().putRecord(nodeKey(n.Id), n)
	wantRefused(t, s.request(&logv1.RemoveNodeOp{Name: host.Name}), "has the disks of web")
	s.accept(&logv1.RemoveNodeOp{Name: host.Name, Lost: true, Off: true})
	if vm := s.VM("web"); len(s.MissingDisks(vm)) != 1 || vm.Placement != nil {
		t.Errorf("at %v, with %v", vm.Placement, vm.Volumes)
	}
	s.refuseWith(startOp("web"), "can't start without its disk data")
}

// Two restores from one backup give out no uid twice: the hosts of one would take the disks of
// a VM for those of another.
func TestNoGenerationIsUsedTwice(t *testing.T) {
	s := disksScene(t, open, "data")
	backup := s.takeBackup()
	uids := map[string]bool{}
	for _, seconds := range []int64{0, 1000, 1001} {
		s.wall = seconds * 1e9
		s.wallStopped = true
		r := s.restoreBackup(backup)
		r.accept(createCmd("new", withDisks(open, "data")))
		vm := r.VM("new")
		if uids[vm.Uid] || uids[vm.Volumes[0].Uid] || r.Meta().Generation <= s.Meta().Generation {
			t.Errorf("restored at %d s, as generation %d, %s has the uid of another VM", seconds, r.Meta().Generation, vm.Uid)
		}
		uids[vm.Uid] = true
		uids[vm.Volumes[0].Uid] = true
	}
}

func TestReplaceableVMDoesNotWaitForSpaceOnItsOldHost(t *testing.T) {
	s := disksScene(t, replace, "data")
	first := s.VM("web").Placement
	cordonOthers := func(cordoned bool) {
		for _, id := range s.hostsByID() {
			if id != first.NodeId {
				s.request(&logv1.CordonOp{Name: s.Node(id).Name, Cordoned: cordoned})
			}
		}
	}
	cordonOthers(true)
	s.fence(first.Node, epochFenced, epochFencedLong)
	large := createOp("large", 2048, replace)
	large.GetCreateVm().Spec.Priority = 1
	s.accept(large)
	s.bootHost(first.Node)
	if s.VM("large").GetPlacement().GetNodeId() != first.NodeId || s.VM("web").Placement != nil {
		t.Fatalf("the old host is not full: %v", s.Node(first.NodeId))
	}
	cordonOthers(false)
	if vm := s.VM("web"); vm.Placement == nil {
		t.Errorf("other hosts are empty, and the status is %v", vm.Status)
	}
}

// wantNewDisk checks that the last entry has given the VM web an empty disk on a host.
func (s *scene) wantNewDisk(name, host string) {
	s.t.Helper()
	v := s.diskOf("web", name)
	wantEqual(s.t, strings.HasPrefix(v.Uid, s.newUID()+"."), true)
	wantFields(s.t, v, fields{"Node": host, "AwaitsContent": true, "IsCreated": false, "Epoch.Index": s.index})
}

// wantOrphaned checks that the last entry has dropped the record of a volume, and sends its host the desired state without it.
func (s *scene) wantOrphaned(v *logv1.ClusterVolume) {
	s.t.Helper()
	wantEqual(s.t, s.VolumeByUID(v.Uid), nil)
	wantEqual(s.t, s.VolumeRevision(v.NodeId), s.index)
}

func TestDisksThatOneEntryReplacesGetDifferentUIDs(t *testing.T) {
	s := storageScene(t)
	s.request(&logv1.CordonOp{Name: "n2", Cordoned: true})
	s.request(&logv1.CordonOp{Name: "n3", Cordoned: true})
	for _, name := range []string{"a", "b"} {
		s.accept(createCmd(name, withDisks(replace, "data")))
		s.observe(name)
	}
	s.request(&logv1.CordonOp{Name: "n2", Cordoned: false})
	s.fence(s.VM("a").Placement.Node, epochFenced, epochFencedLong)
	a := s.VM("a").Volumes[0]
	b := s.VM("b").Volumes[0]
	if s.eventsOf("DisksReplaced") != 2 || a.Uid == b.Uid {
		t.Errorf("the new disks are %v and %v", a, b)
	}
}

func TestDiskRecordFollowsReports(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.accept(updateCmd("web", statefulSpec()))
	s.wantNewDisk("data", "ant")
	wantFields(t, s.assigned("ant", "web"), fields{"Volumes.0.Disk": "data", "Volumes.0.Volume.Created": false})

	// The host learns that it must never create the disk again.
	s.observe("web")
	s.wantEvents()
	wantFields(t, s.assigned("ant", "web"), fields{"Volumes.0.Volume.Created": true, "Revision": s.index})

	s.loseFiles("web", "data")
	s.wantEvents(event{"DiskMissing", "web", "ant", text.DiskMissing.With("data", text.HostLacksIt.With("ant"))})
	s.loseFiles("web", "data")
	s.wantEvents()

	s.observe("web")
	s.wantEvents(event{"DiskFound", "web", "ant", text.DiskFound.With("data")})
	wantList(t, s.MissingDisks(s.VM("web")))
}

func TestStartNamesExactlyTheMissingDisks(t *testing.T) {
	s := webScene(t, withDisks(open, "data", "logs", "kept"))
	vm := s.VM("web")
	start := func(disks ...string) *logv1.PowerOp { return &logv1.PowerOp{Name: "web", Run: true, NewDisks: disks} }
	s.loseFiles("web", "data", "logs")
	s.refuseField(start("kept"), codeInvalid, "new_disks", text.DiskNotMissing, "web", "kept")
	s.refuse(start("data"), codePrecondition, text.StartWithoutDisk, "web", "logs", text.HostLacksIt.With("ant"), text.DiskChoices.With("web", "data,logs"))
	s.stopVM("web")
	s.loseFiles("web", "data", "logs")
	s.accept(start("data", "logs"))
	s.wantEvent("DisksGivenUp", "web", "ant", text.DisksGivenUp.With("data, logs"))
	s.wantNewDisk("data", "ant")
	s.wantNewDisk("logs", "ant")
	s.wantVM("web", fields{"Volumes.2": vm.Volumes[2]})
	wantEqual(t, s.VolumeByUID(vm.Volumes[0].Uid), nil)
}

// Seed 46 of the profile suspending: the file returned, and the guest started with it while a request gave it up.
func TestMissingDiskIsGivenUpOnlyAfterConfirmedStop(t *testing.T) {
	s := webScene(t, withDisks(open, "data"))
	giveUp := &logv1.PowerOp{Name: "web", Run: true, NewDisks: []string{"data"}}
	s.loseFiles("web", "data")
	s.refuse(giveUp, codePrecondition, text.DiskMayReturn, "web", "data")

	s.accept(&logv1.PowerOp{Name: "web"})
	s.refuse(giveUp, codePrecondition, text.DiskMayReturn, "web", "data")

	s.observeWithout("web", []string{"data"}, asStopped)
	s.accept(giveUp)
	s.wantNewDisk("data", "ant")
}

func TestReplaceableVMPrefersItsOldDisks(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	old := s.VM("web").Volumes[0]
	elsewhere := s.fork()
	elsewhere.fence("ant", epochFenced)
	elsewhere.wantEvent("DisksReplaced", "web", "bee", text.DisksReplaced.With("data"))
	elsewhere.wantNewDisk("data", "bee")
	elsewhere.wantVM("web", fields{"Placement.HasDisks": false})

	s.accept(&logv1.PowerOp{Name: "web"})
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant"))
	s.fork().accept(&logv1.RemoveNodeOp{Name: "ant"})
	s.addVM("load", statelessSpec())
	blocked := s.fork()
	blocked.accept(updateCmd("web", edited(withDisks(replace, "data"), onlyOn("bee"))))
	blocked.request(startOp("web"))
	blocked.wantHost("web", "bee")

	s.request(startOp("web"))
	s.wantVM("web", fields{"Volumes.0": old, "Placement.HasDisks": true})
}

func TestLeavingVMOrphansWrittenDisks(t *testing.T) {
	s := newScene(t, "ant", "bee")
	old := s.OwnVolumes(s.addVM("web", withDisks(replace, "data", "logs")))
	s.observeWithout("web", []string{"logs"})

	s.accept(&logv1.DrainOp{Name: "ant"})
	wantFields(t, s.assigned("ant", "web"), fields{"Remove": true, "UnlessRun": false, "Deleted": false})
	s.observeWithout("web", []string{"logs"}, asRemoved)
	s.wantEvent("DisksOrphaned", "web", "ant", text.DisksOrphaned.With("ant", "data"))
	for _, v := range old {
		s.wantOrphaned(v)
		s.wantNewDisk(v.Disk, "bee")
	}
}

func TestSourceKeepsDisksUntilTargetReportsThem(t *testing.T) {
	s := webScene(t, withDisks(open, "data"))
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.advanceTo(switched)
	s.observeOther("web", asRemoved)
	s.wantVM("web", fields{"Migration.State": switched})
	wantFields(t, s.diskOf("web", "data"), fields{"Node": "bee", "Copies.0.NodeId": s.id("ant"), "Copies.0.IsRemoving": false})

	// If the target lacks the file, the source keeps its own as an orphaned disk.
	lost := s.fork()
	lost.loseFiles("web", "data")
	wantFields(t, lost.diskOf("web", "data"), fields{"Copies": nil})
	wantFields(t, lost.assigned("ant", "web"), fields{"Remove": true, "Revision": lost.index})

	s.observe("web")
	s.removeFiles("ant")
	wantFields(t, s.assigned("ant", "web"), fields{"Remove": true, "Revision": s.index})
	s.observeOther("web", asRemoved)
	s.wantVM("web", fields{"Migration.State": done})
	s.accept(&logv1.MigrateVMOp{Name: "web", To: "ant"})
}

func TestEachStepOfAMoveRaisesTheEpoch(t *testing.T) {
	s := webScene(t, withDisks(open, "data"))
	wantLabel := func(s *scene, inSyncCopies ...*logv1.CopyRef) {
		t.Helper()
		wantFields(t, s.wantAssigned("web").Volumes[0].Volume, fields{"Epoch.Generation": 7, "Epoch.Index": s.index, "InSyncCopies": inSyncCopies})
	}

	s.accept(&logv1.MigrateVMOp{Name: "web"})
	source := &logv1.CopyRef{NodeId: s.id("ant")}
	target := &logv1.CopyRef{NodeId: s.id("bee"), CopyId: s.index}
	wantLabel(s, source, target)
	wantFields(t, s.assigned("bee", "web").Volumes[0].Volume, fields{"Arriving": true, "Epoch": nil})

	cancelled := s.fork()
	cancelled.accept(&logv1.CancelMigrationOp{Name: "web"})
	wantLabel(cancelled, source)

	s.advanceTo(switched)
	wantLabel(s, target)
}

func TestDroppedDiskStaysOnItsHost(t *testing.T) {
	s := webScene(t, systemSpec("db.img", "old.img"))
	s.dropDisks(systemSpec("db.img"))
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.advanceTo(done)

	dropped := s.diskOf("web", "old.img")
	s.refuse(&logv1.RemoveNodeOp{Name: "ant"}, codePrecondition, text.NodeHasDroppedDisk, "ant", "old.img", "web", dropped.Name)
	s.accept(&logv1.DeleteVolumeOp{Name: dropped.Name})
	s.reportRoots("bee")
	s.accept(&logv1.RemoveNodeOp{Name: "ant"})
}

func TestMissingDiskIsReplacedOnSameHost(t *testing.T) {
	s := webScene(t, withDisks(replace, "data", "logs"))
	s.loseFiles("web", "logs")
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant"))
	s.wantEvent("DisksReplaced", "web", "ant", text.DisksReplaced.With("logs"))
}

func TestCloneIsRestoredAgainWhenOnlyDiskIsReplaced(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.runVM("web", withDisks(replace, "data"))
	s.loseFiles("web", "data")
	s.editVM("web", fields{"Restore": &logv1.RestoreFrom{Clone: true, Index: 1, NodeId: s.id("ant")}})
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant"))
	s.wantEvent("DisksReplaced", "web", "ant", text.DisksReplaced.With("data"))
	s.wantVM("web", fields{"Restore.Index": s.index})
}

func TestTakeOverTiesVMToHost(t *testing.T) {
	s := newScene(t, "ant", "bee")
	op := &logv1.CreateVMOp{Name: "web", Spec: flakeSpec(&blixardv1.MicrovmConfig{OtherStorage: []string{"state"}}), TakeOver: &logv1.TakeOver{Node: "bee"}}
	s.refuse(edited(op, fields{"TakeOver.Node": "cat", "Name": "", "NamePrefix": "web-"}), codeNotFound, text.NodeNotFound, "cat")
	s.refuseField(edited(op, fields{"TakeOver.Node": "server"}), codePrecondition, "take_over.node", text.TargetNotHost, "server")
	s.refuseField(edited(op, fields{"Spec": statefulSpec()}), codeInvalid, "take_over", text.TakeOverNeedsFlake)
	for given, want := range map[string]string{"": "/var/lib/microvms/web", "/srv/old": "/srv/old"} {
		s := s.fork()
		s.accept(edited(op, fields{"TakeOver.Directory": given}))
		wantFields(t, s.assigned("bee", "web"), fields{"Volumes.0.Volume.TakeOver": want, "Volumes.0.Volume.Created": false})
		s.observe("web")
		wantFields(t, s.assigned("bee", "web"), fields{"Volumes.0.Volume.TakeOver": "", "Volumes.0.Volume.Created": true})
	}
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.addVM("first", statefulSpec(onlyOn("cat")))
	s.accept(op)
	s.wantSummary("web", fmt.Sprintf("the VM waits for bee, which has its %s; 0 of 2 hosts are suitable now", text.PathNamed.With("/var/lib/microvms/web")))
	s.refuse(&logv1.RemoveNodeOp{Name: "bee"}, codePrecondition, text.NodeHasDisks, "bee", "web")
	s.fork().accept(&logv1.RemoveNodeOp{Name: "ant"})
	s.loseHost("bee")
	advice := text.DiskChoices.With("web", "directory")
	s.wantEvent("DiskMissing", "web", "bee-lost", text.DiskMissing.With("directory", text.HostLostPermanently.With("bee-lost")))
	s.wantStatus("web", vmPending, "DiskMissing", text.DiskMissingWhy.With("directory", text.HostLostPermanently.With("bee-lost"), advice))
	s.apply(&logv1.PlaceOp{Replan: true})
	s.wantVM("web", fields{"Revision": s.index - 1})
}

func TestVMThatBeginsToWaitForARemovedHostHasMissingDisks(t *testing.T) {
	const (
		replace = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
		wait    = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	)
	s := keyedScene(t, withDisks(replace, "data"))
	s.observe("web")
	host := s.accept(&logv1.PowerOp{Name: "web"}).GetVm().Placement.NodeId
	s.accept(evictCmd("a", false))
	s.fence(s.nameOf(host), epochFenced)
	if vm := s.accept(updateCmd("web", withDisks(replace, "data", "new"))).GetVm(); len(s.MissingDisks(vm)) != 0 {
		t.Errorf("a VM that gets new disks: %v", vm.Volumes)
	}
	if vm := s.accept(updateCmd("web", withDisks(wait, "data", "new"))).GetVm(); len(s.MissingDisks(vm)) != 1 {
		t.Fatal(vm.Volumes)
	}
	s.accept(&logv1.PowerOp{Name: "web", Run: true, NewDisks: []string{"data"}})
	if s.VM("web").Placement == nil {
		t.Error(s.VM("web").Status)
	}
}

func TestSourceOfMoveTakesVMOfLostTarget(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.advanceTo(switched)
	s.fence("bee", epochFenced)
	old := s.diskOf("web", "data")

	returned := s.fork()
	returned.apply(returned.bootOf("bee", "boot-bee"))
	wantFields(t, returned.assigned("bee", "web"), fields{"Volumes.0.Volume.Uid": old.Uid})

	s.observeOther("web", asRemoved)
	s.wantNewDisk("data", "ant")
	wantFields(t, s.VolumeByUID(old.Uid), fields{"IsReplaced": true, "Copies": nil})
}

func TestReplacedDiskOnARespondingHostIsOrphaned(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	old := s.diskOf("web", "data")
	s.accept(&logv1.PowerOp{Name: "web"})
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant"))
	s.accept(&logv1.CordonOp{Name: "ant", Cordoned: true})

	s.accept(&logv1.PowerOp{Name: "web", Run: true})
	s.wantHost("web", "bee")
	s.wantOrphaned(old)
}

func TestUnreportedDiskIsAwaited(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.accept(&logv1.CordonOp{Name: "bee", Cordoned: true})
	uid := s.addVM("web", withDisks(replace, "data")).Volumes[0].Uid
	s.fence("ant", epochFenced)
	s.accept(&logv1.PowerOp{Name: "web", Run: true, Restart: true})
	s.accept(updateCmd("web", withDisks(blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT, "data")))
	s.accept(&logv1.CordonOp{Name: "bee"})
	s.wantHost("web", "")
	lost := s.fork()
	lost.loseHost("ant")
	lost.wantVM("web", fields{"Status.Reason": "DiskMissing"})

	s.apply(s.bootOf("ant", "boot-ant"))
	s.wantHost("web", "ant")
	wantFields(t, s.assigned("ant", "web"), fields{"Volumes.0.Volume.Uid": uid, "Volumes.0.Volume.Created": false})
}
