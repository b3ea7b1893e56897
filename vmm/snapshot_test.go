package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A host deletes the snapshots that a user has deleted, also those that are older than a restore
// of the cluster. The host keeps those that the backup of the restored cluster does not know.
func TestKeepListWants(t *testing.T) {
	list := &KeepList{
		Generation: 9, Revision: 700, UIDs: []string{"1-30", "9-650"},
		Known: []*logv1.KnownHistory{{Generation: 1, Revision: 50}, {Generation: 5, Revision: 500}, {Generation: 7, Revision: 900}},
	}
	for uid, want := range map[string]struct{ wants, unknown bool }{
		"1-30":  {true, false},  // on the list
		"1-50":  {false, false}, // deleted: the last entry of the backup
		"1-51":  {true, true},
		"3-10":  {true, true}, // no part of this generation was restored
		"5-500": {false, false},
		"5-501": {true, true},
		"9-650": {true, false},
		"9-651": {false, false},
		"9-700": {false, false},
		"10-1":  {true, false},
		"a-1":   {false, false},
		"x-51":  {false, false},
		"10-x":  {false, false},
		"2-800": {true, true},
		"7-800": {false, false},
		"9-701": {true, false}, // requested after the list
	} {
		wants := list.Wants(uid)
		unknown := list.Unknown(uid)
		if wants != want.wants || unknown != want.unknown {
			t.Errorf("%s: wanted %t, unknown %t", uid, wants, unknown)
		}
	}
}

func (r *rig) requestSnapshots(uids ...string) {
	r.Want.Snapshots = nil
	for _, uid := range uids {
		r.Want.Snapshots = append(r.Want.Snapshots, &logv1.SnapshotRequest{Uid: uid, SpecGeneration: r.Want.SpecGeneration})
	}
}

func TestEachSnapshotGetsOneResultInOrder(t *testing.T) {
	r := adoptedRig(t)
	image := &logv1.SnapshotImage{SizeBytes: 99}
	r.requestSnapshots("3-60", "3-61", "3-62")
	r.report.Ready = false
	r.wantActions()
	r.report.Ready = true
	wantEqual(t, r.wantActions(Snapshot).Snapshot, "3-60")
	wantEqual(t, r.Observation().Snapshots, nil)
	r.finishWith(Snapshot, Done{Image: image})
	wantEqual(t, r.wantActions(Snapshot).Snapshot, "3-61")
	r.finishWith(Snapshot, Done{Image: image, Err: "disk full"})
	r.endGuest(crash)
	r.wantActions()
	wantEqual(t, r.Observation().Snapshots, []*logv1.SnapshotResult{
		{Uid: "3-60", Image: image}, {Uid: "3-61", Message: "disk full"}, {Uid: "3-62", Message: "the VM ended before the snapshot was taken"},
	})
	r.requestSnapshots("3-63")
	r.wantActions()
	wantEqual(t, len(r.snapshots), 1) // old results use no memory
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
