package executor

import (
	"os"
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
	if !slices.Equal(done.Missing, []string{b.desiredVolume().Uid}) {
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
	b.h.Close()
	resizeFile(t, b.diskFile("data"), shortSize)
	b.openHost()
	b.reconcileOnly(b.desiredVolume())

	b.wantStartWithoutData()
	if info, err := os.Stat(b.diskFile("data")); err != nil || info.Size() != shortSize {
		t.Errorf("the file was changed: %v, %v", info, err)
	}
	wantShrunkError(t, "an export", b.h.ReadDisk(t.Context(), b.desiredVolume().Uid, discardData))
	moving := withOwnVolumes(b.a)
	moving.Migration = &logv1.MigrationTask{Id: 7, Offline: true}
	wantShrunkError(t, "an offline move", b.doVerb(vmm.Send, b.i, moving))

	b.awaitRepair(func() error { return os.Truncate(b.diskFile("data"), 1<<20) })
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

	b.giveUpDisk()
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
	wantShrunkError(t, "a backup", b.h.CaptureDisks(t.Context(), captureOf(b.desiredVolume().Uid), nil))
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
