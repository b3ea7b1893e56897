package world

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/storage"
)

// This file has the calls of the store at the start and the end of a guest, in the order of vmm/executor.

// hasOwnDisk reports whether the machine has the file of any own disk of an assignment.
func (m *Machine) hasOwnDisk(a *logv1.Assignment) bool {
	return slices.ContainsFunc(a.GetVolumes(), func(c *logv1.VolumeConfig) bool {
		return c.Volume.Owner != "" && m.Volumes[c.Volume.Uid] != nil
	})
}

// checkVolumes precedes the record of a start, and returns the uids of the own disks that are lost.
// It makes the start an ordinary one if the volumes show that its restore was committed.
func (d *Daemon) checkVolumes(a *vmm.Action, dir *Dir) (missing []string, _ error) {
	d.releaseVolumes()
	if d.hasEnded() {
		return nil, strictfs.ErrKilled
	}

	mounts := a.Assignment.GetVolumes()
	for _, mount := range mounts {
		d.Machine.disturbMount(mount.Volume)
	}

	err := d.callStore(func() (err error) {
		if a.Restore != nil {
			isDone, err := d.store.Volumes.IsReverted(dir.UID, a.Restore.Index, storage.VolumesOf(a.Assignment))
			if !isDone {
				return err // the snapshot provides all disks
			}
			dir.Restored = a.Restore.Index
			d.Machine.saveRecord(dir)
			a.Restore = nil
		}

		for _, mount := range mounts {
			if mount.Volume.Owner == "" {
				continue
			}
			if lossErr := d.store.Volumes.CheckNotLost(mount.Volume); lossErr != nil {
				missing = append(missing, mount.Volume.Uid)
				err = lossErr
			}
		}
		return err
	})
	return missing, err
}

// openVolumes reverts, creates and opens the volumes of a start whose attempt is recorded.
func (d *Daemon) openVolumes(dir *Dir, a vmm.Action) error {
	dir.FromSnapshot = nil
	dir.loader = d.PID
	if len(dir.mounts) == 0 && a.Restore == nil {
		return nil
	}

	d.volumeUsers = append(d.volumeUsers, dir)
	if a.Restore != nil {
		if err := d.revertVolumes(dir, a); err != nil {
			return err
		}
	}
	if err := d.callStore(func() error { return d.acquireVolumes(dir, a.Verb == vmm.Receive) }); err != nil {
		return err
	}

	if a.Restore != nil && !a.Restore.Memory { // the guest boots from the restored disks at once
		return d.commitRestore(dir)
	}
	return nil
}

func (d *Daemon) acquireVolumes(dir *Dir, isIncoming bool) error {
	volumes := d.store.Volumes
	for _, mount := range dir.mounts {
		if mount.Volume.Owner == "" {
			continue
		}
		if err := d.createBlank(mount.Volume); err != nil {
			return err
		}
	}
	if err := volumes.AwaitBlockServers(context.Background(), dir.mounts); err != nil {
		return err
	}

	acquire := volumes.Acquire
	if isIncoming {
		acquire = volumes.AcquireIncoming
	}
	disks, err := acquire(dir.UID, dir.mounts)
	if err != nil || d.system.crashes {
		return err
	}

	for i, disk := range disks {
		dir.volumes[i].Created = !isIncoming
		dir.volumes[i].Server = disk.Server
	}
	return nil
}

// revertVolumes gives the volumes of a VM the content of the action's snapshot.
func (d *Daemon) revertVolumes(dir *Dir, a vmm.Action) error {
	m := d.Machine
	w := m.w
	snapshot := m.Snapshots[a.Restore.Uid]
	if snapshot == nil || !snapshot.Complete {
		return errors.New("the snapshot's files are not here any more")
	}
	if _, fails := w.DrawFailpoint("RestoreFails", m.Place(), w.Rates.SnapshotFails, 0, 0); fails {
		return storage.ErrSnapshotFull
	}

	for _, mount := range dir.mounts {
		revert := replacement{vm: dir.UID, after: snapshot.DataOf(mount.Disk), wasMissing: true}
		if file := m.Volumes[mount.Volume.Uid]; file != nil {
			revert.before = file.Data
			revert.wasMissing = false
		}
		revert.wasLost = revert.wasMissing && !d.store.Volumes.IsNew(mount.Volume)
		m.replacements[mount.Volume.Uid] = revert
	}
	err := d.callStore(func() error {
		return d.store.Volumes.Revert(context.Background(), a.Assignment, a.Restore, d.store.Snapshots.Dir(snapshot.UID))
	})
	if err != nil {
		return err
	}

	dir.Restoring = a.Restore.Index
	dir.restoredFrom = snapshot
	if a.Restore.Memory {
		dir.FromSnapshot = snapshot
		dir.keepPaused = a.Assignment.GetPaused()
	}
	return nil
}

