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
	backedUp = "what is brought back is what was backed up"
	setAside = "a snapshot that a restored cluster does not know is kept"
)

func (ck *snapshotsChecker) subscribe(w *env) {
	ck.contents = map[string]content{}
	w.eachGeneration(func() { ck.done = map[string]bool{} })
	w.onEntry(ck.onEntry)
	w.onEntry(ck.checkRevertsAlone)
	on(w, func(e world.SnapshotTaken) { ck.onTaken(w, e.Machine, e.Snapshot) })
	on(w, func(e world.SnapshotRestored) { ck.onResume(w, e) })
	on(w, func(e world.SnapshotDownloaded) { ck.checkContent(w, e.Machine, e.Snapshot) })
	on(w, func(e world.SnapshotUploaded) { ck.contents[e.UID] = content{e.Content.Memory, e.Content.Disk} })
	on(w, func(e world.SnapshotDeleting) { ck.onRemoval(w, e.Machine, e.Snapshot) })
	on(w, func(world.RestoreBegun) { ck.onRestore(w.Backup.Meta()) })
}

// onRestore records which revisions a restored cluster contains.
func (ck *snapshotsChecker) onRestore(backup *logv1.Meta) {
	knows := map[uint64]uint64{backup.Generation: backup.Applied}
	// any order: each into its own place
	for generation, revision := range ck.restoredUpTo {
		if generation < backup.Generation {
			knows[generation] = revision
		}
	}
	ck.restoredUpTo = knows
}

// isAfterBackup reports whether a snapshot was ordered after the backup from which the cluster was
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
	if is := (content{s.Memory, s.Disk}); is != ck.contents[s.UID] {
		w.FailRun(backedUp, "%s: the snapshot %s holds %x, and was to hold %x", m.Name, s.UID, is, ck.contents[s.UID])
	}
}

// onRemoval checks that the files of a snapshot may be deleted.
func (ck *snapshotsChecker) onRemoval(w *env, m *world.Machine, s *world.Snapshot) {
	w.checks["snapshots"]++
	state := &w.Newest
	if m.Generation < w.Generation { // a host follows the orders of the old cluster until it rejoins
		state = &w.BeforeDisaster
	} else if ck.isAfterBackup(w, s.UID) {
		w.FailRun(setAside, "index %d: %s removes %s, which no user has deleted", w.Newest.Index, m.Name, s.UID)
	}
	for _, p := range world.SortedValues(state.Snapshots) {
		if p.Uid == s.UID && w.ByID(p.NodeId) == m && p.State == logv1.SnapshotState_SNAPSHOT_STATE_READY {
			w.FailRun("what is ready is there", "index %d: %s removes %s, which is ready", w.Newest.Index, m.Name, s.UID)
		}
	}
}

// onResume checks a VM that is about to run from a snapshot.
func (ck *snapshotsChecker) onResume(w *env, e world.SnapshotRestored) {
	m := e.Machine
	d := e.Dir
	w.checks["snapshots"]++
	w.CountEvent("SnapshotRestored")
	key := fmt.Sprintf("%s/%d", d.UID, d.Restoring)
	if ck.done[key] {
		w.FailRun("a restore is done once", "%s: VM %s is restored again by the restore of entry %d", m.Name, d.UID, d.Restoring)
	}
	ck.done[key] = true

	if d.FromSnapshot != nil && e.Snapshot.WhyNoMemory != "" {
		w.FailRun("a snapshot is of one moment", "%s: VM %s continues from %s, which has no memory", m.Name, d.UID, e.Snapshot.UID)
	}
	ck.checkContent(w, m, e.Snapshot)
	for _, c := range e.Mounts {
		if c.Volume.Owner == "" {
			w.CountEvent("NamedVolumeRestored")
		}

		// The ledger of a volume with sessions checks its content.
		file := m.Volumes[c.Volume.Uid]
		if file != nil && !file.HasSessions && file.Data != e.Snapshot.DataOf(c.Disk) {
			w.FailRun("a snapshot is of one moment", "%s: VM %s starts from %s, with another disk %s", m.Name, d.UID, e.Snapshot.UID, c.Disk)
		}
	}
}

