package cluster

import (
	"crypto/sha256"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	snapCreating = logv1.SnapshotState_SNAPSHOT_STATE_CREATING
	snapReady    = logv1.SnapshotState_SNAPSHOT_STATE_READY
	snapFailed   = logv1.SnapshotState_SNAPSHOT_STATE_FAILED
)

// snapshotScene returns the single host n1, on which the VM web runs.
func snapshotScene(t *testing.T) *scene {
	s := singleNodeScene(t)
	f := defaultFacts()
	f.Hypervisors = []*logv1.HypervisorFact{{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Version: "7"}}
	s.apply(&logv1.HostBootOp{NodeId: 1, BootId: "b", Facts: f})
	kernel := strings.Repeat("a", 64)
	s.apply(&logv1.AnnounceArtifactOp{Digest: kernel, Size: 5, NodeId: 1})
	s.accept(createCmd("web", &blixardv1.VMSpec{MemoryBytes: 100 << 20, Interfaces: noInterfaces(), Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{
		Kernel: &blixardv1.ImageRef{Digest: kernel, SizeBytes: 5}, Disks: []*blixardv1.Disk{{Name: "data", SizeBytes: 50 << 20}},
	}}}))
	s.reportSnapshots(nil)
	return s
}

// reportSnapshots reports the VM as running, with the given snapshot results.
func (s *scene) reportSnapshots(results []*logv1.SnapshotResult) {
	vm := s.VM("web")
	s.sendReport("n1", &logv1.Observation{
		Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Attempt: 1, Phase: logv1.Phase_PHASE_RUNNING, SpecGeneration: vm.SpecGeneration,
		Lease: vm.Placement.TargetLease, AssignmentRevision: vm.AssignmentRevision, Snapshots: results,
	})
}

func (s *scene) reportKept(revision uint64, missing ...string) {
	s.reportFrom("n1", &logv1.HostReportOp{SnapshotsKept: revision, SnapshotsMissing: missing})
}

// readySnapshot requests a snapshot, reports it as taken, and returns it.
func (s *scene) readySnapshot(name string) *logv1.VMSnapshot {
	s.t.Helper()
	s.accept(&logv1.CreateSnapshotOp{Name: name, Vm: "web"})
	s.reportSnapshots([]*logv1.SnapshotResult{{Uid: s.Snapshot(name).Uid, Image: &logv1.SnapshotImage{SizeBytes: 80 << 20, Version: "7"}}})
	if p := s.Snapshot(name); p.State != snapReady {
		s.t.Fatal(p)
	}
	return s.Snapshot(name)
}

// A snapshot first reserves its maximum size, then its actual size. The space is freed only when the
// host reports the files as removed.
func TestSnapshotReservesSpaceUntilRemoved(t *testing.T) {
	s := snapshotScene(t)
	own := s.reservedMiB("n1")
	s.accept(&logv1.CreateSnapshotOp{Name: "s", Vm: "web"})
	p := s.Snapshot("s")
	_, list := s.Assignments(1, 0)
	if p.State != snapCreating || s.reservedMiB("n1") != own+100+16+50 || len(list[0].Snapshots) != 1 || list[0].Snapshots[0].Uid != p.Uid {
		t.Fatal(p, s.reservedMiB("n1"), list)
	}
	if refs := s.referenceCount(strings.Repeat("a", 64)); refs != 2 {
		t.Error("its kernel is needed by", refs)
	}
	s.refuseWith(&logv1.RestoreSnapshotOp{Name: "s"}, "is not ready")
	s.refuseWith(&logv1.CreateSnapshotOp{Name: "s", Vm: "web"}, "exists")
	s.reportSnapshots([]*logv1.SnapshotResult{{Uid: p.Uid, Image: &logv1.SnapshotImage{SizeBytes: 80<<20 + 1, Version: "7"}}})
	if _, list = s.Assignments(1, 0); s.reservedMiB("n1") != own+81 || len(list[0].Snapshots) != 0 || len(s.KeptSnapshots(1)) != 1 {
		t.Fatal(s.reservedMiB("n1"), list)
	}
	s.accept(&logv1.DeleteSnapshotOp{Name: "s"})
	at := s.Node(1).Host.SnapshotRevision
	if at != s.Revision() || len(s.KeptSnapshots(1)) != 0 || s.AwaitsKeepListReport(1, at-1, nil) || !s.AwaitsKeepListReport(1, at, nil) {
		t.Fatal("its host is not told", at)
	}
	s.reportKept(at - 1)
	if s.Snapshot("s") == nil || s.reservedMiB("n1") != own+81 {
		t.Fatal("it is forgotten before its host has removed it")
	}
	s.reportKept(at)
	if s.Snapshot("s") != nil || s.reservedMiB("n1") != own || s.referenceCount(strings.Repeat("a", 64)) != 1 {
		t.Fatal(s.Snapshot("s"), s.reservedMiB("n1"))
	}
}

