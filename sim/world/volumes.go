package world

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
)

// Volume is a volume file, which is created and removed atomically. The content is one number
// (see Snapshot). A guest's writes are durable, but a mirror's writes survive a power loss only after
// SyncData.
//
// The copy of a migration is marked as arriving until the takeover, or until the cluster confirms
// it.
//
// The adapter may be slow, run out of space (VolumeFull), or crash around each change. The file of a
// closed volume may vanish (VolumeGone), possibly leaving a truncated file (VolumeShrinks), and return
// (VolumeBack). An upload may never end (ImportBreaks). As in production, the adapter never:
//   - creates a volume a second time;
//   - changes an open volume;
//   - gives a volume to two VMs if one of them writes.
type Volume struct {
	UID, Name string
	MiB       uint64
	Format    logv1.VolumeFormat

	Copy          uint64 // the migration that created this copy
	Arriving      bool   // the copy may be incomplete
	Data, durable uint64
	shrunkOn      *Machine // of a vanished volume: the machine that has a truncated file in its place, or nil

	IsOfEarlierNode bool // the machine had the volume when it lost its database

	Blocks      *blocks.Copy // nil: the volume has no label
	HasSessions bool         // Blocks has the content, in the place of Data
}

// Replicator is the part of the adapter that keeps the copies of replicated volumes: see package mirrors.
// The methods that return a string return an error text.
type Replicator interface {
	CreateMirror(*Machine, *logv1.VolumeOrder) string
	// Update passes an order to an existing copy. Applied follows a whole list of orders.
	Update(*Machine, *logv1.VolumeOrder) string
	Applied(*Machine, []*logv1.VolumeOrder)
	// AdoptDisks creates the volumes for a VM's own disks, and returns the uids of missing disks.
	AdoptDisks(*Machine, *Dir, *logv1.Assignment) []string
	Mount(*Machine, *Dir, *logv1.VolumeConfig) string
	Restore(m *Machine, a *logv1.Assignment, data uint64) string // replaces the content of a VM's own volumes
	Describe(*Machine, *logv1.VolumeReport)
	// CloneFiles gives the volumes that a clone has got from its original their own content and labels.
	CloneFiles(original, clone *Machine)
	// Follow is called after each change of a machine's power, daemon or guests.
	Follow(*Machine)
	// IsWaiting flushes the disks of a guest, and reports whether one is not open or has not answered yet.
	IsWaiting(*Guest) bool
}

// followCopies calls Replicator.Follow. A world that runs no VM needs no Replicator.
func (m *Machine) followCopies() {
	if r := m.w.Replicator; r != nil {
		r.Follow(m)
	}
}

// SyncData makes the volume's content durable.
func (v *Volume) SyncData() { v.durable = v.Data }

// markMountsArrived marks the copies that a migration has brought for a VM as complete.
func (m *Machine) markMountsArrived(mounts []*logv1.VolumeConfig, migration uint64) {
	for _, c := range mounts {
		if v := m.Volumes[c.Volume.Uid]; v != nil && !c.ReadOnly && !v.HasSessions && v.Copy == migration {
			m.markArrived(v)
		}
	}
}

// markArrived marks the copy of a volume as complete.
func (m *Machine) markArrived(v *Volume) {
	if v != nil && v.Arriving {
		v.Arriving = false
		m.w.TraceText(m, fmt.Sprintf("volume %s (%s) has come by migration %d", v.Name, v.UID, v.Copy))
		Emit(m.w, VolumeReceived{v})
	}
}

