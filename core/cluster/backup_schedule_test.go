package cluster

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

var (
	leadingServer = backup.Server{Name: "server", IsLeader: true}
	otherServer   = backup.Server{Name: "other"}
)

// scheduleScene has the VM db with the volume data, and the unused volume spare. Their first backups were taken at about 22:15.
func scheduleScene(t *testing.T) *scene {
	s := newScene(t, "ant")
	s.addVolume("data", 10, "ant")
	s.addVolume("spare", 10, "ant")
	s.reconcileVolumes("ant")
	s.runVM("db", specWithVolumes("data"))

	s.accept(enableOp("first"))
	s.wantRound("db! spare! cluster pruning")
	return s
}

func enableOp(repository string) *logv1.EnableBackupsOp {
	settings := &logv1.BackupSettings{Target: "s3:" + repository, RepositoryId: repository, Schedule: "03:00", Retention: backup.DefaultRetention()}
	return &logv1.EnableBackupsOp{Settings: settings, EncryptedCredentials: []byte("sealed")}
}

func (s *scene) backupClock() backup.Clock { return backup.Clock{Now: s.wall / record.Second} }
func (s *scene) passSeconds(seconds int64) { s.wall += seconds * record.Second }

func recordIn(session uint64, op *logv1.RecordBackupOp) *logv1.Command {
	return edited(commandOf(op), fields{"IfSession": session})
}

// runRound returns the tasks of a round, with an exclamation mark for those that read all pieces of a volume. The
// result of the subject db gets the changes.
func (s *scene) runRound(server backup.Server, changes ...fields) string {
	s.t.Helper()
	round := backup.NewRound(s.State, server, s.backupClock())
	if round == nil {
		return ""
	}

	var done []string
	session := s.accept(&logv1.SessionOp{Lock: backup.Lock}).GetSession().Id
	for {
		task, ok := round.Next(s.State, s.backupClock())
		if !ok {
			s.accept(&logv1.SessionOp{Id: session, End: true})
			return strings.Join(done, " ")
		}

		result := &logv1.BackupResult{ReadAll: task.ReadAll}
		if task.Name == "db" {
			result = edited(result, changes...)
		}
		s.accept(recordIn(session, task.Finish(result, s.backupClock().Now)))

		name := cmp.Or(task.Name, task.UID)
		if task.ReadAll && len(task.Volumes) > 0 {
			name += "!"
		}
		done = append(done, name)
	}
}

func (s *scene) wantRound(want string, changes ...fields) {
	s.t.Helper()
	wantEqual(s.t, s.runRound(leadingServer, changes...), want)
}

func (s *scene) wantProblems(want ...string) {
	s.t.Helper()
	var got []string
	for _, problem := range backup.Problems(s.State, s.backupClock()) {
		got = append(got, strings.TrimSpace(fmt.Sprint(problem.Kind, " ", cmp.Or(problem.Subject.Name, problem.Subject.UID))))
	}
	wantValues(s.t, got, want...)
}

func (s *scene) setBackupOfDB(policy string) {
	s.t.Helper()
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: edited(specWithVolumes("data"), fields{"Backup": policy})})
}

func TestBackupsFollowTheirSchedule(t *testing.T) {
	s := scheduleScene(t)
	s.runVM("new", statelessSpec())
	s.passSeconds(4 * calendar.Hour)
	s.wantRound("")

	s.passSeconds(calendar.Hour)
	wantEqual(t, s.runRound(otherServer), "")
	s.wantRound("db new spare cluster pruning")
	s.wantRound("")

	// Missed nights need one backup, and after a month that reads everything.
	s.passSeconds(30 * calendar.Day)
	s.wantRound("db! new spare! cluster pruning")
	s.wantRound("")
}

func TestBackupsBecomeOverdueWithoutAnyEntry(t *testing.T) {
	s := scheduleScene(t)
	s.passSeconds(10 * calendar.Hour)
	s.wantProblems()
	s.passSeconds(calendar.Hour)
	s.wantProblems("Overdue db", "Overdue spare", "Overdue cluster", "Overdue pruning")

	// Neither a request nor the same settings hide that.
	s.accept(&logv1.RequestBackupsOp{})
	s.accept(enableOp("first"))
	s.wantProblems("Overdue db", "Overdue spare", "Overdue cluster", "Overdue pruning")

	s.accept(&logv1.DisableBackupsOp{})
	s.wantProblems()
	s.wantRound("")
}

func TestBackupFromTheFutureDoesNotEndTheSchedule(t *testing.T) {
	s := scheduleScene(t)
	s.passSeconds(-365 * calendar.Day)
	s.wantRound("db! spare! cluster pruning")
	s.wantRound("")
}

func TestFailedBackupIsReportedAndRepeated(t *testing.T) {
	fails := fields{"Error": "full\x1b[2J\xff"}
	s := scheduleScene(t)
	s.accept(&logv1.RequestBackupsOp{Volumes: []string{"data"}})
	wantEqual(t, len(backup.Unanswered(s.State)), 1)
	s.wantRound("db", fails)
	wantEqual(t, len(backup.Unanswered(s.State)), 0)
	wantEqual(t, s.BackupStatus(s.VM("db").Uid).Failed.Error, "full [2J ")
	s.wantProblems("Failed db")

	// Another server gets the second attempt, and the leader the third.
	s.passSeconds(5)
	s.wantRound("")
	wantEqual(t, s.runRound(otherServer, fails), "db")
	s.passSeconds(20)
	wantEqual(t, s.runRound(backup.Server{Name: "third"}), "")
	s.wantRound("db", fails)

	// A request ends the pause.
	s.wantRound("")
	s.accept(&logv1.RequestBackupsOp{Vms: []string{"db"}})
	s.wantRound("db cluster")
	s.wantProblems()
}