// checkRevertsAlone checks that no VM may run with a volume of another VM's pending revert.
func (ck *snapshotsChecker) checkRevertsAlone(w *env, n *newest.State) {
	if !slices.ContainsFunc(n.ChangedVMs, func(c newest.VMChange) bool { return len(c.New.GetSpec().GetVolumes()) > 0 }) {
		return
	}

	vms := world.SortedValues(n.VMs)
	for _, vm := range vms {
		if vm.Restore == nil {
			continue
		}
		w.checks["snapshots"]++
		for _, mount := range vm.Spec.Volumes {
			i := slices.IndexFunc(vms, func(other *logv1.VM) bool {
				return other != vm && !other.Deallocated && newest.Holds(other, n.Volumes[mount.Volume])
			})
			if i >= 0 {
				w.FailRun(RevertsAlone, "index %d: %s has the volume %s, which %s reverts", n.Index, vms[i].Name, mount.Volume, vm.Name)
			}
		}
	}
}

// onEntry compares changed snapshot records with the files of their hosts.
func (ck *snapshotsChecker) onEntry(w *env, n *newest.State) {
	for _, c := range n.ChangedSnapshots {
		const ready = logv1.SnapshotState_SNAPSHOT_STATE_READY
		switch {
		case c.New == nil:
			w.checks["snapshots"]++
			m := w.ByID(c.Old.NodeId)
			if m != nil && m.IsMember && n.Nodes[c.Old.NodeId].GetHost() != nil && m.Snapshots[c.Old.Uid] != nil {
				w.FailRun("what is forgotten is gone", "index %d: the snapshot %s is forgotten, and %s has its bytes", n.Index, c.Old.Uid, m.Name)
			}
		case c.New.State == ready && c.Old.GetState() != ready:
			w.checks["snapshots"]++
			if m := w.ByID(c.New.NodeId); m != nil && (m.Snapshots[c.New.Uid] == nil || !m.Snapshots[c.New.Uid].Complete) {
				w.FailRun("what is ready is there", "index %d: the snapshot %s is ready, and %s does not have it", n.Index, c.New.Uid, m.Name)
			} else if m != nil {
				ck.checkContent(w, m, m.Snapshots[c.New.Uid])
			}
		}
	}
}

// snapshotMismatches lists the unfinished, missing and leftover snapshots of a machine.
func (w *env) snapshotMismatches(v *cluster.State, m *world.Machine) (why []string) {
	mine := map[string]*logv1.VMSnapshot{}
	v.Snapshots(func(p *logv1.VMSnapshot) bool {
		if p.NodeId == m.ID {
			mine[p.Uid] = p
		}
		return true
	})
	for _, s := range world.SortedValues(m.Snapshots) {
		if s.Complete && w.snapshots.isAfterBackup(w, s.UID) && m.ListsOrphan(s.UID) {
			continue
		}
		if p := mine[s.UID]; !s.Complete || p.GetState() != logv1.SnapshotState_SNAPSHOT_STATE_READY && m.IsMember && v.Node(m.ID) != nil {
			why = append(why, fmt.Sprintf("%s has bytes of the snapshot %s (whole %t), which is %s", m.Name, s.UID, s.Complete, p.GetState()))
		}
	}
	for _, p := range world.SortedValues(mine) {
		switch s := m.Snapshots[p.Uid]; p.State {
		case logv1.SnapshotState_SNAPSHOT_STATE_READY:
			if s == nil || !s.Complete {
				why = append(why, fmt.Sprintf("the snapshot %s is ready, and %s does not have it", p.Uid, m.Name))
			}
		case logv1.SnapshotState_SNAPSHOT_STATE_FAILED:
			if p.DiskMib > 0 {
				why = append(why, fmt.Sprintf("the snapshot %s has failed, and takes room on %s", p.Uid, m.Name))
			}
		default:
			why = append(why, fmt.Sprintf("the snapshot %s is still %s on %s", p.Uid, p.State, m.Name))
		}
	}
	return why
}
