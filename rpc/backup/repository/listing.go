package repository

import (
	"context"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/restic"
)

// Listing is the content of a repository at one time.
type Listing struct {
	// Backups has the backups of all clusters and generations, oldest first.
	Backups []*logv1.BackupSummary
	// Unreadable is the error of a damaged snapshot or of a backup in an unknown format, or nil. Backups may then lack the newest one.
	Unreadable error
	// Time is the date of the server at the listing.
	Time time.Time

	// data has the time of each snapshot with pieces, an image or a system, by its id.
	data map[string]time.Time
	// images has the newest snapshot of each digest.
	images map[string]string
	// usedImages is the set of the digests that the backups name.
	usedImages map[string]bool
}

// List returns all backups. It runs restic once, and writes nothing.
func (r *Repository) List(ctx context.Context) (*Listing, error) {
	// One damaged file must not prevent each restore and each new backup.
	snapshots, err := r.parts.Restic.Snapshots(ctx)
	if err != nil && len(snapshots) == 0 {
		return nil, err
	}
	listing := newListing(snapshots, err)
	listing.Time = r.Now()
	return listing, nil
}

func newListing(snapshots []restic.Snapshot, unreadable error) *Listing {
	slices.SortFunc(snapshots, func(a, b restic.Snapshot) int { return a.Time.Compare(b.Time) })

	l := &Listing{Unreadable: unreadable, data: map[string]time.Time{}, images: map[string]string{}, usedImages: map[string]bool{}}
	for _, snapshot := range snapshots {
		if len(snapshot.Tags) == 0 {
			continue
		}

		switch snapshot.Tags[0] {
		case volumeTag, systemTag, partialTag:
			l.data[snapshot.ID] = snapshot.Time
		case imageTag:
			l.data[snapshot.ID] = snapshot.Time
			l.images[tagValue(snapshot, digestPrefix)] = snapshot.ID
		case backupTag:
			summary, err := summaryOf(snapshot)
			if err != nil {
				l.Unreadable = err
				continue
			}
			l.Backups = append(l.Backups, summary)
			for _, digest := range summary.Images {
				l.usedImages[digest] = true
			}
		}
	}

	slices.SortStableFunc(l.Backups, func(a, b *logv1.BackupSummary) int { return a.Time.AsTime().Compare(b.Time.AsTime()) })
	return l
}

// HasImage reports whether the repository has the image with a digest.
func (l *Listing) HasImage(digest string) bool { return l.images[digest] != "" }

// MayReuseImage reports whether a new backup can name an image without storing it. An earlier holder of the lock may be
// about to remove an image that no backup names.
func (l *Listing) MayReuseImage(digest string) bool {
	return l.HasImage(digest) && l.usedImages[digest]
}

// HasCluster reports whether the repository has a backup of a cluster's state.
func (l *Listing) HasCluster(id string) bool {
	return slices.ContainsFunc(l.Backups, func(b *logv1.BackupSummary) bool {
		return b.Kind == logv1.SubjectKind_SUBJECT_KIND_CLUSTER && b.ClusterId == id
	})
}

// NewestVolume returns the newest content of a cluster's volume, or nil.
func (l *Listing) NewestVolume(clusterID, uid string) *logv1.SavedVolume {
	for _, backup := range slices.Backward(l.Backups) {
		for _, volume := range backup.Volumes {
			if backup.ClusterId == clusterID && volume.Uid == uid {
				return volume
			}
		}
	}
	return nil
}

// dataOf returns the snapshots that a backup needs, with "" for a missing image.
func (l *Listing) dataOf(backup *logv1.BackupSummary) (ids []string) {
	for _, volume := range backup.Volumes {
		ids = append(ids, volume.Snapshot)
	}
	for _, system := range backup.Systems {
		ids = append(ids, system.Snapshot)
	}
	for _, digest := range backup.Images {
		ids = append(ids, l.images[digest])
	}
	return ids
}

// check returns an error unless each backup is readable and has its data. restic can't check that, because the references
// between snapshots are Blixard's.
func (l *Listing) check() error {
	for _, backup := range l.Backups {
		for _, id := range l.dataOf(backup) {
			if _, exists := l.data[id]; !exists {
				return restic.Damagedf("a snapshot that the backup %.8s needs was removed; 'restic forget %.8s' removes the rest",
					backup.Id, backup.Id)
			}
		}
	}
	return l.Unreadable
}
