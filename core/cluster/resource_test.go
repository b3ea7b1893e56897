package cluster

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (s *scene) withTags(name string, c *logv1.TagChange) *logv1.Response {
	return s.request(&logv1.Command{Tags: c, Op: &logv1.Command_PatchTags{PatchTags: &logv1.PatchTagsOp{Kind: logv1.Kind_KIND_VM, Name: name}}})
}

// Hosts report all the time, so their reports must not make if_revision fail.
func TestOnlyUserChangesConflict(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	read := s.request(createOp("a", 64, 1)).GetVm()
	s.sendReport("n1", observationOf(read, logv1.Phase_PHASE_RUNNING))
	stop := func(uid string, revision uint64) logv1.ErrorCode {
		return s.request(&logv1.Command{IfUid: uid, IfRevision: revision, Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "a"}}}).GetError().GetCode()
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
	if s.VM("a").Run {
		t.Error("it was not stopped")
	}
}

// A request that may have been executed before a restore is refused as such, also if another user
// has changed the VM since.
func TestExpiredRequestIsNoConflict(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	s.request(createOp("a", 64, 1))
	resp := s.apply(&logv1.Command{RequestId: "1000000-" + strings.Repeat("0", 32), IfUid: "9-9", Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "a"}}})
	if code := resp.GetError().GetCode(); code != logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED {
		t.Errorf("the code is %v", code)
	}
}

func TestLabelChangeIsMergedIntoTheExistingTags(t *testing.T) {
	type pairs = map[string]string
	s := webScene(t, statelessSpec())
	s.withTags("web", &logv1.TagChange{Labels: pairs{"changed": "1", "removed": "2"}, Annotations: pairs{"note": "any text, at all"}})

	vm := s.withTags("web", &logv1.TagChange{Labels: pairs{"changed": "3"}, RemoveLabels: []string{"removed"}}).GetVm()
	wantFields(t, vm, fields{"Tags.Labels": pairs{"changed": "3"}, "Tags.Annotations": pairs{"note": "any text, at all"}})
	wantProto(t, vm, s.VM("web"))
}

func TestLabelCausesNoGenerationAndNoAssignment(t *testing.T) {
	s := webScene(t, statelessSpec())
	before := s.VM("web")

	wantAccepted(t, s.withTags("web", &logv1.TagChange{Labels: map[string]string{"tier": "front"}}))
	s.wantVM("web", fields{"SpecGeneration": before.SpecGeneration, "AssignmentRevision": before.AssignmentRevision})
}

func TestLabelWithABlankIsRefused(t *testing.T) {
	s := webScene(t, statelessSpec())
	refusal := s.withTags("web", &logv1.TagChange{Labels: map[string]string{"a b": ""}})
	wantFields(t, refusal, fields{"Error.Code": codeInvalid})
}

func TestNewLabelOfAHostPlacesAVMThatRequiresIt(t *testing.T) {
	ssd := map[string]string{"disk": "ssd"}
	s := newScene(t, "ant")
	s.addVM("web", statelessSpec(fields{"Require": ssd}))
	s.wantHost("web", "")

	s.accept(withTagChange(&logv1.PatchTagsOp{Kind: logv1.Kind_KIND_NODE, Name: "ant"}, &logv1.TagChange{Labels: ssd}))
	s.wantHost("web", "ant")
}

// The spec is kept as it was written, so that a client can send it again.
func TestWrittenSpecHasNoDefaults(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	written := createOp("a", 0, 0)
	s.request(written)
	vm := s.VM("a")
	if !proto.Equal(vm.WrittenSpec, written.GetCreateVm().Spec) || vm.Spec.MemoryMiB() != 512 {
		t.Fatalf("written %v, effective %v", vm.WrittenSpec, vm.Spec)
	}
	s.request(&logv1.UpdateVMOp{Name: "a", Merge: true, Spec: &blixardv1.VMSpec{Vcpus: 2}})
	if vm = s.VM("a"); vm.WrittenSpec.Vcpus != 2 || vm.WrittenSpec.MemoryMiB() != 0 || vm.Spec.Vcpus != 2 || vm.SpecGeneration != 2 {
		t.Errorf("after an update: written %v, effective %v", vm.WrittenSpec, vm.Spec)
	}
	s.request(&logv1.RollbackVMOp{Name: "a"})
	if vm = s.VM("a"); !proto.Equal(vm.WrittenSpec, written.GetCreateVm().Spec) {
		t.Errorf("after a rollback: %v", vm.WrittenSpec)
	}
}

