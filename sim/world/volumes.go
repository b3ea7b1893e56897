package world

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// Volume is the file of a named volume or of an own disk, and is created and removed atomically. The content is one number
// (see Snapshot). A guest's writes are durable, but a mirror's writes survive a power loss only after
// SyncData.
//
// The copy of a migration is marked as arriving until the takeover, or until the cluster confirms
// it.
//
// The adapter may be slow, run out of space (VolumeFull), or crash around each change. The file of a
// closed volume may vanish (VolumeGone, or DiskGone at a start), possibly leaving a truncated file (VolumeShrinks), and return
// (VolumeBack, DiskBack). An upload may never end (ImportBreaks). As in production, the adapter never:
//   - creates a volume a second time;
//   - changes an open volume;
//   - gives a volume to two VMs if one of them writes.
type Volume struct {
	UID, Name   string
	Owner, Disk string // of an own disk: the uid of its VM, and its name there
	MiB         uint64
	Format      logv1.VolumeFormat

	CopyID        uint64 // the migration that created this copy
	Arriving      bool   // the copy may be incomplete
	Data, durable uint64
	reverted      string   // identifies the newest committed revert
	vanishedFrom  uint64   // of a vanished volume: the id of its host
	shrunkOn      *Machine // of a vanished volume: the machine that has a truncated file in its place, or nil

	IsOfEarlierNode bool // the machine had the volume when it lost its database

	label                  *logv1.CopyLabel // without Blocks
	Blocks                 *blocks.Copy     // nil: the volume has one copy
	HasReplicationSessions bool             // Blocks has the content, in the place of Data
}

// The errors of several operations on volumes.
const (
	errVanished   = "this host had the volume, and it is gone"
	errNotArrived = "the volume's data have not arrived yet"
	errOtherCopy  = "this host has another copy of the volume"
)

// NewVolume returns an empty file for a desired volume.
func NewVolume(o *logv1.DesiredVolume) *Volume {
	return &Volume{
		UID:    o.Uid,
		Name:   o.Name,
		Owner:  o.Owner,
		Disk:   o.Disk,
		MiB:    o.SizeMib,
		Format: o.Format,
		CopyID: o.CopyId,
		label:  &logv1.CopyLabel{},
	}
}

// Label returns the label of the file.
func (v *Volume) Label() *logv1.CopyLabel {
	if v.Blocks != nil {
		return v.Blocks.Label
	}
	return v.label
}

// WriteVolume durably gives a file the newest data of its volume.
func (m *Machine) WriteVolume(v *Volume, data uint64) {
	v.Data = data
	v.SyncData()
	Emit(m.w, VolumeWritten{m, v})
}

// Replicator is the part of the adapter that keeps the copies of replicated volumes: see package mirrors.
// The methods that return a string return an error text.
type Replicator interface {
	CreateMirror(*Machine, *logv1.DesiredVolume) string
	// Update passes a desired state to an existing copy. Applied follows a whole list of desired volumes.
	Update(*Machine, *logv1.DesiredVolume) string
	Applied(*Machine, []*logv1.DesiredVolume)
	// End replaces the last copy of a volume by a file without Blocks.
	End(*Machine, *logv1.DesiredVolume) string
	Mount(*Machine, *Dir, *logv1.VolumeConfig) string
	Restore(m *Machine, v *Volume, data uint64) // replaces the content of a copy
	// AbandonWrites is blocks.Ledger.Reset for a volume, also if no file with Blocks is left of it.
	AbandonWrites(uid string, epoch *logv1.Incarnation)
	Describe(*Machine, *logv1.VolumeReport)
	// CloneFiles gives the volumes that a clone has got from its original their own content and labels.
	CloneFiles(original, clone *Machine)
	// Follow is called after each change of a machine's power, daemon or guests.
	Follow(*Machine)
	// IsWaiting flushes the disks of a guest, and reports whether one is not open or has not answered yet.
	IsWaiting(*Guest) bool
	// HasReplicationSession reports whether a block server runs for a guest.
	HasReplicationSession(*Guest) bool
}

// followCopies calls Replicator.Follow. A world that runs no VM needs no Replicator.
func (m *Machine) followCopies() {
	if r := m.w.Replicator; r != nil {
		r.Follow(m)
	}
}

