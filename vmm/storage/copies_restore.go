package storage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A snapshot replaces the files of a VM's own volumes all together, and only while no mirror is in sync:
//
//	STATE/restores/<vm>.new/<volume>   copies of the snapshot's disks, which a crash discards
//	STATE/restores/<vm>/<volume>       the same files, which are moved to their volumes even after a crash
//
// The old files are not kept. A mirror may catch up at any later time, and would then differ from them.

// aloneTimeout is how long a restore waits for the mirrors to be dropped, and for the sessions to end.
const aloneTimeout = time.Minute

func (v *Volumes) restoresDir() string { return filepath.Join(filepath.Dir(v.root), "restores") }

// RestoreOwn replaces the content of a stopped VM's own volumes with the disks of the snapshot in a directory.
func (v *Volumes) RestoreOwn(ctx context.Context, vm, snapshot string, mounts []*logv1.VolumeConfig) error {
	dir := filepath.Join(v.restoresDir(), vm)
	tmp := dir + tempSuffix
	defer os.RemoveAll(tmp)
	if err := errors.Join(os.RemoveAll(tmp), durable.MkdirAll(tmp, 0o700)); err != nil {
		return err
	}
	for _, m := range mounts {
		from := DiskPath(snapshot, m.Disk)
		if st, err := os.Stat(from); err == nil && uint64(st.Size()) > m.Volume.SizeMib<<20 {
			return fmt.Errorf("the disk %s has %d bytes in the snapshot, and only %d MiB in the VM", m.Disk, st.Size(), m.Volume.SizeMib)
		}
		restored := filepath.Join(tmp, m.Volume.Uid)
		if err := hostfs.CopyFile(ctx, from, restored); err != nil {
			return err
		}
		// The disk may have grown since the snapshot, and a smaller file would count as shrunk.
		if err := os.Truncate(restored, int64(m.Volume.SizeMib)<<20); err != nil {
			return err
		}
	}
	if err := durable.SyncTree(tmp); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, aloneTimeout)
	defer cancel()
	for err := v.reserveAlone(mounts); err != nil; err = v.reserveAlone(mounts) {
		select {
		case <-ctx.Done():
			return err
		case <-time.After(20 * time.Millisecond):
		}
	}
	defer func() {
		for _, m := range mounts {
			if !hostfs.Exists(dir) { // otherwise the next daemon continues, and nothing may use the volumes before
				v.unreserve(m.Volume.Uid)
			}
		}
	}()
	for _, m := range mounts {
		if err := v.prepareReplacement(ctx, m.Volume.Uid, filepath.Join(tmp, m.Volume.Uid)); err != nil {
			return err
		}
	}
	if err := durable.Rename(tmp, dir); err != nil {
		return err
	}
	return v.finishReplacement(dir)
}

// prepareReplacement prepares a reserved volume, and the file at a path, for the replacement of the volume's file.
func (v *Volumes) prepareReplacement(ctx context.Context, uid, path string) error {
	present, err := os.Lstat(v.DiskPath(uid))
	if err != nil {
		return err
	}
	next, err := os.Lstat(path)
	if err != nil {
		return err
	}

	// The disk may have grown after the snapshot, and a smaller file would count as lost.
	size := max(present.Size(), next.Size())
	if err := errors.Join(os.Truncate(path, size), durable.SyncFile(path)); err != nil {
		return err
	}
	return blockserver.MarkChanged(ctx, v.dirOf(uid), uint64(size))
}

// reserveAlone reserves all volumes and ends their sessions, or returns why the file of one can't be replaced now.
func (v *Volumes) reserveAlone(mounts []*logv1.VolumeConfig) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, m := range mounts {
		o := v.newestOrder(m.Volume)
		switch {
		case v.busy[o.Uid] != "":
			return fmt.Errorf("the disk %s is in use: %s", m.Disk, v.busy[o.Uid])
		case v.isOpen(o.Uid):
			return fmt.Errorf("the disk %s is still open", m.Disk)
		case !replica.MayReplace(o.Replication):
			return fmt.Errorf("the other copies of the disk %s are still in sync, and dropping them requires a quorum of the servers", m.Disk)
		}
		if err := v.checkUnused(o.Uid); err != nil {
			return fmt.Errorf("the disk %s: %w", m.Disk, err)
		}
		if err := v.ensure(o); err != nil {
			return err
		}
	}
	for _, m := range mounts {
		v.busy[m.Volume.Uid] = "a snapshot is replacing the volume; after an error, restart the daemon"
	}
	v.syncServers()
	return nil
}

// finishReplacement moves each file in a directory to its volume, unless that is gone.
func (v *Volumes) finishReplacement(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if err == nil && v.exists(e.Name()) {
			err = durable.Rename(filepath.Join(dir, e.Name()), v.DiskPath(e.Name()))
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(os.RemoveAll(dir), durable.SyncDir(v.restoresDir()))
}

// recoverReplacements finishes or discards the restores of an earlier daemon.
func (v *Volumes) recoverReplacements() error {
	dirs, err := filepath.Glob(filepath.Join(v.restoresDir(), "*"))
	for _, dir := range dirs {
		if filepath.Ext(dir) == tempSuffix {
			err = errors.Join(err, os.RemoveAll(dir))
		} else {
			err = errors.Join(err, v.finishReplacement(dir))
		}
	}
	return err
}
