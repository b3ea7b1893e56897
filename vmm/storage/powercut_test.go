package storage

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/vmm/durable/vfs"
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
	desired := desiredVolume("1-1", 8, rawFormat)
	applyAndCutPower := func() *volumeFixture {
		volumes := newVolumeFixture(t, disk.Dir)
		volumes.SetDesired(desiredList(desired), 1)
		powerCycle(disk)
		return volumes
	}

	volumes := applyAndCutPower()
	wantFileMiB(t, volumes.DiskPath(desired.Uid), 8)

	desired.Created = true
	desired.SizeMib = 16
	applyAndCutPower()
	wantFileMiB(t, volumes.DiskPath(desired.Uid), 16)
}

// The record of a new size also syncs the file, but a volume that has had copies gets no such record.
func TestGrownFileSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	desired := desiredVolume("1-1", 8, rawFormat)
	volumes := newVolumeFixture(t, disk.Dir)
	volumes.SetDesired(desiredList(desired), 1)

	mustSucceed(t, volumes.growFile(desired.Uid, 16<<20))
	powerCycle(disk)

	wantFileMiB(t, volumes.DiskPath(desired.Uid), 16)
}

func TestOwnDiskSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	desired := ownVolume(rawFormat, 5)

	mustSucceed(t, newVolumeFixture(t, disk.Dir).Create(desired, fillWith("formatted")))
	powerCycle(disk)

	volumes := newVolumeFixture(t, disk.Dir)
	wantFilePrefix(t, volumes.DiskPath(desired.Uid), "formatted")
	volumes.wantLabelOf(desired)
}

func TestEpochSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	volumes := newVolumeFixture(t, disk.Dir)
	mustSucceed(t, volumes.Create(ownVolume(rawFormat, 5), fillWith("data")))
	moving := ownVolume(rawFormat, 9)

	mustSucceed(t, volumes.Claim(volumeMount(moving, false)))
	powerCycle(disk)

	newVolumeFixture(t, disk.Dir).wantLabelOf(moving)
}

func TestSnapshotSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	snapshots := newSnapshots(Linux, disk.Dir, disk.Dir, slog.New(slog.DiscardHandler), func(uint64, []string) {})
	mustSucceed(t, snapshots.recover())

	_, err := snapshots.Create(t.Context(), "1-1", func(ctx context.Context, dir string) error {
		mustSucceed(t, os.WriteFile(filepath.Join(dir, MemoryFile), []byte("memory"), 0o600))
		return new(Manifest).Finalize(ctx, vfs.OS, dir)
	})
	mustSucceed(t, err)
	powerCycle(disk)

	wantFilePrefix(t, filepath.Join(snapshots.Dir("1-1"), MemoryFile), "memory")
}

func TestReceivedDirectorySurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	desired := ownVolume(directoryFormat, 5)
	source := newVolumeFixture(t, t.TempDir())
	mustSucceed(t, source.Create(desired, FillDirectory))
	from := source.DiskPath(desired.Uid)
	mustSucceed(t, os.WriteFile(filepath.Join(from, "data.img"), []byte("received"), 0o600))
	mustSucceed(t, os.Symlink("data.img", filepath.Join(from, "link")))
	target := newVolumeFixture(t, disk.Dir)

	mustSucceed(t, target.Import(arrivingVolume(desired, 9, false), source.export(desired), nil))
	powerCycle(disk)

	wantFilePrefix(t, filepath.Join(target.DiskPath(desired.Uid), "link"), "received")
}
