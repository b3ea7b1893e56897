package vmm

import (
	"maps"
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// restoredList is a list of generation 9, complete at index 700. The cluster was restored from backups that
// have generation 1 up to index 50, generation 5 up to 500, and generation 7 up to 900.
var restoredList = &KeepList{
	Generation: 9, Revision: 700, UIDs: []string{"1-30", "9-650"},
	Known: []*logv1.KnownHistory{{Generation: 1, Revision: 50}, {Generation: 5, Revision: 500}, {Generation: 7, Revision: 900}},
}

// snapshotFate has the results of KeepList.Wants and KeepList.Unknown.
type snapshotFate struct{ isKept, isUnknown bool }

// wantFateOfEach runs a subtest for each named uid.
func wantFateOfEach(t *testing.T, want snapshotFate, uids map[string]string) {
	runCases(t, uids, func(t *testing.T, uid string) {
		got := snapshotFate{isKept: restoredList.Wants(uid), isUnknown: restoredList.Unknown(uid)}
		wantValue(t, "the snapshot "+uid, got, want)
	})
}

func TestListedSnapshotIsKept(t *testing.T) {
	wantFateOfEach(t, snapshotFate{isKept: true}, map[string]string{
		"of the list's generation": "9-650",
		"of a restored generation": "1-30",
	})
}

func TestSnapshotThatIsNewerThanListIsKept(t *testing.T) {
	wantFateOfEach(t, snapshotFate{isKept: true}, map[string]string{
		"at the next index":      "9-701",
		"in the next generation": "10-1",
	})
}

// The cluster has a record of these requests, so a user has deleted the snapshots.
func TestUnlistedSnapshotOfKnownHistoryIsDeleted(t *testing.T) {
	wantFateOfEach(t, snapshotFate{isKept: false}, map[string]string{
		"before the list's index":                     "9-651",
		"at the list's index":                         "9-700",
		"at the last index of the oldest backup":      "1-50",
		"at the last index of a later backup":         "5-500",
		"within a backup, and above the list's index": "7-800",
	})
}

// The restored cluster has no record of these requests, so it cannot tell whether a user has deleted the snapshots.
func TestSnapshotOutsideKnownHistoryIsKept(t *testing.T) {
	wantFateOfEach(t, snapshotFate{isKept: true, isUnknown: true}, map[string]string{
		"just after the oldest backup":                                 "1-51",
		"just after a later backup":                                    "5-501",
		"in a generation without a backup":                             "3-10",
		"in a generation without a backup, and above the list's index": "2-800",
	})
}

func TestSnapshotWithMalformedUIDIsDeleted(t *testing.T) {
	wantFateOfEach(t, snapshotFate{isKept: false}, map[string]string{
		"a hexadecimal digit as the generation": "a-1",
		"another letter as the generation":      "x-51",
		"a letter as the index":                 "10-x",
	})
}

func (r *rig) requestSnapshots(uids ...string) {
	r.Want.Snapshots = nil
	for _, uid := range uids {
		r.Want.Snapshots = append(r.Want.Snapshots, &logv1.SnapshotRequest{Uid: uid, SpecGeneration: r.Want.SpecGeneration})
	}
}

var snapshotImage = &logv1.SnapshotImage{SizeBytes: 99}

// snapshottingRig returns a VM whose Snapshot for the first of the uids is pending.
func snapshottingRig(t *testing.T, uids ...string) *rig {
	r := adoptedRig(t)
	r.requestSnapshots(uids...)
	r.wantActions(Snapshot)
	return r
}

func (r *rig) wantSnapshotResults(want ...*logv1.SnapshotResult) {
	r.t.Helper()
	wantValue(r.t, "the results of the snapshots", r.Observation().Snapshots, want)
}

func TestSnapshotWaitsUntilGuestIsReady(t *testing.T) {
	r := adoptedRig(t)
	r.requestSnapshots("3-60")
	r.report.Ready = false
	r.wantActions()

	r.report.Ready = true
	r.wantActions(Snapshot)
}

func TestSnapshotsAreTakenInOrderOfTheirRequests(t *testing.T) {
	r := snapshottingRig(t, "3-60", "3-61", "3-62")
	wantValue(t, "the first snapshot", r.last[Snapshot].Snapshot, "3-60")

	r.finishWith(Snapshot, Done{Image: snapshotImage})
	wantValue(t, "the second snapshot", r.wantActions(Snapshot).Snapshot, "3-61")
}

func TestSnapshotIsReportedWithItsImageWhenItIsDone(t *testing.T) {
	r := snapshottingRig(t, "3-60")
	wantValue(t, "the results during the Snapshot", r.Observation().Snapshots, nil)

	r.finishWith(Snapshot, Done{Image: snapshotImage})
	r.wantSnapshotResults(&logv1.SnapshotResult{Uid: "3-60", Image: snapshotImage})
}

func TestFailedSnapshotIsReportedWithoutImage(t *testing.T) {
	r := snapshottingRig(t, "3-60")
	r.finishWith(Snapshot, Done{Image: snapshotImage, Err: "disk full"})
	r.wantSnapshotResults(&logv1.SnapshotResult{Uid: "3-60", Message: "disk full"})
}

func TestExitFailsOnlySnapshotsWithoutResult(t *testing.T) {
	r := snapshottingRig(t, "3-60", "3-61", "3-62")
	r.finishWith(Snapshot, Done{Image: snapshotImage})
	r.wantActions(Snapshot)
	r.finishAction(Snapshot, "disk full")

	r.endGuest(crash)
	r.wantActions()
	r.wantSnapshotResults(
		&logv1.SnapshotResult{Uid: "3-60", Image: snapshotImage},
		&logv1.SnapshotResult{Uid: "3-61", Message: "disk full"},
		&logv1.SnapshotResult{Uid: "3-62", Message: "the VM ended before the snapshot was taken"},
	)
}

// No output shows a leak of results, so this test reads the unit's own map.
func TestResultIsDroppedAfterItsRequestHasLeftAssignment(t *testing.T) {
	r := snapshottingRig(t, "3-60")
	r.finishWith(Snapshot, Done{Image: snapshotImage})

	r.requestSnapshots("3-61")
	r.wantActions(Snapshot)
	r.finishWith(Snapshot, Done{Image: snapshotImage})
	wantValue(t, "the stored results", slices.Sorted(maps.Keys(r.snapshots)), []string{"3-61"})
}

func TestOnlyEndOfVMInterruptsSnapshot(t *testing.T) {
	runCases(t, changes{
		"stop":     func(r *rig) { r.stopVM(); r.wantActions(Stop) },
		"delete":   func(r *rig) { r.deleteVM(); r.wantActions(Stop) },
		"unassign": func(r *rig) { r.unassignVM(); r.wantActions(Kill) },
		"replace":  func(r *rig) { r.replaceVM(); r.wantActions(Kill) },
		"restart":  func(r *rig) { r.restartVM(); r.wantNoMoreActions() },
	}, func(t *testing.T, check func(*rig)) {
		r := runningRig(t)
		r.requestSnapshots("3-60")
		r.wantActions(Snapshot)
		check(r)
	})
}

func TestRestoreKillsGuestAndHappensOnce(t *testing.T) {
	r := adoptedRig(t)
	r.Want.Restore = &logv1.RestoreFrom{Uid: "3-60", Name: "nightly", Index: 70}
	r.requestSnapshots("3-71")
	r.restartVM()
	r.wantActions(Build)
	r.finishAction(Build, "")
	r.wantActions(Kill)
	r.wantStatus(stopping, "Restoring", "nightly")
	r.endGuest(nil)
	wantEqual(t, r.wantActions(Start).Restore, r.Want.Restore)
	r.wantStatus(starting, "Restoring", "attempt 5, from the snapshot nightly")
	r.bootGuest()
	r.report.Restored = 70
	r.wantActions()
	r.endGuest(crash)
	wantEqual(t, r.wantBackoff(1, Start).Restore, nil)
}
