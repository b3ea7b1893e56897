package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (s *scene) startUpload(change func(*logv1.AddSnapshotOp)) *logv1.Response {
	op := &logv1.AddSnapshotOp{Name: "s", Vm: "web", Spec: clone(s.VM("web").Spec), Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Version: "7"}
	change(op)
	return s.request(op)
}

func (s *scene) finishUpload(p *logv1.VMSnapshot) *logv1.Response {
	return s.request(&logv1.SnapshotAddedOp{
		Name: p.Name, Uid: p.Uid, Image: &logv1.SnapshotImage{SizeBytes: 60<<20 - 1, Version: "7"}})
}

// An uploaded snapshot has reserved space and is on the keep list from the start. The snapshot
// becomes ready after the upload, and can only be cloned.
func TestUploadedSnapshotCanBeCloned(t *testing.T) {
	s := snapshotScene(t)
	before := s.reservedMiB("n1")
	revision := s.Node(1).Host.SnapshotRevision
	r := s.startUpload(func(*logv1.AddSnapshotOp) {})
	if r.Error != nil {
		t.Fatal(r.Error)
	}
	p := r.GetSnapshot()
	if p.State != snapCreating || p.VmUid != "" || s.reservedMiB("n1") != before+166 || s.Node(1).Host.SnapshotRevision <= revision || s.KeptSnapshots(1)[0] != p.Uid {
		t.Fatal(p, s.reservedMiB("n1")-before, s.KeptSnapshots(1))
	}
	// The cluster's VM with the same name is unrelated, and gets no order.
	if o := s.snapshotOrders(s.VM("web")); len(o) != 0 {
		t.Fatal(o)
	}
	s.reportSnapshots([]*logv1.SnapshotResult{{Uid: p.Uid, Message: "no"}})
	s.reportKept(s.Node(1).Host.SnapshotRevision, p.Uid) // the host does not have the files yet
	if now := s.Snapshot("s"); now.State != snapCreating {
		t.Fatal(now)
	}
	other := clone(p)
	other.Uid = "1-7"
	if r := s.finishUpload(other); r.Error == nil {
		t.Fatal("another one is ready")
	}
	if r := s.finishUpload(p); r.Error != nil {
		t.Fatal(r.Error)
	}
	if now := s.Snapshot("s"); now.State != snapReady || now.DiskMib != 60 || s.reservedMiB("n1") != before+60 {
		t.Fatal(now, s.reservedMiB("n1")-before)
	}
	if r := s.finishUpload(p); r.Error == nil {
		t.Fatal("it is ready twice")
	}
	if r := s.request(&logv1.RestoreSnapshotOp{Name: "s"}); r.Error == nil || !strings.Contains(r.Error.Advice, "vm clone s") {
		t.Fatal(r.Error)
	}
	s.accept(&logv1.CloneSnapshotOp{Name: "s", Vm: "clone", Memory: true})
	if vm := s.VM("clone"); vm.GetRestore().GetUid() != p.Uid || vm.Placement.GetNodeId() != 1 {
		t.Fatal(vm)
	}
}

// An aborted upload leaves nothing behind, even if its completion arrives later.
func TestAbortedUploadLeavesNothing(t *testing.T) {
	s := snapshotScene(t)
	before := s.reservedMiB("n1")
	p := s.startUpload(func(*logv1.AddSnapshotOp) {}).GetSnapshot()
	s.accept(&logv1.DeleteSnapshotOp{Name: "s"})
	if r := s.finishUpload(p); r.Error == nil {
		t.Fatal("it is ready")
	}
	s.reportKept(s.Node(1).Host.SnapshotRevision)
	if s.Snapshot("s") != nil || s.reservedMiB("n1") != before || len(s.KeptSnapshots(1)) != 0 {
		t.Fatal(s.Snapshot("s"), s.reservedMiB("n1")-before)
	}
}