func TestSnapshotMayLackFilesWhileItIsTaken(t *testing.T) {
	s := snapshotScene(t)
	uid := s.requestSnapshot("snap", "web").Uid
	keepList := s.node("n1").Host.SnapshotRevision

	s.reportKept(keepList, uid)
	wantFields(t, s.Snapshot("snap"), fields{"State": snapCreating})
	wantRule(t, "the report of the missing files needs an entry", s.AwaitsKeepListReport(s.id("n1"), keepList, []string{uid}), false)
}

func TestMissingFilesFromBeforeASnapshotWasReadyAreIgnored(t *testing.T) {
	s := snapshotScene(t)
	snapshot := s.requestSnapshot("snap", "web")
	earlierKeepList := s.node("n1").Host.SnapshotRevision
	s.reportResults("web", takenResult(snapshot))

	s.reportKept(earlierKeepList, snapshot.Uid)
	wantFields(t, s.Snapshot("snap"), fields{"State": snapReady})
}

func TestSnapshotWithMissingFilesFails(t *testing.T) {
	s := snapshotScene(t)
	uid := s.readySnapshot("snap").Uid
	wantRule(t, "the report of the missing files needs an entry", s.AwaitsKeepListReport(s.id("n1"), s.index, []string{uid}), true)

	s.reportKept(s.index, uid)
	wantFields(t, s.Snapshot("snap"), fields{"State": snapFailed})
	wantWords(t, s.Snapshot("snap").Message, "n1 does not have its files")
}

func TestSnapshotWithMissingFilesReleasesItsSpaceAfterTheCleanup(t *testing.T) {
	s := snapshotScene(t)
	withoutSnapshot := s.reservedMiB("n1")
	uid := s.readySnapshot("snap").Uid
	s.reportKept(s.index, uid)

	s.confirmKeepList("n1")
	s.wantReservedDisk("n1", withoutSnapshot)
	s.accept(&logv1.DeleteSnapshotOp{Name: "snap"})
}

// A failed snapshot keeps its record, and releases its space after the host's cleanup.
func TestFailedSnapshotReleasesSpace(t *testing.T) {
	s := snapshotScene(t)
	own := s.reservedMiB("n1")
	s.accept(&logv1.CreateSnapshotOp{Name: "s", Vm: "web"})
	s.reportSnapshots([]*logv1.SnapshotResult{{Uid: s.Snapshot("s").Uid, Message: "the disk is full"}})
	if p := s.Snapshot("s"); p.State != snapFailed || p.Message != "the disk is full" || s.reservedMiB("n1") == own || len(s.KeptSnapshots(1)) != 0 {
		t.Fatal(p, s.reservedMiB("n1"))
	}
	s.reportKept(s.Node(1).Host.SnapshotRevision)
	if s.reservedMiB("n1") != own || s.Snapshot("s") == nil {
		t.Fatal(s.reservedMiB("n1"))
	}
	// A pending snapshot fails when its VM leaves the host.
	s.accept(&logv1.CreateSnapshotOp{Name: "late", Vm: "web"})
	s.request(&logv1.DeleteVMOp{Name: "web"})
	vm := s.VM("web")
	s.sendReport("n1", &logv1.Observation{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Removed: true, Lease: vm.Placement.TargetLease, AssignmentRevision: vm.AssignmentRevision})
	if p := s.Snapshot("late"); p.State != snapFailed {
		t.Fatal(p)
	}
}

func TestUnsupportedSnapshotIsRefused(t *testing.T) {
	for hypervisor, why := range map[blixardv1.Hypervisor]string{
		blixardv1.Hypervisor_HYPERVISOR_QEMU: "", blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR: "",
		blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER: "", blixardv1.Hypervisor_HYPERVISOR_PROCESS: "process does not support snapshot",
	} {
		s := snapshotScene(t)
		vm := clone(s.VM("web"))
		vm.Placement.Hypervisor = hypervisor
		if got := s.whyNoSnapshot(vm); got != why {
			t.Errorf("%v: %q", hypervisor, got)
		}
	}
	s := snapshotScene(t)
	vm := clone(s.VM("web"))
	vm.Placement.Devices = []*logv1.Device{{Kind: "gpu", Address: "0000:01:00.0"}} // the VM runs with a device that its newest spec lacks
	s.lastTx().putRecord(vmKey("web"), vm)
	s.refuseWith(&logv1.CreateSnapshotOp{Name: "s", Vm: "web"}, "the VM uses PCI devices of its host")
	vm = clone(vm)
	vm.Placement.Devices = nil
	vm.Spec.Devices = []*blixardv1.DeviceRequest{{Kind: "gpu"}}
	s.lastTx().putRecord(vmKey("web"), vm)
	s.refuseWith(&logv1.CreateSnapshotOp{Name: "s", Vm: "web"}, "the VM uses PCI devices of its host")
}