// SyncData makes the volume's content durable.
func (v *Volume) SyncData() { v.durable = v.Data }

// WritableVolumes returns the volumes that the guest has open for writing, without a replication session.
func (g *Guest) WritableVolumes() (list []*Volume) {
	for _, c := range g.Mounts {
		if v := g.Machine.Volumes[c.Volume.Uid]; v != nil && !c.ReadOnly && !v.HasReplicationSessions {
			list = append(list, v)
		}
	}
	return list
}

// setDesiredVolumes stores the newest desired volumes, and schedules reconcileVolumes.
func (d *Daemon) setDesiredVolumes(a vmm.Action) {
	if a.Revision < d.desiredVolumes.Revision {
		return
	}
	d.desiredVolumes = a
	after := chance.Uniform(d.Machine.Rand, time.Millisecond, 2*time.Second)

	// A guest may wait for the desired state of a copy, so only a faulty host is sometimes slow with it.
	hasCopies := slices.ContainsFunc(a.Volumes, func(o *logv1.DesiredVolume) bool { return o.Replication != nil })
	isSlow := after%8 == 0 && d.Machine.w.Phase != Healed
	if hasCopies && !isSlow {
		after /= 40
	}
	d.ScheduleReconcile(after)
}

// ScheduleReconcile makes the daemon reconcile its volumes after a delay.
func (d *Daemon) ScheduleReconcile(after int64) {
	if d.desiredVolumes.ID != 0 {
		d.Machine.w.push(queued{
			at:    d.Machine.w.Now + after,
			kind:  evReconcile,
			m:     d.Machine,
			owner: d.PID,
			n:     d.desiredVolumes.ID,
		})
	}
}

func (d *Daemon) reconcileVolumes(actionID uint64) {
	if actionID != d.desiredVolumes.ID {
		return
	}

	m := d.Machine
	failed := map[string]string{}
	mustGrow := false
	for _, o := range d.desiredVolumes.Volumes {
		// With a crash point at each disk, a host with many VMs would hardly ever reach the end of its list.
		mayCrash := !m.isIdleDisk(o)
		if mayCrash && m.crashesAt(crashpoint.Volume.Before) {
			return
		}

		if m.awaitsUpload(o) {
			d.importVolume(o)
		} else if err := m.reconcileVolume(o); err != "" {
			failed[o.Uid] = err
		}
		if file := m.Volumes[o.Uid]; file != nil && file.MiB < o.SizeMib { // an open volume can't grow
			mustGrow = true
		}

		if mayCrash && m.crashesAt(crashpoint.Volume.After) {
			return
		}
	}

	m.w.Replicator.Applied(m, d.desiredVolumes.Volumes)
	d.appliedVolumes = d.desiredVolumes
	d.volumeErrors = failed
	d.ReportVolumes()
	if len(failed) > 0 || mustGrow {
		d.ScheduleReconcile(int64(30 * time.Second))
	}
}

// isIdleDisk reports whether a desired volume is an own disk with one copy, and neither labels nor removes a file.
func (m *Machine) isIdleDisk(o *logv1.DesiredVolume) bool {
	if o.Owner == "" || o.Replication != nil {
		return false
	}

	file := m.Volumes[o.Uid]
	return file == nil || (!o.Remove && replica.CompareEpochs(o.Epoch, file.Label().GetLastWriteEpoch()) <= 0)
}

// awaitsUpload reports whether a client provides the file of a desired volume.
func (m *Machine) awaitsUpload(o *logv1.DesiredVolume) bool {
	isPopulatedByStart := o.Owner != "" || IsVolumeOfClone(o.Uid)
	return m.awaitsContent(o) && !isPopulatedByStart && !IsVolumeFromBackup(o.Uid)
}

// awaitsContent reports whether a machine accepts a stream with the file of a desired volume.
func (m *Machine) awaitsContent(o *logv1.DesiredVolume) bool {
	isWriter := !o.Arriving && (o.Replication == nil || o.Replication.Writer)
	isNew := !o.Created && !o.Remove && m.Volumes[o.Uid] == nil
	return o.Written && isWriter && isNew
}

