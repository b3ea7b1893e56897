package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/rpc/resource"
)

const enableTimeout = 5 * time.Minute

func (s backupService) EnableBackups(ctx context.Context, req *blixardv1.EnableBackupsRequest) (*blixardv1.BackupStatus, error) {
	release, err := s.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()

	// A client that leaves after the creation of a repository must not take its only password along.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), enableTimeout)
	defer cancel()

	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}
	if view.IsTrial() {
		return nil, apierr.From(text.FailedPrecondition("", text.TrialOnlyReads))
	}
	settings, err := s.mergeSettings(view, req.Settings)
	if err != nil {
		return nil, err
	}

	// A change of the schedule works while the target is down.
	op := &logv1.EnableBackupsOp{Settings: settings}
	if req.Settings.GetTarget() != "" || proto.Size(req.Credentials) > 0 {
		if err := s.addRepository(ctx, view, op, resource.RepositoryCredentials(req.Credentials)); err != nil {
			return nil, err
		}
	}
	return s.submit(ctx, req.RequestId, &logv1.Command{Op: &logv1.Command_EnableBackups{EnableBackups: op}})
}

// mergeSettings returns the present or the default settings with the changes of a request. The result is valid, but the
// id is still that of the present repository.
func (s backupService) mergeSettings(view *cluster.State, changes *blixardv1.BackupSettings) (*logv1.BackupSettings, error) {
	settings := &logv1.BackupSettings{RepositoryId: "none", Schedule: calendar.Default, Retention: corebackup.DefaultRetention()}
	if config := view.BackupConfig(); config != nil {
		settings = proto.CloneOf(config.Settings)
	}

	target, err := restic.ParseTarget(cmp.Or(changes.GetTarget(), settings.Target))
	if err != nil {
		return nil, apierr.Invalid("target", err.Error(), "'blixard backup enable --help' has examples")
	}

	// The same path is another directory on each server, so a repeated command at another one must not move the backups.
	keepsServer := target.String() == settings.Target && corebackup.HasServer(view, settings)
	if target.Kind != restic.Directory {
		settings.Server = ""
	} else if changes.GetTarget() != "" && !keepsServer {
		settings.Server = s.store.Identity().Name
	}

	settings.Target = target.String()
	settings.Schedule = cmp.Or(changes.GetSchedule(), settings.Schedule)
	settings.TimeZone = cmp.Or(changes.GetTimeZone(), settings.TimeZone)
	if keep := changes.GetRetention(); keep != nil {
		replaceIfSet(&settings.Retention.Hours, keep.Hours)
		replaceIfSet(&settings.Retention.Daily, keep.Daily)
		replaceIfSet(&settings.Retention.Weekly, keep.Weekly)
		replaceIfSet(&settings.Retention.Monthly, keep.Monthly)
	}

	if err := backup.CheckTimeZone(settings.TimeZone); err != nil {
		return nil, err
	}
	return settings, apierr.From(corebackup.ValidateSettings(settings))
}

func replaceIfSet(value, change *uint32) {
	if change != nil {
		*value = *change
	}
}

// addRepository opens or creates the repository of an operation, and adds its id and its credentials.
func (s backupService) addRepository(ctx context.Context, view *cluster.State, op *logv1.EnableBackupsOp, given *logv1.RepositoryCredentials) error {
	if server := op.Settings.Server; server != "" && server != s.store.Identity().Name {
		return apierr.FailedPrecondition("the directory "+op.Settings.Target+" is on the server "+server,
			"run the command on that machine; to change only the schedule or the retention, leave the directory out")
	}

	config := view.BackupConfig()
	isPresentTarget := op.Settings.Target == config.GetSettings().GetTarget()
	present := s.presentCredentials(ctx, view)
	credentials := &logv1.RepositoryCredentials{}
	if isPresentTarget {
		proto.Merge(credentials, present)
	}
	proto.Merge(credentials, given)

	// The present password also opens a repository that was moved.
	credentials.Password = cmp.Or(given.Password, present.GetPassword(), restic.NewPassword())
	id, err := s.findRepository(ctx, op.Settings.Target, credentials)
	if errors.Is(err, restic.ErrNoRepository) {
		// A new repository would end the alert about an unmounted disk, and the stored sheet would not open it.
		if isPresentTarget && op.Settings.Server == config.Settings.Server && !config.Disabled {
			return apierr.FailedPrecondition("the repository at "+op.Settings.Target+" has disappeared",
				"mount its disk again; to begin an empty one there with a new recovery sheet, first run 'blixard backup disable'")
		}

		// A new repository does not inherit the password, because an evicted server may have it.
		credentials.Password = cmp.Or(given.Password, restic.NewPassword())
		id, err = s.createRepository(ctx, op.Settings.Target, credentials)
	}
	if errors.Is(err, restic.ErrWrongPassword) {
		return apierr.FailedPrecondition("the target has a repository with another password",
			"give that password with --password-file, or choose an empty place, also if a failed attempt has created that repository; "+
				"'blixard cluster restore SHEET' restores a lost cluster")
	}
	if err != nil {
		return s.explainRestic(err)
	}

	reusesExposed := config.GetExposedTo() != "" && credentials.Password == present.GetPassword()
	if reusesExposed && id != config.Settings.RepositoryId {
		return apierr.FailedPrecondition("the evicted server "+config.ExposedTo+" has had this password",
			"choose an empty place, and leave --password-file out")
	}

	encoded, err := proto.Marshal(credentials)
	if err != nil {
		return fmt.Errorf("encode the credentials: %w", err)
	}
	op.Settings.RepositoryId = id
	op.EncryptedCredentials, err = s.repositories.Keys.SealBackupCredentials(ctx, encoded)
	return err
}

// presentCredentials returns nil if the cluster has none, or can't decrypt them. The request must then have all.
func (s backupService) presentCredentials(ctx context.Context, view *cluster.State) *logv1.RepositoryCredentials {
	if view.BackupConfig() == nil {
		return nil
	}
	credentials, _ := s.repositories.Credentials(ctx, view.BackupConfig())
	return credentials
}

func (s backupService) findRepository(ctx context.Context, target string, credentials *logv1.RepositoryCredentials) (id string, _ error) {
	repo, err := repository.Open(repository.Config{Target: target, Credentials: credentials, Dir: s.repositories.Dir})
	if err != nil {
		return "", apierr.Invalid("credentials", err.Error(), "'blixard backup enable --help' shows what each target needs")
	}
	defer repo.Close()

	return repo.ID(ctx)
}

func (s backupService) createRepository(ctx context.Context, target string, credentials *logv1.RepositoryCredentials) (id string, _ error) {
	repo, err := repository.Open(repository.Config{Target: target, Credentials: credentials, Dir: s.repositories.Dir})
	if err != nil {
		return "", err
	}
	defer repo.Close()

	id, _, err = repo.Init(ctx)
	return id, err
}