// A restore starts a new run, happens once, and is cancelled by a restart. The snapshot can't be
// deleted while the restore is pending.
func TestSnapshotRestoreHappensOnce(t *testing.T) {
	s := snapshotScene(t)
	p := s.readySnapshot("s")
	before := s.VM("web").RunGeneration
	s.accept(&logv1.RestoreSnapshotOp{Name: "s"})
	vm := s.VM("web")
	if r := vm.Restore; r.GetUid() != p.Uid || r.Index != s.Revision() || !r.Memory || vm.RunGeneration != before+1 {
		t.Fatal(vm)
	}
	if _, list := s.Assignments(1, 0); list[0].Restore.GetUid() != p.Uid {
		t.Fatal(list)
	}
	s.refuseWith(&logv1.DeleteSnapshotOp{Name: "s"}, "are starting from")
	s.refuseWith(&logv1.CreateSnapshotOp{Name: "other", Vm: "web"}, "is starting from")
	observe := func(restored uint64) {
		vm := s.VM("web")
		s.sendReport("n1", &logv1.Observation{
			Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Attempt: 2, Phase: logv1.Phase_PHASE_RUNNING, SpecGeneration: vm.SpecGeneration,
			Lease: vm.Placement.TargetLease, AssignmentRevision: vm.AssignmentRevision, Restored: restored,
		})
	}
	observe(vm.Restore.Index - 1)
	if s.VM("web").Restore == nil {
		t.Fatal("an older restore counts for this one")
	}
	observe(vm.Restore.Index)
	if s.VM("web").Restore != nil {
		t.Fatal("it is done, and asked for again")
	}
	s.accept(&logv1.RestoreSnapshotOp{Name: "s"})
	s.accept(&logv1.PowerOp{Name: "web", Run: true, Restart: true})
	if s.VM("web").Restore != nil {
		t.Fatal("a restart does not give it up")
	}
	// Another hypervisor version may not be able to load the memory.
	n := s.Node(1)
	f := clone(n.Host.Facts)
	f.Hypervisors[0].Version = "8"
	s.reportFrom("n1", &logv1.HostReportOp{Facts: f})
	s.refuseWith(&logv1.RestoreSnapshotOp{Name: "s"}, "now has 8")
}

func TestCloneStartsOnHostOfSnapshot(t *testing.T) {
	s := snapshotScene(t)
	p := s.readySnapshot("s")
	cloned := func(name string) *logv1.VM {
		return s.accept(&logv1.CloneSnapshotOp{Name: "s", Vm: name}).GetVm()
	}
	vm := cloned("clone")
	if r := vm.Restore; r.GetUid() != p.Uid || r.Memory || !r.Clone || vm.Uid == s.VM("web").Uid || vm.Placement.GetNodeId() != 1 {
		t.Fatal(vm)
	}
	if n := s.vmNeed(vm); n.Only != 1 {
		t.Fatal(n)
	}
	s.accept(&logv1.PowerOp{Name: "clone", Run: true, Restart: true})
	if s.VM("clone").Restore == nil {
		t.Fatal("it would boot from nothing")
	}
	s.refuseWith(&logv1.RemoveNodeOp{Name: "n1"}, "n1")
}

// fenceHostOf gives a VM of snapshotScene a policy and its lease, and then fences the only host.
func (s *scene) fenceHostOf(vm string, policy blixardv1.OnHostLoss, lease logv1.LeaseClass) {
	s.editVM(vm, fields{"Spec.OnHostLoss": policy, "Placement.Lease": lease})
	s.fence("n1", epochFenced)
}

func TestReplacedVMGivesUpItsRestoreWhenTheHostIsLost(t *testing.T) {
	s := snapshotScene(t)
	s.readySnapshot("snap")
	s.accept(&logv1.RestoreSnapshotOp{Name: "snap"})

	s.fenceHostOf("web", replace, leaseShort)
	s.wantVM("web", fields{"Restore": nil, "Status.Reason": "NoHostFits"})
	wantWords(t, s.VM("web").Status.Message, "no host can run it now")
	s.wantEventCount("RestoreLost", 1)
}

func TestWaitingVMKeepsItsRestoreWhenTheHostIsLost(t *testing.T) {
	s := snapshotScene(t)
	s.readySnapshot("snap")
	s.accept(&logv1.RestoreSnapshotOp{Name: "snap"})

	s.fenceHostOf("web", wait, leaseLong)
	s.wantVM("web", fields{"Restore.Name": "snap", "Status.Reason": "HostLost"})
	wantWords(t, s.VM("web").Status.Message, "the snapshot snap from which it was to resume is there, too")
	s.wantEventCount("RestoreLost", 0)
}

// A clone has nothing else to start from, so it waits although its policy is to be replaced.
func TestCloneWaitsForTheLostHostOfItsSnapshot(t *testing.T) {
	s := snapshotScene(t)
	s.readySnapshot("snap")
	s.accept(&logv1.CloneSnapshotOp{Name: "snap", Vm: "clone"})

	s.fenceHostOf("clone", replace, leaseShort)
	s.wantVM("clone", fields{"Restore.Name": "snap", "Status.Reason": "NoHostFits"})
	wantWords(t, s.VM("clone").Status.Message, "the VM starts from the snapshot snap, which only n1 has, and that host has not responded")
	s.wantEventCount("RestoreLost", 0)
}