// Aborting an upload deletes neither a ready snapshot nor a later one with the same name.
// UploadTarget shows a retry how to continue.
func TestAbortDeletesOnlyItsOwnUpload(t *testing.T) {
	s := snapshotScene(t)
	giveUp := func(uid string) *logv1.Response {
		return s.request(&logv1.DeleteSnapshotOp{Name: "s", Uid: uid})
	}
	first := s.startUpload(func(*logv1.AddSnapshotOp) {}).GetSnapshot()
	if to, ready := s.UploadTarget(first); to.GetId() != first.NodeId || ready != nil {
		t.Fatal(to, ready)
	}
	if r := giveUp(first.Uid); r.Error != nil || s.Snapshot("s").State != logv1.SnapshotState_SNAPSHOT_STATE_DELETING {
		t.Fatal(r.Error)
	}
	s.reportKept(s.Node(1).Host.SnapshotRevision)
	if to, ready := s.UploadTarget(first); to != nil || ready != nil {
		t.Fatal(to, ready)
	}
	second := s.startUpload(func(*logv1.AddSnapshotOp) {}).GetSnapshot()
	if to, ready := s.UploadTarget(first); to != nil || ready != nil {
		t.Fatal(to, ready)
	}
	if r := giveUp(first.Uid); r.Error.GetCode() != logv1.ErrorCode_ERROR_CODE_NOT_FOUND || s.Snapshot("s").State != snapCreating {
		t.Fatal("another one is given up")
	}
	if r := s.finishUpload(second); r.Error != nil {
		t.Fatal(r.Error)
	}
	if r := giveUp(second.Uid); r.Error != nil || r.GetSnapshot().State != snapReady || s.Snapshot("s").State != snapReady {
		t.Fatal("what is ready is given up", r)
	}
	if to, ready := s.UploadTarget(second); to != nil || ready.GetState() != snapReady {
		t.Fatal(to, ready)
	}
}

func TestUploadWithoutSuitableHostIsRefused(t *testing.T) {
	s := snapshotScene(t)
	before := s.reservedMiB("n1")
	for word, change := range map[string]func(*logv1.AddSnapshotOp){
		"needs QEMU 8, which no host has": func(op *logv1.AddSnapshotOp) { op.Version = "8" },
		"needs QEMU 9, which n1 does not have": func(op *logv1.AddSnapshotOp) {
			op.Version = "9"
			op.Host = s.Node(1).Name
		},
		"no node":               func(op *logv1.AddSnapshotOp) { op.Host = "nobody" },
		"the VM uses volumes":   func(op *logv1.AddSnapshotOp) { op.Spec.Volumes = []*blixardv1.VolumeMount{{Volume: "v"}} },
		"has enough disk space": func(op *logv1.AddSnapshotOp) { op.Spec.GetBoot().Disks[0].SizeBytes = (1 << 25) * blixardv1.MiB },
		"MiB of free disk space": func(op *logv1.AddSnapshotOp) {
			op.Spec.GetBoot().Disks[0].SizeBytes = (1 << 25) * blixardv1.MiB
			op.Host = s.Node(1).Name
		},
		"does not have the file": func(op *logv1.AddSnapshotOp) { op.Spec.GetBoot().Kernel.Digest = strings.Repeat("b", 64) },
	} {
		if r := s.startUpload(change); r.Error == nil || !strings.Contains(r.Error.Message, word) {
			t.Errorf("%q: %v", word, r.Error)
		}
	}
	if s.reservedMiB("n1") != before || s.Snapshot("s") != nil {
		t.Error("something is left")
	}
}

func uploadOp(name, host string, spec *blixardv1.VMSpec) *logv1.AddSnapshotOp {
	return &logv1.AddSnapshotOp{Name: name, Host: host, Vm: "web", Spec: spec, Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Version: "8.2"}
}

func TestUploadReservesAtMostTheMaximumSize(t *testing.T) {
	for size, mib := range map[uint64]int{70 << 20: 70, 70<<20 + 1: 71, 500 << 20: 130} {
		s := equippedScene(t)
		p := s.accept(uploadOp("snap", "bee", snapshotSpec())).GetSnapshot()
		wantProto(t, p, &logv1.VMSnapshot{
			Name: "snap", Uid: s.newUID(), Vm: "web", Spec: s.withDefaults(snapshotSpec()), NodeId: s.id("bee"), Node: "bee", State: snapCreating,
			Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, DiskMib: 130, CreateTime: s.wallTime(), Revision: s.index, ChangeRevision: s.index,
		})
		s.wantEvents(event{"SnapshotOrdered", "", "bee", text.SnapshotUploading.With("snap", "web")})
		s.wantKeepList("bee", p.Uid)
		image := &logv1.SnapshotImage{SizeBytes: size}
		wantFields(t, s.accept(&logv1.SnapshotAddedOp{Name: "snap", Uid: p.Uid, Image: image}).GetSnapshot(), fields{"State": snapReady, "DiskMib": mib, "Image": image})
		s.wantEvents(event{"SnapshotTaken", "", "bee", text.SnapshotUploaded.With("snap", mib)})
		s.accept(&logv1.DeleteSnapshotOp{Name: "snap"})
		if to, ready := s.UploadTarget(p); to != nil || ready != nil {
			t.Errorf("the upload of a deleted snapshot continues: %v, %v", to, ready)
		}
	}
}

