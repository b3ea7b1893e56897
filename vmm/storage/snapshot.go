package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/durable"
)

// Snapshots tracks the snapshots of this host. Each is a directory:
//
//	STATE/snapshots/<uid>/manifest.json   metadata and checksums
//	STATE/snapshots/<uid>/memory          QEMU: the guest's memory and devices
//	STATE/snapshots/<uid>/vm/...          other hypervisors: their own files
//	STATE/snapshots/<uid>/disks/*         the VM's volumes at that moment
//	STATE/snapshots/<uid>.new             a snapshot in progress
//
// A snapshot is written while the guest is paused, and renamed once it is durable. The daemon
// removes .new directories when it starts.
type Snapshots struct {
	sys           System
	root, garbage string
	log           *slog.Logger
	onKept        func(revision uint64, missing []string)

	mu          sync.Mutex
	keep        *vmm.KeepList                 // nil until the first Reconcile
	inProgress  map[string]context.CancelFunc // by uid
	unconfirmed uint64                        // revision of a list to confirm once the unwanted snapshots in progress have ended
}

func newSnapshots(sys System, state, garbage string, log *slog.Logger, onKept func(revision uint64, missing []string)) *Snapshots {
	return &Snapshots{
		sys:        sys,
		root:       filepath.Join(state, "snapshots"),
		garbage:    garbage,
		log:        log,
		onKept:     onKept,
		inProgress: map[string]context.CancelFunc{},
	}
}

// recover creates the directory of snapshots, and removes the incomplete ones of an earlier daemon.
func (s *Snapshots) recover() error {
	incomplete, err := listTemporary(s.sys, s.root)
	for _, dir := range incomplete {
		err = errors.Join(err, s.sys.RemoveAll(dir))
	}
	warnIfError(s.log, "failed to remove incomplete snapshots", err)
	return durable.MkdirAllIn(s.sys, s.root, 0o700)
}

// Dir returns the directory of a snapshot.
func (s *Snapshots) Dir(uid string) string { return filepath.Join(s.root, uid) }

// Exists reports whether a snapshot is on this host, or in progress.
func (s *Snapshots) Exists(uid string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	_, err := s.sys.Lstat(s.Dir(uid))
	return s.inProgress[uid] != nil || !errors.Is(err, os.ErrNotExist)
}

// Find returns the summary of a complete snapshot, or nil if it has to be created. A repeated request must not replace the
// snapshot of an earlier one, which the cluster may have recorded.
func (s *Snapshots) Find(uid string) (*logv1.SnapshotImage, error) {
	_, image, err := ReadManifest(s.sys, s.Dir(uid))
	if err != nil && !errors.Is(err, errNoSnapshot) {
		return nil, fmt.Errorf("read the snapshot of an earlier attempt: %w", err)
	}
	return image, nil
}

// Create creates a snapshot atomically. fill writes the files and the manifest into an empty
// directory. The context of fill ends when a keep list drops the snapshot. The error wraps ErrSnapshotFull if the disk
// is full, and is vmm.ErrSuperseded if the snapshot was dropped before or after fill.
func (s *Snapshots) Create(ctx context.Context, uid string, fill func(ctx context.Context, dir string) error) (*logv1.SnapshotImage, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	if err := s.register(uid, cancel); err != nil {
		return nil, err
	}
	defer s.unregister(uid)

	tmp := s.Dir(uid) + tempSuffix
	defer removeTemporary(s.sys, tmp)
	if err := s.write(ctx, tmp, uid, fill); err != nil {
		return nil, WrapDiskFull(err, ErrSnapshotFull)
	}

	_, image, err := ReadManifest(s.sys, s.Dir(uid))
	return image, err
}

// write fills the directory tmp, and makes it a snapshot. A crash before the commit leaves only tmp, which Recover removes.
func (s *Snapshots) write(ctx context.Context, tmp, uid string, fill func(ctx context.Context, dir string) error) error {
	if err := s.sys.RemoveAll(tmp); err != nil {
		return err
	}
	if err := s.sys.Mkdir(tmp, 0o700); err != nil {
		return err
	}
	if err := fill(ctx, tmp); err != nil {
		return err
	}

	// Without the sync, a power cut could leave a snapshot that has its name, but not its data.
	if err := s.sys.SyncTree(tmp); err != nil {
		return err
	}
	return s.commit(tmp, uid)
}

// isDropped reports whether the keep list excludes a snapshot. The caller holds the lock.
func (s *Snapshots) isDropped(uid string) bool { return s.keep != nil && !s.keep.Wants(uid) }

// register records a snapshot in progress, unless the keep list has already dropped it.
func (s *Snapshots) register(uid string, cancel context.CancelFunc) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.isDropped(uid) {
		return vmm.ErrSuperseded
	}
	s.inProgress[uid] = cancel
	return nil
}

// unregister undoes register, after the temporary directory was renamed or removed.
func (s *Snapshots) unregister(uid string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.inProgress, uid)
	s.reportKept()
}

// reportKept confirms the newest keep list. If an unwanted snapshot is in progress, it is cancelled
// and the confirmation waits. The caller holds the lock.
func (s *Snapshots) reportKept() {
	for _, uid := range slices.Sorted(maps.Keys(s.inProgress)) {
		if s.isDropped(uid) {
			s.inProgress[uid]()
			return
		}
	}

	if s.unconfirmed != 0 {
		s.onKept(s.unconfirmed, s.missing(s.keep))
		s.unconfirmed = 0
	}
}

// missing returns the snapshots of a list that have no manifest on this host.
func (s *Snapshots) missing(keep *vmm.KeepList) (uids []string) {
	for _, uid := range keep.UIDs {
		_, err := s.sys.Lstat(filepath.Join(s.Dir(uid), ManifestName))
		if errors.Is(err, os.ErrNotExist) {
			uids = append(uids, uid)
		}
	}
	return uids
}

// commit gives tmp the name of a snapshot, unless the keep list has dropped that.
func (s *Snapshots) commit(tmp, uid string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isDropped(uid) {
		return vmm.ErrSuperseded
	}

	dir := s.Dir(uid)
	if err := s.sys.RemoveAll(dir); err != nil { // a leftover without a manifest
		return err
	}
	return durable.RenameIn(s.sys, tmp, dir)
}

// Reconcile removes the snapshots that a list does not keep, and then confirms the list with onKept. After a failure, it
// logs a warning and confirms nothing.
func (s *Snapshots) Reconcile(keep *vmm.KeepList) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keep = keep

	entries, err := s.sys.ReadDir(s.root)
	if err != nil {
		warnIfError(s.log, "failed to list the snapshots", err)
		return
	}
	for _, entry := range entries {
		uid := entry.Name
		if isTemporary(uid) || keep.Wants(uid) {
			continue
		}
		if err := s.remove(uid); err != nil {
			warnIfError(s.log, "failed to remove a snapshot", err)
			return
		}
		s.log.Info("removed a snapshot", "uid", uid)
	}

	s.unconfirmed = keep.Revision
	s.reportKept()
}

// remove atomically removes a snapshot.
func (s *Snapshots) remove(uid string) error {
	garbage := garbagePath(s.sys, s.garbage, "snapshot", uid)
	if err := durable.RenameIn(s.sys, s.Dir(uid), garbage); err != nil {
		return err
	}
	return s.sys.RemoveAll(garbage)
}
