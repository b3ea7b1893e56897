package storage

import (
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"sync"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Invariant: a name that this package finds is durable, and so is the absence of a name.
//
// Each operation continues from the files that it finds, so it takes the work of an earlier attempt as done. Suppose that
// a daemon renames volumes/1-5.new to volumes/1-5, and is killed before the sync. Its successor finds the volume, and a
// guest writes to it for hours. A power cut then takes the rename back, and the next daemon deletes 1-5.new.
// A sync that fails has the same effect. So Recover syncs the directories, and syncedSystem repeats each sync that is owed.

// syncedSystem is a System that shows nothing below a directory with changes that are not synced.
type syncedSystem struct {
	System

	mu   sync.Mutex
	owed map[string]bool // the directories that need a sync
}

func newSyncedSystem(sys System) *syncedSystem {
	return &syncedSystem{System: sys, owed: map[string]bool{}}
}

func (s *syncedSystem) owe(dirs ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, dir := range dirs {
		s.owed[dir] = true
	}
}

// SyncDir owes the sync again if it fails.
func (s *syncedSystem) SyncDir(dir string) error {
	s.mu.Lock()
	delete(s.owed, dir)
	s.mu.Unlock()

	err := s.System.SyncDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.owe(dir)
	}
	return err
}

// settle syncs the directories that are owed at or above a path.
func (s *syncedSystem) settle(path string) error {
	s.mu.Lock()
	var dirs []string
	if len(s.owed) > 0 { // each call of the file system gets here, and usually nothing is owed
		dirs = slices.Sorted(maps.Keys(s.owed))
	}

	s.mu.Unlock()

	for _, dir := range dirs {
		if !hostfs.IsWithin(path, dir) {
			continue
		}
		if err := s.SyncDir(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// Rename owes the syncs of both directories, because its caller stops at the first one that fails.
func (s *syncedSystem) Rename(from, to string) error {
	if err := errors.Join(s.settle(from), s.settle(to)); err != nil {
		return err
	}
	if err := s.System.Rename(from, to); err != nil {
		return err
	}
	s.owe(filepath.Dir(from), filepath.Dir(to))
	return nil
}

func (s *syncedSystem) Find(path string) error {
	if err := s.settle(path); err != nil {
		return err
	}
	return s.System.Find(path)
}

func (s *syncedSystem) Lstat(path string) (vfs.Info, error) {
	if err := s.settle(path); err != nil {
		return vfs.Info{}, err
	}
	return s.System.Lstat(path)
}

func (s *syncedSystem) ReadDir(path string) ([]vfs.Entry, error) {
	if err := s.settle(path); err != nil {
		return nil, err
	}
	return s.System.ReadDir(path)
}

func (s *syncedSystem) Open(path string, flags int) (vfs.File, error) {
	if err := s.settle(path); err != nil {
		return nil, err
	}
	return s.System.Open(path, flags)
}

func (s *syncedSystem) OpenRead(path string) (vfs.File, error) {
	if err := s.settle(path); err != nil {
		return nil, err
	}
	return s.System.OpenRead(path)
}

// syncAll syncs many directories together, so that they share the commits of the file system's journal. A directory whose
// sync fails stays owed, which blocks only the files below it.
func (s *syncedSystem) syncAll(dirs []string) {
	s.ForEach(dirs, func(dir string) { _ = s.SyncDir(dir) })
}

// listDirs returns a directory, and those below it down to a depth. The directory may be missing.
func listDirs(fsys vfs.FS, root string, depth int) ([]string, error) {
	dirs := []string{root}
	if depth == 0 {
		return dirs, nil
	}

	entries, err := fsys.ReadDir(root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, entry := range entries {
		if !entry.IsDir {
			continue
		}
		below, err := listDirs(fsys, filepath.Join(root, entry.Name), depth-1)
		if err != nil {
			return nil, err
		}
		dirs = append(dirs, below...)
	}
	return dirs, nil
}
