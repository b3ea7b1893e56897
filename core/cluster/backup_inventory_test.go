package cluster

import (
	"fmt"
	"slices"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/backup/calendar"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// backupOfDB returns a backup of the VM db from the present moment.
func (s *scene) backupOfDB(id string) *logv1.BackupSummary {
	return &logv1.BackupSummary{
		Id: id, Kind: logv1.SubjectKind_SUBJECT_KIND_VM, Uid: s.VM("db").Uid, Time: &timestamppb.Timestamp{Seconds: s.backupClock().Now},
		ClusterId: s.Meta().ClusterId, Generation: s.Meta().Generation, Revision: s.Revision(),
	}
}

// takeInventory records a listing as a server does, and returns the ids of the missing backups.
func (s *scene) takeInventory(listed ...*logv1.BackupSummary) (missing []string) {
	s.t.Helper()
	session := s.accept(&logv1.SessionOp{Lock: backup.Lock}).GetSession().Id
	comparison := backup.Compare(s.State, listed, s.backupClock())
	for _, change := range comparison.Changes {
		s.accept(recordIn(session, &logv1.RecordBackupOp{Inventory: change}))
	}
	s.accept(&logv1.SessionOp{Id: session, End: true})

	for _, summary := range comparison.Missing {
		missing = append(missing, summary.Id)
	}
	return missing
}

func TestVanishedBackupIsReplacedAtOnceAndStaysReported(t *testing.T) {
	s := scheduleScene(t)
	s.accept(&logv1.RequestBackupsOp{Vms: []string{"db"}})
	s.wantRound("db cluster", fields{"BackupId": "first"})
	first := s.backupOfDB("first")
	s.takeInventory(first)

	wantValues(t, s.takeInventory(), "first")
	wantEqual(t, backup.Newest(s.State, s.VM("db").Uid), nil)
	s.wantRound("db cluster")
	s.wantProblems("Missing")

	s.takeInventory(first)
	s.wantProblems()
}

func TestLossDoesNotExpire(t *testing.T) {
	s := scheduleScene(t)
	s.takeInventory(s.backupOfDB("first"))
	second := s.backupOfDB("second")
	s.takeInventory(second)

	s.passSeconds(2 * calendar.Day)
	wantValues(t, s.takeInventory(second), "first")
}

// The state may be from before a pruning, because the cluster was restored.
func TestPrunedBackupIsNotMissing(t *testing.T) {
	s := scheduleScene(t)
	s.takeInventory(s.backupOfDB("first"))
	second := s.backupOfDB("second")

	s.passSeconds(2 * calendar.Day)
	wantValues(t, s.takeInventory(second))
}

func TestAdminAcceptsOnlyTheLossThatWasShown(t *testing.T) {
	s := scheduleScene(t)
	second := s.backupOfDB("second")
	s.takeInventory(s.backupOfDB("first"), second)
	s.takeInventory(second)
	seen := s.Revision()
	s.takeInventory()

	s.accept(&logv1.AcceptBackupLossOp{SeenRevision: seen})
	wantValues(t, s.takeInventory(), "second")
}

func TestOnlyAnotherRepositoryClearsTheInventory(t *testing.T) {
	s := scheduleScene(t)
	s.takeInventory(s.backupOfDB("old"))
	s.accept(&logv1.DisableBackupsOp{})
	s.accept(enableOp("first"))
	wantValues(t, s.takeInventory(), "old")

	s.accept(enableOp("second"))
	wantValues(t, s.takeInventory())
}

func TestInventoryShrinksEvenIfNothingIsPruned(t *testing.T) {
	s := scheduleScene(t)
	var listed []*logv1.BackupSummary
	for i := range 600 {
		listed = append(listed, s.backupOfDB(fmt.Sprint(i)))
	}
	s.takeInventory(listed...)
	wantEqual(t, len(slices.Collect(s.ExpectedBackups)), 600)

	s.passSeconds(2 * calendar.Day)
	s.takeInventory(listed...)
	wantEqual(t, len(slices.Collect(s.ExpectedBackups)), 1)
}
