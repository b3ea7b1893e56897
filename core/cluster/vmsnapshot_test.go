package cluster

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	snapCreating = logv1.SnapshotState_SNAPSHOT_STATE_CREATING
	snapReady    = logv1.SnapshotState_SNAPSHOT_STATE_READY
	snapFailed   = logv1.SnapshotState_SNAPSHOT_STATE_FAILED
)

// snapshotBench is one host with one VM that runs.
type snapshotBench struct {
	*driver
	t *testing.T
}

func newSnapshotBench(t *testing.T) snapshotBench {
	b := snapshotBench{newDriver(), t}
	f := defaultFacts()
	f.Hypervisors = []*logv1.HypervisorFact{{Hypervisor: logv1.Hypervisor_HYPERVISOR_QEMU, Version: "7"}}
	b.applyNext(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{NodeId: 1, BootId: "b", Facts: f}}})
	kernel := strings.Repeat("a", 64)
	b.applyNext(&logv1.Command{Op: &logv1.Command_Announce{Announce: &logv1.AnnounceOp{Digest: kernel, Size: 5, NodeId: 1}}})
	b.must(t, createCmd("web", &logv1.VMSpec{MemoryMib: 100, Networks: noInterfaces(), Source: &logv1.VMSpec_Image{Image: &logv1.Image{
		Kernel: &logv1.Artifact{Digest: kernel, Size: 5}, Disks: []*logv1.Disk{{Name: "data", SizeMib: 50}},
	}}}))
	b.reportSnapshots(nil)
	return b
}

// reportSnapshots reports the VM as running, with the given snapshot results.
func (b snapshotBench) reportSnapshots(results []*logv1.SnapshotResult) {
	vm := b.VM("web")
	b.sendReport(1, &logv1.Observation{
		Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Attempt: 1, Phase: logv1.Phase_PHASE_RUNNING, SpecGeneration: vm.SpecGeneration,
		Lease: vm.Placement.TargetLease, AssignmentRevision: vm.AssignmentRevision, Snapshots: results,
	})
}

func (b snapshotBench) takeCmd(name string) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_CreateSnapshot{CreateSnapshot: &logv1.CreateSnapshotOp{Name: name, Vm: "web"}}}
}

func (b snapshotBench) deleteCmd(name string) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_DeleteSnapshot{DeleteSnapshot: &logv1.DeleteSnapshotOp{Name: name}}}
}

func (b snapshotBench) revertCmd(name string) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_RestoreSnapshot{RestoreSnapshot: &logv1.RestoreSnapshotOp{Name: name}}}
}

func (b snapshotBench) mustAccept(cmd *logv1.Command) {
	b.t.Helper()
	if r := b.sendRequest(cmd); r.Error != nil {
		b.t.Fatal(r.Error)
	}
}

func (b snapshotBench) reportKept(revision uint64, missing ...string) {
	n := b.Node(1)
	b.applyNext(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: 1, BootId: n.Host.BootId, Epoch: n.Host.Epoch, SnapshotsKept: revision, SnapshotsMissing: missing}}})
}

func (b snapshotBench) allocatedDisk() uint64 { return b.Node(1).Host.Allocated.DiskMib }

// readySnapshot orders a snapshot, reports it as taken, and returns it.
func (b snapshotBench) readySnapshot(name string) *logv1.VMSnapshot {
	b.t.Helper()
	b.mustAccept(b.takeCmd(name))
	b.reportSnapshots([]*logv1.SnapshotResult{{Uid: b.Snapshot(name).Uid, Image: &logv1.SnapshotImage{SizeBytes: 80 << 20, Version: "7"}}})
	if p := b.Snapshot(name); p.State != snapReady {
		b.t.Fatal(p)
	}
	return b.Snapshot(name)
}

// A snapshot first reserves its maximum size, then its actual size. The space is freed only when the
// host reports the files as removed.
func TestSnapshotReservesSpaceUntilRemoved(t *testing.T) {
	b := newSnapshotBench(t)
	own := b.allocatedDisk()
	b.mustAccept(b.takeCmd("s"))
	p := b.Snapshot("s")
	_, list := b.Assignments(1, 0)
	if p.State != snapCreating || b.allocatedDisk() != own+100+16+50 || len(list[0].Snapshots) != 1 || list[0].Snapshots[0].Uid != p.Uid {
		t.Fatal(p, b.allocatedDisk(), list)
	}
	if refs := b.referenceCount(strings.Repeat("a", 64)); refs != 2 {
		t.Error("its kernel is needed by", refs)
	}
	b.mustRefuse(t, b.revertCmd("s"), "is not ready")
	b.mustRefuse(t, b.takeCmd("s"), "exists")
	b.reportSnapshots([]*logv1.SnapshotResult{{Uid: p.Uid, Image: &logv1.SnapshotImage{SizeBytes: 80<<20 + 1, Version: "7"}}})
	if _, list = b.Assignments(1, 0); b.allocatedDisk() != own+81 || len(list[0].Snapshots) != 0 || len(b.KeptSnapshots(1)) != 1 {
		t.Fatal(b.allocatedDisk(), list)
	}
	b.mustAccept(b.deleteCmd("s"))
	at := b.Node(1).Host.SnapshotRevision
	if at != b.Revision() || len(b.KeptSnapshots(1)) != 0 || b.AwaitsKept(1, at-1, nil) || !b.AwaitsKept(1, at, nil) {
		t.Fatal("its host is not told", at)
	}
	b.reportKept(at - 1)
	if b.Snapshot("s") == nil || b.allocatedDisk() != own+81 {
		t.Fatal("it is forgotten before its host has removed it")
	}
	b.reportKept(at)
	if b.Snapshot("s") != nil || b.allocatedDisk() != own || b.referenceCount(strings.Repeat("a", 64)) != 1 {
		t.Fatal(b.Snapshot("s"), b.allocatedDisk())
	}
}