// commitRestore makes a restore final, because its guest runs from now on.
func (d *Daemon) commitRestore(dir *Dir) error {
	m := d.Machine
	if dir.Restoring == 0 { // an earlier daemon has committed it
		return nil
	}
	if err := d.callStore(func() error { return d.store.Volumes.CommitRevert(dir.UID, dir.Restoring, dir.volumes) }); err != nil {
		return err
	}

	Emit(m.w, SnapshotRestored{Machine: m, Dir: dir, Snapshot: dir.restoredFrom, Mounts: dir.mounts})
	_ = dir.CommitRestore(dir.writeRecord) // this write never fails
	m.endRevert(dir)
	return d.settleRevert(dir)
}

// settleRevert releases the earlier files of a VM's volumes after a committed restore, or else puts them back.
func (d *Daemon) settleRevert(dir *Dir) error {
	if err := d.callStore(func() error { return d.store.Volumes.SettleRevert(dir.UID) }); err != nil {
		return err
	}
	d.Machine.endRevert(dir)
	return nil
}

// endRevert records that the store must not replace the volumes of a VM any more.
func (m *Machine) endRevert(dir *Dir) {
	dir.Restoring = 0
	maps.DeleteFunc(m.replacements, func(uid string, revert replacement) bool {
		if revert.vm == dir.UID && m.Volumes[uid] != nil {
			delete(m.w.VanishedVolumes, uid)
		}
		return revert.vm == dir.UID
	})
}

// releaseVolumes releases the volumes of the VMs that have no process any more.
func (d *Daemon) releaseVolumes() {
	d.volumeUsers = slices.DeleteFunc(d.volumeUsers, func(dir *Dir) bool {
		if dir.HasProcess() {
			return false
		}

		_ = d.settleRevert(dir) // fails only if the daemon has ended
		d.runInStore(func() {
			if d.store.Volumes.Release(dir.UID) {
				after := chance.Uniform(d.Machine.Rand, time.Millisecond, time.Second)
				d.queueVolumeWork(after, func() { d.runInStore(d.store.Volumes.ApplyPending) })
			}
		})
		return true
	})
}

// adoptVolumes tells a new store which volumes the VMs of earlier daemons have had, and still have.
func (d *Daemon) adoptVolumes() (err error) {
	volumes := d.store.Volumes
	for _, dir := range d.Machine.Dirs.Values() {
		volumes.Remember(dir.volumes)
		if !dir.HasProcess() {
			err = errors.Join(err, d.settleRevert(dir))
			continue
		}

		d.volumeUsers = append(d.volumeUsers, dir)
		volumes.Adopt(dir.UID, dir.volumes)
		if !dir.BelongsElsewhere() {
			d.beginSessions(dir, nil)
		}
	}
	return err
}

// beginSessions lets the block servers of a VM open their copies.
func (d *Daemon) beginSessions(dir *Dir, mounts []*logv1.VolumeConfig) {
	d.runInStore(func() { d.store.Volumes.BeginReplicationSessions(dir.UID, mounts) })
}

// closeSessions ends the replication sessions of a VM that was handed over.
func (d *Daemon) closeSessions(dir *Dir) {
	d.runInStore(func() { d.store.Volumes.CloseReplicationSessions(dir.UID) })
}

// ServedGuest returns the guest that may write a volume through a block server, and the name of that server. The guest may be nil.
func (m *Machine) ServedGuest(uid string) (*Guest, string) {
	for _, guest := range m.Guests {
		i := slices.IndexFunc(guest.Dir.volumes, func(open storage.OpenVolume) bool { return open.Volume == uid && open.Server != "" })
		if i < 0 || guest.Incoming != 0 || guest.Dir.HandedOver != 0 {
			continue
		}
		if dir, _ := m.Dirs.Get(guest.Dir.UID); dir == guest.Dir { // a suspended guest may outlive the disk
			return guest, dir.volumes[i].Server
		}
	}
	return nil, ""
}

// WritableVolumes returns the volumes that the guest has open for writing, without a replication session.
func (g *Guest) WritableVolumes() (list []*Volume) {
	for _, c := range g.Mounts {
		if v := g.Machine.Volumes[c.Volume.Uid]; v != nil && !c.ReadOnly && !v.HasReplicationSessions {
			list = append(list, v)
		}
	}
	return list
}

// flushDisks writes the data of a guest that exits, or is about to be saved, suspended or handed over, to its volumes.
func (g *Guest) flushDisks() {
	hasRun := !g.AwaitsResume && g.Incoming == 0 && !g.awaitsTemplate && !g.neverBoots
	if !hasRun || g.HasLeft || g.Suspended {
		return
	}

	m := g.Machine
	for _, v := range g.WritableVolumes() {
		m.WriteData(v, g.CurrentData())
		m.SyncData(v)
		Emit(m.w, VolumeWritten{m, v})
	}
}
