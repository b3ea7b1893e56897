package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backup/restic"
)

// Prune checks the repository, and removes what the retention does not keep. The result has the fields of a pruning.
func (s *Saver) Prune(ctx context.Context, view *cluster.State, clock backup.Clock) (*logv1.BackupResult, error) {
	listing, missing, err := s.takeInventory(ctx, view, clock)
	if err != nil {
		return nil, err
	}

	// No snapshot uses the data of a missing backup, so restic would free them.
	if len(missing) > 0 {
		return nil, apierr.FailedPrecondition("nothing is removed while backups are missing", backup.MissingAdvice)
	}
	remove, otherWriter := backup.Prune(view, listing.Backups, clock)
	if otherWriter != nil {
		return &logv1.BackupResult{OtherWriter: otherWriter}, nil
	}

	now := time.Unix(clock.Now, 0)
	warning, err := s.scrub(ctx, view, now)
	if err != nil {
		return nil, err
	}

	err = s.Repository.Prune(ctx, listing, remove, now, confirmWith(s.Report.Inventory))
	switch {
	case err == nil:
		return &logv1.BackupResult{Removed: uint32(len(remove)), Warning: warning}, nil
	case errors.Is(err, restic.ErrAppendOnly):
		return &logv1.BackupResult{RefusesDeletions: true, Warning: warning}, nil
	case errors.Is(err, restic.ErrLocked) && !isPruningLate(view, listing.Backups, clock):
		// A server that was lost during a backup has left its lock. That lock expires, and needs no person.
		return &logv1.BackupResult{Warning: "old backups stay until the next pruning, because " + err.Error()}, nil
	}
	return nil, err
}

// maxScrubHours limits the reading of old data, because no backup runs meanwhile.
const maxScrubHours = 2

// scrub reads the parts of the data that are due. Each attempt continues from the last successful pruning, so damage is
// reported until it is repaired.
func (s *Saver) scrub(ctx context.Context, view *cluster.State, now time.Time) (warning string, err error) {
	errSlow := fmt.Errorf("the check of old data was ended after %d hours; run 'restic check --read-data' from time to time", maxScrubHours)
	ctx, cancel := context.WithTimeoutCause(ctx, maxScrubHours*time.Hour, errSlow)
	defer cancel()

	since := cmp.Or(view.BackupStatus(backup.PruningUID).GetSaved().GetStartTime(), view.BackupConfig().GetChangeTime())
	err = s.Repository.Scrub(ctx, since.AsTime(), now)
	if errors.Is(err, errSlow) {
		return err.Error(), nil
	}
	return "", err
}

// isPruningLate reports whether a pruning two days ago would already have removed one of the backups.
func isPruningLate(view *cluster.State, backups []*logv1.BackupSummary, clock backup.Clock) bool {
	clock.Now -= 2 * calendar.Day
	isLater := func(b *logv1.BackupSummary) bool { return b.Time.GetSeconds() > clock.Now }
	remove, _ := backup.Prune(view, slices.DeleteFunc(slices.Clone(backups), isLater), clock)
	return len(remove) > 0
}
