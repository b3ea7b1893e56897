package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// copiesScene returns the hosts ant, bee, cat and dog. The VM db has two copies of its disk root and
// of the volume data. The VM runs on ant, and its mirrors are on bee.
func copiesScene(t *testing.T, changes ...func(*blixardv1.VMSpec)) *scene {
	s := equippedScene(t)
	s.addHost("cat", sameQEMU)
	s.addHost("dog", sameQEMU)
	s.accept(&logv1.CreateVolumeOp{Name: "data", Spec: &logv1.VolumeSpec{SizeMib: 100}})
	spec := specWithDisks(&blixardv1.Disk{Name: "root", SizeBytes: 10 << 20})
	spec.Volumes = []*blixardv1.VolumeMount{{Volume: "data"}}
	spec.Copies = 2
	spec.OnHostLoss = 0
	for _, change := range changes {
		change(spec)
	}
	s.runVM("db", spec)
	s.runHosts()
	s.observe("db")
	return s
}

func keyFor(name any) []byte { return fmt.Appendf(nil, "%32v", name) }

// reportCopies reports that a host has reconciled its volumes. change returns the proposal of a writer, or nil.
func (s *scene) reportCopies(host string, change func(*logv1.DesiredReplication) *logv1.InSyncChange) (isChange bool) {
	revision, desiredVolumes := s.DesiredVolumes(s.id(host))
	inv := &logv1.VolumeInventory{Revision: revision, Sequence: s.node(host).Host.VolumeSequence + 1}
	for _, o := range desiredVolumes {
		r := &logv1.VolumeReport{Uid: o.Uid, Name: o.Name, Format: o.Format, SizeMib: o.SizeMib, CopyId: o.CopyId}
		if o.Replication != nil {
			r.Label = &logv1.CopyLabel{}
			r.Replication = &logv1.ReplicationReport{Key: keyFor(s.id(host))}
		}
		if o.Replication.GetWriter() {
			r.Replication.Change = change(o.Replication)
		}
		if !o.Remove {
			inv.Volumes = append(inv.Volumes, r)
		}
	}
	delta := s.UnrecordedVolumes(s.id(host), inv)
	if delta != nil {
		s.reportFrom(host, &logv1.HostReportOp{Volumes: delta})
	}
	return delta != nil
}

// nextChange returns what a replication session proposes, whose responding mirrors catch up at once.
func (s *scene) nextChange(o *logv1.DesiredReplication) *logv1.InSyncChange {
	c := &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_OPEN, Version: o.Version, SessionKey: keyFor("session")}
	if len(o.SessionKey) == 0 {
		return c
	}
	for _, p := range o.Peers {
		if p.Verification != nil && !isUnresponsive(s.Node(p.Ref.NodeId)) {
			c.Kind = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_VERIFIED
			c.Ref = p.Ref
			c.Verification = p.Verification.Id
			return c
		}
		if belongs := !p.Retiring && !isUnresponsive(s.Node(p.Ref.NodeId)); belongs != p.InSync {
			c.Kind = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP
			c.Ref = p.Ref
			if belongs {
				c.Kind = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD
			}
			return c
		}
	}
	return nil
}

// runHosts lets the leader and the responding hosts work until nothing changes.
func (s *scene) runHosts() {
	s.t.Helper()
	for range 100 {
		op := s.DueRepairs(s.meta.LoggedTime)
		if op != nil {
			s.apply(op)
		}
		busy := op != nil
		for _, n := range slices.Collect(s.Nodes) {
			busy = (n.Host != nil && !isUnresponsive(n) && s.reportCopies(n.Name, s.nextChange)) || busy
		}
		if !busy {
			return
		}
	}
	s.t.Fatal("the copies don't come to rest")
}

// wantInSync checks the in-sync copies of each volume of db, and that the hosts reserve the space of all copies.
func (s *scene) wantInSync(hosts ...string) {
	s.t.Helper()
	var ids []uint64
	for _, host := range hosts {
		ids = append(ids, s.id(host))
	}

	reserved := map[uint64]int64{}
	for _, h := range s.VM("db").Volumes {
		wantEqual(s.t, fmt.Sprint(h.Volume, copies.InSyncHosts(s.Volume(h.Volume))), fmt.Sprint(h.Volume, ids))
		for id, mib := range copies.Reservations(s.Volume(h.Volume)) {
			reserved[id] += mib
		}
	}
	for n := range s.Nodes {
		wantEqual(s.t, int64(n.Host.GetAllocated().GetDiskMib()), reserved[n.Id])
	}
}

func (s *scene) explain() string {
	e, _ := s.Explain("db", 0)
	return e.Summary
}

