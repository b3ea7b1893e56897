package api

import (
	"context"
	"errors"
	"fmt"
	"slices"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/resource"
)

type backupService struct {
	editor
	repositories backup.Repositories
	hosts        *hostapi.Client
	// semaphore admits one call at a time to restic, because any viewer can list the backups, and each process needs much memory.
	semaphore chan struct{}
}

// NewBackupService returns BackupService of the public API.
func NewBackupService(
	store backend.Store, changes *gate.Submitter, repositories backup.Repositories, hosts *hostapi.Client,
) blixardv1connect.BackupServiceHandler {
	return backupService{editor{store, changes}, repositories, hosts, make(chan struct{}, 1)}
}

// acquire waits until no other call uses restic. The caller must call release.
func (s backupService) acquire(ctx context.Context) (release func(), _ error) {
	select {
	case s.semaphore <- struct{}{}:
		return func() { <-s.semaphore }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (s backupService) GetBackupStatus(ctx context.Context, req *blixardv1.GetBackupStatusRequest) (*blixardv1.BackupStatus, error) {
	view, err := s.store.State(ctx, req.Stale)
	if err != nil {
		return nil, err
	}
	return backupStatus(view), nil
}

// submit executes a command, and returns the status after it.
func (s backupService) submit(ctx context.Context, requestID string, cmd *logv1.Command) (*blixardv1.BackupStatus, error) {
	response, err := s.changes.Submit(ctx, requestID, cmd)
	if err != nil {
		return nil, err
	}
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	status := backupStatus(view)
	status.Revision = response.Revision
	return status, nil
}

func (s backupService) DisableBackups(ctx context.Context, req *blixardv1.DisableBackupsRequest) (*blixardv1.BackupStatus, error) {
	return s.submit(ctx, req.RequestId, &logv1.Command{Op: &logv1.Command_DisableBackups{DisableBackups: &logv1.DisableBackupsOp{}}})
}

func (s backupService) AcceptBackupLoss(ctx context.Context, req *blixardv1.AcceptBackupLossRequest) (*blixardv1.BackupStatus, error) {
	op := &logv1.AcceptBackupLossOp{SeenRevision: req.SeenRevision}
	return s.submit(ctx, req.RequestId, &logv1.Command{Op: &logv1.Command_AcceptBackupLoss{AcceptBackupLoss: op}})
}

func (s backupService) StartBackups(ctx context.Context, req *blixardv1.StartBackupsRequest) (*blixardv1.BackupStatus, error) {
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	op := &logv1.RequestBackupsOp{ReadAll: req.ReadAll}
	subjects, _ := corebackup.Coverage(view)
	for _, name := range slices.Compact(slices.Sorted(slices.Values(req.Names))) {
		vms, volumes := findSubjects(subjects, name)
		if len(vms)+len(volumes) == 0 {
			return nil, apierr.NotFound(fmt.Sprintf("no project, VM or volume with backups is named %.70q", name),
				"'blixard backup status' lists what is backed up, and what is not")
		}
		op.Vms = append(op.Vms, vms...)
		op.Volumes = append(op.Volumes, volumes...)
	}
	return s.submit(ctx, req.RequestId, &logv1.Command{Op: &logv1.Command_RequestBackups{RequestBackups: op}})
}

// findSubjects returns the names of the covered VMs and volumes that have a name, or belong to the project with that name.
func findSubjects(subjects []corebackup.Subject, name string) (vms, volumes []string) {
	matches := func(ownName string, owned vmspec.ProjectResource) bool {
		project := vmspec.DeployedProject(owned)
		return ownName == name || (project != "" && project == name)
	}

	for _, subject := range subjects {
		if subject.Kind == corebackup.KindVM && matches(subject.Name, subject.VM) {
			vms = append(vms, subject.Name)
			continue
		}
		for _, volume := range subject.Volumes {
			if matches(volume.Name, volume) {
				volumes = append(volumes, volume.Name)
			}
		}
	}
	return vms, volumes
}

func (s backupService) ListBackups(ctx context.Context, req *blixardv1.ListBackupsRequest) (*blixardv1.ListBackupsResponse, error) {
	release, err := s.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()

	view, err := s.stateWithBackups(ctx)
	if err != nil {
		return nil, err
	}
	repo, err := s.repositories.Open(ctx, view.BackupConfig())
	if err != nil {
		return nil, err
	}
	defer repo.Close()
	listing, err := repo.List(ctx)
	if err != nil {
		return nil, s.explainRestic(err)
	}

	response := &blixardv1.ListBackupsResponse{
		Backups: backupsWithName(listing.Backups, req.Name),
		Missing: backupsWithName(backup.Missing(view, listing), req.Name),
	}
	if listing.Unreadable != nil {
		response.Damage = listing.Unreadable.Error()
	}
	return response, nil
}

// backupsWithName returns the backups that contain a project, a VM or a volume, or all for an empty name.
func backupsWithName(summaries []*logv1.BackupSummary, name string) (backups []*blixardv1.Backup) {
	for _, summary := range summaries {
		out := resource.Backup(summary)
		names := append([]string{out.Name, out.Project}, out.Volumes...)
		if name == "" || slices.Contains(names, name) {
			backups = append(backups, out)
		}
	}
	return backups
}

func (s backupService) GetRecoverySheet(ctx context.Context, _ *blixardv1.GetRecoverySheetRequest) (*blixardv1.RecoverySheet, error) {
	view, err := s.stateWithBackups(ctx)
	if err != nil {
		return nil, err
	}
	if view.IsTrial() { // its sheet would have the wrong cluster
		return nil, apierr.From(text.FailedPrecondition("", text.TrialOnlyReads))
	}
	credentials, err := s.repositories.Credentials(ctx, view.BackupConfig())
	if err != nil {
		return nil, err
	}

	settings := view.BackupConfig().Settings
	return &blixardv1.RecoverySheet{
		ClusterId:   view.Meta().GetClusterId(),
		Target:      settings.Target,
		Server:      settings.Server,
		Credentials: resource.BackupCredentials(credentials),
	}, nil
}

var errNeverEnabled = apierr.FailedPrecondition("this cluster has no backups yet", "'blixard backup enable --help' shows how to begin")

// stateWithBackups returns a state that has a BackupConfig. The backups are most needed when servers are lost, so
// the local state is enough without a quorum.
func (s backupService) stateWithBackups(ctx context.Context) (*cluster.State, error) {
	mayBeStale := !s.store.Status().Quorum
	view, err := s.store.State(ctx, mayBeStale)
	if err != nil {
		return nil, err
	}
	if view.BackupConfig() == nil {
		return nil, errNeverEnabled
	}
	return view, nil
}

// explainRestic turns a failure of restic into a refusal with its advice.
func (s backupService) explainRestic(err error) error {
	failure, isOfRestic := errors.AsType[*restic.Error](err)
	if !isOfRestic {
		return err
	}
	return apierr.FailedPrecondition(fmt.Sprintf("%s can't use the repository: %v", s.store.Identity().Name, err), failure.Advice())
}
