package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const scratchTestMiB = 16

// flakeWithImages returns a flake with volumes, of which some are declared scratch.
func flakeWithImages(images []string, scratch ...string) *blixardv1.VMSpec {
	config := &blixardv1.MicrovmConfig{}
	for _, image := range images {
		config.Volumes = append(config.Volumes, &blixardv1.MicrovmVolume{Image: image, SizeBytes: scratchTestMiB << 20})
		config.DiskBytes += scratchTestMiB << 20
	}
	spec := flakeSpec(config)
	spec.ScratchVolumes = scratch
	return spec
}

var dataAndTmp = []string{"data.img", "tmp.img"}

func updateOfDB(spec *blixardv1.VMSpec) *logv1.UpdateVMOp {
	return &logv1.UpdateVMOp{Name: "db", Spec: spec, Restart: true}
}

func TestScratchVolumeReservesSpaceAndIsNoDisk(t *testing.T) {
	s := nixScene(t)
	vm := s.runVM("db", flakeWithImages(dataAndTmp, "tmp.img"))

	wantEqual(t, vm.Placement.DiskMib, scratchTestMiB)
	wantEqual(t, len(s.OwnVolumes(vm)), 1)
	wantEqual(t, s.OwnVolumes(vm)[0].Disk, "data.img")
}

func TestScratchVolumeMustBeABlankImageOfANixOSVM(t *testing.T) {
	s := nixScene(t)
	refuse := func(spec *blixardv1.VMSpec, words string) {
		t.Helper()
		s.refuseWith(&logv1.CreateVMOp{Name: "db", Spec: spec}, words)
	}

	refuse(flakeWithImages(dataAndTmp, "tpm.img"), `no volume with the image "tpm.img"`)
	refuse(flakeWithImages([]string{"sub/tmp.img"}, "sub/tmp.img"), "no volume with the image")
	refuse(flakeWithImages([]string{"sub/data.img", "tmp.img"}, vmspec.Directory), "no volume with the image")
	refuse(flakeWithImages([]string{"sub/data.img", "tmp.img"}, "tmp.img"), "which is a disk because of the use of sub/data.img")

	image := snapshotSpec()
	image.ScratchVolumes = []string{"data"}
	refuse(image, "only a NixOS VM")
}

func TestExistingDiskDoesNotBecomeScratch(t *testing.T) {
	s := nixScene(t)
	s.runVM("db", flakeWithImages(dataAndTmp))
	s.refuse(updateOfDB(flakeWithImages(dataAndTmp, "tmp.img")), codePrecondition, text.DiskIsNotScratch, "db", "tmp.img")

	// Nor does a disk that was dropped in between.
	s.accept(updateOfDB(flakeWithImages([]string{"data.img"})))
	s.observe("db")
	s.refuse(updateOfDB(flakeWithImages(dataAndTmp, "tmp.img")), codePrecondition, text.DiskIsNotScratch, "db", "tmp.img")

	// Another name replaces its data with an empty volume, which needs the usual permission.
	renamed := updateOfDB(flakeWithImages([]string{"data.img", "new.img"}, "new.img"))
	s.refuseWith(renamed, "no longer has its data in tmp.img")
	renamed.ReuseOriginals = []string{"new.img"}
	s.accept(renamed)
}

func TestImageInTheDirectoryDoesNotBecomeScratch(t *testing.T) {
	s := nixScene(t)
	s.runVM("db", packageFlake())
	s.refuse(updateOfDB(flakeWithImages(dataAndTmp, "tmp.img")), codePrecondition, text.DiskIsNotScratch, "db", "tmp.img")
}

func TestScratchVolumeBecomesADiskPermanently(t *testing.T) {
	s := nixScene(t)
	s.runVM("db", flakeWithImages(dataAndTmp, "tmp.img"))
	s.takeSnapshot("before", "db")

	// Until the first start with the disk, the change can be undone.
	s.accept(updateOfDB(flakeWithImages(dataAndTmp)))
	s.accept(&logv1.RollbackVMOp{Name: "db", Restart: true})

	s.accept(updateOfDB(flakeWithImages(dataAndTmp)))
	s.observe("db")
	s.refuse(&logv1.RollbackVMOp{Name: "db", Restart: true}, codePrecondition, text.DiskIsNotScratch, "db", "tmp.img")
	s.refuse(&logv1.RestoreSnapshotOp{Name: "before"}, codePrecondition, text.DiskIsNotScratch, "db", "tmp.img")

	// A clone is another VM, which gets the spec of the snapshot.
	twin := s.accept(&logv1.CloneSnapshotOp{Name: "before", Vm: "twin"}).GetVm()
	wantEqual(t, len(s.OwnVolumes(twin)), 1)
}

func TestImageThatPreStartReplacesHasNoCopies(t *testing.T) {
	s := nixScene(t)
	s.keepsWrittenSpecs = true
	flake := func(copies uint32, scratch ...string) *blixardv1.VMSpec {
		spec := flakeWithImages(dataAndTmp, scratch...)
		spec.GetFlake().Config.Volumes[1].ReplacedByPreStart = true
		spec.Copies = copies
		return spec
	}
	const refusal = "its microvm.preStart deletes or replaces tmp.img"

	s.refuseWith(&logv1.CreateVMOp{Name: "db", Spec: flake(2)}, refusal)
	wantEqual(t, vmspec.DefaultCopyCount(flake(0), 2, s.Volume), 0)
	wantEqual(t, vmspec.DefaultCopyCount(flake(0, "tmp.img"), 2, s.Volume), 2)

	vm := s.runVM("db", flake(0))
	s.refuseWith(&logv1.UpdateVMOp{Name: "db", Merge: true, Spec: &blixardv1.VMSpec{Copies: 2}}, refusal)
	wantWords(t, s.Ties(vm)[0].Advice, "scratchVolumes")
}
