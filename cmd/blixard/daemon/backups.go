package daemon

import (
	"context"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/backup/restic"
)

// backupDir is the directory for restic's cache and for staging, in the data directory of a server.
const backupDir = "backup"

// takeBackups takes this server's part in the scheduled backups, until ctx ends.
func (d *daemon) takeBackups(ctx context.Context) {
	// After a crash, another server may take over the backups, so no later task would free this space.
	if err := repository.RemoveLeftovers(d.server.Repositories.Dir); err != nil {
		d.log.Warn("the temporary files of an interrupted backup were not removed", "error", err)
	}

	worker := &backup.Worker{Store: backend.Store{Node: d}, RunTask: d.runBackupTask, Log: d.log}
	worker.Run(ctx)
}

// backupPriority puts restic behind the VMs. Without cgroups it counts as one guest, because a lower priority would starve it.
func (d *daemon) backupPriority() restic.Priority {
	priority := restic.Priority{SessionNice: d.cfg.guestNice()}
	if host, err := (localHost{d}).executor(); err == nil {
		priority.Cgroup = host.BackgroundCgroup()
	}
	return priority
}

// runBackupTask implements [backup.RunTask].
func (d *daemon) runBackupTask(ctx context.Context, view *cluster.State, task corebackup.Task, report backup.Reporter) (*logv1.BackupResult, error) {
	repositories := d.server.Repositories
	repositories.Priority = new(d.backupPriority())
	repo, err := repositories.Open(ctx, view.BackupConfig())
	if err != nil {
		return nil, err
	}
	defer repo.Close()

	saver := &backup.Saver{
		Repository: repo,
		Hosts:      d.server.Hosts,
		Keys:       d.server.Keys,
		Report:     report,
		Images:     backup.ImagesIn(d.store),
		Keyring:    d.keyring,
		Server:     d.Status().Identity.Name,
		Version:    d.cfg.Version,
	}

	result, err := saver.Run(ctx, view, task)
	if err != nil {
		return nil, err
	}

	// The cluster is the last backup of each round. Its success does not depend on the measurement.
	if task.Kind == corebackup.KindCluster || result.Removed > 0 {
		if _, err := backup.RecordSize(ctx, repo, report.Inventory); err != nil {
			d.log.Warn("the repository of the backups was not measured", "error", err)
		}
	}
	return result, nil
}