func TestUploadRefusals(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", imageSpec())
	ordered := s.orderSnapshot("ordered", "web")
	upload := s.accept(uploadOp("upload", "", imageSpec())).GetSnapshot()
	s.refuseInvalid(uploadOp("-", "", imageSpec()), "name")
	s.refuseInvalid(&logv1.AddSnapshotOp{Name: "snap", Vm: "-", Spec: imageSpec()}, "name")
	s.refuse(uploadOp("ordered", "", imageSpec()), codeExists, text.SnapshotExists, "ordered")
	s.refuse(uploadOp("snap", "cat", imageSpec()), codeNotFound, text.NodeNotFound, "cat")
	for spec, why := range map[*blixardv1.VMSpec]*text.Template{
		specWithVolumes("data"): text.UploadWithVolumes, withDevices(imageSpec(), "gpu"): text.DevicesKeepState,
		specOf(t, `{"process":{"argv":["/bin/true"]}}`): text.NotAnImageVM,
	} {
		s.refuse(uploadOp("snap", "", spec), codePrecondition, text.SpecWithoutSnapshots, why.With())
	}
	image := &logv1.SnapshotImage{}
	for _, op := range []*logv1.SnapshotAddedOp{
		{Name: "none", Image: image}, {Name: "ordered", Uid: ordered.Uid, Image: image}, {Name: "upload", Uid: upload.Uid},
	} {
		s.refuse(op, codePrecondition, text.UploadEnded, op.Name)
	}
}

func TestUploadNeedsItsHypervisorAndSpaceForAClone(t *testing.T) {
	for _, host := range []string{"", "bee"} {
		s := equippedScene(t)
		s.changeFacts("ant", fields{"Hypervisors.1.Version": ""})
		for _, version := range []string{"", "0.1"} { // an unknown version, and that of another hypervisor
			op := uploadOp("snap", "", imageSpec())
			op.Version = version
			s.refuse(op, codePrecondition, text.NoHostWithHypervisor, "QEMU "+version)
		}
		s.refuse(uploadOp("snap", "ant", imageSpec()), codePrecondition, text.MemoryNeedsHypervisor, "QEMU 8.2", "ant")

		spec := snapshotSpec()
		spec.Interfaces = []*blixardv1.Interface{defaultInterface(8080)}
		s.runVM("web", onHost("bee", clone(spec))) // a clone does not need the port
		op := uploadOp("snap", host, spec)
		s.setFreeDisk("bee", 182)
		if host == "" {
			s.refuse(op, codePrecondition, text.NoRoomForUpload, "QEMU 8.2", 130)
		} else {
			s.refuse(op, codePrecondition, text.NotEnoughDisk, "bee", 182, 183)
		}
		s.setFreeDisk("bee", 183)
		wantFields(t, s.accept(op).GetSnapshot(), fields{"Node": "bee", "Spec": s.withDefaults(spec)})
	}
}

func TestUploadNeedsAHostOnWhichItsHypervisorWorks(t *testing.T) {
	s := equippedScene(t)
	op := uploadOp("snap", "", imageSpec())
	op.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
	for _, host := range []uint64{s.id("ant"), s.id("bee")} {
		s.changeFacts(s.nameOf(host), fields{
			"Kvm.Usable":  host == s.id("bee"), // QEMU would also run without KVM
			"Hypervisors": append(clone(s.Node(host).Host.Facts).Hypervisors, &logv1.HypervisorFact{Hypervisor: op.Hypervisor, Version: op.Version}),
		})
	}
	wantEqual(t, s.accept(op).GetSnapshot().Node, "bee")
}
