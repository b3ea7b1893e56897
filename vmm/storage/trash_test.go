package storage

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/testtier"
)

const (
	day = 24 * time.Hour

	requested = logv1.DeletionCause_DELETION_CAUSE_REQUESTED
	neverRan  = logv1.DeletionCause_DELETION_CAUSE_NEVER_RAN
)

func forADay(cause logv1.DeletionCause) *logv1.Deletion {
	return &logv1.Deletion{Cause: cause, KeepMs: uint32(day.Milliseconds())}
}

func disposable(cause logv1.DeletionCause) *logv1.Deletion {
	deletion := forADay(cause)
	deletion.Disposable = true
	return deletion
}

// trashContent is what createFilled writes.
var trashContent = bytes.Repeat([]byte("data"), 1<<20)

// createFilled creates the volume "v" + uid with 4 MiB of data.
func (h copyHost) createFilled(uid string) {
	h.t.Helper()
	desired := desiredVolume(uid, 4, rawFormat)
	h.check(h.Create(desired, func(_ System, path string) error { return os.WriteFile(path, trashContent, 0o600) }))
}

// delete tells the host to delete a volume, and returns its report, which is nil if the volume is gone.
func (h copyHost) delete(uid string, deletion *logv1.Deletion) *logv1.VolumeReport {
	desired := desiredVolume(uid, 4, rawFormat)
	desired.Remove = true
	desired.Deletion = deletion
	h.reconcile(desired)
	return h.listed[uid].report
}

func (h copyHost) createAndDelete(uid string, deletion *logv1.Deletion) {
	h.t.Helper()
	h.createFilled(uid)
	if report := h.delete(uid, deletion); report != nil {
		h.t.Fatalf("the volume is not gone: %v", report)
	}
}

// wantKept sweeps the trash, compares the names of the orphaned and deleted disks, and returns these.
func (h copyHost) wantKept(want ...string) []*logv1.OrphanedDisk {
	h.t.Helper()
	h.orphans.SweepTrash(false)
	disks, err := h.orphans.ListWithTrash()
	h.check(err)

	var got []string
	for _, disk := range disks {
		got = append(got, disk.Disk)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		h.t.Fatalf("the host keeps %q, want %q", got, want)
	}
	return disks
}

// onFakeClock runs a test with a new host, in which time.Sleep takes no time.
func onFakeClock(t *testing.T, test func(h copyHost)) {
	synctest.Test(t, func(t *testing.T) { test(newCopyHost(t, t.TempDir())) })
}

func TestTrashKeepsDiskForItsPeriod(t *testing.T) {
	onFakeClock(t, func(h copyHost) {
		h.createAndDelete("1-1", forADay(requested))
		time.Sleep(day - time.Second)
		h.wantKept("v1-1")
		time.Sleep(time.Second)
		h.wantKept()
	})
}

func TestDeletionWithoutInstructionKeepsDiskForAWeek(t *testing.T) {
	onFakeClock(t, func(h copyHost) {
		h.createAndDelete("1-1", nil)
		time.Sleep(7*day - time.Second)
		h.wantKept("v1-1")
	})
}

func TestPurgeSkipsTrash(t *testing.T) {
	onFakeClock(t, func(h copyHost) {
		h.createAndDelete("1-1", &logv1.Deletion{Cause: logv1.DeletionCause_DELETION_CAUSE_PURGED})
		h.wantKept()
	})
}

func TestPeriodContinuesAfterRestartWhateverTheDate(t *testing.T) {
	onFakeClock(t, func(h copyHost) {
		h.createAndDelete("1-1", forADay(requested))
		time.Sleep(day / 2)
		h.wantKept("v1-1")

		time.Sleep(1000 * day)
		h = newCopyHost(h.t, h.state)
		time.Sleep(day/2 - time.Second)
		h.wantKept("v1-1")
		time.Sleep(time.Second)
		h.wantKept()
	})
}

func TestDiskWithDamagedDescriptionNeverExpires(t *testing.T) {
	onFakeClock(t, func(h copyHost) {
		h.createAndDelete("1-1", forADay(requested))
		dir := filepath.Dir(h.wantKept("v1-1")[0].Path)
		h.check(vmdir.WriteJSON(dir, orphanFile, map[string]any{"disk": "v1-1", "expiry": map[string]any{"remainingNs": "?"}}))

		h = newCopyHost(h.t, h.state)
		time.Sleep(1000 * day)
		h.wantKept("v1-1")
	})
}