// createMirrorTarget creates the file for a volume of an incoming VM, or returns an error text.
func (m *Machine) createMirrorTarget(o *logv1.VolumeOrder) string {
	if d := m.Daemon; d != nil && d.volumeOrders.Revision >= o.Copy && !slices.ContainsFunc(d.volumeOrders.Volumes, func(now *logv1.VolumeOrder) bool {
		return now.Uid == o.Uid && now.Copy == o.Copy && now.Arriving && !now.Remove
	}) {
		return "the volume is not expected here any more"
	}
	if v := m.Volumes[o.Uid]; v != nil && !v.Arriving {
		return "this host has one of that uid already"
	}
	if _, full := m.w.DrawFailpoint("VolumeFull", m.Place(), m.w.Rates.VolumeFull, 0, 0); full {
		return "no space for a disk of the VM"
	}
	m.Volumes[o.Uid] = &Volume{
		UID: o.Uid, Name: o.Name, MiB: o.SizeMib, Format: o.Format, Copy: o.Copy, Arriving: !mutant.On("CopyUnmarked"),
	}
	m.w.TraceText(m, fmt.Sprintf("volume %s (%s) comes by migration %d", o.Name, o.Uid, o.Copy))
	return ""
}

// WritableVolumes returns the volumes that the guest has open for writing, without a session.
func (g *Guest) WritableVolumes() (list []*Volume) {
	for _, c := range g.Mounts {
		if v := g.Machine.Volumes[c.Volume.Uid]; v != nil && !c.ReadOnly && !v.HasSessions {
			list = append(list, v)
		}
	}
	return list
}

// setVolumeOrders stores the newest orders, and schedules reconcileVolumes.
func (d *Daemon) setVolumeOrders(a vmm.Action) {
	if a.Revision >= d.volumeOrders.Revision {
		d.volumeOrders = a
		after := chance.Uniform(d.Machine.Rand, time.Millisecond, 2*time.Second)

		// A guest may wait for the orders of a copy, so only a faulty host is sometimes slow with them.
		hasCopies := slices.ContainsFunc(a.Volumes, func(o *logv1.VolumeOrder) bool { return o.Replication != nil })
		isSlow := after%8 == 0 && d.Machine.w.Phase != Healed
		if hasCopies && !isSlow {
			after /= 40
		}
		d.ScheduleReconcile(after)
	}
}

// ScheduleReconcile makes the daemon execute its newest orders for volumes after a delay.
func (d *Daemon) ScheduleReconcile(after int64) {
	if d.volumeOrders.ID != 0 {
		d.Machine.w.push(queued{at: d.Machine.w.Now + after, kind: evReconcile, m: d.Machine, owner: d.PID, n: d.volumeOrders.ID})
	}
}

func (d *Daemon) reconcileVolumes(order uint64) {
	if order != d.volumeOrders.ID {
		return
	}
	failed, again := map[string]string{}, false
	for _, o := range d.volumeOrders.Volumes {
		if d.Machine.crashesAt(crashpoint.Volume.Before) {
			return
		}
		record := d.Machine.w.Newest.Volumes[o.Name]
		hasClient := o.Replication == nil || o.Replication.Writer && record.GetUid() == o.Uid && record.Owner == ""
		if o.Written && !o.Made && !o.Remove && d.Machine.Volumes[o.Uid] == nil && hasClient {
			d.importVolume(o)
		} else if err := d.Machine.reconcileVolume(o); err != "" {
			failed[o.Uid] = err
		}
		v := d.Machine.Volumes[o.Uid]
		again = again || v != nil && v.MiB < o.SizeMib // an open volume can't grow
		if d.Machine.crashesAt(crashpoint.Volume.After) {
			return
		}
	}
	d.Machine.w.Replicator.Applied(d.Machine, d.volumeOrders.Volumes)
	d.appliedVolumes, d.volumeErrors = d.volumeOrders, failed
	d.ReportVolumes()
	if len(failed) > 0 || again {
		d.ScheduleReconcile(int64(30 * time.Second))
	}
}

