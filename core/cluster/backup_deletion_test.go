package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestDeletedBackupIsReplacedAndIsNotMissing(t *testing.T) {
	s := scheduleScene(t)
	s.accept(&logv1.RequestBackupsOp{Vms: []string{"db"}})
	s.wantRound("db cluster", fields{"BackupId": "first"})
	first := s.backupOfDB("first")
	s.takeInventory(first)

	session := s.accept(&logv1.SessionOp{Lock: backup.Lock}).GetSession().Id
	change := backup.Withdraw([]*logv1.BackupSummary{first}, "ann")[0]
	s.accept(recordIn(session, &logv1.RecordBackupOp{Inventory: change}))
	s.accept(&logv1.SessionOp{Id: session, End: true})

	wantEqual(t, len(s.takeInventory()), 0)
	wantEqual(t, backup.Newest(s.State, s.VM("db").Uid), nil)
	s.wantRound("db cluster")
	s.wantProblems()
}

func TestChoiceOfBackupsToDelete(t *testing.T) {
	s := scheduleScene(t)
	older := edited(s.backupOfDB("aaaaaaaa01"), fields{"Name": "db", "Project": "shop"})
	older.Volumes = []*logv1.SavedVolume{{Uid: "7-1", Name: "uploads"}}
	newer := edited(s.backupOfDB("aaaaaaaa02"), fields{"Name": "db", "Project": "shop"})
	state := s.backupOfDB("cccccccc01")
	state.Kind = logv1.SubjectKind_SUBJECT_KIND_CLUSTER
	state.Uid = ""
	listed := []*logv1.BackupSummary{older, newer, state}

	choose := func(name string, listed ...*logv1.BackupSummary) (result string) {
		chosen, refusal := backup.ChooseForDeletion(s.State, listed, []string{name}, s.backupClock())
		for _, b := range chosen {
			result += b.Id[8:] + " "
		}
		return result + refusal.GetReason()
	}
	for name, want := range map[string]string{
		"db":         "02 01 ",
		"shop":       "02 01 ",
		"uploads":    "01 ",
		"aaaaaaaa02": "02 ",
		"aaaaaaaa":   text.BackupNameAmbiguous.Name,
		"cccccccc":   text.NewestStateStays.Name,
		"c":          text.NoBackupNamed.Name,
		"":           text.NoBackupNamed.Name,
	} {
		if got := choose(name, listed...); got != want {
			t.Errorf("%q gives %q, want %q", name, got, want)
		}
	}

	s.takeInventory(listed...)
	wantEqual(t, choose("db", older, newer), text.DeletionWhileMissing.Name)
	s.accept(&logv1.DisableBackupsOp{})
	wantEqual(t, choose("db", listed...), text.BackupsNotEnabled.Name)
}
