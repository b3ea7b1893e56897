package cluster

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// wantKernelAfter lets time pass and prunes the artifacts. It then checks whether aKernel is kept.
func (s *scene) wantKernelAfter(passed time.Duration, wantKept bool) {
	s.t.Helper()
	s.now += uint64(passed)
	s.apply(&logv1.PruneArtifactsOp{})
	wantRule(s.t, fmt.Sprintf("the kernel is kept after another %v", passed), s.Artifact(aKernel.Digest) != nil, wantKept)
}

func TestUnusedArtifactIsCollectedAfterAnHour(t *testing.T) {
	s := newScene(t, "ant")
	s.wantKernelAfter(55*time.Minute, true)
	wantRule(t, "a collection is due after 55 minutes", s.CollectDue(s.now), false)
	wantRule(t, "a collection is due after 65 minutes", s.CollectDue(s.now+uint64(10*time.Minute)), true)
	s.wantKernelAfter(10*time.Minute, false)
}

func TestArtifactIsKeptUntilAnHourAfterItsLastVM(t *testing.T) {
	s := webScene(t, imageSpec())
	s.wantKernelAfter(2*time.Hour, true)

	s.deleteAndAck("web")
	s.wantKernelAfter(55*time.Minute, true)
	s.wantKernelAfter(10*time.Minute, false)
}

func TestArtifactIsKeptWhileItHasAName(t *testing.T) {
	s := newScene(t, "ant")
	s.accept(&logv1.TagImageOp{Digest: aKernel.Digest, Name: "kernel"})
	s.wantKernelAfter(3*time.Hour, true)

	s.accept(&logv1.TagImageOp{Digest: aKernel.Digest, Name: ""})
	s.wantKernelAfter(65*time.Minute, false)
}

// A qcow2 file is smaller than the disk that it holds. The VM gets the size of the disk.
func TestDiskSizeFromImage(t *testing.T) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	image := &blixardv1.ImageRef{Digest: strings.Repeat("7", 64), SizeBytes: 1 << 20}
	for _, a := range []*logv1.AnnounceArtifactOp{{Digest: aKernel.Digest, Size: 1, NodeId: FirstID}, {Digest: image.Digest, Size: image.SizeBytes, NodeId: FirstID, DiskBytes: 5 << 30}} {
		s.request(a)
	}
	create := func(name string, mib uint64) *logv1.Response {
		return s.request(&logv1.CreateVMOp{Name: name, Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{
			Kernel: aKernel, Disks: []*blixardv1.Disk{{Name: "root", Source: image, SizeBytes: mib * blixardv1.MiB}},
		}}}})
	}
	if r := create("web", 0); r.GetError() != nil || r.GetVm().GetSpec().GetBoot().GetDisks()[0].SizeMiB() != 5<<10 {
		t.Errorf("without a size: %v", r)
	}
	if r := create("small", 100); r.GetError().GetField() != "spec.boot.disks[0].size_bytes" {
		t.Errorf("with too small a size: %v", r)
	}
}

func TestArtifactListsTheNodesThatHaveIt(t *testing.T) {
	s := equippedScene(t)
	digest := fileNamed("1").Digest
	stored := func(node uint64) *logv1.AnnounceArtifactOp {
		return &logv1.AnnounceArtifactOp{Digest: digest, Size: 20, DiskBytes: 90, NodeId: node}
	}
	gone := func(node uint64) *logv1.AnnounceArtifactOp {
		return &logv1.AnnounceArtifactOp{Digest: digest, NodeId: node, Gone: true}
	}
	s.refuseInvalid(&logv1.AnnounceArtifactOp{Digest: "x", NodeId: s.id("ant")}, "digest")
	s.refuse(stored(55), codeNotFound, text.NodeIDUnknown)
	wantFields(t, s.ignore(gone(s.id("ant"))), fields{"Error": nil, "Result": nil})
	a := s.accept(stored(s.id("bee"))).GetArtifact()
	wantProto(t, a, &logv1.ArtifactRecord{
		Digest: digest, Size: 20, DiskBytes: 90, Nodes: []uint64{s.id("bee")}, CreateTime: s.wallTime(), UnusedSince: s.now, Revision: s.index, ChangeRevision: s.index,
	})
	wantProto(t, s.ignore(gone(s.id("ant"))).GetArtifact(), a)
	s.refuse(&logv1.AnnounceArtifactOp{Digest: digest, Size: 21, NodeId: s.id("ant")}, codeInvalid, text.ArtifactSizeDiffers)
	s.accept(stored(FirstID))
	wantValues(t, s.accept(stored(s.id("ant"))).GetArtifact().Nodes, FirstID, s.id("ant"), s.id("bee"))
	a = s.accept(stored(s.id("bee"))).GetArtifact()
	wantFields(t, s.accept(gone(s.id("ant"))).GetArtifact(), fields{"Nodes": []uint64{FirstID, s.id("bee")}, "UnusedSince": a.UnusedSince})
	a = s.accept(&logv1.TagImageOp{Digest: digest, Name: "kept"}).GetArtifact()
	wantProto(t, s.ignore(stored(s.id("bee"))).GetArtifact(), a)
}

