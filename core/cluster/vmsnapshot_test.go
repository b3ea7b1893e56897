package cluster

import (
	"slices"
	"strings"
	"testing"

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
	b.must(t, createCmd("web", &logv1.VMSpec{MemoryMib: 100, Source: &logv1.VMSpec_Image{Image: &logv1.Image{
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
	b.putRecord(vmKey("web"), vm)
	b.mustRefuse(t, b.takeCmd("s"), "it uses PCI devices of its host")
	vm = clone(vm)
	vm.Placement.Devices = nil
	vm.Spec.Devices = []*logv1.DeviceRequest{{Kind: "gpu"}}
	b.putRecord(vmKey("web"), vm)
	b.mustRefuse(t, b.takeCmd("s"), "it uses PCI devices of its host")
}

// A volume in the running spec prevents a snapshot, even if the newest spec has none.
func TestSnapshotChecksRunningSpec(t *testing.T) {
	b := newSnapshotBench(t)
	vm := clone(b.VM("web"))
	vm.Spec.Volumes = []*logv1.VolumeMount{{Volume: "data"}}
	b.putRecord(vmKey("web"), vm)
	spec := clone(vm.Spec)
	spec.Volumes = nil
	b.mustAccept(&logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: "web", Spec: spec}}})
	if vm := b.VM("web"); len(vm.Spec.Volumes) != 0 || vm.Status.SpecGeneration == vm.SpecGeneration {
		t.Fatal(vm)
	}
	b.mustRefuse(t, b.takeCmd("s"), "the spec that it runs with: it uses volumes")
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
	b.mustRefuse(t, b.takeCmd("other"), "it is starting from")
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
	vm := cloned("copy")
	if r := vm.Restore; r.GetUid() != p.Uid || r.Memory || !r.Clone || vm.Uid == b.VM("web").Uid || vm.Placement.GetNodeId() != 1 {
		t.Fatal(vm)
	}
	if n := b.vmNeed(vm); n.Only != 1 {
		t.Fatal(n)
	}
	b.mustAccept(&logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "copy", Run: true, Restart: true}}})
	if b.VM("copy").Restore == nil {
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
		{"clone", "copy", "NoHostFits", "it starts from the snapshot s, which only n1 has, and that host has not responded", logv1.OnHostLoss_ON_HOST_LOSS_REPLACE, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newSnapshotBench(t)
			b.readySnapshot("s")
			if c.vm == "copy" {
				b.must(t, &logv1.Command{Op: &logv1.Command_CloneSnapshot{CloneSnapshot: &logv1.CloneSnapshotOp{Name: "s", Vm: "copy"}}})
			} else {
				b.mustAccept(b.revertCmd("s"))
			}
			vm := copyVM(b.VM(c.vm))
			vm.Spec, vm.Placement = clone(vm.Spec), clone(vm.Placement)
			vm.Spec.OnHostLoss = c.loss
			vm.Placement.Lease = map[bool]logv1.LeaseClass{true: logv1.LeaseClass_LEASE_CLASS_SHORT, false: logv1.LeaseClass_LEASE_CLASS_LONG}[c.loss == logv1.OnHostLoss_ON_HOST_LOSS_REPLACE]
			b.putRecord(vmKey(vm.Name), vm)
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
			e := &entry{index: b.Revision(), cmd: &logv1.Command{}}
			b.loseSnapshots(e, b.Node(1))
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := newSnapshotBench(t)
			p := b.readySnapshot("s")
			// The clone's name sorts before the original's.
			b.must(t, &logv1.Command{Op: &logv1.Command_CloneSnapshot{CloneSnapshot: &logv1.CloneSnapshotOp{Name: "s", Vm: "copy"}}})
			b.mustAccept(b.revertCmd("s"))
			b.mustRefuse(t, b.deleteCmd("s"), "VMs are starting from the snapshot s: web, copy")
			lose(b, p)
			if b.VM("web").Restore != nil {
				t.Error("a VM with disks of its own waits for what is not there")
			}
			if b.VM("copy").Restore == nil {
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