// The loss of a snapshot is handled for every VM that starts from it.
func TestLostSnapshotCancelsRestoreButNotClone(t *testing.T) {
	for name, lose := range map[string]func(*scene, *logv1.VMSnapshot){
		"the snapshot's files are missing": func(s *scene, p *logv1.VMSnapshot) { s.reportKept(s.Revision(), p.Uid) },
		"the snapshot's host is removed": func(s *scene, p *logv1.VMSnapshot) {
			s.txAt(s.Revision()).loseSnapshots(s.Node(1))
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := snapshotScene(t)
			p := s.readySnapshot("s")
			// The clone's name sorts before the original's.
			s.accept(&logv1.CloneSnapshotOp{Name: "s", Vm: "clone"})
			s.accept(&logv1.RestoreSnapshotOp{Name: "s"})
			s.refuseWith(&logv1.DeleteSnapshotOp{Name: "s"}, "VMs are starting from the snapshot s: web, clone")
			lose(s, p)
			if s.VM("web").Restore != nil {
				t.Error("a VM with disks of its own waits for what is not there")
			}
			if s.VM("clone").Restore == nil {
				t.Error("a clone would boot from nothing")
			}
			var told []string
			s.Events(0, func(ev *logv1.Event) bool {
				if ev.Type == "RestoreLost" {
					told = append(told, ev.Vm)
				}
				return true
			})
			if !slices.Equal(told, []string{"web"}) {
				t.Errorf("told are %v", told)
			}
		})
	}
}

const snapDeleting = logv1.SnapshotState_SNAPSHOT_STATE_DELETING

// snapshotSpec returns a spec whose snapshot needs up to 130 MiB: the memory, the writable disk, and
// 16 MiB of device state. The VM itself needs 53 MiB.
func snapshotSpec() *blixardv1.VMSpec {
	return specWithDisks(&blixardv1.Disk{Name: "base", Source: aKernel, SizeBytes: 3 << 20, ReadOnly: true}, &blixardv1.Disk{Name: "data", SizeBytes: 50 << 20})
}

func (s *scene) requestSnapshot(name, vm string) *logv1.VMSnapshot {
	s.t.Helper()
	return s.accept(&logv1.CreateSnapshotOp{Name: name, Vm: vm}).GetSnapshot()
}

func (s *scene) reportResults(vm string, results ...*logv1.SnapshotResult) {
	host, o := s.sideObservation(s.VM(vm), true)
	o.Snapshots = results
	s.sendReport(s.nameOf(host), o)
}

func takenResult(p *logv1.VMSnapshot) *logv1.SnapshotResult {
	return &logv1.SnapshotResult{Uid: p.Uid, Image: &logv1.SnapshotImage{SizeBytes: 70 << 20, Version: "8.2", Machine: "q35"}}
}

func (s *scene) takeSnapshot(name, vm string) *logv1.VMSnapshot {
	s.t.Helper()
	s.reportResults(vm, takenResult(s.requestSnapshot(name, vm)))
	return s.Snapshot(name)
}

// wantKeepList checks that the last entry has sent a new list of snapshots to a host.
func (s *scene) wantKeepList(host string, uids ...string) {
	s.t.Helper()
	wantFields(s.t, s.node(host).Host, fields{"Revision": s.index, "SnapshotRevision": s.index})
	wantValues(s.t, s.KeptSnapshots(s.id(host)), uids...)
}

// confirmKeepList reports a current keep list as applied, and checks that this needs exactly one entry.
func (s *scene) confirmKeepList(host string) {
	s.t.Helper()
	wantEqual(s.t, s.AwaitsKeepListReport(s.id(host), s.index, nil), true)
	s.reportFrom(host, &logv1.HostReportOp{SnapshotsKept: s.index})
	wantEqual(s.t, s.AwaitsKeepListReport(s.id(host), s.index, nil), false)
}

func TestSnapshotRecordsTheRunningSpec(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", snapshotSpec())
	resize := func(vcpus uint32) {
		s.accept(&logv1.UpdateVMOp{Name: "web", Merge: true, Spec: &blixardv1.VMSpec{Vcpus: vcpus}})
	}
	resize(2)
	s.observe("web")
	vm := s.VM("web")
	hash := sha256.Sum256(logv1.Encode(vm.Spec))
	disk := s.ownVolume(vm, "data")
	var requests []*logv1.SnapshotRequest
	for i := range uint32(record.CurrentLimits().Generations + 1) {
		name := fmt.Sprint("snap", 9-i)
		p := s.requestSnapshot(name, "web")
		wantProto(t, p, &logv1.VMSnapshot{
			Name: name, Uid: s.newUID(), Vm: "web", VmUid: vm.Uid, Spec: vm.Spec, SpecGeneration: 2, SpecHash: hash[:], NodeId: s.id("ant"), Node: "ant",
			State: snapCreating, Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, DiskMib: 130, Incarnation: vm.Placement.Incarnation,
			Volumes:    []*logv1.SnapshotVolume{{Disk: "data", Name: disk.Name, Uid: disk.Uid, Spec: disk.Spec}},
			CreateTime: s.wallTime(), Revision: s.index, ChangeRevision: s.index,
		})
		s.wantEvents(event{"SnapshotRequested", "web", "ant", text.SnapshotRequested.With(name)})
		requests = append(requests, &logv1.SnapshotRequest{Uid: p.Uid, SpecGeneration: p.SpecGeneration})
		wantList(t, s.wantAssigned("web").Snapshots, requests...)
		resize(3 + i)
	}
	s.editVM("web", fields{"Status.SpecGeneration": 1}) // a late report
	s.refuse(&logv1.CreateSnapshotOp{Name: "late", Vm: "web"}, codePrecondition, text.CannotSnapshot, "web", text.SpecForgotten.With(), text.RestartFirst.With("web"))
}

