package repository

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"sync/atomic"
	"time"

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
	// Priority, if it is set, makes restic yield to other programs, for work that no person waits for.
	Priority *restic.Priority
}

// Repository is an open repository. It is safe for concurrent use. A fault of the target or of its data is a
// [*restic.Error].
type Repository struct {
	parts Parts
	// tempDirs counts the directories that were created in Parts.Dir.
	tempDirs atomic.Uint64
}

// New returns a repository that the caller must close.
func New(parts Parts) *Repository { return &Repository{parts: parts} }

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
	client.Priority = config.Priority
	return New(Parts{Restic: client, Machine: Linux, Dir: scratch.path, RemoveDir: scratch.remove, PieceBytes: PieceBytes, MaxPieces: math.MaxUint64}), nil
}

// Now returns the date of the server, which is also that of its new snapshots.
func (r *Repository) Now() time.Time { return r.parts.Machine.Now() }

// freeBytes returns the free space for temporary files.
func (r *Repository) freeBytes() (uint64, error) {
	space, err := r.parts.Machine.Space(r.parts.Dir)
	if err != nil {
		return 0, fmt.Errorf("measure the free space on the server: %w", err)
	}
	return uint64(space.Free), nil
}

// newTempDir returns a new directory, which the caller must remove.
func (r *Repository) newTempDir(purpose string) (string, error) {
	dir := filepath.Join(r.parts.Dir, fmt.Sprint(purpose, "-", r.tempDirs.Add(1)))
	if err := r.parts.Machine.Mkdir(dir, 0o700); err != nil {
		return "", fmt.Errorf("create a temporary directory on the server: %w", err)
	}
	return dir, nil
}

// Close removes the temporary files. All readers and writers must be closed before.
func (r *Repository) Close() error { return r.parts.RemoveDir() }

// ID returns the id that restic has given the repository. It only reads, and so checks the target and the credentials.
func (r *Repository) ID(ctx context.Context) (string, error) { return r.parts.Restic.ID(ctx) }

// Init creates the repository unless the target has one, and returns its id.
func (r *Repository) Init(ctx context.Context) (id string, created bool, err error) {
	id, err = r.ID(ctx)
	if !errors.Is(err, restic.ErrNoRepository) {
		return id, false, err
	}

	if err := r.parts.Restic.Init(ctx); err != nil {
		return "", false, err
	}
	id, err = r.ID(ctx)
	return id, true, err
}