func TestVMWithCopiesStartsOnItsMirrorAfterLoss(t *testing.T) {
	s := copiesScene(t)
	s.wantInSync("ant", "bee")
	wantFields(t, s.VM("db"), fields{"CopyNodes": []uint64{s.id("bee")}, "Placement.Lease": logv1.LeaseClass_LEASE_CLASS_SHORT})
	wantEqual(t, strings.Contains(s.explain(), "bee can take over"), true)

	s.fence("ant", epochFenced)
	wantFields(t, s.VM("db"), fields{"Placement.NodeId": s.id("bee")})
	wantEqual(t, s.wantAssigned("db").Volumes[1].Volume.Replication.Writer, true)
	s.runHosts()
	s.wantInSync("bee")
	wantFields(t, s.VM("db"), fields{"CopyNodes": nil, "Placement.Lease": logv1.LeaseClass_LEASE_CLASS_LONG})

	s.setNextTime(s.meta.LoggedTime + 601e9)
	s.apply(&logv1.PlaceOp{})
	s.runHosts()
	s.wantInSync("bee", "cat")
	wantEqual(t, copies.On(s.Volume("data"), s.id("ant")).IsRemoving(), true)
}

func TestOnlyTheReplicationSessionChangesInSyncCopiesWithTheirVersion(t *testing.T) {
	for name, spoil := range map[string]func(*logv1.InSyncChange){
		"a version from before the mirror has joined": func(c *logv1.InSyncChange) { c.Version = 1 },
		"another session": func(c *logv1.InSyncChange) { c.SessionKey = keyFor("other") },
		"another file":    func(c *logv1.InSyncChange) { c.Ref.CopyId++ },
	} {
		t.Run(name, func(t *testing.T) {
			s := copiesScene(t)
			s.reportCopies("ant", func(o *logv1.DesiredReplication) *logv1.InSyncChange {
				c := &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP, Version: o.Version, SessionKey: o.SessionKey, Ref: o.Peers[0].Ref}
				spoil(c)
				return c
			})
			s.wantInSync("ant", "bee")
		})
	}
}

func TestVMWaitsWithoutInSyncCopyUntilRecovered(t *testing.T) {
	s := copiesScene(t)
	const unmet = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	op := &logv1.RecoverVolumeOp{Name: "data", From: "bee"}
	s.refuse(op, unmet, text.RecoverNeedless, "data", "bee", "ant")
	s.reportCopies("ant", func(o *logv1.DesiredReplication) *logv1.InSyncChange {
		return &logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP, Version: o.Version, SessionKey: o.SessionKey, Ref: o.Peers[0].Ref}
	})
	s.fence("ant", epochFenced)
	wantEqual(t, strings.Contains(s.explain(), "blixard volume recover data --from bee"), true)
	s.refuse(&logv1.RecoverVolumeOp{Name: "data", From: "cat"}, unmet, text.RecoverWithoutCopy, "data", "cat")

	s.accept(op)
	wantFields(t, s.VM("db"), fields{"Placement.NodeId": s.id("ant")}) // the long lease has not ended
	s.fence("ant", epochFencedLong)
	s.apply(&logv1.PlaceOp{})
	wantFields(t, s.VM("db"), fields{"Placement.NodeId": s.id("bee")})
	_, desiredVolumes := s.DesiredVolumes(s.id("ant"))
	wantEqual(t, len(desiredVolumes), 0) // the host keeps its files as orphaned disks
	s.runHosts()
	s.wantInSync("bee", "cat")
}

func TestWaitingVMWithCopiesMovesWhenItsHostIsRemoved(t *testing.T) {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) { spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT })
	s.fence("ant", epochFenced, epochFencedLong)
	wantFields(t, s.VM("db"), fields{"Placement.NodeId": s.id("ant")})
	s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true})
	s.runHosts()
	wantFields(t, s.VM("db"), fields{"Placement.NodeId": s.id("bee"), "Run": true})
	s.wantInSync("bee", "cat")
}

func TestDrainReplacesCopiesAndDeletesTheOldOnesLast(t *testing.T) {
	s := copiesScene(t)
	s.accept(&logv1.DrainOp{Name: "bee"})
	s.wantInSync("ant", "bee")
	wantFields(t, copies.On(s.Volume("data"), s.id("bee")), fields{"GetMirror.Retiring": false})
	wantEqual(t, s.node("bee").Drain.Done, false)
	s.runHosts()
	s.wantInSync("ant", "cat")
	wantEqual(t, s.node("bee").Drain.Done, true)
	s.accept(&logv1.RemoveNodeOp{Name: "bee"})
}

func TestLeavingVMKeepsItsLastMirror(t *testing.T) {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) { spec.Copies = 0 })
	s.accept(&logv1.SetCopyCountOp{Name: "data", CopyCount: 3})
	s.runHosts()
	s.observe("db", fields{"Phase": logv1.Phase_PHASE_STARTING}) // so the VM can't move live
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantLeaving("db", true)

	s.accept(&logv1.SetCopyCountOp{Name: "data", CopyCount: 2})
	s.refuse(&logv1.SetCopyCountOp{Name: "data", CopyCount: 1}, codePrecondition, text.VMLeaving, "db")
	update := &logv1.UpdateVMOp{Name: "db", Merge: true, Spec: &blixardv1.VMSpec{Copies: 1}}
	s.refuse(update, codePrecondition, text.VMLeaving, "db")

	s.runHosts()
	s.observe("db", asRemoved)
	s.runHosts()
	s.wantHost("db", "bee")
	s.accept(&logv1.SetCopyCountOp{Name: "data", CopyCount: 1})
}