func TestDiskNeverExpiresAfterFailedRestore(t *testing.T) {
	onFakeClock(t, func(h copyHost) {
		h.createAndDelete("1-1", forADay(requested))
		id := h.wantKept("v1-1")[0].Id
		if h.orphans.Send(h.t.Context(), id, Archiver{}, func(*logv1.VolumeData) error { return unix.EPIPE }) == nil {
			h.t.Fatal("the copy has succeeded without a receiver")
		}

		h = newCopyHost(h.t, h.state)
		time.Sleep(1000 * day)
		h.wantKept("v1-1")
	})
}

// onSmallDisk returns a host with a file system of its own, and a function that leaves only some bytes of it free.
func onSmallDisk(t *testing.T) (h copyHost, leaveFree func(bytes int64)) {
	testtier.SkipIfQuick(t, "root")
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=40m"); err != nil {
		t.Skip("mounting needs root: ", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })

	h = newCopyHost(t, dir)
	return h, func(bytes int64) {
		space, err := measureSpace(vfs.OS, dir)
		h.check(err)
		filler, err := os.CreateTemp(dir, "filler")
		h.check(err)
		defer filler.Close()
		h.check(unix.Fallocate(int(filler.Fd()), 0, 0, space.free-bytes))
	}
}

func TestShortagePurgesLeastValuableDisksFirst(t *testing.T) {
	h, leaveFree := onSmallDisk(t)
	h.createAndDelete("1-1", forADay(neverRan))
	h.createAndDelete("1-2", forADay(requested))
	h.createAndDelete("1-3", forADay(logv1.DeletionCause_DELETION_CAUSE_VERIFIED_COPY))
	h.createAndDelete("1-4", disposable(neverRan))

	for _, want := range [][]string{{"v1-1", "v1-2", "v1-3"}, {"v1-1", "v1-2"}, {"v1-1"}, {"v1-1"}} {
		leaveFree(1 << 20)
		h.wantKept(want...)
	}
	if MeasureShortage(vfs.OS, h.state, nil) == nil {
		t.Error("the host has no shortage, although it keeps the inferred deletion")
	}
	if err := h.checkSpace(2 << 20); !strings.Contains(fmt.Sprint(err), "the trash keeps 4 MiB") {
		t.Errorf("a new volume gets the error %v, which should name the trash", err)
	}
}

func TestPurgeTakesOnlyWhatHelps(t *testing.T) {
	const (
		mib = 1 << 20
		gib = 1 << 30
	)
	disk := func(name string, bytes int64, deletion *logv1.Deletion) trashedDisk {
		return trashedDisk{Orphan: Orphan{Disk: name, Bytes: bytes}.deletedAs(deletion)}
	}
	last := forADay(requested)
	spare := &logv1.Deletion{Cause: requested, Spare: true} // with a longer period

	// The shortage begins below 4 GiB, and ends at 6 GiB.
	for _, c := range []struct {
		rule        string
		free, write int64
		trash       []trashedDisk
		want        string
	}{
		{rule: "the shortage would remain", free: 700 * mib, trash: []trashedDisk{disk("a", 2*mib, last), disk("b", gib, spare)}},
		{rule: "a large disk is enough", free: 700 * mib, trash: []trashedDisk{disk("a", 2*mib, spare), disk("b", 9*gib, last)}, want: "b"},
		{rule: "the marked copy goes last", free: 3 * gib, trash: []trashedDisk{disk("a", 4*gib, last), disk("b", 4*gib, spare)}, want: "b"},
		{rule: "both are needed", free: 3 * gib, trash: []trashedDisk{disk("a", 2*gib, last), disk("b", 2*gib, spare)}, want: "ba"},
		{rule: "no shortage begins", free: 4*gib - mib, trash: []trashedDisk{disk("a", 2*mib, last)}, want: "a"},
		{rule: "the disk is about to fill", free: 100 * mib, trash: []trashedDisk{disk("a", gib, last)}, want: "a"},
		{rule: "a snapshot fits only then", free: gib, write: 2 * gib, trash: []trashedDisk{disk("a", 2*gib, last)}, want: "a"},
		{rule: "a snapshot fits anyway", free: 3 * gib, write: gib, trash: []trashedDisk{disk("a", gib, last)}},
	} {
		space := diskSpace{free: c.free, size: 100 * gib}
		got := ""
		for _, purged := range choosePurge(c.trash, space.free, space.purgeGoals(c.write, false)) {
			got += purged.Disk
		}
		if got != c.want {
			t.Errorf("%s: the host purges %q, want %q", c.rule, got, c.want)
		}
	}
}

