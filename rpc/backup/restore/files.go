package restore

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/hostkey"
)

const noFilesAdvice = "each successful deploy of compose files or spec files stores them, but that of a flake does not"

// GetProjectFiles returns the files of a project, from a backup or from the state.
func (s Service) GetProjectFiles(ctx context.Context, req *blixardv1.GetProjectFilesRequest) (*blixardv1.GetProjectFilesResponse, error) {
	if req.Project == "" {
		return nil, apierr.Invalid("project", "the name of the project is missing", listAdvice)
	}
	choosesBackup := req.Time != nil || req.BackupId != ""
	if (req.Deployed && choosesBackup) || (req.Time != nil && req.BackupId != "") {
		return nil, apierr.Invalid("time", "the request has several of time, backup_id and deployed", "use one of them")
	}
	view, err := s.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	read := s.savedFiles
	if req.Deployed {
		read = s.deployedFiles
	}
	resp, err := read(ctx, view, req)
	if err != nil {
		return nil, explain(ctx, err, "")
	}
	return resp, nil
}

func (s Service) deployedFiles(ctx context.Context, view *cluster.State, req *blixardv1.GetProjectFilesRequest) (*blixardv1.GetProjectFilesResponse, error) {
	secrets := view.ProjectFiles(req.Project)
	if len(secrets) == 0 {
		return nil, apierr.NotFound(fmt.Sprintf("the cluster has no files of a project %.80q", req.Project), noFilesAdvice)
	}

	newest := secrets[0]
	value, err := s.Keys.Open(ctx, hostkey.SecretLabel(newest.Name), newest.Encrypted)
	if err != nil {
		return nil, fmt.Errorf("decrypt the secret %s: %w", newest.Name, err)
	}
	files := &blixardv1.ProjectFiles{}
	if proto.Unmarshal(value, files) != nil {
		return nil, apierr.FailedPrecondition("the secret "+newest.Name+" was not written by a deploy", "deploy the project again")
	}
	return &blixardv1.GetProjectFilesResponse{Files: files.Files, Time: newest.UpdateTime}, nil
}

// savedFiles reads the backup that also lists the resources for a restore of the project.
func (s Service) savedFiles(ctx context.Context, view *cluster.State, req *blixardv1.GetProjectFilesRequest) (*blixardv1.GetProjectFilesResponse, error) {
	if view.BackupConfig() == nil {
		return nil, apierr.From(text.FailedPrecondition("", text.BackupsNotEnabled))
	}
	repo, err := s.Repositories.Open(ctx, view.BackupConfig())
	if err != nil {
		return nil, err
	}
	defer repo.Close()
	listing, err := repo.List(ctx)
	if err != nil {
		return nil, err
	}

	choice := &blixardv1.RestoreBackupRequest{Name: req.Project, Kind: kindProject, Time: req.Time}
	if req.BackupId != "" {
		choice.BackupIds = []string{req.BackupId}
	}
	from := sources{state: view, listing: listing, missing: backup.Missing(view, listing), readManifest: manifestReader(ctx, repo)}
	p, err := chooseBackups(from, choice)
	if err != nil {
		return nil, err
	}
	chosen := p.backups.find(kindProject, req.Project)
	manifest, err := p.manifestOf(chosen)
	if err != nil {
		return nil, err
	}

	if manifest.ProjectFiles == nil {
		return nil, apierr.NotFound(fmt.Sprintf("the backup %.8s has no files of the project %s", chosen.Id, req.Project),
			"try an earlier backup with --at, or --deployed; "+noFilesAdvice)
	}
	return &blixardv1.GetProjectFilesResponse{Files: manifest.ProjectFiles.Files, BackupId: chosen.Id, Time: chosen.Time}, nil
}

// restoreFiles gives a project that was restored in place the files of its backup. Its next backups would otherwise have
// the files of one version, and the VMs of another.
func (r *run) restoreFiles(ctx context.Context) error {
	if r.plan.project == nil || !r.plan.isInPlace() || len(r.plan.vms) == 0 {
		return nil
	}
	project := r.plan.req.Name
	view, err := r.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}

	var restored string
	if files := r.plan.project.ProjectFiles; files != nil {
		restored, err = r.storeFiles(ctx, view, files)
		if err != nil {
			return err
		}
	}

	for _, other := range view.ProjectFiles(project) {
		if other.Name == restored {
			continue
		}
		op := &logv1.Command_DeleteSecret{DeleteSecret: &logv1.DeleteSecretOp{Name: other.Name}}
		if _, err := r.submit(ctx, &logv1.Command{Op: op}); err != nil {
			return err
		}
	}
	return nil
}

// storeFiles stores files as those of the project's last deploy, and returns the name of their secret.
func (r *run) storeFiles(ctx context.Context, view *cluster.State, files *blixardv1.ProjectFiles) (string, error) {
	project := r.plan.req.Name
	number := uint32(1)
	for vm := range cluster.Find[*logv1.VM](view, "", index.OfProject(project)) {
		if vmspec.DeployedProject(vm) != "" {
			number = max(number, rollout.RecordOf(vm.Tags.Annotations).Number)
		}
	}

	encoded, err := proto.Marshal(files)
	if err != nil {
		return "", err
	}
	secret := rollout.FilesSecret(project, number, encoded)
	encrypted, err := r.Keys.SealSecret(ctx, secret.Name, encoded)
	if err != nil {
		return "", err
	}

	op := &logv1.Command_PutSecret{PutSecret: &logv1.PutSecretOp{Name: secret.Name, Encrypted: encrypted, Replace: true}}
	_, err = r.submit(ctx, &logv1.Command{Project: project, Op: op})
	return secret.Name, err
}