func TestCopiesAvoidTheWritersZone(t *testing.T) {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) { spec.Copies = 1 })
	for id, zone := range map[uint64]string{s.id("ant"): "a", s.id("bee"): "a", s.id("cat"): "a", s.id("dog"): "b"} {
		s.changeFacts(s.nameOf(id), fields{"Labels": map[string]string{"zone": zone}})
	}
	s.accept(&logv1.UpdateVMOp{Name: "db", Merge: true, Spec: &blixardv1.VMSpec{Copies: 2}})
	s.runHosts()
	wantValues(t, s.VM("db").CopyNodes, s.id("dog"))
}

func TestOwnVolumeIsDeletedWithItsVM(t *testing.T) {
	s := copiesScene(t)
	own := s.VM("db").Volumes[1].Volume
	s.refuse(&logv1.GrowVolumeOp{Name: own, SizeMib: 20}, logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CopiesOfOwnDisk, own, "db")
	s.accept(&logv1.GrowVolumeOp{Name: "data", SizeMib: 200})
	s.wantInSync("ant", "bee")
	s.accept(&logv1.DeleteVMOp{Name: "db"})
	s.fence("ant", epochFenced)
	s.runHosts()
	wantEqual(t, s.Volume(own).IsDeleting(), true)
	wantEqual(t, s.Volume("data").NodeId, s.id("bee"))
}

func TestDefaultCopiesSkipVMsThatCannotHaveThem(t *testing.T) {
	s := equippedScene(t)
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{DefaultCopies: 3}})
	for name, want := range map[string]uint32{"plain": 2, "replaced": 0, "shared": 0} {
		spec := specWithDisks(&blixardv1.Disk{Name: "root", SizeBytes: 10 << 20})
		spec.OnHostLoss = 0
		if name == "replaced" {
			spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
		} else if name == "shared" {
			spec.Shares = []*blixardv1.Share{{Tag: "www", Source: "/srv"}}
		}
		wantEqual(t, s.accept(createCmd(name, spec)).GetVm().Spec.Copies, want)
	}
	s.refuseField(&logv1.UpdateVMOp{Name: "plain", Merge: true, Spec: &blixardv1.VMSpec{Copies: 3}},
		logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "spec.copies", text.CopiesNeedHosts, 3, 2)
}

func TestLostWriterWithoutInSyncCopyIsNotPromoted(t *testing.T) {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) { spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT })
	s.accept(&logv1.CreateVolumeOp{Name: "idle", Host: "ant", Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 2}})
	s.fence("ant", epochFenced)
	s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true}) // db keeps the node's record until its long lease has ended
	wantEqual(t, s.Volume("idle").NodeId, s.id("ant"))
}

func TestLostOwnVolumeCanBeGivenUp(t *testing.T) {
	s := copiesScene(t)
	spec := clone(s.VM("db").WrittenSpec)
	spec.GetBoot().Disks = append(spec.GetBoot().Disks, &blixardv1.Disk{Name: "late", SizeBytes: 5 << 20})
	s.accept(updateCmd("db", spec))
	s.fence("ant", epochFenced, epochFencedLong)
	s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true})
	s.refuseInvalid(&logv1.PowerOp{Name: "db", Run: true, NewDisks: []string{"root"}}, "new_disks")
	s.accept(&logv1.PowerOp{Name: "db", Run: true, NewDisks: []string{"late"}})
	s.runHosts()
	s.wantInSync("bee", "cat")
}

// Seed 1771376: the guest still had the volume open when a request gave it up.
func TestVolumeOfRunningGuestIsNotGivenUp(t *testing.T) {
	s := copiesScene(t)
	root := s.diskOf("db", "root").Name
	s.changeInSyncCopies(root, dropCopy, "bee")
	s.loseWriter(root)

	s.refuse(&logv1.PowerOp{Name: "db", Run: true, NewDisks: []string{"root"}}, codePrecondition, text.DiskMayReturn, "db", "root")
}

func TestMirrorIsNotPlannedOverAnotherFile(t *testing.T) {
	s := copiesScene(t)
	revision, _ := s.DesiredVolumes(s.id("bee"))
	other := &logv1.VolumeReport{Uid: s.Volume("data").Uid, CopyId: 1}
	for range 2 {
		s.reportFrom("bee", &logv1.HostReportOp{Volumes: s.deltaOf("bee", revision, other)})
		revision, _ = s.DesiredVolumes(s.id("bee"))
	}
	wantEqual(t, copies.On(s.Volume("data"), s.id("bee")), nil)
}

// restoringScene returns a scene whose VM has only its own disk, and was told to revert to a snapshot.
func restoringScene(t *testing.T) *scene {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) { spec.Volumes = nil })
	s.takeSnapshot("snap", "db")
	s.accept(&logv1.RestoreSnapshotOp{Name: "snap"})
	return s
}

