package check

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// snapshotsChecker checks VM snapshots:
//   - Memory and disks are from the same moment.
//   - A ready snapshot is complete on its host, and one without a record has no files.
//   - A VM resumes with exactly the snapshot's content, once per request.
//   - No other VM has a volume while a snapshot is about to replace it.
//   - A snapshot that is newer than a restored cluster backup is kept, and listed as orphaned.
type snapshotsChecker struct {
	done     map[string]bool    // completed restores, by uid and index
	contents map[string]content // the expected content, by uid
	// restoredUpTo has the last revision of each earlier generation that the restored cluster contains.
	restoredUpTo map[uint64]uint64
}

type content struct{ memory, disk uint64 }

// RevertsAlone is the rule that a pending revert excludes all other VMs from its volumes.
const RevertsAlone = "a revert has its volumes alone"

const (
	keepsContent = "a snapshot keeps its content"
	setAside     = "a snapshot that a restored cluster does not know is kept"
)

func (ck *snapshotsChecker) subscribe(w *env) {
	ck.contents = map[string]content{}
	w.eachGeneration(func() { ck.done = map[string]bool{} })
	w.onEntry(ck.onEntry)
	w.onEntry(ck.checkRevertsAlone)
	on(w, func(e world.SnapshotTaken) { ck.onTaken(w, e.Machine, e.Snapshot) })
	on(w, func(e world.SnapshotRestored) { ck.onResume(w, e) })
	on(w, func(e world.SnapshotDeleting) { ck.onRemoval(w, e.Machine, e.Snapshot) })
	on(w, func(world.RestoreBegun) { ck.onRestore(w.Backup.Meta()) })
}

// onRestore records which revisions a restored cluster contains.
func (ck *snapshotsChecker) onRestore(backup *logv1.Meta) {
	contained := map[uint64]uint64{backup.Generation: backup.Applied}
	for generation, revision := range ck.restoredUpTo { // any order: each into its own place
		if generation < backup.Generation {
			contained[generation] = revision
		}
	}
	ck.restoredUpTo = contained
}

// isAfterBackup reports whether a snapshot was requested after the backup from which the cluster was
// restored. No user of the restored cluster can have deleted it.
func (ck *snapshotsChecker) isAfterBackup(w *env, uid string) bool {
	var generation, index uint64
	if n, _ := fmt.Sscanf(uid, "%d-%d", &generation, &index); n != 2 {
		panic("sim: a snapshot has the uid " + uid)
	}
	return generation != w.Generation && index > ck.restoredUpTo[generation]
}

// onTaken checks and records the content of a new snapshot.
func (ck *snapshotsChecker) onTaken(w *env, m *world.Machine, s *world.Snapshot) {
	w.checks["snapshots"]++
	if s.Memory != s.Disk {
		w.FailRun("a snapshot is of one moment", "%s: the disks of %s are not of the moment of its memory", m.Name, s.UID)
	}
	ck.contents[s.UID] = content{s.Memory, s.Disk}
}

// checkContent compares a snapshot's data with its expected content.
func (ck *snapshotsChecker) checkContent(w *env, m *world.Machine, s *world.Snapshot) {
	w.checks["snapshots"]++
	if got := (content{s.Memory, s.Disk}); got != ck.contents[s.UID] {
		w.FailRun(keepsContent, "%s: the snapshot %s holds %x, and was to hold %x", m.Name, s.UID, got, ck.contents[s.UID])
	}
}

// onRemoval checks that the files of a snapshot may be deleted.
func (ck *snapshotsChecker) onRemoval(w *env, machine *world.Machine, snapshot *world.Snapshot) {
	w.checks["snapshots"]++
	state := &w.Newest
	if machine.Generation < w.Generation { // a host follows the desired state of the old cluster until it rejoins
		state = &w.BeforeDisaster
	} else if ck.isAfterBackup(w, snapshot.UID) {
		w.FailRun(setAside, "index %d: %s removes %s, which no user has deleted", w.Newest.Index, machine.Name, snapshot.UID)
	}

	for _, record := range world.SortedValues(state.Snapshots) {
		if record.Uid == snapshot.UID && w.ByID(record.NodeId) == machine && isReadySnapshot(record) {
			w.FailRun("what is ready is there", "index %d: %s removes %s, which is ready", w.Newest.Index, machine.Name, snapshot.UID)
		}
	}
}

// isReadySnapshot reports whether a snapshot, which may be nil, is ready.
func isReadySnapshot(s *logv1.VMSnapshot) bool {
	return s.GetState() == logv1.SnapshotState_SNAPSHOT_STATE_READY
}

// hasCompleteSnapshot reports whether a machine has all files of a snapshot.
func hasCompleteSnapshot(m *world.Machine, uid string) bool {
	files := m.Snapshots[uid]
	return files != nil && files.Complete
}

