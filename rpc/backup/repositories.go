package backup

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/rpc/hostapi"
)

// Repositories opens the repository of a cluster on one of its servers.
type Repositories struct {
	Keys *hostapi.Keys
	// Dir is the server's directory for restic's cache and for staging.
	Dir string
	// Priority is that of restic, or nil for that of this process.
	Priority *restic.Priority
}

// Credentials returns the decrypted credentials of a config, which must not be nil.
func (r Repositories) Credentials(ctx context.Context, config *logv1.BackupConfig) (*logv1.RepositoryCredentials, error) {
	encoded, err := r.Keys.OpenBackupCredentials(ctx, config)
	if err != nil {
		return nil, err
	}

	credentials := &logv1.RepositoryCredentials{}
	if err := proto.Unmarshal(encoded, credentials); err != nil {
		return nil, fmt.Errorf("decode the credentials of the backups: %w", err)
	}
	return credentials, nil
}

// Open returns the repository of a config without contacting it, also if backups are disabled. The caller must close the
// result. If the config names a server, only that server may call Open.
func (r Repositories) Open(ctx context.Context, config *logv1.BackupConfig) (*repository.Repository, error) {
	credentials, err := r.Credentials(ctx, config)
	if err != nil {
		return nil, err
	}
	return repository.Open(repository.Config{Target: config.Settings.Target, Credentials: credentials, Dir: r.Dir, Priority: r.Priority})
}

// Missing returns the backups that a listing should have and lacks, even if no server has recorded that yet. The state
// must have been read before the listing.
func Missing(view *cluster.State, listing *repository.Listing) []*logv1.BackupSummary {
	return backup.Compare(view, listing.Backups, ClockAt(view, listing.Time)).Missing
}
