package runner

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/storage"
)

// shortSize is the size of a truncated file, which still has the mark of writeMark.
const shortSize = 8192

// startWithMarkedDisk returns a running VM that has written its disk "data" of 1 MiB.
func startWithMarkedDisk(t *testing.T) *diskBench {
	b := newDiskBench(t, &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20})
	b.assignDisks("data=1-5/data")
	b.startVM()
	b.writeMark("data")
	return b
}

func resizeFile(t *testing.T, path string, size int64) {
	t.Helper()
	if err := os.Truncate(path, size); err != nil {
		t.Fatal(err)
	}
}

func wantShrunkError(t *testing.T, what string, err error) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), "is smaller than it was") {
		t.Errorf("%s: %v", what, err)
	}
}

// wantStartWithoutData fails unless a start is refused, because the disk "data" has shrunk.
func (b *diskBench) wantStartWithoutData() {
	b.t.Helper()
	b.i.Attempt++
	done, err := b.doAction(vmm.Action{Verb: vmm.Start, Instance: b.i, Assignment: b.a})
	wantShrunkError(b.t, "a start", err)
	if !slices.Equal(done.Missing, []string{"1-5/data"}) {
		b.t.Fatalf("a start with a short disk: %+v", done)
	}
}

func (b *diskBench) saveSnapshot(uid string) error {
	_, err := b.doAction(vmm.Action{Verb: vmm.Snapshot, Instance: b.i, Assignment: b.a, Snapshot: uid})
	return err
}

func (b *diskBench) restoreSnapshot(uid string) error {
	b.i.Attempt++
	from := &logv1.RestoreFrom{Index: uint64(b.i.Attempt), Uid: uid, Name: "saved"}
	_, err := b.doAction(vmm.Action{Verb: vmm.Start, Instance: b.i, Assignment: b.a, Restore: from})
	return err
}

func discardData(*logv1.VolumeData) error { return nil }

func TestShrunkDiskFailsStartUntilItIsBack(t *testing.T) {
	t.Parallel()
	b := startWithMarkedDisk(t)
	b.killVM()
	ended := b.i
	b.h.Close()
	resizeFile(t, b.diskFile("data"), shortSize)
	b.openHost()

	b.wantStartWithoutData()
	if info, err := os.Stat(b.diskFile("data")); err != nil || info.Size() != shortSize {
		t.Errorf("the file was changed: %v, %v", info, err)
	}
	wantShrunkError(t, "an export", b.h.ReadDisk(t.Context(), "", b.i.UID, "data", discardData))
	b.awaitReport("its end without a disk", ended, func(r vmm.Report) bool { return len(r.Disks) == 0 })

	b.mu.Lock()
	b.seen = nil
	b.mu.Unlock()
	resizeFile(t, b.diskFile("data"), 1<<20)
	b.awaitReport("the disk that is back", ended, func(r vmm.Report) bool { return len(r.Disks) == 1 })
	b.startVM()
}

func TestGrownDiskMustKeepItsNewSize(t *testing.T) {
	t.Parallel()
	b := startWithMarkedDisk(t)
	b.killVM()
	b.a.Spec.GetBoot().Disks[0].SizeBytes = 2 << 20
	b.startVM()
	b.killVM()

	resizeFile(t, b.diskFile("data"), 1<<20)
	b.wantStartWithoutData()
}

func TestShrunkDiskIsOrphanedWhenItIsGivenUp(t *testing.T) {
	t.Parallel()
	b := startWithMarkedDisk(t)
	b.killVM()
	resizeFile(t, b.diskFile("data"), shortSize)

	b.assignDisks("data=1-9/data")
	b.startVM()
	left := b.orphanedDisks()["data"]
	if !hasMark(t, left.GetPath()) || !strings.Contains(left.Reason, "is smaller than it was") {
		t.Errorf("orphaned: %v", left)
	}
}

func TestDiskThatShrinksUnderItsGuestIsNotCopied(t *testing.T) {
	t.Parallel()
	b := startWithMarkedDisk(t)
	resizeFile(t, b.diskFile("data"), shortSize)

	wantShrunkError(t, "a snapshot", b.saveSnapshot("1-8"))
	wantShrunkError(t, "a backup", b.h.CaptureDisks(t.Context(), b.i.UID, []string{"data"}, nil, discardData))
	_, err := b.doAction(vmm.Action{Verb: vmm.Send, Instance: b.i, Assignment: b.a})
	wantShrunkError(t, "a live migration", err)
}