// A client adds a volume to the spec that it has read, and sends all of it. Defaults in that spec
// would contradict the volume.
func TestReadSpecTakesAVolume(t *testing.T) {
	s := storageScene(t)
	s.accept(createCmd("web", specWithVolumes()))
	vm := s.VM("web")
	s.accept(volumeOp("data", 1, vm.Placement.Node))
	spec := proto.CloneOf(record.WrittenSpec(vm))
	spec.Volumes = []*blixardv1.VolumeMount{{Volume: "data"}}
	update := func(revision uint64) *logv1.Response {
		return s.request(&logv1.Command{IfRevision: revision, Op: &logv1.Command_UpdateVm{
			UpdateVm: &logv1.UpdateVMOp{Name: "web", Merge: true, Spec: spec, Fields: []string{"*"}}}})
	}
	if code := update(0).GetError().GetCode(); code != logv1.ErrorCode_ERROR_CODE_INVALID {
		t.Errorf("a whole replacement without a revision: %v", code)
	}
	wantAccepted(t, update(vm.Revision))
	if got := s.VM("web").Volumes; len(got) != 1 || got[0].Volume != "data" {
		t.Errorf("it has the volumes %v", got)
	}
}

// sceneResources has the name of one resource of each kind in resourcesScene.
var sceneResources = map[logv1.Kind]string{
	logv1.Kind_KIND_VM: "web", logv1.Kind_KIND_NODE: "ant", logv1.Kind_KIND_VOLUME: "data",
	logv1.Kind_KIND_NETWORK: "lan", logv1.Kind_KIND_SNAPSHOT: "snap", logv1.Kind_KIND_IMAGE: fileNamed("1").Digest,
}

func resourcesScene(t *testing.T) *scene {
	s := containerScene(t)
	s.runVM("web", imageSpec())
	s.addVolume("data", 30, "bee")
	s.reconcileVolumes("bee")
	s.addNetwork("lan", "10.1.2.0/24")
	s.takeSnapshot("snap", "web")
	return s
}

func withTagChange(op proto.Message, c *logv1.TagChange) *logv1.Command {
	cmd := commandOf(op)
	cmd.Tags = c
	return cmd
}

func TestEveryChangeChecksUIDAndRevisionOfItsSubject(t *testing.T) {
	s := resourcesScene(t)
	digest := fileNamed("1").Digest
	for _, c := range []struct {
		name, uid string
		resource  Resource
		ops       []proto.Message
	}{
		{"web", s.VM("web").Uid, s.VM("web"), []proto.Message{
			&logv1.DeleteVMOp{Name: "web"}, &logv1.UpdateVMOp{Name: "web"}, &logv1.RollbackVMOp{Name: "web"}, &logv1.BuildVMOp{Name: "web"},
			&logv1.PowerOp{Name: "web"}, &logv1.PauseOp{Name: "web"}, &logv1.MigrateVMOp{Name: "web"}, &logv1.CancelMigrationOp{Name: "web"},
		}},
		{"ant", fmt.Sprint(s.id("ant")), s.node("ant"), []proto.Message{
			&logv1.CordonOp{Name: "ant"}, &logv1.DrainOp{Name: "ant"}, &logv1.ConfirmOffOp{Name: "ant"}, &logv1.RemoveNodeOp{Name: "ant"},
		}},
		{"data", s.Volume("data").Uid, s.Volume("data"), []proto.Message{&logv1.GrowVolumeOp{Name: "data"}, &logv1.DeleteVolumeOp{Name: "data"}}},
		{"lan", s.Network("lan").Uid, s.Network("lan"), []proto.Message{&logv1.DeleteNetworkOp{Name: "lan"}, &logv1.PatchTagsOp{Kind: logv1.Kind_KIND_NETWORK, Name: "lan"}}},
		{"snap", s.Snapshot("snap").Uid, s.Snapshot("snap"), []proto.Message{
			&logv1.DeleteSnapshotOp{Name: "snap"}, &logv1.RestoreSnapshotOp{Name: "snap"}, &logv1.CloneSnapshotOp{Name: "snap"},
		}},
		{digest, digest, s.Artifact(digest), []proto.Message{&logv1.AddContainerOp{Digest: digest}, &logv1.TagImageOp{Digest: digest}}},
		{"web:latest", digest, s.Artifact(digest), []proto.Message{&logv1.DeleteImageOp{Name: "web:latest"}}},
	} {
		changed := c.resource.GetChangeRevision()
		for _, op := range c.ops {
			s.refuse(&logv1.Command{IfUid: "3-4", Op: commandOf(op).Op}, codeConflict, text.UIDDiffers, c.name, c.uid, "3-4")
			s.refuse(&logv1.Command{IfUid: c.uid, IfRevision: changed - 1, Op: commandOf(op).Op}, codeConflict, text.RevisionDiffers, c.name, changed, changed-1)
		}
	}
	missing := commandOf(&logv1.PatchTagsOp{Kind: logv1.Kind_KIND_VOLUME, Name: "web"})
	missing.IfUid = "3-4"
	missing.IfRevision = 5
	s.refuse(missing, codeNotFound, text.NotFound, "web")
}

