package deploy

import (
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

func TestPrunedBackupIsNotAdvised(t *testing.T) {
	point := rollout.RestorePoint{VM: "db", BackupID: "0123456789"}
	list := &blixardv1.ListBackupsResponse{Backups: []*blixardv1.Backup{{Id: "abcdef0123", Name: "db"}}}
	if got := restoreAdvice(point, list)[0]; strings.Contains(got, "backup restore") {
		t.Errorf("for a pruned backup: %s", got)
	}

	list.Damage = "no route to host"
	if got := restoreAdvice(point, list)[0]; !strings.Contains(got, "--at 01234567'") || !strings.Contains(got, list.Damage) {
		t.Errorf("for an unreadable repository: %s", got)
	}
}

func TestNewerBackupIsAdvisedToo(t *testing.T) {
	point := rollout.RestorePoint{VM: "db", BackupID: "0123456789", NewerID: "abcdef0123"}
	list := &blixardv1.ListBackupsResponse{Backups: []*blixardv1.Backup{{Id: point.NewerID, Name: "db"}}}
	got := restoreAdvice(point, list)
	if len(got) != 2 || !strings.Contains(got[1], "--at abcdef01'") || !strings.Contains(got[0], "no longer exists") {
		t.Errorf("got %q", got)
	}
}
