package repository

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backup/restic"
)

// The first tag of each snapshot.
const (
	backupTag  = "blixard-backup"
	volumeTag  = "blixard-volume"
	imageTag   = "blixard-image"
	systemTag  = "blixard-system"
	partialTag = "blixard-partial"
)

// Config names a repository.
type Config struct {
	// Target is a text for [restic.ParseTarget].
	Target      string
	Credentials *logv1.RepositoryCredentials
	// Dir is a local directory for restic's cache and for temporary files. Open creates it. Several repositories and
	// processes may share it.
	Dir string
}

// Repository is an open repository. It is safe for concurrent use. A fault of the target or of its data is a
// [*restic.Error].
type Repository struct {
	restic  *restic.Client
	scratch *scratch
	// batchPieces is the function of that name. Tests replace it.
	batchPieces func(freeBytes uint64) uint64
}

// Open checks the configuration, but does not contact the target. The caller must close the repository.
func Open(config Config) (*Repository, error) {
	target, err := restic.ParseTarget(config.Target)
	if err != nil {
		return nil, err
	}
	dir, err := filepath.Abs(config.Dir)
	if err != nil {
		return nil, err
	}

	scratch, err := newScratch(dir)
	if err != nil {
		return nil, fmt.Errorf("create a temporary directory for restic: %w", err)
	}
	client, err := restic.NewClient(target, config.Credentials, scratch.path, filepath.Join(dir, "cache"))
	if err != nil {
		return nil, errors.Join(err, scratch.remove())
	}
	return &Repository{restic: client, scratch: scratch, batchPieces: batchPieces}, nil
}

// LowerPriority makes restic yield to other programs, for work that no person waits for. It must precede all other calls.
func (r *Repository) LowerPriority(priority restic.Priority) { r.restic.Priority = &priority }

// Close removes the temporary files. All readers and writers must be closed before.
func (r *Repository) Close() error { return r.scratch.remove() }

// ID returns the id that restic has given the repository. It only reads, and so checks the target and the credentials.
func (r *Repository) ID(ctx context.Context) (string, error) { return r.restic.ID(ctx) }

// Init creates the repository unless the target has one, and returns its id.
func (r *Repository) Init(ctx context.Context) (id string, created bool, err error) {
	id, err = r.ID(ctx)
	if !errors.Is(err, restic.ErrNoRepository) {
		return id, false, err
	}

	if err := r.restic.Init(ctx); err != nil {
		return "", false, err
	}
	id, err = r.ID(ctx)
	return id, true, err
}