// A ready snapshot fails if its files are missing, unless it became ready after the keep list was
// sent.
func TestSnapshotWithMissingFilesFails(t *testing.T) {
	b := newSnapshotBench(t)
	own := b.allocatedDisk()
	b.mustAccept(b.takeCmd("s"))
	uid, list := b.Snapshot("s").Uid, b.Node(1).Host.SnapshotRevision
	b.reportKept(list, uid)
	if p := b.Snapshot("s"); p.State != snapCreating || b.AwaitsKept(1, list, []string{uid}) {
		t.Fatal("it is just being taken, and is missed", p)
	}
	b.reportSnapshots([]*logv1.SnapshotResult{{Uid: uid, Image: &logv1.SnapshotImage{SizeBytes: 1, Version: "7"}}})
	b.reportKept(list, uid)
	if p := b.Snapshot("s"); p.State != snapReady {
		t.Fatal("what was said before it was there counts", p)
	}
	if !b.AwaitsKept(1, b.Revision(), []string{uid}) {
		t.Error("nobody would hear of it")
	}
	b.mustAccept(b.revertCmd("s"))
	b.reportKept(b.Revision(), uid)
	if b.VM("web").Restore != nil {
		t.Error("its VM waits for what is not there, and has disks of its own")
	}
	if p := b.Snapshot("s"); p.State != snapFailed || !strings.Contains(text.Sentence(p.Message), "n1 does not have its files") {
		t.Fatal(p)
	}
	b.reportKept(b.Node(1).Host.SnapshotRevision)
	if b.allocatedDisk() != own {
		t.Error("it takes room", b.allocatedDisk())
	}
	b.mustAccept(b.deleteCmd("s"))
}

// A failed snapshot keeps its record, and releases its space after the host's cleanup.
func TestFailedSnapshotReleasesSpace(t *testing.T) {
	b := newSnapshotBench(t)
	own := b.allocatedDisk()
	b.mustAccept(b.takeCmd("s"))
	b.reportSnapshots([]*logv1.SnapshotResult{{Uid: b.Snapshot("s").Uid, Message: "the disk is full"}})
	if p := b.Snapshot("s"); p.State != snapFailed || p.Message != "the disk is full" || b.allocatedDisk() == own || len(b.KeptSnapshots(1)) != 0 {
		t.Fatal(p, b.allocatedDisk())
	}
	b.reportKept(b.Node(1).Host.SnapshotRevision)
	if b.allocatedDisk() != own || b.Snapshot("s") == nil {
		t.Fatal(b.allocatedDisk())
	}
	// A pending snapshot fails when its VM leaves the host.
	b.mustAccept(b.takeCmd("late"))
	b.sendRequest(&logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "web"}}})
	vm := b.VM("web")
	b.sendReport(1, &logv1.Observation{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Removed: true, Lease: vm.Placement.TargetLease, AssignmentRevision: vm.AssignmentRevision})
	if p := b.Snapshot("late"); p.State != snapFailed {
		t.Fatal(p)
	}
}

func TestUnsupportedSnapshotIsRefused(t *testing.T) {
	for hypervisor, why := range map[logv1.Hypervisor]string{
		logv1.Hypervisor_HYPERVISOR_QEMU: "", logv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR: "",
		logv1.Hypervisor_HYPERVISOR_FIRECRACKER: "", logv1.Hypervisor_HYPERVISOR_PROCESS: "process does not support snapshot",
	} {
		b := newSnapshotBench(t)
		vm := clone(b.VM("web"))
		vm.Placement.Hypervisor = hypervisor
		if got := b.whyNoSnapshot(vm); got != why {
			t.Errorf("%v: %q", hypervisor, got)
		}
	}
	b := newSnapshotBench(t)
	vm := clone(b.VM("web"))
	vm.Placement.Devices = []*logv1.Device{{Kind: "gpu", Address: "0000:01:00.0"}} // the VM runs with a device that its newest spec lacks
	b.lastTx().putRecord(vmKey("web"), vm)
	b.mustRefuse(t, b.takeCmd("s"), "the VM uses PCI devices of its host")
	vm = clone(vm)
	vm.Placement.Devices = nil
	vm.Spec.Devices = []*logv1.DeviceRequest{{Kind: "gpu"}}
	b.lastTx().putRecord(vmKey("web"), vm)
	b.mustRefuse(t, b.takeCmd("s"), "the VM uses PCI devices of its host")
}

