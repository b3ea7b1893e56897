package repository

import (
	"context"
	"slices"
	"time"

	"github.com/blixard/blixard/rpc/backup/restic"
)

// Invariant: a server removes no snapshot that a later holder of the lock of the backups has stored or reused.
//
// restic locks only single commands. Suppose that n1 is cut off during a pruning, and n2 takes over the lock. n2 stores the
// pieces of a volume, or finds that an older snapshot has them. No manifest names them yet, so n1 could take them for
// garbage. Therefore a server removes only what it has listed before its lock was confirmed. However late that removal
// arrives, the next holder has listed after n1, and reuses only the snapshots that a manifest names in its own listing.

// ConfirmLock returns nil if the caller has held the lock of the backups at some moment of the call.
type ConfirmLock func() error

// unfinishedFor is how long data without a manifest are kept. Their backup may still be under way, and otherwise its next
// attempt does not have to upload them again.
const unfinishedFor = 24 * time.Hour

const (
	// scrubDays is the number of days in which Scrub reads all data once.
	scrubDays = 32
	// maxScrubParts is enough for a weekly schedule. The parts of a longer backlog wait for their next turn.
	maxScrubParts = 8
)

// Scrub reads one part of the data for each day that has begun between two times, and returns restic.ErrDamaged if bits
// have changed. All backups of a volume share its unchanged pieces, so no new backup would find or replace a rotten one.
func (r *Repository) Scrub(ctx context.Context, since, now time.Time) error {
	const secondsPerDay = 24 * 60 * 60
	first := since.Unix()/secondsPerDay + 1
	last := min(now.Unix()/secondsPerDay, first+maxScrubParts-1)

	for day := first; day <= last; day++ {
		if err := r.parts.Restic.CheckData(ctx, day%scrubDays+1, scrubDays); err != nil {
			return err
		}
	}
	return nil
}

// Prune checks the repository, and removes the backups of a listing that have the ids in forget. It then removes the data
// that no backup needs, and frees their space. An interruption leaves each remaining backup complete.
//
// After restic.ErrDamaged from the check, nothing is removed, because an old backup may be the last good one. The error is
// restic.ErrAppendOnly if the repository refuses deletions.
func (r *Repository) Prune(ctx context.Context, listing *Listing, forget []string, now time.Time, confirm ConfirmLock) error {
	if err := r.Check(ctx, listing); err != nil {
		return err
	}
	if len(forget) == 0 && len(listing.garbage(nil, now)) == 0 {
		return nil
	}

	if err := r.forget(ctx, listing, forget, now, confirm); err != nil {
		return err
	}
	return r.parts.Restic.Prune(ctx)
}

// Check returns restic.ErrDamaged unless the repository has all files that the backups of a listing need.
func (r *Repository) Check(ctx context.Context, listing *Listing) error {
	if err := listing.check(); err != nil {
		return err
	}
	return r.parts.Restic.Check(ctx)
}

// Delete is Prune for a listing that has passed Check. It leaves nothing of the data that only these backups have.
func (r *Repository) Delete(ctx context.Context, listing *Listing, ids []string, now time.Time, confirm ConfirmLock) error {
	if err := r.forget(ctx, listing, ids, now, confirm); err != nil {
		return err
	}
	return r.parts.Restic.PruneAll(ctx)
}

// Size returns the bytes of the data of all snapshots, after deduplication and compression.
func (r *Repository) Size(ctx context.Context) (uint64, error) { return r.parts.Restic.Size(ctx) }

// forget removes the backups with some ids, and the snapshots that no other backup needs.
func (r *Repository) forget(ctx context.Context, listing *Listing, forget []string, now time.Time, confirm ConfirmLock) error {
	// The checks may have taken hours.
	if _, err := r.listAgain(ctx, listing, forget, confirm); err != nil {
		return err
	}
	if err := r.parts.Restic.Forget(ctx, forget); err != nil {
		return err
	}

	// Only a new listing proves which manifests are gone, and shows those that were added during the check.
	remaining, err := r.listAgain(ctx, listing, forget, confirm)
	if err != nil {
		return err
	}
	return r.parts.Restic.Forget(ctx, remaining.garbage(listing.needed(), now))
}

// listAgain returns a new listing, if that still has each backup of an earlier one, except those with the ids in forget.
// No later holder of the lock has written anything that the listing shows.
func (r *Repository) listAgain(ctx context.Context, earlier *Listing, forget []string, confirm ConfirmLock) (*Listing, error) {
	listing, err := r.List(ctx)
	if err != nil {
		return nil, err
	}
	if err := confirm(); err != nil {
		return nil, err
	}

	isAccountedFor := map[string]bool{}
	for _, id := range forget {
		isAccountedFor[id] = true
	}
	for _, backup := range listing.Backups {
		isAccountedFor[backup.Id] = true
	}
	for _, backup := range earlier.Backups {
		if !isAccountedFor[backup.Id] {
			return nil, restic.Damagedf("the backup %.8s has vanished during the pruning", backup.Id)
		}
	}
	return listing, listing.check()
}

// needed returns the set of the snapshots with data that belong to a backup.
func (l *Listing) needed() map[string]bool {
	set := map[string]bool{}
	for _, backup := range l.Backups {
		for _, id := range l.dataOf(backup) {
			set[id] = true
		}
	}
	return set
}

// garbage returns the snapshots with data that belong to no backup, and will not. Those in finished have belonged to one.
func (l *Listing) garbage(finished map[string]bool, now time.Time) (ids []string) {
	needed := l.needed()
	for id, created := range l.data {
		awaitsManifest := !finished[id] && now.Sub(created) < unfinishedFor
		if !needed[id] && !awaitsManifest {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}