// IsVolumeFromBackup reports whether a uid is that of a volume for which the operator of a restore has accepted a backup.
func IsVolumeFromBackup(uid string) bool { return strings.Contains(uid, ".backup-") }

// PopulateVolume gives a volume the data of its backup, if the daemon has its desired state.
func (d *Daemon) PopulateVolume(uid string) {
	m := d.Machine
	for _, o := range d.appliedVolumes.Volumes {
		if o.Uid != uid || !m.awaitsContent(o) || m.Busy {
			continue
		}

		m.receiveVolume(o)
		m.w.CountEvent("VolumeFilled")
		d.ReportVolumes()
		d.ScheduleReconcile(int64(time.Millisecond))
	}
}

// receiveVolume creates the file of a desired volume from a complete stream.
func (m *Machine) receiveVolume(o *logv1.DesiredVolume) {
	m.Volumes[o.Uid] = NewVolume(o)
	m.confirmCopy(o)
	m.WriteVolume(m.Volumes[o.Uid], chance.Scramble(uint64(m.w.Now)))
	m.w.TraceText(m, "volume "+o.Name+" ("+o.Uid+") is uploaded")
}

// importVolume begins the upload of a volume that is created with content. A client uploads only once.
func (d *Daemon) importVolume(o *logv1.DesiredVolume) {
	m := d.Machine
	w := d.Machine.w
	if w.importedVolumes[o.Uid] || m.Busy { // of two clones, the one with the data might be wiped
		return
	}

	w.importedVolumes[o.Uid] = true
	d.Importing[o.Uid] = true
	d.RunLater(chance.Uniform(m.Rand, 50*time.Millisecond, 10*time.Second), func() {
		delete(d.Importing, o.Uid)
		_, breaks := w.DrawFailpoint("ImportBreaks", m.Place(), w.Rates.VolumeFull, 0, 0)
		if !breaks && !m.Busy {
			m.receiveVolume(o)
			w.CountEvent("VolumeImported")
		}

		d.ReportVolumes()
		d.ScheduleReconcile(int64(30 * time.Second))
	})
}

// disturbVolume lets the file of a volume vanish or return.
func (m *Machine) disturbVolume(o *logv1.DesiredVolume) {
	w := m.w
	if away := w.VanishedVolumes[o.Uid]; away != nil {
		m.drawReturn(away, "VolumeBack")
		return
	}

	rate := w.Rates.VolumeGone
	if o.Owner != "" { // these are many, and DiskGone hits them too
		rate /= 20
	}
	m.drawVanishing(o, "VolumeGone", rate)
}

// drawVanishing lets a failpoint take the only copy of a closed volume. A loss before the cluster has recorded
// the file can't be detected after a restart of the daemon, and is not simulated.
func (m *Machine) drawVanishing(o *logv1.DesiredVolume, failpoint string, rate float64) {
	w := m.w
	file := m.Volumes[o.Uid]
	isOnlyCopy := file != nil && file.Blocks == nil && !file.Arriving
	if !isOnlyCopy || m.Busy {
		return
	}

	record := w.Newest.Volumes[o.Name]
	isRecorded := record.GetUid() == o.Uid && record.NodeId == m.ID && record.IsCreated()
	if !isRecorded || record.IsDeleting() || m.isOpen(file) {
		return
	}
	if _, gone := w.DrawFailpoint(failpoint, m.Place(), rate, 0, 0); !gone {
		return
	}

	w.TraceText(m, "volume "+o.Name+" ("+o.Uid+") is gone")
	file.vanishedFrom = m.ID
	w.VanishedVolumes[o.Uid] = file
	Emit(w, VolumeVanished{o.Uid})
	delete(m.Volumes, o.Uid)

	if _, shrinks := w.DrawFailpoint("VolumeShrinks", m.Place(), 0.5, 0, 0); shrinks {
		w.TraceText(m, "volume "+o.Name+" ("+o.Uid+") has a truncated file")
		file.shrunkOn = m
	}
}

