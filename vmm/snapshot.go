package vmm

import (
	"slices"
	"strconv"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A Snapshot action pauses the guest, saves its memory and disks, and resumes it. The snapshot's uid
// is "GENERATION-INDEX" of the log entry that ordered it.
//
// From time to time, a host gets the list of all snapshots to keep (KeepList). A list may arrive
// late, so it does not apply to snapshots that were ordered after it.

// KeepList is a list of all the snapshots that a host is to keep.
type KeepList struct {
	// Generation and Revision are the cluster generation and log index at which the list was complete.
	Generation, Revision uint64
	UIDs                 []string
	// Known lists how much of each earlier generation the cluster has restored.
	Known []*logv1.KnownHistory
}

// Wants reports whether a local snapshot must be kept: it is on the list, was ordered after it, or
// is unknown to the cluster.
func (k *KeepList) Wants(uid string) bool {
	if slices.Contains(k.UIDs, uid) || k.Unknown(uid) {
		return true
	}
	generation, index, ok := parseUID(uid)
	return ok && (generation > k.Generation || generation == k.Generation && index > k.Revision)
}

// Unknown reports whether a snapshot was ordered after the backup from which the cluster was
// restored. No user has deleted such a snapshot, but the cluster cannot use it.
func (k *KeepList) Unknown(uid string) bool {
	generation, index, ok := parseUID(uid)
	return ok && generation < k.Generation && !slices.ContainsFunc(k.Known, func(h *logv1.KnownHistory) bool {
		return h.Generation == generation && index <= h.Revision
	})
}

func parseUID(uid string) (generation, index uint64, ok bool) {
	g, i, _ := strings.Cut(uid, "-")
	generation, err1 := strconv.ParseUint(g, 10, 64)
	index, err2 := strconv.ParseUint(i, 10, 64)
	return generation, index, err1 == nil && err2 == nil
}

// planSnapshot orders the oldest requested snapshot that has no result yet.
func (u *Unit) planSnapshot(c Context) *Action {
	if !u.Seen.Ready || u.needsRestore() {
		return nil
	}
	for _, o := range u.Want.GetSnapshots() {
		if u.snapshots[o.Uid] == nil {
			u.health.probeID = 0 // a pending probe could fail because of the pause
			u.replica.snapshotResumes = !u.Seen.Paused || !u.Want.Paused
			a := u.blockingAction(c, Snapshot)
			a.Snapshot = o.Uid
			u.pendingSnapshot = o.Uid
			return a
		}
	}
	return nil
}

// finishSnapshot records the result of a Snapshot.
func (u *Unit) finishSnapshot(d Done) {
	r := &logv1.SnapshotResult{Uid: u.pendingSnapshot, Image: d.Image}
	if d.Err != "" {
		r.Message = sanitizeMessage(d.Err)
		r.Image = nil
	}
	u.recordSnapshot(r)
}

func (u *Unit) recordSnapshot(r *logv1.SnapshotResult) {
	if u.snapshots == nil {
		u.snapshots = map[string]*logv1.SnapshotResult{}
	}
	// any order: each alike
	for uid := range u.snapshots {
		if !slices.ContainsFunc(u.Want.GetSnapshots(), func(o *logv1.SnapshotOrder) bool { return o.Uid == uid }) {
			delete(u.snapshots, uid)
		}
	}
	u.snapshots[r.Uid] = r
}

// failPendingSnapshots fails the requested snapshots of an instance that has exited.
func (u *Unit) failPendingSnapshots() {
	for _, o := range u.Want.GetSnapshots() {
		if u.snapshots[o.Uid] == nil {
			u.recordSnapshot(&logv1.SnapshotResult{Uid: o.Uid, Message: "the VM ended before the snapshot was taken"})
		}
	}
}

// snapshotResults returns the results of the snapshots that are still in the assignment.
func (u *Unit) snapshotResults() (list []*logv1.SnapshotResult) {
	for _, o := range u.Want.GetSnapshots() {
		if r := u.snapshots[o.Uid]; r != nil {
			list = append(list, r)
		}
	}
	return list
}

// mustStop reports whether the assignment no longer lets the instance run. Plan then does not wait
// for a pending Snapshot.
func (u *Unit) mustStop() bool {
	return u.Want == nil || !u.isCurrent() || u.shouldRemove() || !u.Want.GetRun()
}

// needsRestore reports whether the next start must restore a snapshot.
func (u *Unit) needsRestore() bool {
	r := u.Want.GetRestore()
	return r != nil && r.Index > u.restoredIndex
}
