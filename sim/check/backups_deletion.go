package check

import (
	"slices"

	"github.com/blixard/blixard/core/backup"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client/backups"
	"github.com/blixard/blixard/sim/world/exemption"
)

// DeletionIsNoLoss is the promise of docs/spec/backup.md#deleting-backups.
const DeletionIsNoLoss = "a deletion on request raises no alert, and leaves a state to recover from"

// deletedBackups has the moment in the log at which each backup was deleted on request, by its id.
type deletedBackups map[string]backupDeletion

type backupDeletion struct {
	generation, index uint64
	hasLostLock       bool
}

func (deleted deletedBackups) subscribe(w *env) {
	on(w, func(e backups.Deleted) { deleted.onDeleted(w, e) })
	on(w, func(e backups.Compared) {
		for _, missing := range e.Missing {
			at, wasDeleted := deleted[missing.Id]
			isKnown := wasDeleted && at.generation == e.State.Meta().Generation && at.index <= e.State.Revision()
			if isKnown && !w.Excuses(exemption.DeletionWithoutLock, at.hasLostLock) {
				w.FailRun(DeletionIsNoLoss, "the backup %s counts as missing, although an admin has deleted it", missing.Id)
			}
		}
	})
}

func (deleted deletedBackups) onDeleted(w *env, e backups.Deleted) {
	w.checks["backups"]++
	left := slices.DeleteFunc(slices.Clone(e.Listed), func(b *logv1.BackupSummary) bool { return slices.Contains(e.Removed, b) })
	session := w.before.Session(e.LockSession)
	hasLostLock := session == nil || session.Ended

	for _, removed := range e.Removed {
		deleted[removed.Id] = backupDeletion{e.State.Meta().Generation, w.Newest.Index, hasLostLock}
		if removed.Generation == backups.RivalGeneration {
			w.FailRun(PrunesAlone, "the backup %s of another generation is deleted", removed.Id)
		}
		if removed.Kind == logv1.SubjectKind_SUBJECT_KIND_CLUSTER && !hasSuccessor(left, removed, backup.ClusterUID) {
			w.FailRun(DeletionIsNoLoss, "the newest backup of the cluster is deleted: %v", removed)
		}
	}
}
