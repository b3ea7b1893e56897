package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
	"github.com/blixard/blixard/vmm"
)

// simVolume is a volume file, which is created and removed atomically. The content is one number
// (see savedVM). A guest's writes are durable, but a mirror's writes survive a power loss only after
// syncData.
//
// The copy of a migration is marked as arriving until the takeover, or until the cluster confirms
// it.
//
// The adapter may be slow, run out of space (VolumeFull), or crash around each change. The file of a
// closed volume may vanish (VolumeGone) and return (VolumeBack). An upload may never end
// (ImportBreaks). As in production, the adapter never:
//   - creates a volume a second time;
//   - changes an open volume;
//   - gives a volume to two VMs if one of them writes.

type simVolume struct {
	uid, name string
	mib       uint64
	format    logv1.VolumeFormat
	createdAt int64

	copy          uint64 // the migration that created this copy
	arriving      bool   // the copy may be incomplete
	data, durable uint64
}

// syncData makes the volume's content durable.
func (v *simVolume) syncData() { v.durable = v.data }

// markArrived marks the copy of a volume as complete.
func (m *Machine) markArrived(v *simVolume) {
	if v != nil && v.arriving {
		v.arriving = false
		m.w.traceText(m, fmt.Sprintf("volume %s (%s) has come by migration %d", v.name, v.uid, v.copy))
		Emit(m.w, VolumeReceived{v})
	}
}

// createMirrorTarget creates the file for a volume of an incoming VM, or returns an error text.
func (m *Machine) createMirrorTarget(o *logv1.VolumeOrder) string {
	if d := m.daemon; d != nil && d.volumeOrders.Revision >= o.Copy && !slices.ContainsFunc(d.volumeOrders.Volumes, func(now *logv1.VolumeOrder) bool {
		return now.Uid == o.Uid && now.Copy == o.Copy && now.Arriving && !now.Remove
	}) {
		return "it is not expected here any more"
	}
	if v := m.volumes[o.Uid]; v != nil && !v.arriving {
		return "this host has one of that uid already"
	}
	if _, full := m.w.drawMishap("VolumeFull", m.asPlace(), m.w.mix.VolumeFull, 0, 0); full {
		return "no space for a disk of the VM"
	}
	m.volumes[o.Uid] = &simVolume{uid: o.Uid, name: o.Name, mib: o.SizeMib, format: o.Format, createdAt: m.w.now, copy: o.Copy, arriving: !mutant.On("CopyUnmarked")}
	m.w.traceText(m, fmt.Sprintf("volume %s (%s) comes by migration %d", o.Name, o.Uid, o.Copy))
	return ""
}

func (g *guest) writableVolumes() (list []*simVolume) {
	for _, c := range g.mounts {
		if v := g.m.volumes[c.Volume.Uid]; v != nil && !c.ReadOnly {
			list = append(list, v)
		}
	}
	return list
}

// setVolumeOrders stores the newest orders, and schedules reconcileVolumes.
func (d *Daemon) setVolumeOrders(a vmm.Action) {
	if a.Revision >= d.volumeOrders.Revision {
		d.volumeOrders = a
		d.scheduleReconcile(uniformDelay(d.m.rand, time.Millisecond, 2*time.Second))
	}
}

func (d *Daemon) scheduleReconcile(after int64) {
	if d.volumeOrders.ID != 0 {
		d.m.w.push(event{at: d.m.w.now + after, kind: evKeep, m: d.m, life: d.life, n: d.volumeOrders.ID})
	}
}

func (d *Daemon) reconcileVolumes(order uint64) {
	if order != d.volumeOrders.ID {
		return
	}
	failed, again := map[string]string{}, false
	for _, o := range d.volumeOrders.Volumes {
		if d.m.crashesAt(pointKeep.before) {
			return
		}
		if o.Written && !o.Made && !o.Remove && d.m.volumes[o.Uid] == nil {
			d.importVolume(o)
		} else if err := d.m.reconcileVolume(o); err != "" {
			failed[o.Uid] = err
		}
		v := d.m.volumes[o.Uid]
		again = again || v != nil && v.mib < o.SizeMib // an open volume can't grow
		if d.m.crashesAt(pointKeep.after) {
			return
		}
	}
	d.appliedVolumes, d.volumeErrors = d.volumeOrders, failed
	d.reportVolumes()
	if len(failed) > 0 || again {
		d.scheduleReconcile(int64(30 * time.Second))
	}
}

// importVolume begins the upload of a volume that is created with content. A client uploads only once.
func (d *Daemon) importVolume(o *logv1.VolumeOrder) {
	m, w := d.m, d.m.w
	if w.imported[o.Uid] || m.busy { // of two clones, the one with the data might be wiped
		return
	}
	w.imported[o.Uid], d.importing[o.Uid] = true, true
	d.runLater(uniformDelay(m.rand, 50*time.Millisecond, 10*time.Second), func() {
		delete(d.importing, o.Uid)
		if _, breaks := w.drawMishap("ImportBreaks", m.asPlace(), w.mix.VolumeFull, 0, 0); !breaks && !m.busy {
			data := mixBits(uint64(w.now))
			m.volumes[o.Uid] = &simVolume{uid: o.Uid, name: o.Name, mib: o.SizeMib, format: o.Format, createdAt: w.now, data: data, durable: data}
			Emit(w, VolumeWritten{o.Uid, data})
			w.traceText(m, "volume "+o.Name+" ("+o.Uid+") is uploaded")
			w.countEvent("VolumeImported")
		}
		d.reportVolumes()
		d.scheduleReconcile(int64(30 * time.Second))
	})
}