// drawReturn lets a failpoint bring a vanished file back.
func (m *Machine) drawReturn(away *Volume, failpoint string) {
	w := m.w
	if away.vanishedFrom != m.ID || m.Volumes[away.UID] != nil || m.Busy {
		return
	}
	if _, back := w.DrawFailpoint(failpoint, m.Place(), 0.2, 0, 0); !back {
		return
	}

	w.TraceText(m, "volume "+away.Name+" ("+away.UID+") is back")
	away.shrunkOn = nil
	m.Volumes[away.UID] = away
	delete(w.VanishedVolumes, away.UID)
	delete(m.Daemon.volumeErrors, away.UID)
	m.Daemon.ScheduleReconcile(int64(30 * time.Second))
}

// describeShrunk returns the report of the truncated file that a machine has for a desired volume, or nil.
func (m *Machine) describeShrunk(o *logv1.DesiredVolume) *logv1.VolumeReport {
	lost := m.w.VanishedVolumes[o.Uid]
	if lost == nil || lost.shrunkOn != m {
		return nil
	}
	if o.Remove || m.Volumes[o.Uid] != nil { // the file was orphaned
		return nil
	}
	return &logv1.VolumeReport{
		Uid:    o.Uid,
		Name:   o.Name,
		Format: o.Format,
		CopyId: lost.CopyID,
		Error:  "the file is smaller than it was",
		Fault:  logv1.FileFault_FILE_FAULT_SHRUNK,
	}
}

// ReportVolumes reports the volumes to the node.
func (d *Daemon) ReportVolumes() { d.sendObservation(core.Observed{Volumes: d.volumeInventory()}) }

// volumeInventory returns the report of a machine's volumes.
func (d *Daemon) volumeInventory() *logv1.VolumeInventory {
	m := d.Machine
	applied := d.appliedVolumes
	failed := d.volumeErrors
	inventory := &logv1.VolumeInventory{Revision: applied.Revision}

	for _, file := range SortedValues(m.Volumes) {
		d.seenVolumes[file.UID] = !file.Arriving
		report := &logv1.VolumeReport{
			Uid:      file.UID,
			Name:     file.Name,
			Format:   file.Format,
			SizeMib:  file.MiB,
			Error:    failed[file.UID],
			CopyId:   file.CopyID,
			Arriving: file.Arriving,
			Label:    file.label,
		}
		m.w.Replicator.Describe(m, report)
		inventory.Volumes = append(inventory.Volumes, report)
	}

	// Desired volumes without a usable file are reported too, if something is wrong with them.
	for _, desired := range applied.Volumes {
		if shrunk := m.describeShrunk(desired); shrunk != nil {
			inventory.Volumes = append(inventory.Volumes, shrunk)
		} else if m.Volumes[desired.Uid] == nil && failed[desired.Uid] != "" {
			inventory.Volumes = append(inventory.Volumes, &logv1.VolumeReport{
				Uid:    desired.Uid,
				Name:   desired.Name,
				Format: desired.Format,
				Absent: true,
				Error:  failed[desired.Uid],
			})
		}
	}
	return inventory
}

// reconcileVolume creates, labels, grows or removes a volume as requested, or returns an error text.
func (m *Machine) reconcileVolume(o *logv1.DesiredVolume) string {
	switch {
	case m.Daemon.Importing[o.Uid]:
		return "the volume is being written"
	case o.Remove:
		return m.removeVolume(o)
	case o.Arriving: // the move creates the file
		return ""
	}

	m.disturbVolume(o)
	switch file := m.Volumes[o.Uid]; {
	case file == nil:
		return m.reconcileAbsent(o)
	case file.CopyID != o.CopyId && file.Arriving:
		return "the file is an incomplete copy of another move"
	case file.CopyID != o.CopyId: // the report shows the id of that copy
		return ""
	case file.MiB < o.SizeMib && !m.isOpen(file):
		file.MiB = o.SizeMib
	}

	if err := m.confirmCopy(o); err != "" {
		return err
	}
	return m.w.Replicator.Update(m, o)
}

// reconcileAbsent creates the file of a desired volume if the host may, or returns an error text.
func (m *Machine) reconcileAbsent(o *logv1.DesiredVolume) string {
	switch {
	case o.Replication != nil && !o.Replication.Writer:
		return m.w.Replicator.CreateMirror(m, o)
	case m.Daemon.hasExisted(o):
		return errVanished
	case o.Written: // an upload or a start creates the file
		return ""
	}

	if _, full := m.w.DrawFailpoint("VolumeFull", m.Place(), m.w.Rates.VolumeFull, 0, 0); full {
		return "no space for a disk of the VM"
	}
	m.createVolume(o)
	return m.w.Replicator.Update(m, o)
}