func TestNameBelongsToOneArtifact(t *testing.T) {
	s := equippedScene(t)
	unnamed := s.addFile("1").Digest
	other := s.addFile("2").Digest
	old := s.addFile("3").Digest
	next := s.addFile("4").Digest
	s.refuse(&logv1.TagImageOp{Digest: fileNamed("5").Digest, Name: "debian"}, codeNotFound, text.DigestUnknown)
	s.refuseInvalid(&logv1.TagImageOp{Digest: old, Name: "a b"}, "name")
	untouched := []*logv1.ArtifactRecord{s.Artifact(unnamed), s.accept(&logv1.TagImageOp{Digest: other, Name: "alpine"}).GetArtifact()}
	for _, digest := range []string{old, next, next} {
		s.accept(&logv1.TagImageOp{Digest: digest, Name: "debian"})
		wantEqual(t, s.Image("debian").GetDigest(), digest)
	}
	s.accept(&logv1.TagImageOp{Digest: next})
	wantValues(t, []*logv1.ArtifactRecord{s.Image("debian"), s.Image("")}, nil, nil)
	wantList(t, listOf(s.Artifacts)[:2], untouched...)
}

func TestArtifactsAreCollectedInTheOrderOfTheirLastUse(t *testing.T) {
	s := containerScene(t) // its image and its kernel stay
	for _, digest := range []string{aKernel.Digest, s.addFile("9").Digest, s.addFile("8").Digest} {
		s.collectAfter(s.Artifact(digest).UnusedSince + uint64(time.Hour))
		s.wantRemoved(logv1.Kind_KIND_IMAGE, "", digest)
		s.wantEvents(event{"ArtifactCollected", "", "", text.ArtifactUnused.With(digest)})
	}
	wantEqual(t, s.CollectDue(1<<62), false)
}

func TestVMNeedsEachFileOfItsSpec(t *testing.T) {
	s := equippedScene(t)
	spec := specWithDisks(&blixardv1.Disk{Name: "blank", SizeBytes: 1 << 20}, &blixardv1.Disk{Name: "root", Source: fileNamed("3")})
	spec.GetBoot().Kernel = fileNamed("1")
	spec.GetBoot().Initrd = fileNamed("2")
	s.runVM("web", imageSpec())
	for _, digit := range []string{"1", "2", "3"} {
		s.refuse(updateCmd("web", spec), codePrecondition, text.ArtifactMissing, fileNamed(digit).Digest)
		s.addFile(digit)
	}
	root := spec.GetBoot().Disks[1]
	root.Source = &blixardv1.ImageRef{Digest: fileNamed("4").Digest, SizeBytes: 9}
	root.SizeBytes = 1 << 20
	s.accept(&logv1.AnnounceArtifactOp{Digest: root.Source.Digest, Size: 9, DiskBytes: 3 << 20, NodeId: s.id("ant")})
	s.refuseField(updateCmd("web", spec), codeInvalid, "spec.boot.disks[1].size_bytes", text.DiskBelowImage, "root", 1, 3)
	root.SizeBytes = 3 << 20
	s.accept(updateCmd("web", spec))
	wantEqual(t, s.sourceDiskMiB(&blixardv1.Disk{Source: &blixardv1.ImageRef{SizeBytes: 3<<20 + 1}}), 4)
}

func TestRepeatedUploadRestartsTheHourOfAnUnusedArtifact(t *testing.T) {
	s := equippedScene(t)
	s.now += uint64(59 * time.Minute)
	s.accept(&logv1.AnnounceArtifactOp{Digest: aKernel.Digest, Size: aKernel.SizeBytes, NodeId: FirstID})
	s.collectAfter(s.now + uint64(time.Hour))
	s.wantRemoved(logv1.Kind_KIND_IMAGE, "", aKernel.Digest)
}

// fileNamed returns an artifact whose digest repeats a hexadecimal digit.
func fileNamed(digit string) *blixardv1.ImageRef {
	return &blixardv1.ImageRef{Digest: strings.Repeat(digit, 64), SizeBytes: 3 << 20}
}

func (s *scene) addFile(digit string) *blixardv1.ImageRef {
	a := fileNamed(digit)
	s.accept(&logv1.AnnounceArtifactOp{Digest: a.Digest, Size: a.SizeBytes, NodeId: s.id("ant")})
	return a
}

func TestAbsurdSizeOfAnImageIsNotRoundedToZero(t *testing.T) {
	s := singleNodeScene(t)
	disk := &blixardv1.Disk{Source: &blixardv1.ImageRef{SizeBytes: math.MaxUint64}}
	wantEqual(t, s.sourceDiskMiB(disk), math.MaxUint64/blixardv1.MiB)
}
