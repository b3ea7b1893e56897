package repository

import (
	"errors"
	"slices"
	"strconv"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/restic"
)

// The pruning could not tell which data such a backup needs, for example after a return to an older release.
func TestBackupInUnknownFormatPreventsPruning(t *testing.T) {
	tags, err := tagsOf(&logv1.BackupSummary{Time: timestamppb.Now()})
	if err != nil {
		t.Fatal(err)
	}

	for _, test := range []struct {
		name, tag string
		want      error
	}{
		{"a higher format", formatPrefix + strconv.Itoa(cluster.BackupFormat+1), restic.ErrUnknownFormat},
		{"a lower format", formatPrefix + "1", restic.ErrUnknownFormat},
		{"without a format", "other", restic.ErrDamaged},
	} {
		t.Run(test.name, func(t *testing.T) {
			otherTags := slices.Clone(tags)
			otherTags[slices.Index(tags, formatPrefix+strconv.Itoa(cluster.BackupFormat))] = test.tag

			listing := newListing([]restic.Snapshot{{ID: "present", Tags: tags}, {ID: "other", Tags: otherTags}}, nil)
			if err := listing.check(); !errors.Is(err, test.want) {
				t.Errorf("the check before a pruning returns %v, want %v", err, test.want)
			}
			if len(listing.Backups) != 1 || listing.Backups[0].Id != "present" {
				t.Errorf("got the backups %v, want only the one in the present format", listing.Backups)
			}
		})
	}
}