// importVolume begins the upload of a volume that is created with content. A client uploads only once.
func (d *Daemon) importVolume(o *logv1.VolumeOrder) {
	m, w := d.Machine, d.Machine.w
	if w.importedVolumes[o.Uid] || m.Busy { // of two clones, the one with the data might be wiped
		return
	}
	w.importedVolumes[o.Uid], d.Importing[o.Uid] = true, true
	d.RunLater(chance.Uniform(m.Rand, 50*time.Millisecond, 10*time.Second), func() {
		delete(d.Importing, o.Uid)
		if _, breaks := w.DrawFailpoint("ImportBreaks", m.Place(), w.Rates.VolumeFull, 0, 0); !breaks && !m.Busy {
			data := chance.Scramble(uint64(w.Now))
			m.Volumes[o.Uid] = &Volume{UID: o.Uid, Name: o.Name, MiB: o.SizeMib, Format: o.Format, Data: data, durable: data}
			Emit(w, VolumeWritten{o.Uid, data})
			w.TraceText(m, "volume "+o.Name+" ("+o.Uid+") is uploaded")
			w.CountEvent("VolumeImported")
		}
		d.ReportVolumes()
		d.ScheduleReconcile(int64(30 * time.Second))
	})
}

// disturbVolume lets the file of a volume vanish or return. A loss before the cluster has recorded
// the file can't be detected after a restart of the daemon, and is not simulated.
func (m *Machine) disturbVolume(o *logv1.VolumeOrder) {
	w := m.w
	v, record := m.Volumes[o.Uid], w.Newest.Volumes[o.Name]
	if record.GetUid() != o.Uid || record.NodeId != m.ID || !record.Status.GetMade() || record.Deleting || len(record.Copies) > 0 || m.Busy {
		return
	}
	if away := w.VanishedVolumes[o.Uid]; away != nil {
		if _, back := w.DrawFailpoint("VolumeBack", m.Place(), 0.2, 0, 0); back {
			w.TraceText(m, "volume "+o.Name+" ("+o.Uid+") is back")
			away.shrunkOn = nil
			m.Volumes[o.Uid] = away
			delete(w.VanishedVolumes, o.Uid)
			m.Daemon.ScheduleReconcile(int64(30 * time.Second))
		}
	} else if v != nil && v.Blocks == nil && m.OpenedBy(o.Uid, "", false) == "" {
		if _, gone := w.DrawFailpoint("VolumeGone", m.Place(), w.Rates.VolumeGone, 0, 0); gone {
			w.TraceText(m, "volume "+o.Name+" ("+o.Uid+") is gone")
			w.VanishedVolumes[o.Uid] = v
			Emit(w, VolumeVanished{o.Uid})
			delete(m.Volumes, o.Uid)

			if _, shrinks := w.DrawFailpoint("VolumeShrinks", m.Place(), 0.5, 0, 0); shrinks {
				w.TraceText(m, "volume "+o.Name+" ("+o.Uid+") has a truncated file")
				v.shrunkOn = m
			}
		}
	}
}

// describeShrunk returns the report of the truncated file that a machine has for an order, or nil.
func (m *Machine) describeShrunk(o *logv1.VolumeOrder) *logv1.VolumeReport {
	lost := m.w.VanishedVolumes[o.Uid]
	if lost == nil || lost.shrunkOn != m {
		return nil
	}
	if o.Remove || m.Volumes[o.Uid] != nil { // the file was orphaned
		return nil
	}
	return &logv1.VolumeReport{
		Uid: o.Uid, Name: o.Name, Format: o.Format, Copy: lost.Copy,
		Error: "the file is smaller than it was", Fault: logv1.FileFault_FILE_FAULT_SHRUNK,
	}
}

// ReportVolumes reports the volumes to the node.
func (d *Daemon) ReportVolumes() { d.sendObservation(core.Observed{Volumes: d.volumeInventory()}) }

// volumeInventory returns the report of a machine's volumes.
func (d *Daemon) volumeInventory() *logv1.VolumeInventory {
	m, a, failed := d.Machine, d.appliedVolumes, d.volumeErrors
	inv := &logv1.VolumeInventory{Revision: a.Revision}
	for _, v := range SortedValues(m.Volumes) {
		d.seenVolumes[v.UID] = !v.Arriving
		inv.Volumes = append(inv.Volumes, &logv1.VolumeReport{
			Uid: v.UID, Name: v.Name, Format: v.Format, SizeMib: v.MiB, Error: failed[v.UID], Copy: v.Copy, Arriving: v.Arriving,
		})
		m.w.Replicator.Describe(m, inv.Volumes[len(inv.Volumes)-1])
	}
	for _, o := range a.Volumes {
		if shrunk := m.describeShrunk(o); shrunk != nil {
			inv.Volumes = append(inv.Volumes, shrunk)
		} else if m.Volumes[o.Uid] == nil && failed[o.Uid] != "" {
			inv.Volumes = append(inv.Volumes, &logv1.VolumeReport{Uid: o.Uid, Name: o.Name, Format: o.Format, Absent: true, Error: failed[o.Uid]})
		}
	}
	return inv
}

