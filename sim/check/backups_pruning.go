package check

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client/backups"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The promises about the content of a repository.
const (
	LastBackupKept    = "the last backup of a volume is kept"
	LossIsNoticed     = "a backup that has vanished is reported as missing"
	PrunesAlone       = "pruning stops exactly for a writer that is not known to have ended"
	RestoreComesFirst = "backups wait for the restore of the cluster"
)

func (ck *backupsChecker) onPruned(w *env, e backups.Pruned) {
	w.checks["backups"]++
	if e.State.AwaitsConfirmation() || slices.ContainsFunc(slices.Collect(e.State.Volumes), awaitsData) {
		w.FailRun(RestoreComesFirst, "the repository is pruned during the restore of the cluster")
	}

	for _, removed := range e.Removed {
		if removed.Generation == backups.RivalGeneration {
			w.FailRun(PrunesAlone, "the backup %s of another generation is removed", removed.Id)
		}
		for _, uid := range savedUIDs(removed) {
			if mustKeepLast(e.State, removed, uid) && !hasSuccessor(e.Left, removed, uid) {
				w.FailRun(LastBackupKept, "no backup of %s is as new as the removed one: %v", uid, removed)
			}
		}
	}

	checkOtherWriter(w, e)
}

// checkComparison checks that the newest backup of each uid is listed or missing, and that a loss does not expire.
func checkComparison(w *env, e backups.Compared) {
	known := slices.Concat(e.Listed, e.Missing)
	for expected := range e.State.ExpectedBackups {
		isKnown := slices.ContainsFunc(known, func(b *logv1.BackupSummary) bool { return b.Id == expected.Summary.Id })
		if expected.MissingRevision != 0 && !isKnown {
			w.FailRun(LossIsNoticed, "%s has not returned, and no longer counts as missing", expected.Summary.Id)
		}

		for _, uid := range savedUIDs(expected.Summary) {
			if mustKeepLast(e.State, expected.Summary, uid) && !hasSuccessor(known, expected.Summary, uid) {
				w.FailRun(LossIsNoticed, "the newest backup of %s is neither listed nor missing: %v", uid, expected.Summary)
			}
		}
	}
}

func awaitsData(volume *logv1.ClusterVolume) bool {
	return !volume.IsDeleting() && (volume.GetLocating() != nil || volume.GetPending().GetPopulateFrom() != nil)
}

// mustKeepLast reports whether a uid of a backup is anything but a deleted VM or its writable layer.
func mustKeepLast(state *cluster.State, b *logv1.BackupSummary, uid string) bool {
	for _, volume := range b.Volumes {
		if volume.Uid == uid {
			return volume.Disk != bootspec.WritableLayerDisk || state.VolumeByUID(uid) != nil
		}
	}
	return b.Kind == logv1.SubjectKind_SUBJECT_KIND_CLUSTER || state.VMByUID(uid) != nil
}

func hasSuccessor(left []*logv1.BackupSummary, removed *logv1.BackupSummary, uid string) bool {
	return slices.ContainsFunc(left, func(b *logv1.BackupSummary) bool {
		isAsNew := cmp.Or(cmp.Compare(b.Generation, removed.Generation), cmp.Compare(b.Revision, removed.Revision)) >= 0
		return isAsNew && b.Generation != backups.RivalGeneration && slices.Contains(savedUIDs(b), uid)
	})
}

// isUnaccounted reports whether a backup is from another writer, and later than both a restored state and an admin's confirmation.
// checkBackupSettings checks that the state has exactly the confirmations that were given.
func isUnaccounted(state *cluster.State, b *logv1.BackupSummary) bool {
	meta := state.Meta()
	covers := func(id string, generation, revision uint64) bool {
		return b.ClusterId == id && b.Generation == generation && b.Revision <= revision
	}

	isAccounted := b.ClusterId == meta.ClusterId && b.Generation == meta.Generation
	for _, known := range meta.Known {
		isAccounted = isAccounted || covers(meta.ClusterId, known.Generation, known.Revision)
	}
	for _, ended := range state.BackupConfig().GetEndedWriters() {
		isAccounted = isAccounted || covers(ended.ClusterId, ended.Generation, ended.Revision)
	}
	return !isAccounted
}

// checkOtherWriter requires the alarm exactly if a backup is unaccounted for, whatever its time is.
func checkOtherWriter(w *env, e backups.Pruned) {
	isShared := slices.ContainsFunc(e.Listed, func(b *logv1.BackupSummary) bool { return isUnaccounted(e.State, b) })
	if isShared != (e.OtherWriter != nil) || (isShared && len(e.Removed) > 0) {
		w.FailRun(PrunesAlone, "another writer may live: %v; the pruning has found %v, and removed %d backups", isShared, e.OtherWriter, len(e.Removed))
	}
}
