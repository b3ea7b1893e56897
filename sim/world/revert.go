package world

import (
	"fmt"
	"slices"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A start from a snapshot creates or replaces all volumes of its VM in one step. If the guest never runs, the
// earlier files return, unless one of the volumes is replicated. The replaced data of named volumes are not modelled.

// replacedFile is a volume as it was before an uncommitted revert.
type replacedFile struct {
	uid      string
	data     uint64
	vanished *Volume // the file was missing; nil: it was there
}

// DataOf returns the content that a snapshot has for a disk.
func (s *Snapshot) DataOf(disk string) uint64 {
	if data, isReadOnly := s.readOnly[disk]; isReadOnly {
		return data
	}
	return s.Disk
}

// readOnlyData returns the content of the volumes that a guest only reads, by disk.
func (g *Guest) readOnlyData() map[string]uint64 {
	data := map[string]uint64{}
	for _, c := range g.Mounts {
		if file := g.Machine.Volumes[c.Volume.Uid]; file != nil && c.ReadOnly {
			data[c.Disk] = file.Data
		}
	}
	return data
}

func revertID(vm string, index uint64) string { return fmt.Sprintf("%s/%d", vm, index) }

// skipFinishedRestore makes a start an ordinary one if a volume shows that its restore was committed.
func (m *Machine) skipFinishedRestore(a *vmm.Action, dir *Dir) {
	if a.Restore == nil {
		return
	}

	isReverted := func(c *logv1.VolumeConfig) bool {
		file := m.Volumes[c.Volume.Uid]
		return file != nil && file.reverted == revertID(dir.UID, a.Restore.Index)
	}
	if slices.ContainsFunc(a.Assignment.Volumes, isReverted) {
		dir.Restored = a.Restore.Index
		m.saveRecord(dir)
		a.Restore = nil
	}
}

// restoreDisks gives the volumes of a VM the content of the action's snapshot, if it has one.
func (d *Daemon) restoreDisks(dir *Dir, a vmm.Action) (err string) {
	m := d.Machine
	w := d.Machine.w
	m.undoRestore(dir)
	dir.FromSnapshot = nil
	dir.loader = d.PID
	if a.Restore == nil {
		return ""
	}

	snapshot := m.Snapshots[a.Restore.Uid]
	if snapshot == nil || !snapshot.Complete {
		return "the snapshot's files are not here any more"
	}
	if _, fails := w.DrawFailpoint("RestoreFails", m.Place(), w.Rates.SnapshotFails, 0, 0); fails {
		return "the disk is full"
	}
	if err := d.revertVolumes(dir, snapshot); err != "" {
		d.ReportVolumes()
		return err
	}

	dir.Restoring = a.Restore.Index
	dir.restoredFrom = snapshot
	if a.Restore.Memory {
		dir.FromSnapshot = snapshot
		dir.keepPaused = a.Assignment.GetPaused()
	}
	return ""
}

// revertVolumes creates the new volumes of a VM from a snapshot, and replaces all others or none.
func (d *Daemon) revertVolumes(dir *Dir, snapshot *Snapshot) (err string) {
	m := d.Machine
	var existing []*logv1.VolumeConfig
	for _, mount := range dir.mounts {
		desired := d.newestDesired(mount.Volume)
		isMirror := desired.Replication != nil && !desired.Replication.Writer
		switch {
		case m.Volumes[desired.Uid] != nil || d.hasExisted(desired) || isMirror:
			existing = append(existing, mount)
		case d.listedVolume(desired.Uid).GetRemove():
			return "the volume was deleted"
		default:
			m.installFromSnapshot(desired, snapshot.DataOf(mount.Disk))
		}
	}

	for _, mount := range existing {
		if err := m.ensureReplaceable(d.newestDesired(mount.Volume)); err != "" {
			return err
		}
	}

	for _, mount := range existing {
		m.replaceFile(dir, d.newestDesired(mount.Volume), snapshot.DataOf(mount.Disk))
	}
	return ""
}

func (m *Machine) installFromSnapshot(o *logv1.DesiredVolume, data uint64) {
	m.w.TraceText(m, "volume "+o.Name+" ("+o.Uid+") is made from a snapshot")
	m.Volumes[o.Uid] = NewVolume(o)
	m.confirmCopy(o)
	m.WriteVolume(m.Volumes[o.Uid], data)
}

// ensureReplaceable applies the desired state of a volume, or returns why its file can't be replaced now. A real host waits
// for the mirrors, and this one leaves that to the next attempt.
func (m *Machine) ensureReplaceable(o *logv1.DesiredVolume) (err string) {
	if by := m.OpenedBy(o.Uid, "", false); by != "" {
		return "volume " + o.Name + " is open: VM " + by + " has it"
	}
	if err := m.confirmCopy(o); err != "" {
		return err
	}
	if err := m.w.Replicator.Update(m, o); err != "" {
		return err
	}

	switch file := m.Volumes[o.Uid]; {
	case file == nil && o.Replication != nil:
		return errVanished
	case file != nil && file.Blocks != nil && !replica.MayReplace(file.Blocks.Desired):
		return "the other copies are still in sync"
	}
	return ""
}

func (m *Machine) replaceFile(dir *Dir, o *logv1.DesiredVolume, data uint64) {
	w := m.w
	file := m.Volumes[o.Uid]
	if file == nil {
		if away := w.VanishedVolumes[o.Uid]; away != nil {
			dir.replaced = append(dir.replaced, replacedFile{uid: o.Uid, data: away.Data, vanished: away})
		}
		delete(w.VanishedVolumes, o.Uid)
		delete(m.Daemon.volumeErrors, o.Uid)
		m.installFromSnapshot(o, data)
		return
	}

	w.TraceText(m, fmt.Sprintf("a snapshot replaces volume %s (%s)", file.Name, file.UID))
	dir.replaced = append(dir.replaced, replacedFile{uid: o.Uid, data: file.Data})
	if file.Blocks != nil {
		w.Replicator.Restore(m, file, data)
	}
	if !file.HasReplicationSessions {
		m.WriteVolume(file, data)
	}
}

// undoRestore ends a restore whose guest has never run. A real host does so before anything else uses the volumes.
func (m *Machine) undoRestore(dir *Dir) {
	replaced := dir.replaced
	dir.replaced = nil
	dir.Restoring = 0

	for _, before := range replaced {
		file := m.Volumes[before.uid]
		if file == nil || file.Blocks != nil || m.OpenedBy(before.uid, dir.UID, false) != "" {
			return
		}
	}

	for _, before := range replaced {
		m.w.TraceText(m, "volume "+before.uid+" is as before the revert")
		m.WriteVolume(m.Volumes[before.uid], before.data)
		if before.vanished == nil {
			continue
		}

		m.w.VanishedVolumes[before.uid] = before.vanished
		Emit(m.w, VolumeVanished{before.uid})
		delete(m.Volumes, before.uid)
		if m.Daemon != nil {
			m.Daemon.ScheduleReconcile(int64(time.Second))
		}
	}
}

// commitRestore makes a restore final, because its guest runs from now on.
func (d *Dir) commitRestore(w *World, m *Machine) {
	Emit(w, SnapshotRestored{Machine: m, Dir: d, Snapshot: d.restoredFrom, Mounts: d.mounts})
	for _, c := range d.mounts {
		if file := m.Volumes[c.Volume.Uid]; file != nil {
			file.reverted = revertID(d.UID, d.Restoring)
		}
	}

	_ = d.CommitRestore(d.writeRecord) // this write never fails
	d.replaced = nil
}

// IsVolumeOfClone reports whether the named volume with a uid was created for a clone.
func IsVolumeOfClone(uid string) bool { return strings.Contains(uid, ".clone-") }