// A volume in the running spec prevents a snapshot, even if the newest spec has none.
func TestSnapshotChecksRunningSpec(t *testing.T) {
	b := newSnapshotBench(t)
	vm := clone(b.VM("web"))
	vm.Spec.Volumes = []*logv1.VolumeMount{{Volume: "data"}}
	b.lastTx().putRecord(vmKey("web"), vm)
	spec := clone(vm.Spec)
	spec.Volumes, spec.Networks = nil, noInterfaces()
	b.mustAccept(&logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: "web", Spec: spec}}})
	if vm := b.VM("web"); len(vm.Spec.Volumes) != 0 || vm.Status.SpecGeneration == vm.SpecGeneration {
		t.Fatal(vm)
	}
	b.mustRefuse(t, b.takeCmd("s"), "the spec that it runs with: the VM uses volumes")
}

// A restore starts a new run, happens once, and is cancelled by a restart. The snapshot can't be
// deleted while the restore is pending.
func TestSnapshotRestoreHappensOnce(t *testing.T) {
	b := newSnapshotBench(t)
	p := b.readySnapshot("s")
	before := b.VM("web").RunGeneration
	b.mustAccept(b.revertCmd("s"))
	vm := b.VM("web")
	if r := vm.Restore; r.GetUid() != p.Uid || r.Index != b.Revision() || !r.Memory || vm.RunGeneration != before+1 {
		t.Fatal(vm)
	}
	if _, list := b.Assignments(1, 0); list[0].Restore.GetUid() != p.Uid {
		t.Fatal(list)
	}
	b.mustRefuse(t, b.deleteCmd("s"), "are starting from")
	b.mustRefuse(t, b.takeCmd("other"), "the VM is starting from")
	observe := func(restored uint64) {
		vm := b.VM("web")
		b.sendReport(1, &logv1.Observation{
			Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Attempt: 2, Phase: logv1.Phase_PHASE_RUNNING, SpecGeneration: vm.SpecGeneration,
			Lease: vm.Placement.TargetLease, AssignmentRevision: vm.AssignmentRevision, Restored: restored,
		})
	}
	observe(vm.Restore.Index - 1)
	if b.VM("web").Restore == nil {
		t.Fatal("an older restore counts for this one")
	}
	observe(vm.Restore.Index)
	if b.VM("web").Restore != nil {
		t.Fatal("it is done, and asked for again")
	}
	b.mustAccept(b.revertCmd("s"))
	b.mustAccept(&logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "web", Run: true, Restart: true}}})
	if b.VM("web").Restore != nil {
		t.Fatal("a restart does not give it up")
	}
	// Another hypervisor version may not be able to load the memory.
	n := b.Node(1)
	f := clone(n.Host.Facts)
	f.Hypervisors[0].Version = "8"
	b.applyNext(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: 1, BootId: n.Host.BootId, Epoch: n.Host.Epoch, Facts: f}}})
	b.mustRefuse(t, b.revertCmd("s"), "now has 8")
}

func TestCloneStartsOnHostOfSnapshot(t *testing.T) {
	b := newSnapshotBench(t)
	p := b.readySnapshot("s")
	cloned := func(name string) *logv1.VM {
		return b.must(t, &logv1.Command{Op: &logv1.Command_CloneSnapshot{CloneSnapshot: &logv1.CloneSnapshotOp{Name: "s", Vm: name}}})
	}
	vm := cloned("clone")
	if r := vm.Restore; r.GetUid() != p.Uid || r.Memory || !r.Clone || vm.Uid == b.VM("web").Uid || vm.Placement.GetNodeId() != 1 {
		t.Fatal(vm)
	}
	if n := b.vmNeed(vm); n.Only != 1 {
		t.Fatal(n)
	}
	b.mustAccept(&logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "clone", Run: true, Restart: true}}})
	if b.VM("clone").Restore == nil {
		t.Fatal("it would boot from nothing")
	}
	b.mustRefuse(t, &logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "n1"}}}, "n1")
}

// If the snapshot's host is lost, a replaced VM starts without the snapshot, with an event. A clone
// has nothing else to start from, and waits.
func TestHostLossCancelsOrDelaysRestore(t *testing.T) {
	for _, c := range []struct {
		name, vm, reason, says string
		loss                   logv1.OnHostLoss
		gone                   bool
	}{
		{"replaced", "web", "NoHostFits", "no host can run it now", logv1.OnHostLoss_ON_HOST_LOSS_REPLACE, true},
		{"waits", "web", "HostLost", "the snapshot s from which it was to resume is there, too", logv1.OnHostLoss_ON_HOST_LOSS_WAIT, false},
		{"clone", "clone", "NoHostFits", "the VM starts from the snapshot s, which only n1 has, and that host has not responded", logv1.OnHostLoss_ON_HOST_LOSS_REPLACE, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newSnapshotBench(t)
			b.readySnapshot("s")
			if c.vm == "clone" {
				b.must(t, &logv1.Command{Op: &logv1.Command_CloneSnapshot{CloneSnapshot: &logv1.CloneSnapshotOp{Name: "s", Vm: "clone"}}})
			} else {
				b.mustAccept(b.revertCmd("s"))
			}
			vm := copyVM(b.VM(c.vm))
			vm.Spec, vm.Placement = clone(vm.Spec), clone(vm.Placement)
			vm.Spec.OnHostLoss = c.loss
			vm.Placement.Lease = map[bool]logv1.LeaseClass{true: logv1.LeaseClass_LEASE_CLASS_SHORT, false: logv1.LeaseClass_LEASE_CLASS_LONG}[c.loss == logv1.OnHostLoss_ON_HOST_LOSS_REPLACE]
			b.lastTx().putRecord(vmKey(vm.Name), vm)
			n := b.Node(1)
			b.applyNext(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{NodeId: 1, Epoch: n.Host.Epoch, Term: b.term, WaitedNs: 1 << 60}}})
			vm = b.VM(c.vm)
			if st := vm.Status; st.Reason != c.reason || !strings.Contains(text.Sentence(st.Message), c.says) {
				t.Errorf("%v", st)
			}
			if (vm.Restore == nil) != c.gone {
				t.Errorf("it is to go on from %v", vm.Restore)
			}
			told := false
			b.Events(0, func(ev *logv1.Event) bool {
				told = told || ev.Type == "RestoreLost"
				return true
			})
			if told != c.gone {
				t.Errorf("that it starts without the snapshot is told: %t", told)
			}
		})
	}
}

