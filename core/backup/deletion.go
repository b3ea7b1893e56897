package backup

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A deletion on request stores no intent. A server takes the lock, removes the backups from the inventory, and only then from
// the repository. If it fails in between, the next comparison finds them again, so an interrupted deletion raises no alert.

// minIDDigits is the length of an id in a list of backups.
const minIDDigits = 8

// ChooseForDeletion returns the backups that some names stand for, the newest first, or why they may not be deleted now.
// A name is the beginning of an id, or that of a project, a VM or a volume. listed has all backups of the repository,
// and the state must have been read before it.
func ChooseForDeletion(s State, listed []*logv1.BackupSummary, names []string, clock Clock) ([]*logv1.BackupSummary, *logv1.Error) {
	if err := checkMayDelete(s, listed, clock); err != nil {
		return nil, err
	}

	own := Lineage(s.Meta(), listed)
	isChosen := map[string]bool{}
	for _, name := range names {
		matching, err := backupsNamed(own, name)
		if err != nil {
			return nil, err
		}
		for _, b := range matching {
			isChosen[b.Id] = true
		}
	}

	// Without a state, the recovery sheet could restore nothing.
	newestState := slices.IndexFunc(own, func(b *logv1.BackupSummary) bool { return b.Kind == logv1.SubjectKind_SUBJECT_KIND_CLUSTER })
	if newestState >= 0 && isChosen[own[newestState].Id] {
		return nil, text.FailedPrecondition("names", text.NewestStateStays)
	}
	return slices.DeleteFunc(own, func(b *logv1.BackupSummary) bool { return !isChosen[b.Id] }), nil
}

// checkMayDelete returns why no pruning could run now, or nil. A deletion also frees all data that no snapshot uses.
func checkMayDelete(s State, listed []*logv1.BackupSummary, clock Clock) *logv1.Error {
	if s.Meta().GetTrial() != nil {
		return text.FailedPrecondition("", text.TrialOnlyReads)
	}
	// Each stored state expects the deleted backups, so the cluster must be saved again.
	if !IsEnabled(s) {
		return text.FailedPrecondition("", text.BackupsNotEnabled)
	}
	if AwaitsRestore(s, Subject{Kind: KindPruning}) {
		return text.FailedPrecondition("", text.DeletionAwaitsRestore)
	}
	if len(Compare(s, listed, clock).Missing) > 0 {
		return text.FailedPrecondition("", text.DeletionWhileMissing)
	}
	if _, other := Prune(s, listed, clock); other != nil {
		return text.FailedPrecondition("", text.DeletionBesideOtherWriter)
	}
	return nil
}

// backupsNamed returns the one backup with an id, or all that contain a project, a VM or a volume.
func backupsNamed(own []*logv1.BackupSummary, name string) ([]*logv1.BackupSummary, *logv1.Error) {
	var byID, byName []*logv1.BackupSummary
	for _, b := range own {
		isID := b.Id == name || (len(name) >= minIDDigits && strings.HasPrefix(b.Id, name))
		if isID {
			byID = append(byID, b)
		}

		hasVolume := slices.ContainsFunc(b.Volumes, func(volume *logv1.SavedVolume) bool { return volume.Name == name })
		isSubject := name != "" && (b.Name == name || b.Project == name)
		if isSubject || hasVolume {
			byName = append(byName, b)
		}
	}

	switch {
	case len(byID) == 0 && len(byName) == 0:
		return nil, text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "names", text.NoBackupNamed, name)
	case len(byID) == 0:
		return byName, nil
	case len(byID) > 1 || len(byName) > 0:
		return nil, text.Invalid("names", text.BackupNameAmbiguous, name)
	}
	return byID, nil
}

// Withdraw returns the changes that take backups out of the inventory, before their deletion for a principal.
func Withdraw(backups []*logv1.BackupSummary, principal string) (changes []*logv1.InventoryChange) {
	for part := range slices.Chunk(backups, maxChangeItems) {
		change := &logv1.InventoryChange{DeletedBy: principal}
		for _, b := range part {
			change.Deleted = append(change.Deleted, b.Id)
		}
		changes = append(changes, change)
	}
	return changes
}