// reconcileVolume creates, grows or removes a volume as ordered, or returns an error text.
func (m *Machine) reconcileVolume(o *logv1.VolumeOrder) string {
	m.disturbVolume(o)
	v := m.Volumes[o.Uid]
	if v != nil && !o.Remove && !o.Arriving && v.Arriving {
		if v.Copy != o.Copy {
			return "what is here never came to its end"
		}
		m.markArrived(v)
	}
	switch {
	case m.Daemon.Importing[o.Uid]:
		return "the volume is being written"
	case v == nil && o.Remove:
	case o.Remove && (v.Copy != o.Copy || o.Arriving && !v.Arriving): // the order is for another copy
	case o.Arriving && !o.Remove: // Receive creates it
	case o.Replication != nil && v != nil && v.Copy != o.Copy:
		return ""
	case o.Replication != nil && v == nil && !o.Replication.Writer:
		return m.w.Replicator.CreateMirror(m, o)
	case o.Remove:
		if by := m.OpenedBy(o.Uid, "", false); by != "" {
			return "VM " + by + " has it open"
		}
		m.w.TraceText(m, "volume "+v.Name+" ("+v.UID+") is removed")
		delete(m.Volumes, o.Uid)
		delete(m.Daemon.seenVolumes, o.Uid)
		Emit(m.w, VolumeDeleted{m, v})
	case v == nil && (o.Made || m.Daemon.seenVolumes[o.Uid]):
		return "this host had it, and it is gone"
	case v == nil && o.Written:
		return "the volume's data have not arrived yet"
	case v == nil:
		if _, full := m.w.DrawFailpoint("VolumeFull", m.Place(), m.w.Rates.VolumeFull, 0, 0); full {
			return "no space for a disk of the VM"
		}
		m.Volumes[o.Uid] = &Volume{UID: o.Uid, Name: o.Name, MiB: o.SizeMib, Format: o.Format}
		m.w.TraceText(m, "volume "+o.Name+" ("+o.Uid+") is made")
		Emit(m.w, VolumeCreated{m, o})
	case v.MiB < o.SizeMib && m.OpenedBy(o.Uid, "", false) == "":
		v.MiB = o.SizeMib
	}
	return m.w.Replicator.Update(m, o)
}

// OpenedBy returns the uid of a VM that has a volume open, or "". The VM with the uid in but is
// ignored.
func (m *Machine) OpenedBy(uid, but string, onlyWriters bool) (by string) {
	m.Dirs.Scan(func(vm string, d *Dir) bool {
		for _, c := range d.mounts {
			if vm != but && d.HasProcess() && c.Volume.Uid == uid && !(onlyWriters && c.ReadOnly) {
				by = vm
			}
		}
		return by == ""
	})
	return by
}

// mountVolumes prepares the volumes of a starting VM, or returns an error text.
func (d *Daemon) mountVolumes(dir *Dir, a *logv1.Assignment) string {
	m := d.Machine
	if len(a.GetVolumes()) > 0 {
		defer d.ReportVolumes()
	}
	for _, c := range a.GetVolumes() {
		if by := m.OpenedBy(c.Volume.Uid, a.Uid, c.ReadOnly); by != "" {
			return "volume " + c.Volume.Name + " is open: VM " + by + " has it"
		}
		keep := m.reconcileVolume
		if c.Volume.Arriving {
			keep = m.createMirrorTarget
		}
		if err := cmp.Or(keep(c.Volume), m.w.Replicator.Mount(m, dir, c)); err != "" {
			return err
		}
	}
	return ""
}