func TestMissedChangeIsReportedUntilAWholeReadIsClean(t *testing.T) {
	s := scheduleScene(t)
	s.accept(&logv1.RequestBackupsOp{Vms: []string{"db"}, ReadAll: true})
	s.wantRound("db! cluster", fields{"MissedChange": true})
	s.wantProblems("MissedChange db")

	s.passSeconds(calendar.Day)
	s.wantRound("db! spare cluster pruning")
	s.wantProblems()
}

func TestVolumeKeepsItsPlaceInTheScheduleWithoutItsVM(t *testing.T) {
	s := scheduleScene(t)
	uid := s.VM("db").Uid
	s.accept(&logv1.DeleteVMOp{Name: "db"})
	s.observe("db", fields{"Removed": true})
	wantEqual(t, s.BackupStatus(uid), nil)

	s.wantRound("")
	s.passSeconds(calendar.Day)
	s.wantRound("data spare cluster pruning")
}

func TestOwnSchedulesOfVMsAndVolumes(t *testing.T) {
	s := scheduleScene(t)
	s.setBackupOfDB(calendar.Off)
	s.wantVM("db", fields{"SpecGeneration": 1, "Spec.Backup": calendar.Off})
	s.refuse(&logv1.RequestBackupsOp{Volumes: []string{"data"}}, codePrecondition, text.NotBackedUp, "data")
	_, gaps := backup.Coverage(s.State)
	wantEqual(t, fmt.Sprint(gaps), "[the VM db, whose backups are off the volume data, because the backups of its VM db are off]")
	s.passSeconds(2 * calendar.Day)
	s.wantRound("spare cluster pruning")

	// The VM is due at once, and not overdue.
	s.setBackupOfDB("")
	s.wantProblems()
	s.wantRound("db cluster")

	s.accept(&logv1.SetVolumeBackupOp{Name: "data", Backup: "hourly"})
	s.passSeconds(calendar.Hour)
	s.wantRound("data cluster")
	s.refuseInvalid(&logv1.SetVolumeBackupOp{Name: "data", Backup: "sometimes"}, "spec.backup")
}

func TestNewRepositoryHasNoBackups(t *testing.T) {
	s := scheduleScene(t)
	session := s.accept(&logv1.SessionOp{Lock: backup.Lock}).GetSession().Id
	s.refuseInvalid(&logv1.EnableBackupsOp{Settings: enableOp("second").Settings}, "credentials")
	s.accept(enableOp("second"))

	late := &logv1.RecordBackupOp{Uid: backup.ClusterUID, Result: &logv1.BackupResult{}}
	s.refuse(recordIn(session, late), codePrecondition, text.SessionEnded)
	s.refuse(late, codePrecondition, text.BackupWithoutLock)
	wantEqual(t, s.BackupStatus(backup.ClusterUID), nil)
	s.wantRound("db! spare! cluster pruning")
}

func TestOnlyItsServerUsesADirectory(t *testing.T) {
	s := scheduleScene(t)
	s.refuseWith(edited(enableOp("second"), fields{"Settings.Server": "ant"}), "no server named")
	s.accept(edited(enableOp("second"), fields{"Settings.Server": "server"}))
	wantEqual(t, s.runRound(backup.Server{Name: "other", IsLeader: true}), "")
	wantEqual(t, s.runRound(backup.Server{Name: "server"}), "db! spare! cluster pruning")
}

func TestEvictionOfAServerExposesTheRepository(t *testing.T) {
	s := scheduleScene(t)
	s.addHost("former")
	s.editNode("former", fields{"ServerSince": 5})
	s.accept(evictCmd("former", false))
	s.wantProblems("Exposed")

	// The evicted server can decrypt what is stored before the new keys.
	s.accept(enableOp("second"))
	s.accept(&logv1.SetAuthorityOp{Authority: &logv1.Authority{Revision: s.Authority().Revision}})
	s.accept(enableOp("second"))
	s.wantProblems("Exposed")

	s.accept(enableOp("third"))
	s.wantProblems()
}

func TestRightsForBackupsAndAlerts(t *testing.T) {
	s := scheduleScene(t)
	for want, ops := range map[access.Right][]proto.Message{
		access.Operate:    {&logv1.RequestBackupsOp{}},
		access.Edit:       {&logv1.SetVolumeBackupOp{Name: "data"}},
		access.Administer: {enableOp("second"), &logv1.DisableBackupsOp{}, &logv1.AcceptBackupLossOp{}, &logv1.SetWebhookOp{}, &logv1.ResumePruningOp{}},
		access.AsServer:   {&logv1.RecordBackupOp{}, &logv1.SessionOp{Lock: backup.Lock}, &logv1.SetDeliveredAlertsOp{}, &logv1.ResealSettingOp{}},
	} {
		for _, op := range ops {
			wantEqual(t, access.RightFor(s.State, commandOf(op)), want)
		}
	}
}

func TestNewWebhookHasNoDeliveredAlerts(t *testing.T) {
	s := newScene(t)
	first := s.accept(&logv1.SetWebhookOp{EncryptedUrl: []byte("first")}).Revision
	s.refuseInvalid(&logv1.SetDeliveredAlertsOp{Keys: make([]string, MaxDeliveredAlerts+1), WebhookRevision: first}, "keys")

	s.accept(&logv1.SetWebhookOp{EncryptedUrl: []byte("second")})
	s.accept(&logv1.SetDeliveredAlertsOp{Keys: []string{"late"}, WebhookRevision: first})
	wantValues(t, s.AlertWebhook().Delivered)

	s.accept(&logv1.SetWebhookOp{})
	wantEqual(t, s.AlertWebhook(), nil)
}