func TestCreateSnapshotRefusals(t *testing.T) {
	s := equippedScene(t)
	op := &logv1.CreateSnapshotOp{Name: "snap", Vm: "web"}
	s.refuseInvalid(&logv1.CreateSnapshotOp{Name: "-", Vm: "web"}, "name")
	s.refuse(op, codeNotFound, text.VMNotFound, "web")
	s.runVM("web", snapshotSpec())
	for _, free := range []int{-5, 129} {
		s.setFreeDisk("ant", free)
		s.refuse(op, codePrecondition, text.NoRoomForSnapshot, "web", 130, "ant", max(free, 0))
	}
	s.setFreeDisk("ant", 130)
	_, o := s.sideObservation(s.VM("web"), true)
	o.Phase = logv1.Phase_PHASE_PAUSED
	s.sendReport("ant", o)
	s.wantKeepList("ant", s.accept(op).GetSnapshot().Uid)
	s.refuse(op, codeExists, text.SnapshotExists, "snap")
}

func TestOnlyASteadilyRunningVMHasSnapshots(t *testing.T) {
	request := func(op proto.Message) func(*scene) { return func(s *scene) { s.accept(op) } }
	stopped := text.DoesNotRun.With()
	start := text.StartAndWait.With("web")
	for _, c := range []struct {
		change      func(*scene)
		why, advice string
	}{
		{request(&logv1.PowerOp{Name: "web"}), stopped, start},
		{func(s *scene) { s.sendReport("ant", observationOf(s.VM("web"), logv1.Phase_PHASE_STARTING)) }, stopped, start},
		{request(updateCmd("web", specWithShares(&blixardv1.Share{Tag: "srv", Source: "/srv"}))), text.ShareSnapshots.With(), ""},
		{func(s *scene) {
			s.request(updateCmd("web", specWithShares(&blixardv1.Share{Tag: "srv", Source: "/srv"})))
			s.observe("web")
			s.request(updateCmd("web", specWithVolumes()))
		}, text.RunningSpecCannot.With(text.ShareSnapshots.With()), text.RestartFirst.With("web")},
	} {
		s := equippedScene(t)
		s.runVM("web", imageSpec())
		s.takeSnapshot("old", "web")
		c.change(s)
		s.refuse(&logv1.CreateSnapshotOp{Name: "snap", Vm: "web"}, codePrecondition, text.CannotSnapshot, "web", c.why, c.advice)
	}
}

// drainOffline makes the VM web leave ant by a stop, after a failed live migration.
func (s *scene) drainOffline() {
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.reportStep(s.VM("web"), false, broken)
	s.observeOther("web", asRemoved)
}

func TestSnapshotResultCountsOnceAndForItsOwnVM(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", onHost("ant", snapshotSpec()))
	s.runVM("db", onHost("ant", imageSpec()))
	s.runVM("far", onHost("bee", imageSpec()))
	good := s.requestSnapshot("good", "web")
	bad := s.requestSnapshot("bad", "web")
	other := s.requestSnapshot("other", "db")
	far := s.requestSnapshot("distant", "far")

	wantPlaced := s.awaitDisk("ant")
	s.reportResults("web", takenResult(other), takenResult(far), takenResult(good))
	s.wantEvent("SnapshotTaken", "web", "ant", text.SnapshotTaken.With("good", 70))
	wantFields(t, s.Snapshot("good"), fields{"State": snapReady, "Image": takenResult(good).Image, "DiskMib": 70})
	wantList(t, s.wantAssigned("web").Snapshots, &logv1.SnapshotRequest{Uid: bad.Uid, SpecGeneration: bad.SpecGeneration})
	wantPlaced()

	s.reportResults("web", &logv1.SnapshotResult{Uid: good.Uid}, &logv1.SnapshotResult{Uid: bad.Uid, Message: "full"})
	s.wantEvents(event{"SnapshotFailed", "web", "ant", text.SnapshotNote.With("bad", "full")})
	s.wantKeepList("ant", good.Uid, other.Uid)
	wantProto(t, s.Snapshot("other"), other)
	wantEqual(t, s.AwaitsKeepListReport(s.id("ant"), s.index-1, nil), false)
	wantPlaced = s.awaitDisk("ant")
	s.confirmKeepList("ant")
	wantFields(t, s.Snapshot("bad"), fields{"State": snapFailed, "DiskMib": 0})
	wantPlaced()
}