func TestSnapshotReplacesShrunkDisk(t *testing.T) {
	t.Parallel()
	b := startWithMarkedDisk(t)
	if err := b.saveSnapshot("1-8"); err != nil {
		t.Fatal(err)
	}
	b.killVM()
	b.a.Spec.GetBoot().Disks[0].SizeBytes = 2 << 20
	b.startVM()
	b.killVM()
	resizeFile(t, b.diskFile("data"), 0)

	// The restored file is smaller than the disk has been, and is complete.
	b.a.Spec.GetBoot().Disks[0].SizeBytes = 1 << 20
	if err := b.restoreSnapshot("1-8"); err != nil {
		t.Fatal(err)
	}
	b.awaitReady(b.i)
	b.killVM()
	b.startVM()
	if !hasMark(t, b.diskFile("data")) {
		t.Error("the disk lacks the data of the snapshot")
	}
}

func TestShrunkSnapshotIsNeitherRestoredNorSent(t *testing.T) {
	t.Parallel()
	b := startWithMarkedDisk(t)
	if err := b.saveSnapshot("1-8"); err != nil {
		t.Fatal(err)
	}
	b.killVM()
	resizeFile(t, storage.DiskPath(b.h.snapshots.Dir("1-8"), "data"), shortSize)

	for what, err := range map[string]error{
		"a restore": b.restoreSnapshot("1-8"),
		"a backup":  b.h.ReadSnapshot(t.Context(), "1-8", discardData),
	} {
		if err == nil || !strings.Contains(err.Error(), "the snapshot is damaged") {
			t.Errorf("%s: %v", what, err)
		}
	}
}

func TestShrunkReadOnlyDiskIsCopiedAgain(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t, &blixardv1.Disk{Name: "files", ReadOnly: true})
	disk := b.a.Spec.GetBoot().Disks[0]
	disk.Source = b.a.Spec.GetBoot().Kernel
	disk.SizeBytes = (disk.Source.SizeBytes>>20 + 1) * blixardv1.MiB
	b.startVM()
	b.killVM()
	whole, err := os.ReadFile(b.diskFile("files"))
	if err != nil {
		t.Fatal(err)
	}

	resizeFile(t, b.diskFile("files"), 0)
	b.startVM()
	if now, err := os.ReadFile(b.diskFile("files")); !slices.Equal(now, whole) {
		t.Errorf("the disk differs from its source: %v", err)
	}
}

func TestShrunkVolumeOfFlakeMakesItsDirectoryMissing(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	v, runner := b.h.newVM("1-5"), t.TempDir()
	defer v.q.close()
	image := filepath.Join(v.paths.WorkDir(), "var.img")
	if err := errors.Join(
		os.MkdirAll(v.paths.WorkDir(), 0o700),
		os.WriteFile(image, make([]byte, 1<<20), 0o600),
		os.Mkdir(filepath.Join(runner, "bin"), 0o700),
		os.WriteFile(filepath.Join(runner, "bin", "microvm-run"), []byte("#!/bin/sh\nif [ ! -e 'var.img' ]; then\nfi\n"), 0o700),
	); err != nil {
		t.Fatal(err)
	}
	v.rec = &record{
		Nix: &nixRunners{Runners: vmm.Runners{Booted: runner}},
		Own: map[string]ownDisk{directoryDisk: {UID: "1-5/directory", Path: filepath.Base(v.paths.WorkDir())}},
	}
	v.alive = true
	v.checkExit()

	resizeFile(t, image, shortSize)
	start := vmm.Action{Assignment: &logv1.Assignment{
		Disks:     []*logv1.DiskOrder{{Name: directoryDisk, Uid: "1-5/directory"}},
		Migration: &logv1.MigrationOrder{Id: 7},
	}}
	wantShrunkError(t, "a start", v.claimDisks(start, &record{}))
	wantShrunkError(t, "an offline move", v.handOverDirectory(start))
}
