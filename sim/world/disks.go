package world

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/vmm"
)

// VMDisk is a disk file of a VM. The content is one number, which changes while the guest runs (see
// Guest.CurrentData).
type VMDisk struct {
	UID, Name string
	Data      uint64
}

// writeDisks sets the content of all disks in a directory.
func (d *Dir) writeDisks(data uint64) {
	d.Data = data
	// any order: each alike
	for _, disk := range d.Disks {
		disk.Data = data
	}
}

// copyDisks returns the disks of a directory that is copied.
func (d *Dir) copyDisks() map[string]*VMDisk {
	disks := map[string]*VMDisk{}
	// any order: each into its own place
	for name, disk := range d.Disks {
		c := *disk
		disks[name] = &c
	}
	return disks
}

// prepareDisks makes the disks that an assignment names, and returns the uids of those that
// were made before and are not there.
func (m *Machine) prepareDisks(dir *Dir, a *logv1.Assignment) (missing []string) {
	dir.Ordered = map[string]string{}
	for _, o := range a.GetDisks() {
		disk := dir.Disks[o.Name]
		dir.Ordered[o.Name] = o.Uid
		if away := dir.Vanished[o.Name]; away != nil && disk == nil {
			if _, back := m.w.DrawFailpoint("DiskBack", m.Place(), 0.3, 0, 0); back {
				m.w.TraceText(m, "disk "+o.Name+" of VM "+dir.UID+" is there again")
				disk, dir.Disks[o.Name] = away, away
				delete(dir.Vanished, o.Name)
			}
		}
		if disk != nil && !slices.Contains(dir.written, disk.UID) {
			dir.written = append(dir.written, disk.UID)
		}
		if disk != nil && o.Made {
			if _, gone := m.w.DrawFailpoint("DiskGone", m.Place(), m.w.Rates.DiskGone, 0, 0); gone {
				m.w.TraceText(m, "disk "+o.Name+" of VM "+dir.UID+" is gone")
				Emit(m.w, DisksVanishing{m, dir, []*VMDisk{disk}})
				if delete(dir.Disks, o.Name); dir.Vanished == nil {
					dir.Vanished = map[string]*VMDisk{}
				}
				dir.Vanished[o.Name], disk = disk, nil
			}
		}
		if disk != nil && disk.UID != o.Uid && !mutant.On("DiskOfThatName") {
			m.Orphans = append(m.Orphans, OrphanedDisk{dir.UID, *disk})
			m.w.CountEvent("OrphanedDisk")
			delete(dir.Disks, o.Name)
			disk = nil
		}
		switch {
		case disk != nil:
		case (o.Made || slices.Contains(dir.written, o.Uid)) && !mutant.On("DiskMadeAgain"):
			missing = append(missing, o.Uid)
		default:
			dir.Disks[o.Name] = &VMDisk{UID: o.Uid, Name: o.Name}
			dir.written = append(dir.written, o.Uid)
		}
	}
	return missing
}

// OrphanedDisk is a disk among the orphaned files of a machine.
type OrphanedDisk struct {
	VM string
	VMDisk
}

// disposeDisks deletes the disks that the order names, and keeps the directory's other disks as
// orphaned files.
func (m *Machine) disposeDisks(dir *Dir, d *logv1.Disposal) {
	for _, disk := range SortedValues(dir.Disks) {
		if d.GetAll() || slices.Contains(d.GetDisks(), disk.UID) || mutant.On("RemoveDeletesAll") {
			Emit(m.w, DiskDeleting{m, dir, disk})
			continue
		}
		m.w.CountEvent("OrphanedDisk")
		m.Orphans = append(m.Orphans, OrphanedDisk{dir.UID, *disk})
	}
}

// describeDisks adds the uids of a directory's disks to a report.
func (d *Dir) describeDisks(r *vmm.Report) {
	if r.Arriving = d.Incoming; d.Incoming {
		return
	}
	for _, disk := range SortedValues(d.Disks) {
		r.Disks = append(r.Disks, disk.UID)
	}
}

// HasDisk reports whether a disk of a VM is on a machine. The machine may be nil.
func (m *Machine) HasDisk(vm string, d *logv1.VMDisk) bool {
	if m == nil {
		return false
	}
	dir, ok := m.Dirs.Get(vm)
	return ok && dir.Disks[d.Name] != nil && dir.Disks[d.Name].UID == d.Uid
}

// ActiveDir returns the directory of a VM, or nil if its guest has left or has not arrived.
func (m *Machine) ActiveDir(vm string) *Dir {
	if dir, ok := m.Dirs.Get(vm); ok && !dir.Incoming && dir.HandedOver == 0 {
		return dir
	}
	return nil
}