func TestDeletedSnapshotIsWithdrawnFromItsHost(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", snapshotSpec())
	ready := s.takeSnapshot("ready", "web")
	pending := s.requestSnapshot("pending", "web")
	s.refuse(&logv1.DeleteSnapshotOp{Name: "none"}, codeNotFound, text.SnapshotNotFound, "none")
	p := s.accept(&logv1.DeleteSnapshotOp{Name: "ready"}).GetSnapshot()
	s.wantKeepList("ant", pending.Uid)
	wantEqual(t, s.VM("web").AssignmentRevision, pending.Revision)
	wantProto(t, s.ignore(&logv1.DeleteSnapshotOp{Name: "ready"}).GetSnapshot(), p)
	wantPlaced := s.awaitDisk("ant")
	s.confirmKeepList("ant")
	s.wantRemoved(logv1.Kind_KIND_SNAPSHOT, "ready", ready.Uid)
	s.wantEvent("SnapshotDeleted", "web", "ant", text.SnapshotNote.With("ready", text.HostDeletedIt.With()))
	wantPlaced()

	wantEqual(t, s.accept(&logv1.DeleteSnapshotOp{Name: "pending"}).GetSnapshot().State, snapDeleting)
	s.wantKeepList("ant")
	wantList(t, s.wantAssigned("web").Snapshots)
}

func TestRestoreStartsTheVMFromItsSnapshot(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", snapshotSpec())
	unrelated := s.takeSnapshot("unrelated", "web")
	p := s.takeSnapshot("snap", "web")
	s.requestSnapshot("pending", "web")
	s.accept(pauseCmd("web", true))
	restore := &logv1.RestoreSnapshotOp{Name: "snap"}
	vm := s.accept(restore).GetVm()
	wantFields(t, vm, fields{"Paused": false, "RunGeneration": 2, "Status.Phase": logv1.Phase_PHASE_RUNNING})
	wantProto(t, s.wantAssigned("web").Restore, &logv1.RestoreFrom{
		Uid: p.Uid, Name: "snap", Index: s.index, Memory: true, NodeId: s.id("ant"),
		Deletion: &logv1.Deletion{Cause: logv1.DeletionCause_DELETION_CAUSE_REVERTED, KeepMs: dayMs},
	})
	s.wantEvents(
		event{"SnapshotFailed", "web", "ant", text.SnapshotNote.With("pending", text.LeftBeforeSnapshot.With())},
		event{"RestoreRequested", "web", "ant", text.FromSnapshot.With("snap")})
	s.refuse(updateCmd("web", snapshotSpec()), codePrecondition, text.VMRestoring, "web")
	s.refuse(&logv1.DeleteSnapshotOp{Name: "snap"}, codePrecondition, text.SnapshotInUse, "snap", "web")
	s.accept(&logv1.DeleteSnapshotOp{Name: unrelated.Name})
	_, o := s.sideObservation(vm, true)
	o.Restored = vm.Restore.Index
	s.sendReport("ant", o)
	s.wantEvents(event{"VMRestored", "web", "ant", text.FromSnapshot.With("snap")})

	s.sendReport("ant", observationOf(s.accept(&logv1.PowerOp{Name: "web"}).GetVm(), logv1.Phase_PHASE_STOPPED))
	wantFields(t, s.accept(restore).GetVm(), fields{
		"Run": true, "Status.Phase": logv1.Phase_PHASE_PENDING, "Status.Reason": "RestoreAsked", "Status.Message": text.RestoreRequested.With("snap"),
	})
	s.reportFrom("ant", &logv1.HostReportOp{SnapshotsKept: s.index, SnapshotsMissing: []string{p.Uid}})
	s.wantEvent("RestoreLost", "web", "ant", text.RestoreFilesLost.With("snap"))
	wantEqual(t, s.wantAssigned("web").Restore, nil)
}

func TestRestoreLeavesHeldVMStopped(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", onHost("ant", snapshotSpec()))
	s.takeSnapshot("snap", "web")
	s.accept(&logv1.DrainOp{Name: "ant", StopLocal: true})
	s.sendReport("ant", observationOf(s.VM("web"), logv1.Phase_PHASE_STOPPED))
	wantFields(t, s.accept(&logv1.RestoreSnapshotOp{Name: "snap"}).GetVm(), fields{"Placement.Held": true, "Status.Phase": logv1.Phase_PHASE_STOPPED})
}

