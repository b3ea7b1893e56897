package repository

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/restic"
)

// omitsKeyring is a restic that can't read one of the staged files.
type omitsKeyring struct{ Restic }

func (o omitsKeyring) StoreDir(ctx context.Context, dir, parent string, tags ...string) (restic.Stored, error) {
	if err := os.Remove(filepath.Join(dir, keyringFile)); err != nil {
		return restic.Stored{}, err
	}
	return o.Restic.StoreDir(ctx, dir, parent, tags...)
}

func TestManifestWithoutOneOfItsFilesIsNoBackup(t *testing.T) {
	slow(t)
	f := create(t, backuptest.Directory(t))
	f.parts.Restic = omitsKeyring{f.parts.Restic}

	summary := &logv1.BackupSummary{Kind: logv1.SubjectKind_SUBJECT_KIND_CLUSTER, Time: timestamppb.Now()}
	if err := f.CommitCluster(t.Context(), &logv1.BackupManifest{Summary: summary}, []byte("state"), []string{"key"}); err == nil {
		t.Error("the backup has succeeded")
	}
	if backups := f.list().Backups; len(backups) > 0 {
		t.Errorf("the backups are %v", backups)
	}
}
