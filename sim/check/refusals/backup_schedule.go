package refusals

import (
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

// scheduleOp has the refusals for scheduled backups and the webhook.
func (p *prediction) scheduleOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.EnableBackupsOp:
		name := op.Settings.GetServer()
		server := p.NodeByName(name)
		p.must(text.BackupServerMissing, name != "" && (server.GetServer() == 0 || server.Lost))
		p.must(text.KeysChanged, p.isRetired(op.EncryptedCredentials))

		present := newest.Named[*logv1.BackupConfig](p.Records, "").GetSettings()
		changesRepository := present != nil && present.RepositoryId != op.Settings.GetRepositoryId()
		p.must(text.RepositoryStillNeeded, changesRepository && p.anyVolume(func(v *logv1.ClusterVolume) bool { return v.GetPending().GetPopulateFrom() != nil }))
	case *logv1.RequestBackupsOp:
		p.requestBackups(op)
	case *logv1.AcceptBackupLossOp:
		wasSeen := func(b *logv1.ExpectedBackup) bool {
			return b.MissingRevision != 0 && b.MissingRevision <= op.SeenRevision
		}
		p.must(text.NoBackupMissing, !newest.Any(p.Records, wasSeen))
	case *logv1.ResumePruningOp:
		config := newest.Named[*logv1.BackupConfig](p.Records, "")
		p.must(text.BackupsNotEnabled, config == nil || config.Disabled)
	case *logv1.RecordBackupOp:
		p.must(text.BackupWithoutLock, p.Session(p.cmd.IfSession).GetLock() != backup.Lock)
	case *logv1.SetVolumeBackupOp:
		p.must(text.BackupOfOwnDisk, p.changedVolume(op.Name).GetOwner() != "")
	case *logv1.SetWebhookOp:
		p.must(text.KeysChanged, p.isRetired(op.EncryptedUrl))
	case *logv1.ResealSettingOp:
		p.must(text.KeysChanged, p.isRetired(op.Encrypted))
	}
}

func (p *prediction) requestBackups(op *logv1.RequestBackupsOp) {
	config := newest.Named[*logv1.BackupConfig](p.Records, "")
	p.must(text.BackupsNotEnabled, config == nil || config.Disabled)

	recovery := p.Meta().Recovery
	p.must(text.BackupAwaitsRestore, recovery != nil && !recovery.Confirmed)
	isUnrestored := func(v *logv1.ClusterVolume) bool {
		return v.GetLocating() != nil || v.GetPending().GetPopulateFrom() != nil
	}

	for _, name := range op.Vms {
		vm := p.VM(name)
		p.must(text.VMNotFound, vm == nil)
		p.must(text.NotBackedUp, vm != nil && lacksBackups(vm))
	}
	for _, name := range op.Volumes {
		volume := p.Volume(name)
		p.must(text.VolumeNotFound, volume == nil)
		if volume == nil {
			continue
		}

		p.must(text.NotBackedUp, volume.Spec.Backup == "off" || volume.IsDeleting() || volume.IsReplaced())
		p.must(text.NotBackedUp, !volume.IsCreated() && !isUnrestored(volume))
	}
}

func lacksBackups(vm *logv1.VM) bool {
	isTemporary := vm.Spec.DeleteAfterEnd && vm.Spec.Backup == ""
	return vm.Deleting || vm.Spec.Backup == "off" || isTemporary
}
