package bolt

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm/testtier"
)

// cutPower ends a Disk by a power cut of its drive, and turns the drive on again.
func cutPower(drive *testtier.Disk, d *Disk) {
	drive.CutPower()
	_ = d.Close() // fails, because nothing can be written
	drive.PowerOn()
}

func TestReportedBatchesSurvivePowerCut(t *testing.T) {
	drive := testtier.NewDisk(t)
	path := filepath.Join(drive.Dir, "db")
	reports := make(written, 1)
	d, image := mustOpen(t, path, reports.options())
	want := modelOf(image)
	random := rand.New(rand.NewPCG(4, 0))

	// The first batch after Open is a checkpoint, and later ones are frames until the log is full.
	for _, run := range []struct {
		endsWith string
		batches  int
	}{
		{"the checkpoint that creates the log", 1},
		{"one frame", 2},
		{"a checkpoint with an existing log", 1},
		{"many frames", 30},
		{"frames after a full log", 300},
	} {
		for seq := 1; seq <= run.batches; seq++ {
			ops := randomOps(random, seq)
			want.apply(ops)
			d.Write(core.Batch{Seq: uint64(seq), Ops: ops})
			if err := <-reports; err != nil {
				t.Fatal(err)
			}
		}
		cutPower(drive, d)

		d, image = mustOpen(t, path, reports.options())
		if !want.equal(image) {
			t.Fatalf("a reported batch is missing after the run that ends with %s", run.endsWith)
		}
	}
}

// A killed process can leave writes without a sync. The next process acts on them, so Open must make them durable.
func TestOpenedContentSurvivesPowerCut(t *testing.T) {
	drive := testtier.NewDisk(t)
	path := filepath.Join(drive.Dir, "db")
	killed := crashAfterCheckpoints(t)
	for name, content := range map[string][]byte{path: killed.db, path + walSuffix: killed.wal} {
		if err := os.WriteFile(name, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	d, _ := mustOpen(t, path, Options{})
	cutPower(drive, d)

	if _, image := mustOpen(t, path, Options{}); !killed.content.equal(image) {
		t.Fatal("the disk has lost content that Open had returned")
	}
}