// The loss of a snapshot is handled for every VM that starts from it.
func TestLostSnapshotCancelsRestoreButNotClone(t *testing.T) {
	for name, lose := range map[string]func(snapshotBench, *logv1.VMSnapshot){
		"its files are gone": func(b snapshotBench, p *logv1.VMSnapshot) { b.reportKept(b.Revision(), p.Uid) },
		"its host is removed": func(b snapshotBench, p *logv1.VMSnapshot) {
			b.txAt(b.Revision()).loseSnapshots(b.Node(1))
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := newSnapshotBench(t)
			p := b.readySnapshot("s")
			// The clone's name sorts before the original's.
			b.must(t, &logv1.Command{Op: &logv1.Command_CloneSnapshot{CloneSnapshot: &logv1.CloneSnapshotOp{Name: "s", Vm: "clone"}}})
			b.mustAccept(b.revertCmd("s"))
			b.mustRefuse(t, b.deleteCmd("s"), "VMs are starting from the snapshot s: web, clone")
			lose(b, p)
			if b.VM("web").Restore != nil {
				t.Error("a VM with disks of its own waits for what is not there")
			}
			if b.VM("clone").Restore == nil {
				t.Error("a clone would boot from nothing")
			}
			var told []string
			b.Events(0, func(ev *logv1.Event) bool {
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
func snapshotSpec() *logv1.VMSpec {
	return specWithDisks(&logv1.Disk{Name: "base", Source: aKernel, SizeMib: 3, ReadOnly: true}, &logv1.Disk{Name: "data", SizeMib: 50})
}

func (s site) orderSnapshot(name, vm string) *logv1.VMSnapshot {
	s.t.Helper()
	return s.accept(&logv1.CreateSnapshotOp{Name: name, Vm: vm}).GetSnapshot()
}

func (s site) reportResults(vm string, results ...*logv1.SnapshotResult) {
	host, o := s.sideObservation(s.VM(vm), true)
	o.Snapshots = results
	s.sendReport(host, o)
}

func takenResult(p *logv1.VMSnapshot) *logv1.SnapshotResult {
	return &logv1.SnapshotResult{Uid: p.Uid, Image: &logv1.SnapshotImage{SizeBytes: 70 << 20, Version: "8.2", Machine: "q35"}}
}

func (s site) takeSnapshot(name, vm string) *logv1.VMSnapshot {
	s.t.Helper()
	s.reportResults(vm, takenResult(s.orderSnapshot(name, vm)))
	return s.Snapshot(name)
}

// wantKeepList checks that the last entry has sent a new list of snapshots to a host.
func (s site) wantKeepList(host uint64, uids ...string) {
	s.t.Helper()
	wantFields(s.t, s.Node(host).Host, fields{"Revision": s.index, "SnapshotRevision": s.index})
	wantValues(s.t, s.KeptSnapshots(host), uids...)
}

// confirmKeepList reports a current keep list as applied, and checks that this needs exactly one entry.
func (s site) confirmKeepList(host uint64) {
	s.t.Helper()
	wantEqual(s.t, s.AwaitsKept(host, s.index, nil), true)
	s.reportFrom(host, &logv1.HostReportOp{SnapshotsKept: s.index})
	wantEqual(s.t, s.AwaitsKept(host, s.index, nil), false)
}

func TestSnapshotRecordsTheRunningSpec(t *testing.T) {
	s := newSite(t)
	s.runVM("web", snapshotSpec())
	resize := func(vcpus uint32) {
		s.accept(&logv1.UpdateVMOp{Name: "web", Merge: true, Spec: &logv1.VMSpec{Vcpus: vcpus}})
	}
	resize(2)
	s.reportRunning("web")
	vm := s.VM("web")
	hash := sha256.Sum256(logv1.Encode(vm.Spec))
	var orders []*logv1.SnapshotOrder
	for i := range uint32(record.CurrentLimits().Generations + 1) {
		name := fmt.Sprint("snap", 9-i)
		p := s.orderSnapshot(name, "web")
		wantProto(t, p, &logv1.VMSnapshot{
			Name: name, Uid: s.newUID(), Vm: "web", VmUid: vm.Uid, Spec: vm.Spec, SpecGeneration: 2, SpecHash: hash[:], NodeId: s.ant, Node: "ant",
			State: snapCreating, Hypervisor: logv1.Hypervisor_HYPERVISOR_QEMU, DiskMib: 130, Incarnation: vm.Placement.Incarnation,
			CreateTime: s.wallTime(), Revision: s.index, ChangeRevision: s.index,
		})
		s.wantEvents(event{"SnapshotOrdered", "web", "ant", text.SnapshotOrdered.With(name)})
		orders = append(orders, &logv1.SnapshotOrder{Uid: p.Uid})
		wantList(t, s.wantAssigned("web").Snapshots, orders...)
		resize(3 + i)
	}
	scene{s.fixture}.editVM("web", fields{"Status.SpecGeneration": 1}) // a late report
	s.refuse(&logv1.CreateSnapshotOp{Name: "late", Vm: "web"}, codePrecondition, text.CannotSnapshot, "web", text.SpecForgotten.With(), text.RestartFirst.With("web"))
}

func TestCreateSnapshotRefusals(t *testing.T) {
	s := newSite(t)
	op := &logv1.CreateSnapshotOp{Name: "snap", Vm: "web"}
	s.refuseInvalid(&logv1.CreateSnapshotOp{Name: "-", Vm: "web"}, "name")
	s.refuse(op, codeNotFound, text.VMNotFound, "web")
	s.runVM("web", snapshotSpec())
	for _, free := range []int{-5, 129} {
		s.setFreeDisk(s.ant, free)
		s.refuse(op, codePrecondition, text.NoRoomForSnapshot, "web", 130, "ant", max(free, 0))
	}
	s.setFreeDisk(s.ant, 130)
	_, o := s.sideObservation(s.VM("web"), true)
	o.Phase = logv1.Phase_PHASE_PAUSED
	s.sendReport(s.ant, o)
	s.wantKeepList(s.ant, s.accept(op).GetSnapshot().Uid)
	s.refuse(op, codeExists, text.SnapshotExists, "snap")
}

func TestOnlyASteadilyRunningVMHasSnapshots(t *testing.T) {
	request := func(op proto.Message) func(site) { return func(s site) { s.accept(op) } }
	stopped, start := text.DoesNotRun.With(), text.StartAndWait.With("web")
	for _, c := range []struct {
		change      func(site)
		why, advice string
	}{
		{request(&logv1.DeleteVMOp{Name: "web"}), text.IsBeingDeleted.With(), ""},
		{request(&logv1.PowerOp{Name: "web"}), stopped, start},
		{func(s site) { s.sendReport(s.ant, observationOf(s.VM("web"), logv1.Phase_PHASE_STARTING)) }, stopped, start},
		{request(&logv1.RestoreSnapshotOp{Name: "old"}), text.IsStartingFromSnapshot.With("old"), text.WaitUntilRunning.With()},
		{request(&logv1.MigrateVMOp{Name: "web"}), text.IsMoving.With(), text.WaitForMove.With()},
		{site.drainOffline, text.IsLeaving.With(), text.WaitUntilElsewhere.With()},
		{request(updateCmd("web", specWithShares(&logv1.Share{Tag: "srv", Source: "/srv"}))), text.ShareSnapshots.With(), ""},
		{func(s site) { s.deleteAndAck("web"); s.runVM("web", inlineSpec("{ }", 100)) }, text.NixSnapshots.With(), ""},
		{func(s site) {
			s.addVolume("data", 30, "")
			s.updateTo("web", "data")
			s.reportRunning("web")
			s.updateTo("web")
		}, text.RunningSpecCannot.With(text.VolumeSnapshots.With()), text.RestartFirst.With("web")},
	} {
		s := newSite(t)
		s.runVM("web", imageSpec())
		s.takeSnapshot("old", "web")
		c.change(s)
		s.refuse(&logv1.CreateSnapshotOp{Name: "snap", Vm: "web"}, codePrecondition, text.CannotSnapshot, "web", c.why, c.advice)
	}
}

// drainOffline makes the VM web leave ant by a stop, after a failed live migration.
func (s site) drainOffline() {
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.reportStep(s.VM("web"), false, broken)
	s.removedFrom(s.VM("web"))
}

func TestSnapshotResultCountsOnceAndForItsOwnVM(t *testing.T) {
	s := newSite(t)
	s.runVM("web", onHost("ant", snapshotSpec()))
	s.runVM("db", onHost("ant", imageSpec()))
	s.runVM("far", onHost("bee", imageSpec()))
	good, bad, other, far := s.orderSnapshot("good", "web"), s.orderSnapshot("bad", "web"), s.orderSnapshot("other", "db"), s.orderSnapshot("distant", "far")

	wantPlaced := s.awaitDisk(s.ant)
	s.reportResults("web", takenResult(other), takenResult(far), takenResult(good))
	s.wantEvent("SnapshotTaken", "web", "ant", text.SnapshotTaken.With("good", 70))
	wantFields(t, s.Snapshot("good"), fields{"State": snapReady, "Image": takenResult(good).Image, "DiskMib": 70})
	wantList(t, s.wantAssigned("web").Snapshots, &logv1.SnapshotOrder{Uid: bad.Uid})
	wantPlaced()

	s.reportResults("web", &logv1.SnapshotResult{Uid: good.Uid}, &logv1.SnapshotResult{Uid: bad.Uid, Message: "full"})
	s.wantEvents(event{"SnapshotFailed", "web", "ant", text.SnapshotNote.With("bad", "full")})
	s.wantKeepList(s.ant, good.Uid, other.Uid)
	wantProto(t, s.Snapshot("other"), other)
	wantEqual(t, s.AwaitsKept(s.ant, s.index-1, nil), false)
	wantPlaced = s.awaitDisk(s.ant)
	s.confirmKeepList(s.ant)
	wantFields(t, s.Snapshot("bad"), fields{"State": snapFailed, "DiskMib": 0})
	wantPlaced()
}

func TestDeletedSnapshotIsWithdrawnFromItsHost(t *testing.T) {
	s := newSite(t)
	s.runVM("web", snapshotSpec())
	ready, pending := s.takeSnapshot("ready", "web"), s.orderSnapshot("pending", "web")
	s.refuse(&logv1.DeleteSnapshotOp{Name: "none"}, codeNotFound, text.SnapshotNotFound, "none")
	p := s.accept(&logv1.DeleteSnapshotOp{Name: "ready"}).GetSnapshot()
	s.wantKeepList(s.ant, pending.Uid)
	wantEqual(t, s.VM("web").AssignmentRevision, pending.Revision)
	wantProto(t, s.ignore(&logv1.DeleteSnapshotOp{Name: "ready"}).GetSnapshot(), p)
	wantPlaced := s.awaitDisk(s.ant)
	s.confirmKeepList(s.ant)
	s.wantRemoved(logv1.Kind_KIND_SNAPSHOT, "ready", ready.Uid)
	s.wantEvent("SnapshotDeleted", "web", "ant", text.SnapshotNote.With("ready", text.HostDeletedIt.With()))
	wantPlaced()

	wantEqual(t, s.accept(&logv1.DeleteSnapshotOp{Name: "pending"}).GetSnapshot().State, snapDeleting)
	s.wantKeepList(s.ant)
	wantList(t, s.wantAssigned("web").Snapshots)
}

func TestRestoreStartsTheVMFromItsSnapshot(t *testing.T) {
	s := newSite(t)
	s.runVM("web", snapshotSpec())
	unrelated, p := s.takeSnapshot("unrelated", "web"), s.takeSnapshot("snap", "web")
	s.orderSnapshot("pending", "web")
	s.accept(pauseCmd("web", true, 0))
	restore := &logv1.RestoreSnapshotOp{Name: "snap"}
	vm := s.accept(restore).GetVm()
	wantFields(t, vm, fields{"Paused": false, "RunGeneration": 2, "Status.Phase": logv1.Phase_PHASE_RUNNING})
	wantProto(t, s.wantAssigned("web").Restore, &logv1.RestoreFrom{Uid: p.Uid, Name: "snap", Index: s.index, Memory: true, NodeId: s.ant})
	s.wantEvents(
		event{"SnapshotFailed", "web", "ant", text.SnapshotNote.With("pending", text.LeftBeforeSnapshot.With())},
		event{"RestoreOrdered", "web", "ant", text.FromSnapshot.With("snap")})
	s.refuse(updateCmd("web", snapshotSpec()), codePrecondition, text.VMRestoring, "web", "snap")
	s.refuse(&logv1.DeleteSnapshotOp{Name: "snap"}, codePrecondition, text.SnapshotInUse, "snap", "web")
	s.accept(&logv1.DeleteSnapshotOp{Name: unrelated.Name})
	_, o := s.sideObservation(vm, true)
	o.Restored = vm.Restore.Index
	s.sendReport(s.ant, o)
	s.wantEvents(event{"VMRestored", "web", "ant", text.FromSnapshot.With("snap")})

	s.sendReport(s.ant, observationOf(s.accept(&logv1.PowerOp{Name: "web"}).GetVm(), logv1.Phase_PHASE_STOPPED))
	wantFields(t, s.accept(restore).GetVm(), fields{
		"Run": true, "Status.Phase": logv1.Phase_PHASE_PENDING, "Status.Reason": "RestoreAsked", "Status.Message": text.RestoreRequested.With("snap"),
	})
	s.reportFrom(s.ant, &logv1.HostReportOp{SnapshotsKept: s.index, SnapshotsMissing: []string{p.Uid}})
	s.wantEvent("RestoreLost", "web", "ant", text.RestoreFilesLost.With("snap"))
	wantEqual(t, s.wantAssigned("web").Restore, nil)
}

func TestRestoreLeavesHeldVMStopped(t *testing.T) {
	s := newSite(t)
	s.runVM("web", onHost("ant", snapshotSpec()))
	s.takeSnapshot("snap", "web")
	s.accept(&logv1.DrainOp{Name: "ant", StopLocal: true})
	s.sendReport(s.ant, observationOf(s.VM("web"), logv1.Phase_PHASE_STOPPED))
	wantFields(t, s.accept(&logv1.RestoreSnapshotOp{Name: "snap"}).GetVm(), fields{"Placement.Held": true, "Status.Phase": logv1.Phase_PHASE_STOPPED})
}

func TestRestoreNeedsTheSameVMOnTheSameHost(t *testing.T) {
	for _, c := range []struct {
		change func(site)
		reason *text.Template
		args   []any
	}{
		{func(s site) { s.accept(&logv1.DeleteVMOp{Name: "web"}) }, text.SnapshotOfDeletedVM, []any{"web", "snap"}},
		{func(s site) { s.deleteAndAck("web"); s.runVM("web", imageSpec()) }, text.SnapshotOfDeletedVM, []any{"web", "snap"}},
		{func(s site) { s.fenceBoth(s.ant) }, text.SnapshotElsewhere, []any{"snap", "ant", "web", "bee"}},
		{func(s site) { s.fenceBoth(s.bee); s.fenceBoth(s.ant) }, text.SnapshotOfUnplacedVM, []any{"snap", "ant", "web"}},
		{site.drainOffline, text.SnapshotOfLeavingVM, []any{"snap", "ant", "web"}},
		{func(s site) { s.accept(&logv1.MigrateVMOp{Name: "web"}) }, text.VMMoving, []any{"web"}},
		{func(s site) { s.accept(updateCmd("web", snapshotSpec())) }, text.SnapshotOfOtherSpec, []any{"web", 2, "snap", 1}},
	} {
		s := newSite(t)
		s.runVM("web", imageSpec())
		s.takeSnapshot("snap", "web")
		c.change(s)
		s.refuse(&logv1.RestoreSnapshotOp{Name: "snap"}, codePrecondition, c.reason, c.args...)
	}
}

func TestOnlyAReadableSnapshotIsRestoredOrCloned(t *testing.T) {
	s := newSite(t)
	refuseBoth := func(code logv1.ErrorCode, reason *text.Template, args ...any) {
		t.Helper()
		s.refuse(&logv1.RestoreSnapshotOp{Name: "snap"}, code, reason, args...)
		s.refuse(&logv1.CloneSnapshotOp{Name: "snap", Vm: "clone", Memory: true}, code, reason, args...)
	}
	refuseBoth(codeNotFound, text.SnapshotNotFound, "snap")
	s.runVM("web", imageSpec())
	p := s.orderSnapshot("snap", "web")
	refuseBoth(codePrecondition, text.SnapshotNotReady, "snap", text.SnapshotStateCreating.With())
	s.reportResults("web", takenResult(p))
	s.changeFacts(s.ant, func(f *logv1.HostFacts) { f.Hypervisors[1].Version = "9.0" })
	refuseBoth(codePrecondition, text.SnapshotOtherVersion, "snap", "QEMU", "8.2", "ant", "9.0")
	s.accept(&logv1.CloneSnapshotOp{Name: "snap", Vm: "cold"})
	s.deleteAndAck("cold")
	s.reportFrom(s.ant, &logv1.HostReportOp{SnapshotsKept: s.index, SnapshotsMissing: []string{p.Uid}})
	refuseBoth(codePrecondition, text.SnapshotNotReady, "snap", "failed")
	s.accept(&logv1.DeleteSnapshotOp{Name: "snap"})
	refuseBoth(codePrecondition, text.SnapshotNotReady, "snap", text.SnapshotStateDeleting.With())
}

func TestCloneGetsItsOwnAddresses(t *testing.T) {
	s := newSite(t)
	s.requestNetwork("lan", &logv1.NetworkSpec{Cidr: "10.1.2.0/24", Bridge: "br0"})
	s.runVM("web", imageSpec(defaultInterface(8080), fixedInterface("10.1.2.9", "02:00:00:00:00:09")))
	p := s.takeSnapshot("snap", "web")
	s.refuse(&logv1.CloneSnapshotOp{Name: "snap", Vm: "clone", Memory: true}, codePrecondition, text.CloneSharesAddresses, "snap", "lan")
	vm := s.accept(&logv1.CloneSnapshotOp{Name: "snap", Vm: "clone"}).GetVm()
	wantList(t, vm.Spec.Networks, defaultInterface(), networkInterface("lan"))
	wantProto(t, vm.Restore, &logv1.RestoreFrom{Uid: p.Uid, Name: "snap", Index: s.index, NodeId: s.ant, Clone: true})
}

func TestCloneWithMemoryHasTheNetworksOfItsOriginal(t *testing.T) {
	for _, want := range [][]*logv1.Interface{nil, {defaultInterface()}} {
		s := newSite(t)
		s.runVM("web", imageSpec(want...))
		s.takeSnapshot("snap", "web")
		vm := s.accept(&logv1.CloneSnapshotOp{Name: "snap", Vm: "clone", Memory: true}).GetVm()
		wantList(t, vm.Spec.Networks, want...)
		wantEqual(t, vm.Restore.Memory, true)
	}
}

func TestHostWithSnapshotFilesIsRemovedOnlyAsLost(t *testing.T) {
	s := newSite(t)
	s.runVM("web", imageSpec())
	s.takeSnapshot("good", "web")
	s.orderSnapshot("bad", "web")
	s.deleteAndAck("web")
	s.refuse(&logv1.RemoveNodeOp{Name: "ant"}, codePrecondition, text.NodeHasSnapshots, "ant", "good, bad")
	s.confirmKeepList(s.ant)
	s.refuse(&logv1.RemoveNodeOp{Name: "ant"}, codePrecondition, text.NodeHasSnapshots, "ant", "good")
	s.accept(&logv1.DeleteSnapshotOp{Name: "bad"})
	s.refuse(&logv1.RemoveNodeOp{Name: "ant"}, codePrecondition, text.NodeHasSnapshots, "ant", "good")
	s.loseHost(s.ant)
	s.wantEvent("SnapshotDeleted", "web", "ant-lost", text.SnapshotNote.With("good", text.HostRemoved.With()))
	wantList(t, listOf(s.Snapshots))
}

func TestDrainContinuesAfterAFailedSnapshot(t *testing.T) {
	s := newSite(t)
	s.runVM("web", imageSpec())
	p := s.orderSnapshot("snap", "web")
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.reportResults("web", &logv1.SnapshotResult{Uid: p.Uid, Message: "full"})
	wantFields(t, s.VM("web"), fields{"Migration.Id": s.index})
}

func TestSmallestSnapshotsKeepTheirHost(t *testing.T) {
	s := newSite(t)
	var uids []string
	for size, name := range []string{"empty", "small"} {
		uids = append(uids, s.accept(uploadOp(name, "ant", imageSpec())).GetSnapshot().Uid)
		s.accept(&logv1.SnapshotAddedOp{Name: name, Uid: uids[size], Image: &logv1.SnapshotImage{SizeBytes: uint64(size)}})
	}
	s.reportFrom(s.ant, &logv1.HostReportOp{SnapshotsKept: s.index, SnapshotsMissing: uids[1:]})
	s.refuse(&logv1.RemoveNodeOp{Name: "ant"}, codePrecondition, text.NodeHasSnapshots, "ant", "empty, small")
	s.confirmKeepList(s.ant)
}

func TestSnapshotWithoutHostCanOnlyBeDeleted(t *testing.T) {
	s := newSite(t)
	uid := s.accept(uploadOp("ready", "bee", imageSpec())).GetSnapshot().Uid
	s.accept(&logv1.SnapshotAddedOp{Name: "ready", Uid: uid, Image: &logv1.SnapshotImage{}})
	uid = s.accept(uploadOp("upload", "bee", imageSpec())).GetSnapshot().Uid
	s.lastTx().deleteRecord(nodeKey(s.bee))
	s.refuse(&logv1.CloneSnapshotOp{Name: "ready", Vm: "clone"}, codePrecondition, text.SnapshotGone, "ready", "bee")
	s.refuse(&logv1.SnapshotAddedOp{Name: "upload", Uid: uid, Image: &logv1.SnapshotImage{}}, codePrecondition, text.UploadHostRemoved, "bee")
	s.accept(&logv1.DeleteSnapshotOp{Name: "upload"})
	s.wantRemoved(logv1.Kind_KIND_SNAPSHOT, "upload", uid)
}

func TestLabelDoesNotStallDeletionOfSnapshot(t *testing.T) {
	b := newSnapshotBench(t)
	b.mustAccept(b.takeCmd("s"))
	b.mustAccept(b.deleteCmd("s"))
	b.mustAccept(&logv1.Command{
		Op:   &logv1.Command_TagOnly{TagOnly: &logv1.TagOnlyOp{Kind: logv1.Kind_KIND_SNAPSHOT, Name: "s"}},
		Tags: &logv1.TagChange{Labels: map[string]string{"a": "b"}},
	})
	list := b.Node(1).Host.SnapshotRevision
	if !b.AwaitsKept(1, list, nil) {
		t.Error("the leader ignores the host's report")
	}
	if b.reportKept(list); b.Snapshot("s") != nil {
		t.Errorf("the snapshot still exists: %v", b.Snapshot("s"))
	}
}

func TestSnapshotEventIsNotAboutLaterVMOfTheSameName(t *testing.T) {
	s := newSite(t)
	uid := s.runVM("web", snapshotSpec()).Uid
	s.takeSnapshot("old", "web")
	s.deleteAndAck("web")
	s.runVM("web", snapshotSpec())
	s.accept(&logv1.DeleteSnapshotOp{Name: "old"})
	s.confirmKeepList(s.ant)
	news, _ := s.Since(s.index-1, true)
	wantFields(t, news.Events[0], fields{"Type": "SnapshotDeleted", "Vm": "web", "VmUid": uid})
}

// The bench compares the indexes with rebuilt ones after each entry.
func TestMissingSnapshotAndShutdownInOneReport(t *testing.T) {
	b := newSnapshotBench(t)
	report := func(op *logv1.HostReportOp) {
		op.NodeId, op.BootId, op.Epoch = 1, b.Node(1).Host.BootId, b.Node(1).Host.Epoch
		b.applyNext(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: op}})
	}
	p := b.readySnapshot("s")
	b.mustAccept(b.revertCmd("s"))
	report(&logv1.HostReportOp{Network: &logv1.HostNetwork{
		Mode: logv1.NetworkMode_NETWORK_MODE_ROOT, PublicKey: []byte(strings.Repeat("k", 32)), Port: 1, Addresses: []string{"192.0.2.1/24"},
	}})
	report(&logv1.HostReportOp{SnapshotsKept: b.Revision(), SnapshotsMissing: []string{p.Uid}, Shutdown: &logv1.Shutdown{}})
}
