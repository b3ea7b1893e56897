package storage

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/testtier"
)

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func powerCycle(disk *testtier.Disk) {
	disk.CutPower()
	disk.PowerOn()
}

func wantFileMiB(t *testing.T, path string, mib uint64) {
	t.Helper()
	info, err := os.Stat(path)
	mustSucceed(t, err)
	if uint64(info.Size()) != mib<<20 {
		t.Fatalf("%s has %d bytes, want %d MiB", path, info.Size(), mib)
	}
}

func wantFilePrefix(t *testing.T, path, prefix string) {
	t.Helper()
	content, err := os.ReadFile(path)
	mustSucceed(t, err)
	if !bytes.HasPrefix(content, []byte(prefix)) {
		t.Fatalf("%s starts with %.20q, want %q", path, content, prefix)
	}
}

func TestVolumeSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	order := volumeOrder("1-1", 8, rawFormat)
	applyAndCutPower := func() *volumeFixture {
		volumes := newVolumeFixture(t, disk.Dir)
		volumes.SetOrders(orderList(order), 1)
		powerCycle(disk)
		return volumes
	}

	volumes := applyAndCutPower()
	wantFileMiB(t, volumes.DiskPath(order.Uid), 8)

	order.Made = true
	order.SizeMib = 16
	applyAndCutPower()
	wantFileMiB(t, volumes.DiskPath(order.Uid), 16)
}

func TestOwnDiskSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	for _, mib := range []uint64{8, 16} { // created, and then grown
		mustSucceed(t, CreateDisk(t.Context(), nil, disk.Dir, &blixardv1.Disk{Name: "root", SizeBytes: mib * blixardv1.MiB}))
		powerCycle(disk)
		wantFileMiB(t, DiskPath(disk.Dir, "root"), mib)
	}
}

func TestSnapshotSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	snapshots := NewSnapshots(disk.Dir, disk.Dir, slog.New(slog.DiscardHandler), func(uint64, []string) {})
	mustSucceed(t, snapshots.Recover())

	_, err := snapshots.Create(t.Context(), "1-1", func(ctx context.Context, dir string) error {
		mustSucceed(t, os.WriteFile(filepath.Join(dir, MemoryFile), []byte("memory"), 0o600))
		return new(Manifest).Seal(ctx, dir)
	})
	mustSucceed(t, err)
	powerCycle(disk)

	wantFilePrefix(t, filepath.Join(snapshots.Dir("1-1"), MemoryFile), "memory")
}

func TestRestoredVolumeSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	host := newCopyHost(t, disk.Dir)
	order := copyOrder(0, true)
	order.Written = false
	host.keep(order)
	snapshot := t.TempDir()
	mustSucceed(t, os.Mkdir(filepath.Join(snapshot, DisksDir), 0o700))
	mustSucceed(t, os.WriteFile(DiskPath(snapshot, "data"), []byte("restored"), 0o600))

	mustSucceed(t, host.RestoreOwn(t.Context(), "vm", snapshot, volumeMount(order, false)))
	powerCycle(disk)

	wantFilePrefix(t, host.DiskPath(order.Uid), "restored")
}

func TestVolumeFromFileSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	host := newCopyHost(t, disk.Dir)
	order := copyOrder(0, true)
	source := filepath.Join(disk.Dir, "source")
	content := make([]byte, order.SizeMib<<20) // the full size, because growing the file would also sync it
	copy(content, "formatted")

	err := host.CreateFromFile(volumeMount(order, false)[0], source, func() (string, error) {
		return source, os.WriteFile(source, content, 0o600)
	})
	mustSucceed(t, err)
	powerCycle(disk)

	wantFilePrefix(t, host.DiskPath(order.Uid), "formatted")
	if hostfs.Exists(source) {
		t.Error("the old name of the file has returned")
	}
}

func TestReceivedDirectorySurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	from := t.TempDir()
	mustSucceed(t, os.WriteFile(filepath.Join(from, "data.img"), []byte("received"), 0o600))
	mustSucceed(t, os.Symlink("data.img", filepath.Join(from, "link"))) // the last entry, which has no sync of its own
	var stream bytes.Buffer
	mustSucceed(t, SendDirectory(t.Context(), from, &stream, func() error { return nil }))
	to := filepath.Join(disk.Dir, "to")
	mustSucceed(t, durable.MkdirAll(to, 0o700))

	mustSucceed(t, ReceiveDirectory(to, &stream, nil))
	powerCycle(disk)

	wantFilePrefix(t, filepath.Join(to, "link"), "received")
}