// disturbVolume lets the file of a volume vanish or return. A loss before the cluster has recorded
// the file can't be detected after a restart of the daemon, and is not simulated.
func (m *Machine) disturbVolume(o *logv1.VolumeOrder) {
	w := m.w
	v, record := m.volumes[o.Uid], w.newest.volumes[o.Name]
	if record.GetUid() != o.Uid || record.NodeId != m.id || !record.Status.GetMade() || record.Deleting || len(record.Copies) > 0 || m.busy {
		return
	}
	if away := w.vanished[o.Uid]; away != nil {
		if _, back := w.drawMishap("VolumeBack", m.asPlace(), 0.2, 0, 0); back {
			w.traceText(m, "volume "+o.Name+" ("+o.Uid+") is back")
			m.volumes[o.Uid] = away
			delete(w.vanished, o.Uid)
			m.daemon.scheduleReconcile(int64(30 * time.Second))
		}
	} else if v != nil && m.openedBy(o.Uid, "", false) == "" {
		if _, gone := w.drawMishap("VolumeGone", m.asPlace(), w.mix.VolumeGone, 0, 0); gone {
			w.traceText(m, "volume "+o.Name+" ("+o.Uid+") is gone")
			w.vanished[o.Uid] = v
			delete(m.volumes, o.Uid)
		}
	}
}

func (d *Daemon) reportVolumes() { d.sendObservation(core.Observed{Volumes: d.volumeInventory()}) }

// volumeInventory returns the report of a machine's volumes.
func (d *Daemon) volumeInventory() *logv1.VolumeInventory {
	m, a, failed := d.m, d.appliedVolumes, d.volumeErrors
	inv := &logv1.VolumeInventory{Revision: a.Revision}
	for _, v := range sortedValues(m.volumes) {
		d.seenVolumes[v.uid] = !v.arriving
		inv.Volumes = append(inv.Volumes, &logv1.VolumeReport{Uid: v.uid, Name: v.name, Format: v.format, SizeMib: v.mib, Error: failed[v.uid], Copy: v.copy, Arriving: v.arriving})
	}
	for _, o := range a.Volumes {
		if m.volumes[o.Uid] == nil && failed[o.Uid] != "" {
			inv.Volumes = append(inv.Volumes, &logv1.VolumeReport{Uid: o.Uid, Name: o.Name, Format: o.Format, Absent: true, Error: failed[o.Uid]})
		}
	}
	return inv
}

// reconcileVolume creates, grows or removes a volume as ordered, or returns an error text.
func (m *Machine) reconcileVolume(o *logv1.VolumeOrder) string {
	m.disturbVolume(o)
	v := m.volumes[o.Uid]
	if v != nil && !o.Remove && !o.Arriving && v.arriving {
		if v.copy != o.Copy {
			return "what is here never came to its end"
		}
		m.markArrived(v)
	}
	switch {
	case m.daemon.importing[o.Uid]:
		return "it is being written"
	case v == nil && o.Remove:
	case o.Remove && (v.copy != o.Copy || o.Arriving && !v.arriving): // the order is for another copy
	case o.Arriving && !o.Remove: // Receive creates it
	case o.Remove:
		if by := m.openedBy(o.Uid, "", false); by != "" {
			return "VM " + by + " has it open"
		}
		m.w.traceText(m, "volume "+v.name+" ("+v.uid+") is removed")
		delete(m.volumes, o.Uid)
		delete(m.daemon.seenVolumes, o.Uid)
		Emit(m.w, VolumeDeleted{m, v})
	case v == nil && (o.Made || m.daemon.seenVolumes[o.Uid]):
		return "this host had it, and it is gone"
	case v == nil && o.Written:
		return "its data have not arrived yet"
	case v == nil:
		if _, full := m.w.drawMishap("VolumeFull", m.asPlace(), m.w.mix.VolumeFull, 0, 0); full {
			return "no space for a disk of the VM"
		}
		m.volumes[o.Uid] = &simVolume{uid: o.Uid, name: o.Name, mib: o.SizeMib, format: o.Format, createdAt: m.w.now}
		m.w.traceText(m, "volume "+o.Name+" ("+o.Uid+") is made")
		Emit(m.w, VolumeCreated{m, o})
	case v.mib < o.SizeMib && m.openedBy(o.Uid, "", false) == "":
		v.mib = o.SizeMib
	}
	return ""
}

// openedBy returns the uid of a VM that has a volume open, or "". The VM with the uid in but is
// ignored.
func (m *Machine) openedBy(uid, but string, onlyWriters bool) (by string) {
	m.dirs.Scan(func(vm string, d *vmDir) bool {
		for _, c := range d.mounts {
			if vm != but && d.hasProcess() && c.Volume.Uid == uid && !(onlyWriters && c.ReadOnly) {
				by = vm
			}
		}
		return by == ""
	})
	return by
}

// mountVolumes prepares the volumes of a starting VM, or returns an error text.
func (d *Daemon) mountVolumes(a *logv1.Assignment) string {
	m := d.m
	if len(a.GetVolumes()) > 0 {
		defer d.reportVolumes()
	}
	for _, c := range a.GetVolumes() {
		if by := m.openedBy(c.Volume.Uid, a.Uid, c.ReadOnly); by != "" {
			return "volume " + c.Volume.Name + " is open: VM " + by + " has it"
		}
		keep := m.reconcileVolume
		if c.Volume.Arriving {
			keep = m.createMirrorTarget
		}
		if err := keep(c.Volume); err != "" {
			return err
		}
	}
	return ""
}