func TestMirrorsStayOutOfSyncDuringARestore(t *testing.T) {
	s := restoringScene(t)
	mayReplace := func() bool {
		return replica.MayReplace(s.assignmentFor(s.VM("db"), s.id("ant")).Volumes[0].Volume.Replication)
	}
	wantEqual(t, mayReplace(), false)
	s.runHosts()
	wantFields(t, s.VM("db"), fields{"CopyNodes": nil})
	wantEqual(t, mayReplace(), true)

	s.accept(&logv1.PowerOp{Name: "db", Run: true, Restart: true})
	wantEqual(t, mayReplace(), false)
	s.runHosts()
	wantFields(t, s.VM("db"), fields{"CopyNodes": []uint64{s.id("bee")}})
}

func TestRestoreIsGivenUpWhenTheVMLeavesItsFailedDisk(t *testing.T) {
	s := restoringScene(t)
	s.loseWriter(s.VM("db").Volumes[0].Volume)
	gone := observationOf(s.VM("db"), vmRunning)
	gone.Removed = true
	s.sendReport("ant", gone)
	s.replan()
	wantFields(t, s.VM("db"), fields{"Placement.NodeId": s.id("bee"), "Restore": nil})
}

func TestCloneHasItsOwnCopies(t *testing.T) {
	s := restoringScene(t)
	s.accept(&logv1.CloneSnapshotOp{Name: "snap", Vm: "twin"})
	wantFields(t, s.Volume(s.VM("twin").Volumes[0].Volume), fields{"Owner": s.VM("twin").Uid, "NodeId": s.id("ant"), "Spec.CopyCount": 2})
}

// loseWriter reports that the writer's file of a volume has disappeared.
func (s *scene) loseWriter(name string) {
	v := s.Volume(name)
	s.reportFrom(s.nameOf(v.NodeId), &logv1.HostReportOp{Volumes: &logv1.InventoryDelta{
		Revision: s.index, Sequence: s.Node(v.NodeId).Host.VolumeSequence + 1, Gone: []string{v.Uid},
	}})
}

func TestTiedVMWaitsForANewCopyOnItsHost(t *testing.T) {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) {
		spec.Copies = 0
		spec.Shares = []*blixardv1.Share{{Tag: "www", Source: "/srv"}}
	})
	s.accept(&logv1.SetCopyCountOp{Name: "data", CopyCount: 2})
	s.runHosts()

	s.loseWriter("data")
	s.observe("db", fields{"Removed": true})
	wantFields(t, s.VM("db"), fields{"Placement": nil})
	wantEqual(t, strings.Contains(s.explain(), "ant needs an in-sync copy of data first"), true)

	s.runHosts()
	s.replan()
	s.wantInSync("ant", "bee")
	wantFields(t, s.VM("db"), fields{"Placement.Node": "ant"})
}

func TestRemovedHostOfAnotherVolumeDoesNotCountAsACopy(t *testing.T) {
	s := copiesScene(t)
	s.accept(&logv1.CreateVolumeOp{Name: "plain", Host: "ant", Spec: &logv1.VolumeSpec{SizeMib: 1}})
	spec := clone(s.VM("db").WrittenSpec)
	spec.Volumes = append(spec.Volumes, &blixardv1.VolumeMount{Volume: "plain", ReadOnly: true})
	s.accept(updateCmd("db", spec))
	s.fence("ant", epochFenced, epochFencedLong)
	s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true})
	s.runHosts()
	wantValues(t, copies.InSyncHosts(s.Volume("data")), s.id("bee"), s.id("cat"))
}

func TestDefaultCopiesSkipVMsWhoseHostsCannotKeepThem(t *testing.T) {
	s := equippedScene(t)
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{DefaultCopies: 2}})
	hypervisors := defaultFacts().Hypervisors
	for _, v := range hypervisors {
		v.Capabilities = (placement.CapabilitiesOf(v) &^ vmspec.Copies).List()
	}
	s.addHost("cat", fields{"Labels": map[string]string{"rootless": "yes"}, "Hypervisors": hypervisors})
	spec := specWithDisks(&blixardv1.Disk{Name: "root", SizeBytes: 10 << 20})
	spec.OnHostLoss = 0
	spec.Require = map[string]string{"rootless": "yes"}
	wantFields(t, s.accept(createCmd("db", spec)).GetVm(), fields{"Spec.Copies": uint32(0), "Placement.Node": "cat"})
}

func TestDisksOfAVMHaveOneNumberOfCopies(t *testing.T) {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) { spec.Copies = 0 })
	s.accept(&logv1.SetCopyCountOp{Name: "data", CopyCount: 3})
	s.runHosts()
	s.wantInSync("ant", "bee", "cat")

	// A higher number in the spec takes no copy from the volume.
	s.accept(&logv1.UpdateVMOp{Name: "db", Merge: true, Spec: &blixardv1.VMSpec{Copies: 2}})
	s.runHosts()
	s.wantInSync("ant", "bee", "cat")

	s.refuse(&logv1.SetCopyCountOp{Name: "data", CopyCount: 1}, codePrecondition, text.CopiesBelowSpec, "db", 2, 1)
	s.accept(&logv1.SetCopyCountOp{Name: "data", CopyCount: 2})
	s.runHosts()
	s.wantInSync("ant", "bee")
}