func TestRestoreNeedsTheSameVMOnTheSameHost(t *testing.T) {
	for _, c := range []struct {
		change func(*scene)
		reason *text.Template
		args   []any
	}{
		{func(s *scene) { s.accept(&logv1.DeleteVMOp{Name: "web"}) }, text.SnapshotOfDeletedVM, []any{"web", "snap"}},
		{func(s *scene) { s.deleteAndAck("web"); s.runVM("web", imageSpec()) }, text.SnapshotOfDeletedVM, []any{"web", "snap"}},
		{func(s *scene) { s.fence("ant", epochFenced, epochFencedLong) }, text.SnapshotElsewhere, []any{"snap", "ant", "web", "bee"}},
		{func(s *scene) {
			s.fence("bee", epochFenced, epochFencedLong)
			s.fence("ant", epochFenced, epochFencedLong)
		}, text.SnapshotOfUnplacedVM, []any{"snap", "ant", "web"}},
		{(*scene).drainOffline, text.VMLeaving, []any{"web"}},
		{func(s *scene) { s.accept(&logv1.MigrateVMOp{Name: "web"}) }, text.VMMoving, []any{"web"}},
	} {
		s := equippedScene(t)
		s.runVM("web", imageSpec())
		s.takeSnapshot("snap", "web")
		c.change(s)
		s.refuse(&logv1.RestoreSnapshotOp{Name: "snap"}, codePrecondition, c.reason, c.args...)
	}
}

func TestOnlyAReadableSnapshotIsRestoredOrCloned(t *testing.T) {
	s := equippedScene(t)
	refuseBoth := func(code logv1.ErrorCode, reason *text.Template, args ...any) {
		t.Helper()
		s.refuse(&logv1.RestoreSnapshotOp{Name: "snap"}, code, reason, args...)
		s.refuse(&logv1.CloneSnapshotOp{Name: "snap", Vm: "clone", Memory: true}, code, reason, args...)
	}
	refuseBoth(codeNotFound, text.SnapshotNotFound, "snap")
	s.runVM("web", imageSpec())
	p := s.requestSnapshot("snap", "web")
	refuseBoth(codePrecondition, text.SnapshotNotReady, "snap", text.SnapshotStateCreating.With())
	s.reportResults("web", takenResult(p))
	s.changeFacts("ant", fields{"Hypervisors.1.Version": "9.0"})
	refuseBoth(codePrecondition, text.SnapshotOtherVersion, "snap", "QEMU", "8.2", "ant", "9.0")
	s.accept(&logv1.CloneSnapshotOp{Name: "snap", Vm: "cold"})
	s.deleteAndAck("cold")
	s.reportFrom("ant", &logv1.HostReportOp{SnapshotsKept: s.index, SnapshotsMissing: []string{p.Uid}})
	refuseBoth(codePrecondition, text.SnapshotNotReady, "snap", "failed")
	s.accept(&logv1.DeleteSnapshotOp{Name: "snap"})
	refuseBoth(codePrecondition, text.SnapshotNotReady, "snap", text.SnapshotStateDeleting.With())
}

func TestCloneGetsItsOwnAddresses(t *testing.T) {
	s := equippedScene(t)
	s.request(&logv1.CreateNetworkOp{Name: "lan", Spec: &logv1.NetworkSpec{Cidr: "10.1.2.0/24", Bridge: "br0"}})
	s.runVM("web", imageSpec(defaultInterface(8080), fixedInterface("10.1.2.9", "02:00:00:00:00:09")))
	p := s.takeSnapshot("snap", "web")
	s.refuse(&logv1.CloneSnapshotOp{Name: "snap", Vm: "clone", Memory: true}, codePrecondition, text.CloneSharesAddresses, "snap", "lan")
	vm := s.accept(&logv1.CloneSnapshotOp{Name: "snap", Vm: "clone"}).GetVm()
	wantList(t, vm.Spec.Interfaces, defaultInterface(), networkInterface("lan"))
	wantProto(t, vm.Restore, &logv1.RestoreFrom{Uid: p.Uid, Name: "snap", Index: s.index, NodeId: s.id("ant"), Clone: true})
}

func TestCloneWithMemoryHasTheNetworksOfItsOriginal(t *testing.T) {
	for _, want := range [][]*blixardv1.Interface{nil, {defaultInterface()}} {
		s := equippedScene(t)
		s.runVM("web", imageSpec(want...))
		s.takeSnapshot("snap", "web")
		vm := s.accept(&logv1.CloneSnapshotOp{Name: "snap", Vm: "clone", Memory: true}).GetVm()
		wantList(t, vm.Spec.Interfaces, want...)
		wantEqual(t, vm.Restore.Memory, true)
	}
}

func TestHostWithSnapshotFilesIsRemovedOnlyAsLost(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", imageSpec())
	s.takeSnapshot("good", "web")
	s.requestSnapshot("bad", "web")
	s.deleteAndAck("web")
	s.refuse(&logv1.RemoveNodeOp{Name: "ant"}, codePrecondition, text.NodeHasSnapshots, "ant", "good, bad")
	s.confirmKeepList("ant")
	s.refuse(&logv1.RemoveNodeOp{Name: "ant"}, codePrecondition, text.NodeHasSnapshots, "ant", "good")
	s.accept(&logv1.DeleteSnapshotOp{Name: "bad"})
	s.refuse(&logv1.RemoveNodeOp{Name: "ant"}, codePrecondition, text.NodeHasSnapshots, "ant", "good")
	s.fence("ant", epochFenced, epochFencedLong)
	s.loseHost("ant")
	s.wantEvent("SnapshotDeleted", "web", "ant-lost", text.SnapshotNote.With("good", text.HostRemoved.With()))
	wantList(t, listOf(s.Snapshots))
}

