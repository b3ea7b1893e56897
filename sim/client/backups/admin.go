package backups

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// administer takes a step of the admin every few seconds. The faults of repositories begin at the same moments.
func (s *System) administer() {
	if s.isStopped {
		return
	}
	s.w.RunLater(chance.Uniform(s.rand, time.Second, 10*time.Second), s.administer)

	state := s.w.View()
	if s.w.Phase != world.Safety || state == nil || s.isAdminBusy {
		return
	}

	if s.strikes("TargetUnreachable", 15) {
		s.outageEnd = s.w.Now + chance.Uniform(s.rand, 0, time.Minute)
	}
	if s.strikes("RivalWrites", 40) {
		s.writeAsRival(state)
	}
	if len(s.repositories[repositoryOf(state)]) > 0 && s.strikes("BackupVanishes", 12) {
		s.hideBackup(repositoryOf(state))
	}

	s.isAdminBusy = true
	s.call(client.NewOperation(s.drawOp(state)), func(*client.Operation) { s.isAdminBusy = false })
}

func (s *System) drawOp(state *cluster.State) proto.Message {
	if !backup.IsEnabled(state) {
		return s.drawEnable()
	}

	if writer := backup.BlockingWriter(state); writer != nil && s.rand.IntN(2) == 0 {
		return &logv1.ResumePruningOp{ClusterId: writer.ClusterId, Generation: writer.Generation, WriterRevision: writer.Revision}
	}

	switch s.rand.IntN(20) {
	case 0:
		return s.drawEnable()
	case 1:
		return &logv1.DisableBackupsOp{}
	case 2, 3:
		return &logv1.RequestBackupsOp{ReadAll: s.rand.IntN(2) == 0}
	case 4, 5, 6:
		return &logv1.RequestBackupsOp{Vms: []string{chance.Pick(s.rand, "vm0", "vm1", "vm2")}}
	case 7, 8, 9:
		return &logv1.RequestBackupsOp{Volumes: []string{s.drawVolume(state)}}
	case 10, 11:
		return &logv1.SetWebhookOp{EncryptedUrl: []byte(chance.Pick(s.rand, "", "url", "other url"))}
	case 12, 13:
		revision := chance.Pick(s.rand, 1, state.AlertWebhook().GetRevision())
		return &logv1.SetDeliveredAlertsOp{Keys: []string{s.w.UniqueName("alert")}, WebhookRevision: revision}
	case 14:
		old := chance.Pick(s.rand, state.BackupConfig().EncryptedCredentials, []byte("url"))
		return &logv1.ResealSettingOp{Encrypted: []byte(s.w.UniqueName("resealed")), Replaces: old}
	case 15, 16:
		return &logv1.AcceptBackupLossOp{SeenRevision: state.Revision()}
	}
	return &logv1.SetVolumeBackupOp{Name: s.drawVolume(state), Backup: chance.Pick(s.rand, client.BackupPolicies...)}
}

func (s *System) drawEnable() *logv1.EnableBackupsOp {
	repository := chance.Pick(s.rand, "first", "first", "second")
	settings := &logv1.BackupSettings{
		Target:       "/" + repository,
		RepositoryId: repository,
		Schedule:     chance.Pick(s.rand, "every 10s", "every 10s", "every 30s"),
		TimeZone:     "UTC",
		Retention:    chance.Pick(s.rand, &logv1.BackupRetention{}, &logv1.BackupRetention{Daily: 1}, backup.DefaultRetention()),
	}
	if s.rand.IntN(4) == 0 {
		settings.Server = chance.Pick(s.rand, s.w.Machines...).NodeName
	}
	return &logv1.EnableBackupsOp{Settings: settings, EncryptedCredentials: []byte(s.w.UniqueName("password"))}
}

// drawVolume returns the name of any volume that no deploy manages, or of a missing one.
func (s *System) drawVolume(state *cluster.State) string {
	names := []string{"missing"}
	for volume := range state.Volumes {
		if volume.Project == "" {
			names = append(names, volume.Name)
		}
	}
	return chance.Pick(s.rand, names...)
}