func TestStoppedVMAdaptsToItsVolumeAtItsStart(t *testing.T) {
	s := copiesScene(t)
	tool := clone(s.VM("db").WrittenSpec)
	tool.Copies = 0
	s.accept(&logv1.CreateVMOp{Name: "tool", Spec: tool, Stopped: true})
	s.accept(&logv1.SetCopyCountOp{Name: "data", CopyCount: 3})
	wantEqual(t, s.ownVolume(s.VM("tool"), "root").Spec.CopyCount, 2)

	s.accept(&logv1.PowerOp{Name: "db"})
	s.observe("db", fields{"Phase": logv1.Phase_PHASE_STOPPED})
	s.accept(&logv1.PowerOp{Name: "tool", Run: true})
	wantEqual(t, s.ownVolume(s.VM("tool"), "root").Spec.CopyCount, 3)
}

func TestOneCopyEndsTheReplicationAndItsRefusals(t *testing.T) {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) { spec.Volumes = nil })
	root := s.VM("db").Volumes[0].Volume
	spec := clone(s.VM("db").WrittenSpec)
	spec.Copies = 1
	spec.Shares = []*blixardv1.Share{{Tag: "www", Source: "/srv"}}
	s.accept(updateCmd("db", spec))
	s.runHosts()
	s.wantInSync("ant")

	s.accept(&logv1.PowerOp{Name: "db"})
	s.observe("db", fields{"Phase": logv1.Phase_PHASE_STOPPED})
	wantFields(t, s.Volume(root), fields{"Replication": nil, "Epoch.Index": s.Volume(root).DesiredRevision})
}

func TestOneCopyAllowsLargeDisksAtOnce(t *testing.T) {
	const large = vmspec.MaxReplicatedMiB + 1
	s := copiesScene(t)
	s.setFreeDisk("ant", 3*large)
	grow := &logv1.GrowVolumeOp{Name: "data", SizeMib: large}
	s.refuseWith(grow, "at most 4 TiB")

	s.accept(&logv1.UpdateVMOp{Name: "db", Merge: true, Spec: &blixardv1.VMSpec{Copies: 1}})
	s.runHosts()
	s.accept(grow)
	spec := clone(s.VM("db").WrittenSpec)
	spec.GetBoot().Disks[0].SizeBytes = large * blixardv1.MiB
	s.accept(updateCmd("db", spec))

	s.refuseWith(&logv1.SetCopyCountOp{Name: "data", CopyCount: 2}, "at most 4 TiB")
	s.refuseWith(&logv1.MigrateVMOp{Name: "db", Offline: true}, "has grown above 4 TiB")
}

func TestBlankDiskOfARunningVMGetsItsCopiesAtOnce(t *testing.T) {
	s := copiesScene(t)
	spec := clone(s.VM("db").WrittenSpec)
	spec.GetBoot().Disks = append(spec.GetBoot().Disks, &blixardv1.Disk{Name: "late", SizeBytes: 5 << 20})
	s.accept(updateCmd("db", spec))
	wantFields(t, s.ownVolume(s.VM("db"), "late"), fields{"AwaitsContent": false, "NodeId": s.id("ant")})
}

func TestExplainPromisesOnlyATakeoverThatWouldHappen(t *testing.T) {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) {
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
		spec.Copies = 3
	})
	s.fence(s.nameOf(s.VM("db").CopyNodes[1]), epochFenced)
	s.runHosts()
	got := s.explain()
	if !strings.Contains(got, "only after 'blixard node confirm-off ant'") || !strings.Contains(got, "has 2 in-sync copies, and should have 3") {
		t.Errorf("got %s", got)
	}
	s = copiesScene(t)
	onlyVoter := slices.Values([]*logv1.Node{{Id: s.id("ant"), Server: logv1.ServerState_SERVER_STATE_VOTER}})
	view := s.copyView()
	vm := s.VM("db")
	wantEqual(t, view.Describe(vm, view.Risk(vm, onlyVoter, nil)), "; bee has all its data, but could not take over, "+
		"because the servers have no quorum without ant")
}

func TestAdviceNamesTheHostOfAMirror(t *testing.T) {
	s := copiesScene(t)
	wantEqual(t, s.apply(&logv1.RemoveNodeOp{Name: "bee"}).GetError().GetReason(), text.NodeHasReplica.Name)
	s.accept(&logv1.CreateVolumeOp{Name: "spare", Host: "cat", Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 2}})
	s.runHosts()
	mirror := s.Node(s.Volume("spare").Copies[0].NodeId)
	s.accept(&logv1.DeleteVolumeOp{Name: "spare"})
	s.reportVolumes("cat")
	wantEqual(t, s.Volume("spare").Status.Message, text.CopiesToDelete.With(mirror.Name))
}

func TestRemovalOfHostWithRetiringMirrorAdvisesToStartIt(t *testing.T) {
	s := equippedScene(t)
	s.accept(&logv1.CreateVolumeOp{Name: "spare", Host: "ant", Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 2}})
	s.runHosts()
	mirror := s.nameOf(s.Volume("spare").Copies[0].NodeId)
	remove := &logv1.RemoveNodeOp{Name: mirror}
	s.fence(mirror, epochFenced)

	s.accept(&logv1.SetCopyCountOp{Name: "spare", CopyCount: 1})

	s.refuse(remove, codePrecondition, text.NodeHasRetiringCopy, mirror, "spare", "ant")
}