func TestDrainContinuesAfterAFailedSnapshot(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", imageSpec())
	p := s.requestSnapshot("snap", "web")
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.reportResults("web", &logv1.SnapshotResult{Uid: p.Uid, Message: "full"})
	wantFields(t, s.VM("web"), fields{"Migration.Id": s.index})
}

func TestSmallestSnapshotsKeepTheirHost(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", imageSpec())
	var uids []string
	for size, name := range []string{"empty", "small"} {
		result := takenResult(s.requestSnapshot(name, "web"))
		result.Image.SizeBytes = uint64(size)
		s.reportResults("web", result)
		uids = append(uids, result.Uid)
	}
	s.deleteAndAck("web")

	s.reportFrom("ant", &logv1.HostReportOp{SnapshotsKept: s.index, SnapshotsMissing: uids[1:]})
	s.refuse(&logv1.RemoveNodeOp{Name: "ant"}, codePrecondition, text.NodeHasSnapshots, "ant", "empty, small")
	s.confirmKeepList("ant")
}

func TestSnapshotWithoutHostCanOnlyBeDeleted(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", imageSpec())
	snapshot := s.requestSnapshot("snap", "web")
	s.reportResults("web", takenResult(snapshot))
	s.deleteAndAck("web")
	s.lastTx().deleteRecord(nodeKey(s.id("ant")))

	s.refuse(&logv1.CloneSnapshotOp{Name: "snap", Vm: "clone"}, codePrecondition, text.SnapshotGone, "snap", "ant")
	s.accept(&logv1.DeleteSnapshotOp{Name: "snap"})
	s.wantRemoved(logv1.Kind_KIND_SNAPSHOT, "snap", snapshot.Uid)
}

func TestLabelDoesNotStallDeletionOfSnapshot(t *testing.T) {
	s := snapshotScene(t)
	s.accept(&logv1.CreateSnapshotOp{Name: "s", Vm: "web"})
	s.accept(&logv1.DeleteSnapshotOp{Name: "s"})
	s.accept(&logv1.Command{
		Op:   &logv1.Command_PatchTags{PatchTags: &logv1.PatchTagsOp{Kind: logv1.Kind_KIND_SNAPSHOT, Name: "s"}},
		Tags: &logv1.TagChange{Labels: map[string]string{"a": "b"}},
	})
	list := s.Node(1).Host.SnapshotRevision
	if !s.AwaitsKeepListReport(1, list, nil) {
		t.Error("the leader ignores the host's report")
	}
	s.reportKept(list)
	if s.Snapshot("s") != nil {
		t.Errorf("the snapshot still exists: %v", s.Snapshot("s"))
	}
}

func TestSnapshotEventIsNotAboutLaterVMOfTheSameName(t *testing.T) {
	s := equippedScene(t)
	uid := s.runVM("web", snapshotSpec()).Uid
	s.takeSnapshot("old", "web")
	s.deleteAndAck("web")
	s.runVM("web", snapshotSpec())
	s.accept(&logv1.DeleteSnapshotOp{Name: "old"})
	s.confirmKeepList("ant")
	delta, _ := s.Since(s.index-1, true)
	wantFields(t, delta.Events[0], fields{"Type": "SnapshotDeleted", "Vm": "web", "VmUid": uid})
}

// The bench compares the indexes with rebuilt ones after each entry.
func TestMissingSnapshotAndShutdownInOneReport(t *testing.T) {
	s := snapshotScene(t)
	report := func(op *logv1.HostReportOp) {
		op.NodeId = 1
		op.BootId = s.Node(1).Host.BootId
		op.Epoch = s.Node(1).Host.Epoch
		s.apply(op)
	}
	p := s.readySnapshot("s")
	s.accept(&logv1.RestoreSnapshotOp{Name: "s"})
	report(&logv1.HostReportOp{Network: &logv1.HostNetwork{
		Mode: logv1.NetworkMode_NETWORK_MODE_ROOT, PublicKey: []byte(strings.Repeat("k", 32)), Port: 1, Addresses: []string{"192.0.2.1/24"},
	}})
	report(&logv1.HostReportOp{SnapshotsKept: s.Revision(), SnapshotsMissing: []string{p.Uid}, Shutdown: &logv1.Shutdown{}})
}

func TestAbsurdSizeOfASnapshotKeepsItsReservation(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", onHost("ant", snapshotSpec()))
	requested := s.requestSnapshot("first", "web")

	result := takenResult(requested)
	result.Image.SizeBytes = math.MaxUint64
	s.reportResults("web", result)
	wantFields(t, s.Snapshot("first"), fields{"State": snapReady, "DiskMib": requested.DiskMib})
}
