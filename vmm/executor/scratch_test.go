package executor

import (
	"os"
	"path/filepath"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func flakeWithScratch() *logv1.Assignment {
	a := flakeVM("1-1", 1)
	a.Spec.GetFlake().Config = listedImage()
	a.Spec.ScratchVolumes = []string{"var.img"}
	return withOwnVolumes(a)
}

func TestScratchVolumeIsEmptyAtEachStart(t *testing.T) {
	t.Parallel()

	// The runner copies its image at its end. rm fails unless the host has created the image.
	const copyAtExit = "trap 'cp var.img last' EXIT\n"
	for name, preStart := range map[string]string{"kept": copyAtExit, "deleted": copyAtExit + "rm var.img || exit"} {
		t.Run(name, func(t *testing.T) {
			r := newMarkingRunner(t, preStart, "var.img")
			for _, marks := range []string{"1", "2"} {
				r.wantMarks(flakeWithScratch(), r.workFile("last"), marks)
			}

			if fileExists(r.workFile("var.img")) {
				t.Error("the scratch volume outlasts its instance")
			}
			if disks, err := r.h.ListOrphansWithTrash(); err != nil || len(disks) > 0 {
				t.Errorf("the host keeps %v (%v)", disks, err)
			}

			// A disk that succeeds the scratch volume begins empty, and then keeps its data.
			if name == "kept" {
				r.wantMarks(flakeWith(listedImage()), r.ownDisk("1-1", "var.img"), "3")
				r.wantMarks(flakeWith(listedImage()), r.ownDisk("1-1", "var.img"), "34")
			}
		})
	}
}

func TestFileWithTheNameOfANewScratchVolumeIsOrphaned(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, "trap 'cp var.img last' EXIT", "var.img")
	r.check(os.MkdirAll(filepath.Dir(r.workFile("var.img")), 0o700))
	r.check(os.WriteFile(r.workFile("var.img"), []byte("data"), 0o600))

	r.wantMarks(flakeWithScratch(), r.workFile("last"), "1")
	if disks, err := r.h.ListOrphansWithTrash(); err != nil || len(disks) != 1 || disks[0].ExpireTime != nil {
		t.Errorf("the host should keep the file, and lists %v (%v)", disks, err)
	}
}
