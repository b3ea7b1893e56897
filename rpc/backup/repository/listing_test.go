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

// After a return to an older release, the pruning could not tell which data a newer backup needs.
func TestBackupInNewerFormatPreventsPruning(t *testing.T) {
	tags, err := tagsOf(&logv1.BackupSummary{Time: timestamppb.Now()})
	if err != nil {
		t.Fatal(err)
	}
	newerTags := slices.Clone(tags)
	newerTags[slices.Index(tags, formatPrefix+strconv.Itoa(cluster.BackupFormat))] = formatPrefix + strconv.Itoa(cluster.BackupFormat+1)

	listing := newListing([]restic.Snapshot{{ID: "present", Tags: tags}, {ID: "newer", Tags: newerTags}}, nil)
	if err := listing.check(); !errors.Is(err, restic.ErrNewer) {
		t.Errorf("the check before a pruning returns %v, want ErrNewer", err)
	}
	if len(listing.Backups) != 1 || listing.Backups[0].Id != "present" {
		t.Errorf("got the backups %v, want only the one in the present format", listing.Backups)
	}
}
