package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm"
)

// Snapshots tracks the snapshots of this host. Each is a directory:
//
//	STATE/snapshots/<uid>/manifest.json   metadata and checksums
//	STATE/snapshots/<uid>/memory          QEMU: the guest's memory and devices
//	STATE/snapshots/<uid>/vm/...          other hypervisors: their own files
//	STATE/snapshots/<uid>/disks/*.raw     the VM's disks at that moment
//	STATE/snapshots/<uid>.new             a snapshot in progress
//
// A snapshot is written while the guest is paused, and renamed once it is durable. The daemon
// removes .new directories when it starts.
//
// A restore replaces the VM's disks with copies from the snapshot, and keeps the old ones in
// disks.before. A failed start puts them back. Just before the guest runs, the restore is committed,
// and is never repeated.
type Snapshots struct {
	root, trash string
	log         *slog.Logger
	// onKept confirms a keep list, and gets those of its snapshots that are missing.
	onKept func(revision uint64, missing []string)

	mu          sync.Mutex
	keep        *vmm.KeepList                 // nil until the first KeepSnapshots
	inProgress  map[string]context.CancelFunc // by uid
	unconfirmed uint64                        // revision of a list to confirm once the unwanted snapshots in progress have ended
}

func NewSnapshots(state, trash string, log *slog.Logger, onKept func(uint64, []string)) *Snapshots {
	return &Snapshots{root: filepath.Join(state, "snapshots"), trash: trash, log: log, onKept: onKept}
}

func (s *Snapshots) dirOf(uid string) string { return filepath.Join(s.root, uid) }

// RegisterSnapshot records a snapshot in progress, unless the keep list has already dropped it.
func (s *Snapshots) RegisterSnapshot(uid string, cancel context.CancelFunc) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.keep != nil && !s.keep.Wants(uid) {
		return ErrSuperseded
	}
	if s.inProgress == nil {
		s.inProgress = map[string]context.CancelFunc{}
	}
	s.inProgress[uid] = cancel
	return nil
}

// EndSnapshot unregisters a snapshot, after its temporary directory was renamed or removed.
func (s *Snapshots) EndSnapshot(uid string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.inProgress, uid)
	s.reportKept()
}

// reportKept confirms the newest keep list. If an unwanted snapshot is in progress, it is cancelled
// and the confirmation waits. The caller holds the lock.
func (s *Snapshots) reportKept() {
	for uid, cancel := range s.inProgress {
		if s.keep != nil && !s.keep.Wants(uid) {
			cancel()
			return
		}
	}
	if s.unconfirmed != 0 {
		s.onKept(s.unconfirmed, s.missingSnapshots(s.keep))
		s.unconfirmed = 0
	}
}

// missingSnapshots returns the snapshots in k that have no manifest on this host.
func (s *Snapshots) missingSnapshots(k *vmm.KeepList) (uids []string) {
	for _, uid := range k.UIDs {
		if _, err := os.Lstat(filepath.Join(s.dirOf(uid), ManifestFile)); errors.Is(err, os.ErrNotExist) {
			uids = append(uids, uid)
		}
	}
	return uids
}

// CommitSnapshot renames tmp to dir, unless the keep list has dropped the snapshot.
func (s *Snapshots) CommitSnapshot(tmp, dir, uid string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.keep != nil && !s.keep.Wants(uid) {
		return ErrSuperseded
	}
	if err := os.RemoveAll(dir); err != nil { // a leftover without a manifest
		return err
	}
	return errors.Join(os.Rename(tmp, dir), SyncDir(filepath.Dir(dir)))
}

// KeepSnapshots removes the snapshots that k does not keep. The function runs in hostQueue, so it
// finishes before later actions on VMs start.
func (s *Snapshots) KeepSnapshots(k *vmm.KeepList) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keep = k
	entries, err := os.ReadDir(s.root)
	if err != nil {
		warnIfError(s.log, "failed to list the snapshots", err)
		return
	}
	for _, e := range entries {
		uid := e.Name()
		if filepath.Ext(uid) == NewSuffix || k.Wants(uid) {
			continue
		}
		trash := filepath.Join(s.trash, fmt.Sprintf("snapshot.%s.%d", uid, time.Now().UnixNano()))
		err := os.Rename(s.dirOf(uid), trash)
		if err == nil {
			err = os.RemoveAll(trash)
		}
		if err != nil {
			warnIfError(s.log, "failed to remove a snapshot", err)
			return // without confirming the list
		}
		s.log.Info("removed a snapshot", "uid", uid)
	}
	s.unconfirmed = k.Revision
	s.reportKept()
}
