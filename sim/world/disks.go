package world

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// This file has what the start and the end of a guest do to its volumes. Only a start creates the own disks of a VM.

// listedVolume returns the desired state for a volume in the daemon's newest list, or nil.
func (d *Daemon) listedVolume(uid string) *logv1.DesiredVolume {
	for _, o := range d.desiredVolumes.Volumes {
		if o.Uid == uid {
			return o
		}
	}
	return nil
}

// newestDesired returns the desired state of an assignment, unless the daemon's list has a newer one.
func (d *Daemon) newestDesired(o *logv1.DesiredVolume) *logv1.DesiredVolume {
	return replica.NewerDesired(o, d.listedVolume(o.Uid))
}

// hasExisted reports whether the host must not create the file of a desired volume, because it has had one.
func (d *Daemon) hasExisted(o *logv1.DesiredVolume) bool {
	return o.Created || d.seenVolumes[o.Uid]
}

// hasOwnDisk reports whether the machine has the file of any own disk of an assignment.
func (m *Machine) hasOwnDisk(a *logv1.Assignment) bool {
	return slices.ContainsFunc(a.GetVolumes(), func(c *logv1.VolumeConfig) bool {
		return c.Volume.Owner != "" && m.Volumes[c.Volume.Uid] != nil
	})
}

// findMissingDisks returns the uids of the own disks with one copy that a start needs, and that have vanished or shrunk.
func (d *Daemon) findMissingDisks(a *logv1.Assignment) (missing []string) {
	m := d.Machine
	for _, c := range a.GetVolumes() {
		o := d.newestDesired(c.Volume)
		if o.Owner == "" || o.Arriving || o.Replication != nil {
			continue
		}

		m.disturbOwnDisk(o)
		switch file := m.Volumes[o.Uid]; {
		case file == nil && d.hasExisted(o):
			missing = append(missing, o.Uid)
			d.volumeErrors[o.Uid] = errVanished
		case file != nil && file.hasShrunk():
			missing = append(missing, o.Uid)
		}
	}
	return missing
}

// hasShrunk reports whether a file that has been a copy of a replicated volume is smaller than its label says.
func (v *Volume) hasShrunk() bool {
	if v.Blocks == nil {
		return false
	}
	fault, _ := v.Blocks.Fault()
	return fault == logv1.FileFault_FILE_FAULT_SHRUNK
}

// disturbOwnDisk lets the file of a disk vanish before a start. An earlier file may return, even after its user has given it up.
func (m *Machine) disturbOwnDisk(o *logv1.DesiredVolume) {
	w := m.w
	for _, away := range SortedValues(w.VanishedVolumes) {
		if away.Name == o.Name {
			m.drawReturn(away, "DiskBack")
		}
	}
	m.drawVanishing(o, "DiskGone", w.Rates.DiskGone)
}

// createOwnDisk creates the file of an own disk, if it is new.
func (d *Daemon) createOwnDisk(o *logv1.DesiredVolume) {
	isMirror := o.Replication != nil && !o.Replication.Writer
	if o.Owner == "" || isMirror || d.listedVolume(o.Uid).GetRemove() {
		return
	}
	if d.Machine.Volumes[o.Uid] == nil && !d.hasExisted(o) {
		d.Machine.createVolume(o)
	}
}

// mountVolumes prepares the volumes of a starting VM, or returns an error text.
func (d *Daemon) mountVolumes(dir *Dir) string {
	if len(dir.mounts) > 0 {
		defer d.ReportVolumes()
	}

	for _, c := range dir.mounts {
		if err := d.mountVolume(dir, c); err != "" {
			return err
		}
	}
	return ""
}

func (d *Daemon) mountVolume(dir *Dir, c *logv1.VolumeConfig) string {
	m := d.Machine
	o := d.newestDesired(c.Volume)
	if by := m.OpenedBy(o.Uid, dir.UID, c.ReadOnly); by != "" {
		return "volume " + o.Name + " is open: VM " + by + " has it"
	}
	if o.Arriving {
		return m.createArriving(o)
	}

	if m.Volumes[o.Uid] == nil && replica.IsWithdrawnMirror(o, d.listedVolume(o.Uid), d.desiredVolumes.Revision) {
		return "this host does not expect the copy any more"
	}

	d.createOwnDisk(o)
	if err := m.reconcileVolume(o); err != "" {
		return err
	}

	switch file := m.Volumes[o.Uid]; {
	case file == nil:
		return errNotArrived
	case file.CopyID != o.CopyId:
		return errOtherCopy
	}
	return m.w.Replicator.Mount(m, dir, c)
}

// flushDisks writes the data of a guest that exits, or is about to be suspended or handed over, to its volumes.
func (g *Guest) flushDisks() {
	hasRun := !g.AwaitsResume && g.Incoming == 0 && !g.awaitsTemplate
	if !hasRun || g.HasLeft || g.Suspended {
		return
	}

	for _, v := range g.WritableVolumes() {
		g.Machine.WriteVolume(v, g.CurrentData())
	}
}
