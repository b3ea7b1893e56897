package executor

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
)

func TestOnlyEarlierHostsOfTheDataDirectoryAreEnded(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t)
	b.startVM()
	run := b.h.paths.runOf(b.i.UID)
	present := b.h.cfg

	successor := present
	successor.HostID = "2"
	err := EndEarlierHosts(t.Context(), successor)
	if err == nil || !strings.Contains(err.Error(), "another daemon still uses") {
		t.Errorf("while the earlier daemon runs, the result is %v", err)
	}

	b.h.Close()
	neighbor := successor
	neighbor.StateDir = filepath.Join(t.TempDir(), "host")
	for name, cfg := range map[string]Config{"the same host": present, "another node with the same run root": neighbor} {
		if err := EndEarlierHosts(t.Context(), cfg); err != nil || shimclient.Dead(run) {
			t.Fatalf("%s has ended the VM, or has failed: %v", name, err)
		}
	}

	guest := b.queryShim(b.i).VM
	if err := EndEarlierHosts(t.Context(), successor); err != nil || vmdir.Alive(guest) {
		t.Errorf("the successor has not ended the VM: %v", err)
	}
	for _, dir := range []string{run, b.h.paths.leasesDir(), b.h.paths.routerDir()} {
		if _, err := os.Stat(dir); err == nil {
			t.Errorf("%s is left over", dir)
		}
	}
}

func TestSnapshotsOfAnEarlierHostAreOrphaned(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t)
	b.writeFakeSnapshot(t, "1-7")

	b.reopenHost()
	if left := b.orphanedDisks(); len(left) > 0 {
		t.Errorf("the same host has orphaned %v", left)
	}

	b.cfg.HostID = "2"
	b.reopenHost()
	left := b.orphanedDisks()["snapshot 1-7"]
	if _, _, err := storage.ReadManifest(vfs.OS, left.GetPath()); err != nil {
		t.Errorf("the snapshot is not orphaned: %v", err)
	}
}

func TestUnreadableHostRecordCostsNoSnapshot(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t)
	b.writeFakeSnapshot(t, "1-7")
	b.h.Close()

	// A symbolic link makes the read fail, also for root.
	record := filepath.Join(b.cfg.StateDir, hostFile)
	b.check(errors.Join(os.Rename(record, record+".aside"), os.Symlink(record+".aside", record)))
	b.cfg.HostID = "2"
	successor := b.h.cfg
	successor.HostID = "2"
	if err := CheckFormat(b.cfg.StateDir); err == nil {
		t.Error("the format counts as known")
	}
	if h, err := New(successor); err == nil {
		h.Close()
		t.Fatal("a host has started with snapshots of an unknown identity, which its first list would delete")
	}

	b.check(os.Rename(record+".aside", record))
	b.reopenHost()
	if b.orphanedDisks()["snapshot 1-7"] == nil {
		t.Error("the snapshot is not orphaned")
	}
}

func TestDisksOfAnotherFormatAreRefused(t *testing.T) {
	t.Parallel()
	b := startWithMarkedDisk(t)
	b.check(CheckFormat(b.cfg.StateDir))

	for _, format := range []int{1, stateFormat + 1} {
		b.check(vmdir.WriteJSON(b.cfg.StateDir, hostFile, hostRecord{ClusterID: b.cfg.ClusterID, HostID: "1", Format: format}))
		if err := CheckFormat(b.cfg.StateDir); err == nil || !strings.Contains(err.Error(), "unknown format") {
			t.Errorf("the result for format %d is %v", format, err)
		}
	}
}

// writeFakeSnapshot creates a snapshot with dummy data.
func (b *bench) writeFakeSnapshot(t *testing.T, uid string) {
	t.Helper()
	dir := b.h.snapshots.Dir(uid)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, storage.MemoryFile), []byte("memory"), 0o600); err != nil {
		t.Fatal(err)
	}

	manifest := &storage.Manifest{Instance: shim.Instance{UID: "1-1", Attempt: 1}}
	if err := manifest.Finalize(t.Context(), vfs.OS, dir); err != nil {
		t.Fatal(err)
	}
}
