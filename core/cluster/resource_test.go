package cluster

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func (d *driver) withTags(name string, c *logv1.TagChange) *logv1.Response {
	return d.sendRequest(&logv1.Command{Tags: c, Op: &logv1.Command_TagOnly{TagOnly: &logv1.TagOnlyOp{Kind: logv1.Kind_KIND_VM, Name: name}}})
}

// Hosts report all the time, so their reports must not make if_revision fail.
func TestOnlyUserChangesConflict(t *testing.T) {
	d := newDriver()
	d.bootHost(FirstID)
	read := d.sendRequest(createOp("a", 64, 1)).GetVm()
	d.sendReport(FirstID, observationOf(read, logv1.Phase_PHASE_RUNNING))
	stop := func(uid string, revision uint64) logv1.ErrorCode {
		return d.sendRequest(&logv1.Command{IfUid: uid, IfRevision: revision, Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "a"}}}).GetError().GetCode()
	}
	if code := stop("9-9", 0); code != logv1.ErrorCode_ERROR_CODE_CONFLICT {
		t.Errorf("another uid: %v", code)
	}
	if code := stop(read.Uid, read.Revision); code != 0 {
		t.Errorf("after a report of the host: %v", code)
	}
	if code := stop(read.Uid, read.Revision); code != logv1.ErrorCode_ERROR_CODE_CONFLICT {
		t.Errorf("after a stop: %v", code)
	}
	if d.VM("a").Run {
		t.Error("it was not stopped")
	}
}

// A request that may have been executed before a restore is refused as such, also if another user
// has changed the VM since.
func TestExpiredRequestIsNoConflict(t *testing.T) {
	d := newDriver()
	d.bootHost(FirstID)
	d.sendRequest(createOp("a", 64, 1))
	resp := d.applyNext(&logv1.Command{RequestId: "1000000-" + strings.Repeat("0", 32), IfUid: "9-9", Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "a"}}})
	if code := resp.GetError().GetCode(); code != logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED {
		t.Errorf("the code is %v", code)
	}
}

func TestLabelsChangeAtOnce(t *testing.T) {
	d := newDriver()
	d.bootHost(FirstID)
	vm := d.sendRequest(createOp("a", 64, 1)).GetVm()
	d.withTags("a", &logv1.TagChange{Labels: map[string]string{"x": "1", "y": "2"}, Annotations: map[string]string{"note": "any text, at all"}})
	got := d.withTags("a", &logv1.TagChange{Labels: map[string]string{"x": "3"}, RemoveLabels: []string{"y"}}).GetVm()
	if l := got.Tags.Labels; len(l) != 1 || l["x"] != "3" || got.Tags.Annotations["note"] == "" || !proto.Equal(got, d.VM("a")) {
		t.Errorf("labels %v, annotations %v; stored %v", l, got.Tags.Annotations, d.VM("a").Tags)
	}
	if got.SpecGeneration != vm.SpecGeneration || got.AssignmentRevision != vm.AssignmentRevision {
		t.Error("its host is told of a label")
	}
	if code := d.withTags("a", &logv1.TagChange{Labels: map[string]string{"a b": ""}}).GetError().GetCode(); code != logv1.ErrorCode_ERROR_CODE_INVALID {
		t.Errorf("a label with a blank: %v", code)
	}
	// A label that a user gives a node counts for the choice of hosts.
	cmd := createOp("b", 64, 1)
	cmd.GetCreateVm().Spec.Require = map[string]string{"disk": "ssd"}
	if d.sendRequest(cmd); d.VM("b").Placement != nil {
		t.Fatal("it is placed without the label")
	}
	d.sendRequest(&logv1.Command{Tags: &logv1.TagChange{Labels: map[string]string{"disk": "ssd"}},
		Op: &logv1.Command_TagOnly{TagOnly: &logv1.TagOnlyOp{Kind: logv1.Kind_KIND_NODE, Name: "n1"}}})
	if d.VM("b").Placement == nil {
		t.Error("it is not placed with the label")
	}
}

// The spec is kept as it was written, so that a client can send it again.
func TestWrittenSpecHasNoDefaults(t *testing.T) {
	d := newDriver()
	d.bootHost(FirstID)
	written := createOp("a", 0, 0)
	d.sendRequest(written)
	vm := d.VM("a")
	if !proto.Equal(vm.WrittenSpec, written.GetCreateVm().Spec) || vm.Spec.MemoryMib != 512 {
		t.Fatalf("written %v, effective %v", vm.WrittenSpec, vm.Spec)
	}
	d.sendRequest(&logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: "a", Merge: true, Spec: &logv1.VMSpec{Vcpus: 2}}}})
	if vm = d.VM("a"); vm.WrittenSpec.Vcpus != 2 || vm.WrittenSpec.MemoryMib != 0 || vm.Spec.Vcpus != 2 || vm.SpecGeneration != 2 {
		t.Errorf("after an update: written %v, effective %v", vm.WrittenSpec, vm.Spec)
	}
	d.sendRequest(&logv1.Command{Op: &logv1.Command_RollbackVm{RollbackVm: &logv1.RollbackVMOp{Name: "a"}}})
	if vm = d.VM("a"); !proto.Equal(vm.WrittenSpec, written.GetCreateVm().Spec) {
		t.Errorf("after a rollback: %v", vm.WrittenSpec)
	}
}

// A client adds a volume to the spec that it has read, and sends all of it. Defaults in that spec
// would contradict the volume.
func TestReadSpecTakesAVolume(t *testing.T) {
	d := newStorageCluster()
	wantAccepted(t, d.createWithVolumes("web"))
	vm := d.VM("web")
	wantAccepted(t, d.requestVolume("data", 1, vm.Placement.Node))
	spec := proto.CloneOf(WrittenSpec(vm))
	spec.Volumes = []*logv1.VolumeMount{{Volume: "data"}}
	update := func(revision uint64) *logv1.Response {
		return d.sendRequest(&logv1.Command{IfRevision: revision, Op: &logv1.Command_UpdateVm{
			UpdateVm: &logv1.UpdateVMOp{Name: "web", Merge: true, Spec: spec, Fields: []string{"*"}}}})
	}
	if code := update(0).GetError().GetCode(); code != logv1.ErrorCode_ERROR_CODE_INVALID {
		t.Errorf("a whole replacement without a revision: %v", code)
	}
	wantAccepted(t, update(vm.Revision))
	if got := d.VM("web").Volumes; len(got) != 1 || got[0].Volume != "data" {
		t.Errorf("it has the volumes %v", got)
	}
}