// Seed 4007983: no other copy replaced the mirror, so the writer kept its desired state, and its replication session never ended.
func TestRemovalOfLostMirrorGivesTheWriterANewDesiredState(t *testing.T) {
	s := equippedScene(t)
	s.accept(&logv1.CreateVolumeOp{Name: "spare", Host: "ant", Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 2}})
	s.runHosts()
	s.fence("bee", epochFenced, epochFencedLong)
	s.runHosts()
	oldRevision, oldDesired := s.DesiredVolumes(s.id("ant"))
	wantEqual(t, len(oldDesired[0].Replication.Peers), 1)

	s.accept(&logv1.RemoveNodeOp{Name: "bee", Lost: true})

	revision, desiredVolumes := s.DesiredVolumes(s.id("ant"))
	wantEqual(t, len(desiredVolumes[0].Replication.Peers), 0)
	wantEqual(t, revision > oldRevision, true)
	wantEqual(t, desiredVolumes[0].Replication.Version > oldDesired[0].Replication.Version, true)
}

// Seed 1288343: the space was offered only when the mirror was deleted too.
func TestDeletedWriterFreesItsSpaceBeforeItsMirror(t *testing.T) {
	s := copiesScene(t)
	s.accept(&logv1.CreateVolumeOp{Name: "spare", Host: "cat", Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 2}})
	s.runHosts()
	s.addVM("waiting", statelessSpec(onlyOn("nowhere")))

	tx := s.newTrial()
	cat := copyNode(tx.NodeByName("cat"))
	tx.dropVolume(tx.Volume("spare"), cat)
	tx.putRecord(nodeKey(cat.Id), cat)
	wantEqual(t, tx.meta.PlaceMore, true)
}

// Seed 820925: a new disk without a host kept the other volume from its third copy.
func TestVolumeWithoutAHostDoesNotBlockTheOthers(t *testing.T) {
	s := copiesScene(t)
	g, _ := s.groupOf(s.Volume("data"))
	more := clone(g.Volumes[0])
	more.Spec.CopyCount = 3
	g.Volumes = []*logv1.ClusterVolume{{Spec: more.Spec, Replication: &logv1.Replication{}}, more}
	wantEqual(t, len(s.copyView().Plan(g)[1].Volume.Copies), 2)
}

func TestVolumeOfAVMWithASharedDirectoryGetsItsCopy(t *testing.T) {
	s := copiesScene(t)
	vm := &logv1.VM{Spec: clone(s.VM("db").Spec), ShareNodeId: s.id("ant")}
	vm.Spec.Shares = []*blixardv1.Share{{Tag: "www", Source: "/only/here"}}
	wantEqual(t, len(slices.Collect(s.hostsForCopy(vm, 1, nil))) > 0, true)
}

func TestUpdateNeedsSpaceForAllThatItAdds(t *testing.T) {
	withSizes := func(copyCount uint32, mib uint64) *blixardv1.VMSpec {
		spec := specWithDisks(&blixardv1.Disk{Name: "a", SizeBytes: mib * blixardv1.MiB}, &blixardv1.Disk{Name: "b", SizeBytes: mib * blixardv1.MiB})
		spec.Copies = copyCount
		spec.OnHostLoss = 0
		return spec
	}
	s := equippedScene(t)
	capacity := s.node("ant").Host.Facts.Capacity.DiskMib
	s.runVM("db", withSizes(1, capacity/3))
	s.accept(updateCmd("db", withSizes(2, capacity/3)))
	wantEqual(t, s.node("ant").Host.Allocated.DiskMib, capacity/3*2)
	wantEqual(t, s.request(updateCmd("db", withSizes(2, capacity*3/5))).GetError().GetReason(), text.NotEnoughDisk.Name)
}

func TestUpdateDoesNotReuseSpaceOfRunningSpec(t *testing.T) {
	s := webScene(t, statelessSpec())
	capacity := s.NodeByName("ant").Host.Facts.Capacity.DiskMib
	s.editVM("web", fields{"Placement.DiskMib": capacity})
	s.editNode("ant", fields{"Host.Allocated.DiskMib": capacity})
	s.accept(&logv1.CreateVolumeOp{Name: "data", Spec: &logv1.VolumeSpec{SizeMib: 10}})
	spec := statelessSpec(fields{"Volumes": []*blixardv1.VolumeMount{{Volume: "data"}}, "OnHostLoss": open})
	s.refuse(updateCmd("web", spec), codePrecondition, text.NotEnoughDisk, "ant", 0, 10)
}

func TestDeletionEndsIfHostHasAnotherCopy(t *testing.T) {
	s := equippedScene(t)
	v := s.accept(&logv1.CreateVolumeOp{Name: "data", Host: "ant", Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 2}}).GetVolume()
	s.accept(&logv1.DeleteVolumeOp{Name: "data"})
	delta := s.UnrecordedVolumes(s.id("ant"), &logv1.VolumeInventory{Revision: s.index, Sequence: 99, Volumes: []*logv1.VolumeReport{{Uid: v.Uid, CopyId: v.CopyId + 1}}})
	wantEqual(t, slices.Contains(delta.GetGone(), v.Uid), true)
}