// onResume checks a VM that is about to run from a snapshot.
func (ck *snapshotsChecker) onResume(w *env, e world.SnapshotRestored) {
	machine := e.Machine
	dir := e.Dir
	w.checks["snapshots"]++
	w.CountEvent("SnapshotRestored")

	key := fmt.Sprintf("%s/%d", dir.UID, dir.Restoring)
	if ck.done[key] {
		w.FailRun("a restore is done once", "%s: VM %s is restored again by the restore of entry %d", machine.Name, dir.UID, dir.Restoring)
	}
	ck.done[key] = true

	if dir.FromSnapshot != nil && e.Snapshot.WhyNoMemory != "" {
		w.FailRun("a snapshot is of one moment", "%s: VM %s continues from %s, which has no memory", machine.Name, dir.UID, e.Snapshot.UID)
	}
	ck.checkContent(w, machine, e.Snapshot)

	for _, mount := range e.Mounts {
		if mount.Volume.Owner == "" {
			w.CountEvent("NamedVolumeRestored")
		}

		// The ledger of a volume with replication sessions checks its content.
		file := machine.Volumes[mount.Volume.Uid]
		if file != nil && !file.HasReplicationSessions && file.Data != e.Snapshot.DataOf(mount.Disk) {
			w.FailRun("a snapshot is of one moment", "%s: VM %s starts from %s, with another disk %s",
				machine.Name, dir.UID, e.Snapshot.UID, mount.Disk)
		}
	}
}

// checkRevertsAlone checks that no VM may run with a volume of another VM's pending revert.
func (ck *snapshotsChecker) checkRevertsAlone(w *env, latest *newest.State) {
	mountsVolumes := func(change newest.VMChange) bool { return len(change.New.GetSpec().GetVolumes()) > 0 }
	if !slices.ContainsFunc(latest.ChangedVMs, mountsVolumes) {
		return
	}

	vms := world.SortedValues(latest.VMs)
	for _, vm := range vms {
		if vm.Restore == nil {
			continue
		}

		w.checks["snapshots"]++
		for _, mount := range vm.Spec.Volumes {
			for _, other := range vms {
				if other != vm && !other.Deallocated && newest.Holds(other, latest.Volumes[mount.Volume]) {
					w.FailRun(RevertsAlone, "index %d: %s has the volume %s, which %s reverts",
						latest.Index, other.Name, mount.Volume, vm.Name)
				}
			}
		}
	}
}

// onEntry compares changed snapshot records with the files of their hosts.
func (ck *snapshotsChecker) onEntry(w *env, latest *newest.State) {
	for _, change := range latest.ChangedSnapshots {
		switch {
		case change.New == nil:
			ck.checkGone(w, change.Old)
		case isReadySnapshot(change.New) && !isReadySnapshot(change.Old):
			ck.checkReady(w, change.New)
		}
	}
}

// checkGone checks that a snapshot loses its record only after its host has deleted the files, or was removed.
func (ck *snapshotsChecker) checkGone(w *env, snapshot *logv1.VMSnapshot) {
	w.checks["snapshots"]++
	machine := w.ByID(snapshot.NodeId)
	isHost := machine != nil && machine.IsMember && w.Newest.Nodes[snapshot.NodeId].GetHost() != nil
	if isHost && machine.Snapshots[snapshot.Uid] != nil {
		w.FailRun("what is forgotten is gone", "index %d: the snapshot %s is forgotten, and %s has its bytes",
			w.Newest.Index, snapshot.Uid, machine.Name)
	}
}

// checkReady checks the files of a snapshot that has just become ready.
func (ck *snapshotsChecker) checkReady(w *env, snapshot *logv1.VMSnapshot) {
	w.checks["snapshots"]++
	machine := w.ByID(snapshot.NodeId)
	if machine == nil {
		return
	}

	if !hasCompleteSnapshot(machine, snapshot.Uid) {
		w.FailRun("what is ready is there", "index %d: the snapshot %s is ready, and %s does not have it",
			w.Newest.Index, snapshot.Uid, machine.Name)
		return
	}
	ck.checkContent(w, machine, machine.Snapshots[snapshot.Uid])
}

// snapshotMismatches lists the unfinished, missing and leftover snapshots of a machine.
func (w *env) snapshotMismatches(state *cluster.State, machine *world.Machine) (why []string) {
	records := map[string]*logv1.VMSnapshot{} // of this machine, by uid
	for record := range state.Snapshots {
		if record.NodeId == machine.ID {
			records[record.Uid] = record
		}
	}

	// A machine that is not a member keeps its complete snapshots.
	isMember := machine.IsMember && state.Node(machine.ID) != nil
	for _, files := range world.SortedValues(machine.Snapshots) {
		isListedOrphan := files.Complete && w.snapshots.isAfterBackup(w, files.UID) && machine.ListsOrphan(files.UID)
		if isListedOrphan {
			continue
		}

		record := records[files.UID]
		isLeftOver := isMember && !isReadySnapshot(record)
		if !files.Complete || isLeftOver {
			why = append(why, fmt.Sprintf("%s has bytes of the snapshot %s (whole %t), which is %s",
				machine.Name, files.UID, files.Complete, record.GetState()))
		}
	}

	for _, record := range world.SortedValues(records) {
		switch record.State {
		case logv1.SnapshotState_SNAPSHOT_STATE_READY:
			if !hasCompleteSnapshot(machine, record.Uid) {
				why = append(why, fmt.Sprintf("the snapshot %s is ready, and %s does not have it", record.Uid, machine.Name))
			}
		case logv1.SnapshotState_SNAPSHOT_STATE_FAILED:
			if record.DiskMib > 0 {
				why = append(why, fmt.Sprintf("the snapshot %s has failed, and takes room on %s", record.Uid, machine.Name))
			}
		default:
			why = append(why, fmt.Sprintf("the snapshot %s is still %s on %s", record.Uid, record.State, machine.Name))
		}
	}
	return why
}