// createVolume creates the empty file of a writer.
func (m *Machine) createVolume(o *logv1.DesiredVolume) {
	m.Volumes[o.Uid] = NewVolume(o)
	m.confirmCopy(o)
	m.w.TraceText(m, "volume "+o.Name+" ("+o.Uid+") is made")
	Emit(m.w, VolumeCreated{m, o})
}

// confirmCopy makes the file of a desired volume, if it exists, the volume: it stores the label, and then clears the mark of a move.
func (m *Machine) confirmCopy(o *logv1.DesiredVolume) string {
	file := m.Volumes[o.Uid]
	if file == nil || o.Arriving {
		return ""
	}
	if file.CopyID != o.CopyId {
		return errOtherCopy
	}
	if err := m.storeSoleLabel(file, o); err != "" {
		return err
	}

	if file.Owner == "" { // a staged volume gets its name and its owner after its data
		file.Name = o.Name
		file.Owner = o.Owner
		file.Disk = o.Disk
	}
	if file.Arriving {
		file.Arriving = false
		m.w.TraceText(m, fmt.Sprintf("volume %s (%s) has come by migration %d", file.Name, file.UID, file.CopyID))
		Emit(m.w, VolumeReceived{m, file})
	}
	return ""
}

// storeSoleLabel stores the epoch of a desired volume with one copy. That ends an earlier replication.
func (m *Machine) storeSoleLabel(file *Volume, o *logv1.DesiredVolume) string {
	if o.Replication != nil || o.Epoch == nil {
		return ""
	}

	label, err := replica.SoleLabel(file.Label(), o)
	if err != nil {
		return err.Error()
	}
	if file.Blocks != nil && label == file.Label() { // the replication has begun after this epoch
		return replica.ErrStaleDesiredState.Error()
	}
	if file.Blocks != nil {
		if err := m.w.Replicator.End(m, o); err != "" {
			return err
		}
	}

	m.Volumes[o.Uid].label = label
	return ""
}

// removeVolume deletes the file of a desired volume, or returns an error text.
func (m *Machine) removeVolume(o *logv1.DesiredVolume) string {
	if away := m.w.VanishedVolumes[o.Uid]; away != nil && away.vanishedFrom == m.ID {
		delete(m.w.VanishedVolumes, o.Uid)
	}

	file := m.Volumes[o.Uid]
	if file == nil {
		return ""
	}
	isForOtherCopy := file.CopyID != o.CopyId || (o.Arriving && !file.Arriving)
	if isForOtherCopy {
		return ""
	}
	if m.isOpen(file) {
		return "a VM has the volume open"
	}

	m.w.TraceText(m, "volume "+file.Name+" ("+file.UID+") is removed")
	delete(m.Volumes, o.Uid)
	delete(m.Daemon.seenVolumes, o.Uid)
	Emit(m.w, VolumeDeleted{m, file, o.Deletion})
	return ""
}

// isOpen reports whether a VM has a file open. For an own disk, it is faster than OpenedBy.
func (m *Machine) isOpen(file *Volume) bool {
	if file.Owner == "" {
		return m.OpenedBy(file.UID, "", false) != ""
	}

	dir, ok := m.Dirs.Get(file.Owner)
	return ok && dir.HasProcess() && slices.ContainsFunc(dir.mounts, func(c *logv1.VolumeConfig) bool { return c.Volume.Uid == file.UID })
}

// OpenedBy returns the uid of a VM that has a volume open, or "". The VM with the uid in but is
// ignored.
func (m *Machine) OpenedBy(uid, but string, onlyWriters bool) (by string) {
	m.Dirs.Scan(func(vm string, dir *Dir) bool {
		for _, mount := range dir.mounts {
			isOtherUser := vm != but && dir.HasProcess() && mount.Volume.Uid == uid
			if isOtherUser && (!onlyWriters || !mount.ReadOnly) {
				by = vm
			}
		}
		return by == ""
	})
	return by
}
