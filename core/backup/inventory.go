package backup

import (
	"fmt"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Invariant: a backup leaves the inventory only because the retention no longer keeps it, or because an admin deletes it or gives it up.
//
// Suppose that a rule of the bucket deletes the only backup of a deleted volume. restic finds no fault, and its pruning would
// free the data, which no snapshot uses any more. But the inventory has the backup and the retention keeps it, so it is
// missing, and nothing is pruned. It stays missing however old it gets, until it returns or is given up.
//
// The retention also tells a loss from a pruning that the state doesn't show, as after the restore of an older state.

// maxChangeItems keeps the log entry of an InventoryChange small.
const maxChangeItems = 256

// Comparison is the difference between the inventory and a listing of the repository.
type Comparison struct {
	// Missing has all backups that the listing should have and lacks, the newest first. Nothing may be pruned unless it is empty.
	Missing []*logv1.BackupSummary
	// Changes bring the inventory up to date, in this order.
	Changes []*logv1.InventoryChange
}

// Compare compares the inventory with all backups of the repository. The state must have been read before the listing,
// because a backup that is newer than the listing would seem to be missing.
func Compare(s State, listed []*logv1.BackupSummary, clock Clock) (c Comparison) {
	isListed := map[string]bool{}
	for _, b := range listed {
		isListed[b.Id] = true
	}

	all := slices.Clone(listed)
	inventory := map[string]*logv1.ExpectedBackup{}
	for expected := range s.ExpectedBackups {
		inventory[expected.Summary.Id] = expected
		if !isListed[expected.Summary.Id] {
			all = append(all, expected.Summary)
		}
	}

	// The newest come first, so a backup is in the inventory before those that it displaces leave.
	all = Lineage(s.Meta(), all)
	isKept := retained(s, all, clock)
	for _, b := range all {
		isExpected := inventory[b.Id] != nil
		wasMissing := inventory[b.Id].GetMissingRevision() != 0

		switch {
		case wasMissing && !isListed[b.Id]:
			c.Missing = append(c.Missing, b)
		case !isKept[b.Id]:
			if isExpected {
				change := c.openChange()
				change.Expired = append(change.Expired, b.Id)
			}
		case !isListed[b.Id]:
			c.Missing = append(c.Missing, b)
			change := c.openChange()
			change.Missing = append(change.Missing, b.Id)
		case wasMissing || !isExpected:
			change := c.openChange()
			change.Found = append(change.Found, abridge(b))
		}
	}
	return c
}

// openChange returns the last change, or appends one if that is full.
func (c *Comparison) openChange() *logv1.InventoryChange {
	if len(c.Changes) > 0 {
		last := c.Changes[len(c.Changes)-1]
		if len(last.Found)+len(last.Missing)+len(last.Expired) < maxChangeItems {
			return last
		}
	}

	change := &logv1.InventoryChange{}
	c.Changes = append(c.Changes, change)
	return change
}

// Expect returns the change that adds a new backup to the inventory.
func Expect(b *logv1.BackupSummary) *logv1.InventoryChange {
	return &logv1.InventoryChange{Found: []*logv1.BackupSummary{abridge(b)}}
}

// abridge returns the part of a summary that the inventory stores.
func abridge(b *logv1.BackupSummary) *logv1.BackupSummary {
	short := &logv1.BackupSummary{
		Id:         b.Id,
		Kind:       b.Kind,
		Name:       b.Name,
		Uid:        b.Uid,
		Project:    b.Project,
		Time:       b.Time,
		ClusterId:  b.ClusterId,
		Generation: b.Generation,
		Revision:   b.Revision,
		Incomplete: b.Incomplete,
	}
	for _, volume := range b.Volumes {
		short.Volumes = append(short.Volumes, &logv1.SavedVolume{Uid: volume.Uid, Name: volume.Name, Disk: volume.Disk})
	}
	return short
}

// recordedAsMissing returns the backups that the last comparison has not found, the newest first.
func recordedAsMissing(s State) (missing []*logv1.BackupSummary) {
	for expected := range s.ExpectedBackups {
		if expected.MissingRevision != 0 {
			missing = append(missing, expected.Summary)
		}
	}
	return Lineage(s.Meta(), missing)
}

// MissingAdvice is the next step after the loss of backups.
const MissingAdvice = "put the files back into snapshots/ of the repository, and run 'blixard backup create'; " +
	"or give the backups up with 'blixard backup accept-loss'"

// DescribeMissing returns a clause about at least one missing backup.
func DescribeMissing(missing ...*logv1.BackupSummary) string {
	const maxNamed = 3
	var names []string
	for _, b := range missing[:min(len(missing), maxNamed)] {
		subject := cleanText(b.Name)
		if b.Kind == logv1.SubjectKind_SUBJECT_KIND_CLUSTER {
			subject = describe(KindCluster, "")
		}
		names = append(names, fmt.Sprintf("%.8s of %s", b.Id, subject))
	}

	if len(missing) == 1 {
		return "the backup " + names[0] + " is missing from the repository"
	}
	if len(missing) > maxNamed {
		names = append(names, "and others that 'blixard backup list' shows")
	}
	return fmt.Sprintf("%d backups are missing from the repository (%s)", len(missing), strings.Join(names, ", "))
}