func TestForecastPurgeIsReportedAfterARestart(t *testing.T) {
	h, leaveFree := onSmallDisk(t)
	h.createFilled("1-1")
	desired := []*logv1.DesiredVolume{{Uid: "1-1", Deletion: forADay(requested)}}
	if uids, err := h.orphans.ForecastTrash(desired, false); err != nil || len(uids) > 0 {
		t.Errorf("a host with space would purge %q: %v", uids, err)
	}

	leaveFree(1 << 20)
	if uids, err := h.orphans.ForecastTrash(desired, false); err != nil || len(uids) != 1 {
		t.Errorf("a full host would purge %q: %v", uids, err)
	}
	h.delete("1-1", forADay(requested))
	h.wantKept()

	purges := newCopyHost(t, h.state).orphans.Purges()
	if len(purges) != 1 || !slices.Equal(purges[0].Disks, []string{"v1-1"}) || purges[0].FreedMib != 4 {
		t.Errorf("the host reports the purges %v", purges)
	}
}

func TestOutdatedCopyInTheTrashOfTheFirstReleaseIsRecognized(t *testing.T) {
	onFakeClock(t, func(h copyHost) {
		h.createAndDelete("1-1", forADay(requested))
		h.check(vmdir.WriteJSON(filepath.Dir(h.wantKept("v1-1")[0].Path), orphanFile, map[string]any{
			"disk": "v1-1", "uid": "1-1", "reason": "deleted by a user; an old copy, which may be incomplete",
			"expiry": map[string]any{"cause": 1, "remainingNs": day},
		}))

		if disk := newCopyHost(h.t, h.state).wantKept("v1-1")[0]; !disk.Outdated || disk.VolumeUid != "1-1" {
			h.t.Errorf("the host lists %v", disk)
		}
	})
}

func TestTrashIsPurgedAboveTheThresholdOnlyToEndAShortage(t *testing.T) {
	h, leaveFree := onSmallDisk(t)
	h.createAndDelete("1-1", forADay(requested))
	leaveFree(2500 << 10) // a shortage begins below 2 MiB, and ends at 3 MiB
	h.wantKept("v1-1")

	h.orphans.SweepTrash(true)
	h.wantKept()
}

func TestCopyOfFailedMoveSkipsTrashOnlyIfItIsDisposable(t *testing.T) {
	for name, c := range map[string]struct {
		deletion *logv1.Deletion
		kept     []string
	}{
		"the source responds": {disposable(neverRan), nil},
		"the source is lost":  {forADay(neverRan), []string{"v1-1"}},
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(h copyHost) {
				arriving := arrivingVolume(desiredVolume("1-1", 4, rawFormat), 10, false)
				h.check(h.install(arriving, func(_ System, path string) error { return os.WriteFile(path, trashContent, 0o600) }))

				removed := arrivingVolume(arriving, 10, true)
				removed.Deletion = c.deletion
				h.reconcile(removed)
				h.wantKept(c.kept...)
			})
		})
	}
}

func TestNewVolumeCountsRequestedDeletionAsFreeWithoutPurgingIt(t *testing.T) {
	h, leaveFree := onSmallDisk(t)
	h.createAndDelete("1-1", forADay(requested))
	leaveFree(5 << 20)

	h.check(h.checkSpace(8 << 20))
	h.wantKept("v1-1")
}

func TestFullDiskAllowsOnlyDeletionsThatMayGoEarly(t *testing.T) {
	h, leaveFree := onSmallDisk(t)
	h.createFilled("1-1")
	leaveFree(0)

	if h.delete("1-1", forADay(neverRan)).GetError() == "" {
		t.Fatal("an inferred deletion has skipped the trash")
	}
	if report := h.delete("1-1", forADay(requested)); report != nil {
		t.Fatalf("a user can't free any space: %v", report)
	}
}

func TestTrashSurvivesPowerCut(t *testing.T) {
	disk := testtier.NewDisk(t)
	synctest.Test(t, func(t *testing.T) { // waits for the removal in the background
		newCopyHost(t, disk.Dir).createAndDelete("1-1", forADay(requested))
		synctest.Wait()
	})
	disk.CutPower()
	disk.PowerOn()

	h := newCopyHost(t, disk.Dir)
	content, err := os.ReadFile(h.wantKept("v1-1")[0].Path)
	if err != nil || !bytes.Equal(content, trashContent) {
		t.Errorf("the trash has %d bytes that differ from the volume: %v", len(content), err)
	}
}
