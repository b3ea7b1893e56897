package sim

import (
	"fmt"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// judgeSnapshots checks VM snapshots:
//   - Memory and disks are from the same moment.
//   - A ready snapshot is complete on its host, and one without a record has no files.
//   - A VM resumes with exactly the snapshot's content, once per request.
//   - A snapshot that is newer than a restored cluster backup is kept, and listed as left behind.
type judgeSnapshots struct {
	done     map[string]bool    // completed restores, by uid and index
	contents map[string]content // the expected content, by uid
	// restoredUpTo has the last revision of each earlier generation that the restored cluster contains.
	restoredUpTo map[uint64]uint64
}

type content struct{ memory, disk uint64 }

const (
	backedUp = "what is brought back is what was backed up"
	setAside = "a snapshot that a restored cluster does not know is kept"
)

func (j *judgeSnapshots) subscribe(w *env) {
	j.contents = map[string]content{}
	eachGeneration(w, func() { j.done = map[string]bool{} })
	onEntry(w, j.onEntry)
	on(w, func(e SnapshotTaken) { j.onTaken(w, e.Machine, e.Snapshot) })
	on(w, func(e SnapshotRestored) { j.onResume(w, e.Machine, e.Dir) })
	on(w, func(e SnapshotDownloaded) { j.checkContent(w, e.Machine, e.Snapshot) })
	on(w, func(e SnapshotUploaded) { j.contents[e.UID] = content{e.Content.memory, e.Content.disk} })
	on(w, func(e SnapshotDeleting) { j.onRemoval(w, e.Machine, e.Snapshot) })
	on(w, func(RestoreBegun) { j.onRestore(w.backup.Meta()) })
}

// onRestore records which revisions a restored cluster contains.
func (j *judgeSnapshots) onRestore(backup *logv1.Meta) {
	knows := map[uint64]uint64{backup.Generation: backup.Applied}
	// any order: each into its own place
	for generation, revision := range j.restoredUpTo {
		if generation < backup.Generation {
			knows[generation] = revision
		}
	}
	j.restoredUpTo = knows
}

// isAfterBackup reports whether a snapshot was ordered after the backup from which the cluster was
// restored. No user of the restored cluster can have deleted it.
func (j *judgeSnapshots) isAfterBackup(w *env, uid string) bool {
	var generation, index uint64
	if n, _ := fmt.Sscanf(uid, "%d-%d", &generation, &index); n != 2 {
		panic("sim: a snapshot has the uid " + uid)
	}
	return generation != w.generation && index > j.restoredUpTo[generation]
}

// onTaken checks and records the content of a new snapshot.
func (j *judgeSnapshots) onTaken(w *env, m *Machine, s *savedVM) {
	w.checks["snapshots"]++
	if s.memory != s.disk {
		w.failRun("a snapshot is of one moment", "%s: the disks of %s are not of the moment of its memory", m.Name, s.uid)
	}
	j.contents[s.uid] = content{s.memory, s.disk}
}

// checkContent compares a snapshot's data with its expected content.
func (j *judgeSnapshots) checkContent(w *env, m *Machine, s *savedVM) {
	w.checks["snapshots"]++
	if is := (content{s.memory, s.disk}); is != j.contents[s.uid] {
		w.failRun(backedUp, "%s: the snapshot %s holds %x, and was to hold %x", m.Name, s.uid, is, j.contents[s.uid])
	}
}

// onRemoval checks that the files of a snapshot may be deleted.
func (j *judgeSnapshots) onRemoval(w *env, m *Machine, s *savedVM) {
	w.checks["snapshots"]++
	state := &w.newest
	if m.generation < w.generation { // a host follows the orders of the old cluster until it rejoins
		state = &w.beforeDisaster
	} else if j.isAfterBackup(w, s.uid) {
		w.failRun(setAside, "index %d: %s removes %s, which no user has deleted", w.newest.index, m.Name, s.uid)
	}
	for _, p := range sortedValues(state.snapshots) {
		if p.Uid == s.uid && w.byID(p.NodeId) == m && p.State == logv1.SnapshotState_SNAPSHOT_STATE_READY {
			w.failRun("what is ready is there", "index %d: %s removes %s, which is ready", w.newest.index, m.Name, s.uid)
		}
	}
}

// onResume checks a VM that is about to run from a snapshot.
func (j *judgeSnapshots) onResume(w *env, m *Machine, d *vmDir) {
	w.checks["snapshots"]++
	w.countEvent("WentOn")
	key := fmt.Sprintf("%s/%d", d.uid, d.restoring)
	if j.done[key] {
		w.failRun("a restore is done once", "%s: VM %s is restored again by the restore of entry %d", m.Name, d.uid, d.restoring)
	}
	j.done[key] = true
	if d.fromSnapshot != nil {
		j.checkContent(w, m, d.fromSnapshot)
	}
	if d.fromSnapshot != nil && d.data != d.fromSnapshot.memory {
		w.failRun("a snapshot is of one moment", "%s: VM %s continues with the memory of %s, and other disks", m.Name, d.uid, d.fromSnapshot.uid)
	}
}

// onEntry compares changed snapshot records with the files of their hosts.
func (j *judgeSnapshots) onEntry(w *env, n *newest) {
	for _, c := range n.changedSnapshots {
		const ready = logv1.SnapshotState_SNAPSHOT_STATE_READY
		switch {
		case c.is == nil:
			w.checks["snapshots"]++
			m := w.byID(c.was.NodeId)
			if m != nil && m.member && n.nodes[c.was.NodeId].GetHost() != nil && m.snapshots[c.was.Uid] != nil {
				w.failRun("what is forgotten is gone", "index %d: the snapshot %s is forgotten, and %s has its bytes", n.index, c.was.Uid, m.Name)
			}
		case c.is.State == ready && c.was.GetState() != ready:
			w.checks["snapshots"]++
			if m := w.byID(c.is.NodeId); m != nil && (m.snapshots[c.is.Uid] == nil || !m.snapshots[c.is.Uid].complete) {
				w.failRun("what is ready is there", "index %d: the snapshot %s is ready, and %s does not have it", n.index, c.is.Uid, m.Name)
			} else if m != nil {
				j.checkContent(w, m, m.snapshots[c.is.Uid])
			}
		}
	}
}

// snapshotMismatches lists the unfinished, missing and leftover snapshots of a machine.
func (w *env) snapshotMismatches(v *cluster.State, m *Machine) (why []string) {
	mine := map[string]*logv1.VMSnapshot{}
	v.Snapshots(func(p *logv1.VMSnapshot) bool {
		if p.NodeId == m.id {
			mine[p.Uid] = p
		}
		return true
	})
	for _, s := range sortedValues(m.snapshots) {
		if s.complete && w.snapshots.isAfterBackup(w, s.uid) && m.listsLeft(s.uid) {
			continue
		}
		if p := mine[s.uid]; !s.complete || p.GetState() != logv1.SnapshotState_SNAPSHOT_STATE_READY && m.member && v.Node(m.id) != nil {
			why = append(why, fmt.Sprintf("%s has bytes of the snapshot %s (whole %t), which is %s", m.Name, s.uid, s.complete, p.GetState()))
		}
	}
	for _, p := range sortedValues(mine) {
		switch s := m.snapshots[p.Uid]; p.State {
		case logv1.SnapshotState_SNAPSHOT_STATE_READY:
			if s == nil || !s.complete {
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