func TestEveryResourceHasLabelsAndAnnotations(t *testing.T) {
	type pairs = map[string]string
	s := resourcesScene(t)
	for _, kind := range slices.Sorted(maps.Keys(sceneResources)) {
		op := &logv1.PatchTagsOp{Kind: kind, Name: sceneResources[kind]}
		change := func(c *logv1.TagChange, want *logv1.Tags) {
			t.Helper()
			r := resultOf(s.accept(withTagChange(op, c)))
			wantProto(t, r, s.Resource(kind, op.Name))
			wantProto(t, r.GetTags(), want)
			wantEqual(t, r.GetChangeRevision(), s.index)
		}
		labels := pairs{"a": "1", "b": "2"}
		notes := pairs{"a": "any text", "c": "3"}
		first := s.index + 1
		change(&logv1.TagChange{Labels: labels, Annotations: notes}, &logv1.Tags{Labels: labels, Annotations: notes, LabelsRevision: first})
		change(&logv1.TagChange{RemoveAnnotations: []string{"a"}}, &logv1.Tags{Labels: labels, Annotations: pairs{"c": "3"}, LabelsRevision: first})
		change(&logv1.TagChange{RemoveLabels: []string{"*"}, Labels: pairs{"b": "4"}}, &logv1.Tags{Labels: pairs{"b": "4"}, Annotations: pairs{"c": "3"}, LabelsRevision: first + 2})
		wantAccepted(t, s.ignore(op))
	}
	wantEqual(t, maps.Equal(placement.HostLabels(s.node("ant")), pairs{"host": "ant", "b": "4"}), true)
	n := s.accept(withTagChange(&logv1.CordonOp{Name: "bee"}, &logv1.TagChange{Labels: pairs{"host": "own"}})).GetNode()
	wantEqual(t, placement.HostLabels(n)["host"], "own")
}

func TestTagsAreValidatedWithTheExistingOnes(t *testing.T) {
	s := equippedScene(t)
	full := map[string]string{}
	for vmspec.ValidateLabels("", full) == nil {
		full[fmt.Sprint("l", len(full))] = ""
	}
	delete(full, "l0")
	s.accept(withTagChange(volumeOp("data", 30, ""), &logv1.TagChange{Labels: full}))
	op := &logv1.PatchTagsOp{Kind: logv1.Kind_KIND_VOLUME, Name: "data"}
	s.refuseInvalid(withTagChange(op, &logv1.TagChange{Labels: map[string]string{"more": ""}}), "labels")
	s.refuseInvalid(withTagChange(op, &logv1.TagChange{Annotations: map[string]string{"a b": ""}}), "annotations")
}

func TestValidationReturnsTagsAndStoresNothing(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", imageSpec())
	change := &logv1.TagChange{Labels: map[string]string{"a": "1"}}
	for _, op := range []proto.Message{
		&logv1.CreateVMOp{Name: "db", Spec: imageSpec(), ValidateOnly: true},
		&logv1.UpdateVMOp{Name: "web", Merge: true, Spec: &blixardv1.VMSpec{Vcpus: 2}, ValidateOnly: true},
		&logv1.MigrateVMOp{Name: "web", ValidateOnly: true},
	} {
		wantFields(t, s.ignore(withTagChange(op, change)).GetVm(), fields{"Tags.Labels": change.Labels})
	}
}

func TestEntryOfTheClusterIsNotAUserChange(t *testing.T) {
	s := equippedScene(t)
	s.apply(&logv1.AnnounceArtifactOp{Digest: aKernel.Digest, Size: aKernel.SizeBytes, NodeId: s.id("ant")})
	wantFields(t, s.Artifact(aKernel.Digest), fields{"Revision": s.index, "ChangeRevision": 0})
}

func TestUpdateOfTheSpecKeepsLabels(t *testing.T) {
	s := equippedScene(t)
	s.accept(createCmd("web", imageSpec()))
	tags := s.withTags("web", &logv1.TagChange{Labels: map[string]string{"tier": "front"}}).GetVm().Tags

	vm := s.accept(&logv1.UpdateVMOp{Name: "web", Merge: true, Spec: &blixardv1.VMSpec{Vcpus: 2}}).GetVm()
	wantProto(t, vm.Tags, tags)
}

func TestGeneratedNameIsUnused(t *testing.T) {
	for taken, want := range []string{"job-a0", "job-a0-0", "job-a0-1"} {
		s := equippedScene(t)
		for _, name := range []string{"job-a0", "job-a0-0"}[:taken] {
			s.accept(createCmd(name, imageSpec()))
		}
		s.index = 10*36 - 1
		wantEqual(t, s.accept(&logv1.CreateVMOp{NamePrefix: "job-", Spec: imageSpec()}).GetVm().Name, want)
	}
}

func TestWrittenSpecFallsBackToTheEffectiveOne(t *testing.T) {
	wantProto(t, record.WrittenSpec(&logv1.VM{Spec: imageSpec()}), imageSpec())
}