func TestStoppedVMDoesNotPreventFailoverOfSharedVolume(t *testing.T) {
	s := copiesScene(t)
	spec := specWithDisks(&blixardv1.Disk{Name: "root", SizeBytes: 10 << 20})
	spec.Volumes = []*blixardv1.VolumeMount{{Volume: "data"}}
	spec.OnHostLoss = 0
	stop := func(name string) {
		s.accept(&logv1.PowerOp{Name: name})
		s.observe(name, fields{"Phase": logv1.Phase_PHASE_STOPPED})
	}
	stop("db")
	s.runVM("tool", spec)
	stop("tool")
	s.accept(&logv1.PowerOp{Name: "db", Run: true})
	s.runHosts()
	s.observe("db")
	wantEqual(t, strings.Contains(s.explain(), "bee can take over"), true)

	s.fence("ant", epochFenced)
	wantFields(t, s.VM("db"), fields{"Placement.NodeId": s.id("bee")})
	s.fence("ant", epochFencedLong)
	wantFields(t, s.VM("tool"), fields{"Placement": nil})
}

func TestExplainAnnouncesTheRepairAfterAFailover(t *testing.T) {
	s := copiesScene(t)
	s.fence("ant", epochFenced)
	s.runHosts()
	wantEqual(t, strings.Contains(s.explain(), "the copy of data on ant catches up when it is usable again, "+
		"or is replaced after 10m if another host fits"), true)

	s.setNextTime(s.meta.LoggedTime + 601e9)
	s.apply(&logv1.PlaceOp{})
	s.apply(s.DueRepairs(s.meta.LoggedTime))
	wantEqual(t, strings.Contains(s.explain(), "the copy of data on cat is not up to date yet; 'blixard volume list' shows the progress"), true)

	s.runHosts()
	wantEqual(t, strings.Contains(s.explain(), "cat can take over"), true)
	s.editVM("db", fields{"Placement.TargetLease": logv1.LeaseClass_LEASE_CLASS_LONG})
	wantEqual(t, strings.Contains(s.explain(), "cat has all its data, but would wait for the VM's long lease, or for 'blixard node confirm-off bee'"), true)
}

// changeInSyncCopies reports one change of the in-sync copies of one volume by the writer on ant. host is the mirror that it concerns.
func (s *scene) changeInSyncCopies(volume string, kind logv1.InSyncChangeKind, host string) {
	v := s.Volume(volume)
	o := s.desiredReplication(v, s.id("ant"))
	change := &logv1.InSyncChange{Kind: kind, Version: o.Version, SessionKey: o.SessionKey, Ref: &logv1.CopyRef{NodeId: s.id(host), CopyId: copies.On(v, s.id(host)).CopyId}}
	s.reportFrom("ant", &logv1.HostReportOp{Volumes: &logv1.InventoryDelta{
		Revision: s.index, Sequence: s.node("ant").Host.VolumeSequence + 1,
		Changed: []*logv1.VolumeReport{{
			Uid: v.Uid, Name: v.Name, Format: v.Spec.Format, SizeMib: v.Spec.SizeMib, CopyId: v.CopyId,
			Label: &logv1.CopyLabel{}, Replication: &logv1.ReplicationReport{Key: keyFor(s.id("ant")), Change: change},
		}},
	}})
}

const (
	addCopy  = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_ADD
	dropCopy = logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP
)

func TestDrainKeepsAllOldCopiesUntilTheLastDiskHasCaughtUp(t *testing.T) {
	s := copiesScene(t)
	root := s.VM("db").Volumes[1].Volume
	s.accept(&logv1.DrainOp{Name: "bee"})
	s.reportCopies("cat", s.nextChange)
	s.changeInSyncCopies(root, addCopy, "cat")
	wantValues(t, copies.InSyncHosts(s.Volume(root)), s.id("ant"), s.id("bee"), s.id("cat"))
	wantFields(t, copies.On(s.Volume(root), s.id("bee")), fields{"GetMirror.Retiring": false})
	s.runHosts()
	s.wantInSync("ant", "cat")
}

func TestRecoveryKeepsACopyThatFellOutOfSyncLater(t *testing.T) {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) { spec.Copies = 3 })
	s.changeInSyncCopies("data", dropCopy, "bee")
	s.changeInSyncCopies("data", dropCopy, "cat")
	s.fence("ant", epochFenced, epochFencedLong)
	s.accept(&logv1.RecoverVolumeOp{Name: "data", From: "bee"})
	wantEqual(t, s.Volume("data").NodeId, s.id("bee"))
	wantEqual(t, copies.On(s.Volume("data"), s.id("cat")).GetMirror().IsCreated(), false)
}

func TestExplainNamesTheDiskThatNeedsARecovery(t *testing.T) {
	s := copiesScene(t)
	root := s.VM("db").Volumes[1].Volume
	s.changeInSyncCopies(root, dropCopy, "bee")
	s.fence("ant", epochFenced)
	wantEqual(t, strings.Contains(s.explain(), "blixard volume recover "+root+" --from bee"), true)
	s.accept(&logv1.RecoverVolumeOp{Name: root, From: "bee"})
	s.fence("ant", epochFencedLong)
	s.runHosts()
	s.apply(&logv1.PlaceOp{})
	wantFields(t, s.VM("db"), fields{"Placement.NodeId": s.id("bee")})
}

