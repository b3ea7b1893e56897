package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
)

// Config describes a [Store].
type Config struct {
	System System
	// Dir is STATE, the directory with the files of a host.
	Dir string
	Log *slog.Logger
	// OnInventory gets each new inventory of the volumes.
	OnInventory func(*logv1.VolumeInventory)
	// OnKept is called when a keep list has been applied, with its revision and those of its snapshots that are missing.
	OnKept func(revision uint64, missing []string)
}

// Store has the disks of a host, for the life of one daemon. That daemon first calls EmptyGarbage, and then Recover.
type Store struct {
	Volumes   *Volumes
	Snapshots *Snapshots
	Orphans   *Orphans

	sys          *syncedSystem
	dir, garbage string
}

// GarbageDir returns the directory of the removed files that are not deleted yet.
func GarbageDir(state string) string { return filepath.Join(state, "garbage") }

// New returns a Store, and reads no file yet.
func New(cfg Config) *Store {
	s := &Store{sys: newSyncedSystem(cfg.System), dir: cfg.Dir, garbage: GarbageDir(cfg.Dir)}
	s.Volumes = newVolumes(s.sys, cfg.Dir, s.garbage, cfg.Log, cfg.OnInventory)
	s.Snapshots = newSnapshots(s.sys, cfg.Dir, s.garbage, cfg.Log, cfg.OnKept)
	s.Orphans = newOrphans(s.sys, cfg.Dir, s.garbage, cfg.Log, s.Volumes, s.Snapshots)
	return s
}

// MkdirAll durably creates a directory below STATE that is to hold data. Unlike durable.MkdirAll, it also completes an
// earlier call whose sync has failed.
func (s *Store) MkdirAll(path string) error { return durable.MkdirAllIn(s.sys, path, 0o700) }

// EmptyGarbage deletes what earlier daemons have removed. It keeps the directory, because a full XFS could not create that again.
func (s *Store) EmptyGarbage() error {
	entries, err := s.sys.ReadDir(s.garbage)
	if errors.Is(err, fs.ErrNotExist) {
		return durable.MkdirAllIn(s.sys, s.garbage, 0o700)
	}
	if err != nil {
		return err
	}

	for _, entry := range entries {
		if err := s.sys.RemoveAll(filepath.Join(s.garbage, entry.Name)); err != nil {
			return err
		}
	}
	return nil
}

// Recover creates the directories, and completes or discards the changes that a crash has interrupted. The caller then
// settles each revert in Volumes.RevertsDir.
func (s *Store) Recover() error {
	if err := s.syncFound(); err != nil {
		return fmt.Errorf("list the directories of the disks: %w", err)
	}
	if err := s.Orphans.recover(); err != nil {
		return fmt.Errorf("recover the orphaned disks: %w", err)
	}
	if err := s.Snapshots.recover(); err != nil {
		return fmt.Errorf("list the snapshots: %w", err)
	}
	if err := s.Volumes.recover(); err != nil {
		return fmt.Errorf("remove incomplete volumes: %w", err)
	}
	return nil
}

// syncFound makes the changes durable that a killed daemon has left in the cache: see durability.go.
func (s *Store) syncFound() error {
	trees := []struct {
		root  string
		depth int
	}{
		{s.dir, 0},
		{VMsDir(s.dir), 2},
		{s.Volumes.root, 1},
		{s.Volumes.RevertsDir(), 2},
		{s.Snapshots.root, 0},
		{s.Orphans.root, 1},
		{s.Orphans.trashDir, 1},
	}

	var all []string
	for _, tree := range trees {
		dirs, err := listDirs(s.sys, tree.root, tree.depth)
		if err != nil {
			return err
		}
		all = append(all, dirs...)
	}
	s.sys.syncAll(all)
	return nil
}
