package bolt

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/blixard/blixard/core"
)

// A disk with a reserve still commits after another process has filled the file system.
func TestReserveOnFullFileSystem(t *testing.T) {
	for _, reserve := range []int64{0, 8 << 20} {
		dir := t.TempDir()
		if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=40m"); err != nil {
			t.Skipf("only root can mount a small disk: %v", err)
		}
		t.Cleanup(func() { syscall.Unmount(dir, syscall.MNT_DETACH) })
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
		filler, err := os.Create(filepath.Join(dir, "filler"))
		if err != nil {
			t.Fatal(err)
		}
		for size := 1 << 20; size > 0; {
			if _, err := filler.Write(make([]byte, size)); err != nil {
				size /= 2
			}
		}
		filler.Close()
		last := 1
		for ; last < 1500; last++ {
			if err := write(last + 1); err != nil {
				break
			}
		}
		t.Logf("reserve %d: %d transactions of 4 KiB", reserve, last)
		if full := last < 1500; full != (reserve == 0) {
			t.Errorf("with a reserve of %d bytes, transaction %d was the last", reserve, last)
		}
	}
}
