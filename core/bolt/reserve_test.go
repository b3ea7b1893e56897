package bolt

import (
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm/testtier"
)

// A disk with a reserve still commits after another process has filled the file system.
func TestReserveOnFullFileSystem(t *testing.T) {
	const wanted = 1500 // 6 MiB, so with several checkpoints
	for _, kind := range testtier.FileSystems {
		t.Run(kind, func(t *testing.T) {
			if count := commitOnFullFileSystem(t, kind, 0, wanted); count == wanted {
				t.Error("the file system is not full: all transactions succeed without a reserve")
			}
			if count := commitOnFullFileSystem(t, kind, 16<<20, wanted); count < wanted {
				t.Errorf("only %d of %d transactions succeed", count, wanted)
			}
		})
	}
}

// commitOnFullFileSystem returns how many of the wanted transactions of 4 KiB succeed.
func commitOnFullFileSystem(t *testing.T, kind string, reserve int64, wanted int) int {
	dir := t.TempDir()
	testtier.MountSmall(t, kind, dir)
	w := make(written, 1)
	opts := w.options()
	opts.Reserve = reserve
	d, _ := mustOpen(t, filepath.Join(dir, "db"), opts)

	value := randomBytes(rand.New(rand.NewPCG(1, 1)), 4096)
	write := func(seq int) error {
		d.Write(core.Batch{Seq: uint64(seq), Ops: []core.Op{{Table: core.Log, Key: logKey(seq), Value: value}}})
		return <-w
	}
	if err := write(1); err != nil {
		t.Fatal(err)
	}

	for count := range wanted {
		if count%100 == 0 { // guests take all space that becomes free
			testtier.Fill(t, dir)
		}
		if err := write(count + 2); err != nil {
			t.Logf("with a reserve of %d bytes: %v", reserve, err)
			return count
		}
	}
	return wanted
}
