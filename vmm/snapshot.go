package vmm

import (
	"slices"
	"strconv"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// A Snapshot action pauses the guest, saves its memory and disks, and resumes it. The snapshot's uid
// is "GENERATION-INDEX" of the log entry that requested it.
//
// From time to time, a host gets the list of all snapshots to keep (KeepList). A list may arrive
// late, so it does not apply to snapshots that were requested after it.

// KeepList is a list of all the snapshots that a host is to keep.
type KeepList struct {
	// Generation and Revision are the cluster generation and log index at which the list was complete.
	Generation, Revision uint64
	UIDs                 []string
	// Known lists how much of each earlier generation the cluster has restored.
	Known []*logv1.KnownHistory
}

// Wants reports whether a local snapshot must be kept: it is on the list, was requested after it, or
// is unknown to the cluster.
func (k *KeepList) Wants(uid string) bool {
	if slices.Contains(k.UIDs, uid) || k.Unknown(uid) {
		return true
	}

	generation, index, ok := parseUID(uid)
	if !ok {
		return false
	}
	if generation != k.Generation {
		return generation > k.Generation
	}
	mark.ReachIf(index > k.Revision, "snapshots: a list to keep is older than a snapshot")
	return index > k.Revision
}

// Unknown reports whether a snapshot was requested after the backup from which the cluster was
// restored. No user has deleted such a snapshot, but the cluster cannot use it.
func (k *KeepList) Unknown(uid string) bool {
	generation, index, ok := parseUID(uid)
	if !ok || generation >= k.Generation {
		return false
	}

	for _, history := range k.Known {
		if history.Generation == generation && index <= history.Revision {
			return false
		}
	}
	mark.Reach("restores: a host has a snapshot from after the backup")
	return true
}

// parseUID parses "GENERATION-INDEX".
func parseUID(uid string) (generation, index uint64, ok bool) {
	generationText, indexText, _ := strings.Cut(uid, "-")
	generation, generationErr := strconv.ParseUint(generationText, 10, 64)
	index, indexErr := strconv.ParseUint(indexText, 10, 64)
	return generation, index, generationErr == nil && indexErr == nil
}

// planSnapshot starts the oldest requested snapshot that has no result yet.
func (u *Unit) planSnapshot(c Context) *Action {
	if !u.Seen.Ready || u.needsRestore() {
		return nil
	}

	for _, request := range u.Want.GetSnapshots() {
		if u.snapshots[request.Uid] != nil {
			continue
		}

		// A revert would give the recorded system the data of a newer one.
		if request.SpecGeneration != u.Seen.SpecGeneration || request.Kernel != u.Seen.Kernel {
			u.recordSnapshot(&logv1.SnapshotResult{Uid: request.Uid, Message: "the VM got another spec or kernel before the snapshot was taken"})
			continue
		}

		for m := range u.workloads {
			m.health.probeID = 0 // a pending probe could fail because of the pause
		}
		staysPaused := u.Seen.Paused && u.Want.Paused
		u.pause.snapshotResumes = !staysPaused
		u.pendingSnapshot = request.Uid

		action := u.blockingAction(c, Snapshot)
		action.Snapshot = request.Uid
		return action
	}
	return nil
}

// finishSnapshot records the result of a Snapshot.
func (u *Unit) finishSnapshot(d Done) {
	result := &logv1.SnapshotResult{Uid: u.pendingSnapshot, Image: d.Image}
	if d.Err != "" {
		result.Message = sanitizeMessage(d.Err)
		result.Image = nil
	}
	u.recordSnapshot(result)
}

// recordSnapshot stores a result, and drops those whose requests have left the assignment.
func (u *Unit) recordSnapshot(result *logv1.SnapshotResult) {
	if u.snapshots == nil {
		u.snapshots = map[string]*logv1.SnapshotResult{}
	}

	// any order: each alike
	for uid := range u.snapshots {
		if !u.isSnapshotRequested(uid) {
			delete(u.snapshots, uid)
		}
	}
	u.snapshots[result.Uid] = result
}

func (u *Unit) isSnapshotRequested(uid string) bool {
	return slices.ContainsFunc(u.Want.GetSnapshots(), func(request *logv1.SnapshotRequest) bool { return request.Uid == uid })
}

// failPendingSnapshots fails the requested snapshots of an instance that has exited.
func (u *Unit) failPendingSnapshots() {
	for _, request := range u.Want.GetSnapshots() {
		if u.snapshots[request.Uid] == nil {
			u.recordSnapshot(&logv1.SnapshotResult{Uid: request.Uid, Message: "the VM ended before the snapshot was taken"})
		}
	}
}

// snapshotResults returns the results of the snapshots that are still in the assignment.
func (u *Unit) snapshotResults() (list []*logv1.SnapshotResult) {
	for _, request := range u.Want.GetSnapshots() {
		if result := u.snapshots[request.Uid]; result != nil {
			list = append(list, result)
		}
	}
	return list
}

// interruptsSnapshot reports whether the pending action is a Snapshot, and the instance must stop. Plan then does not
// wait for the result.
func (u *Unit) interruptsSnapshot(c Context) bool {
	if u.pendingVerb != Snapshot {
		return false
	}

	mayRun := u.shouldRun() && u.isCurrent()
	return !mayRun || c.ShutdownAt != 0
}

// needsRestore reports whether the next start must restore a snapshot.
func (u *Unit) needsRestore() bool {
	restore := u.Want.GetRestore()
	return restore != nil && restore.Index > u.restoredIndex
}