func TestInSyncCopiesOnDifferentHostsAreCollected(t *testing.T) {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) { spec.Copies = 3 })
	s.changeInSyncCopies("data", dropCopy, "bee")
	s.changeInSyncCopies(s.VM("db").Volumes[1].Volume, dropCopy, "cat")
	s.fence("ant", epochFenced, epochFencedLong)
	wantEqual(t, strings.Contains(s.explain(), "each disk has an in-sync copy, but no host has them all; "+
		"'blixard node remove ant --lost' collects them on one host"), true)
	s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true})
	s.runHosts()
	s.accept(&logv1.PowerOp{Name: "db", Run: true})
	wantEqual(t, s.wantAssigned("db").Run, true)
	wantEqual(t, len(s.VM("db").CopyNodes), 2)
}

func TestStoppedVMOnAnotherHostDoesNotPinAVolume(t *testing.T) {
	s := copiesScene(t)
	v := s.Volume("data")
	s.editVM("db", fields{"Deallocated": true, "Run": false, "Placement.NodeId": s.id("cat")})
	wantEqual(t, s.isOpenByOther(v, &logv1.VM{Uid: "waiting"}), false)
	s.editVM("db", fields{"Placement.NodeId": s.id("ant")})
	wantEqual(t, s.isOpenByOther(v, &logv1.VM{Uid: "waiting"}), true)
}

// Seed 1334087: a lost host without a file of the volume took the place of a copy.
func TestLostHostOfAnotherVolumeGetsItsCopyOnlyAfterItsReturn(t *testing.T) {
	for _, c := range []struct {
		otherCopyCount uint32
		isCopiedBefore bool
	}{{0, false}, {0, true}, {2, false}} {
		s := copiesScene(t)
		s.accept(&logv1.CreateVolumeOp{Name: "other", Host: "dog", Spec: &logv1.VolumeSpec{SizeMib: 1}})
		s.accept(&logv1.CreateVolumeOp{Name: "mirrored", Host: "cat", Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 2}})
		s.runHosts()
		if c.isCopiedBefore {
			s.accept(&logv1.SetCopyCountOp{Name: "mirrored", CopyCount: 3})
			s.runHosts()
		}
		s.fence("dog", epochFenced)
		if c.otherCopyCount > 0 { // too late: only dog has the data
			s.accept(&logv1.SetCopyCountOp{Name: "other", CopyCount: c.otherCopyCount})
		}
		s.runHosts()
		s.setNextTime(s.meta.LoggedTime + 601e9)
		spec := specWithDisks()
		s.accept(&logv1.CreateVMOp{Name: "web", Spec: spec, Stopped: true})
		spec = clone(spec)
		spec.Volumes = []*blixardv1.VolumeMount{{Volume: "mirrored"}, {Volume: "other"}}
		s.accept(updateCmd("web", spec))
		s.accept(&logv1.SetCopyCountOp{Name: "mirrored", CopyCount: 3})
		s.runHosts()
		wantEqual(t, len(copies.InSyncHosts(s.Volume("mirrored"))), 3)

		s.bootHost("dog")
		s.runHosts()
		wantEqual(t, s.Volume("mirrored").NodeId, s.Volume("other").NodeId)
		wantEqual(t, len(copies.InSyncHosts(s.Volume("mirrored"))), 3)
	}
}

func TestDrainDoesNotStopAVMForAMirrorThatIsBeingRemoved(t *testing.T) {
	s := copiesScene(t)
	s.editVM("db", fields{"Status.Phase": logv1.Phase_PHASE_STARTING}) // so it can't move live
	s.accept(&logv1.UpdateVMOp{Name: "db", Merge: true, Spec: &blixardv1.VMSpec{Copies: 1}})
	wantFields(t, copies.On(s.Volume("data"), s.id("bee")).GetMirror(), fields{"IsInSync": true, "Retiring": true})

	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantVM("db", fields{"Placement.Leaving": false})
}

func TestStoppedVMDoesNotLeaveForAMirrorThatIsBeingRemoved(t *testing.T) {
	s := copiesScene(t)
	s.accept(&logv1.PowerOp{Name: "db"})
	s.accept(&logv1.UpdateVMOp{Name: "db", Merge: true, Spec: &blixardv1.VMSpec{Copies: 1}})

	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantVM("db", fields{"Placement.Leaving": false})
}

func TestMoreCopiesOfOneVolumeTakeNoneFromAnother(t *testing.T) {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) { spec.Copies = 3 })
	s.editVM("db", fields{"Run": false, "Deallocated": true})
	s.lastTx().putRecord(volumeKey("data"), edited(s.Volume("data"), fields{"Spec.CopyCount": 1}))

	s.lastTx().setCopyCount(&logv1.SetCopyCountOp{Name: "data", CopyCount: 2})
	wantEqual(t, copies.Wanted(s.Volume("data")), 2)
	wantEqual(t, copies.Wanted(s.diskOf("db", "root")), 3)
}
