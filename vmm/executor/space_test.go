package executor

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// smallDisk mounts a tmpfs of the given size on dir.
func smallDisk(t *testing.T, dir string, mib int) {
	t.Helper()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%dm", mib)); err != nil {
		t.Skipf("only root can mount a small disk: %v", err)
	}
	t.Cleanup(func() { syscall.Unmount(dir, syscall.MNT_DETACH) })
}

func usedMiB(t *testing.T, dir string) uint64 {
	t.Helper()
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		t.Fatal(err)
	}
	return (st.Blocks - st.Bfree) * uint64(st.Bsize) >> 20
}

// The log limit holds at every moment, not only after a cleanup, even for a program that writes at
// full speed.
func TestGuestCannotFillDisk(t *testing.T) {
	b := newBench(t, func(c *Config) { smallDisk(t, c.StateDir, 64) })
	i := shim.Instance{UID: "1-1", Generation: 1, Index: 7, Attempt: 1}
	b.must(vmm.Start, i, scriptVM("1-1", "cat /dev/zero"))
	b.awaitReady(i)
	limit := uint64(0)
	written := int64(0)
	for begin := time.Now(); written < 256<<20; time.Sleep(time.Millisecond) {
		if time.Since(begin) > waitTimeout {
			t.Fatalf("the program has written only %d bytes", written)
		}
		limit = max(limit, usedMiB(t, b.cfg.StateDir))
		if st, err := os.Stat(b.h.paths.consolePath(i.UID)); err == nil {
			written = st.Size()
		}
	}
	t.Logf("at most %d MiB were in use", limit)
	if limit > 24 {
		t.Errorf("a program's output has filled %d MiB", limit)
	}
	b.must(vmm.Kill, i, nil)
	b.awaitDown(i)
}

func TestHostReportsNearlyFullDisk(t *testing.T) {
	every := spaceCheckInterval
	spaceCheckInterval = 20 * time.Millisecond
	t.Cleanup(func() { spaceCheckInterval = every })
	b := newBench(t, func(c *Config) { smallDisk(t, c.StateDir, 64) })
	t.Cleanup(b.h.Close) // before spaceCheckInterval is restored
	b.awaitObserved("facts", func(o vmm.Observed) bool { return o.Facts != nil && o.Facts.DiskShortage == nil })
	filler := filepath.Join(b.cfg.StateDir, "filler")
	if err := os.WriteFile(filler, make([]byte, 62<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	full := b.awaitObserved("shortage", func(o vmm.Observed) bool { return o.Facts.GetDiskShortage() != nil })
	if s := full.Facts.DiskShortage; s.FreeMib > 3 || s.NeededMib < 3 || full.Facts.Capacity == nil {
		t.Errorf("%+v", full.Facts)
	}
	b.mu.Lock()
	b.seen = nil
	b.mu.Unlock()
	if err := os.Remove(filler); err != nil {
		t.Fatal(err)
	}
	b.awaitObserved("end of the shortage", func(o vmm.Observed) bool { return o.Facts != nil && o.Facts.DiskShortage == nil })
}
