package sim

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
	"github.com/blixard/blixard/vmm"
)

// simDisk is a disk file of a VM. The content is one number, which changes while the guest runs (see
// guest.currentData).
type simDisk struct {
	uid, name string
	data      uint64
}

// writeDisks sets the content of all disks in a directory.
func (d *vmDir) writeDisks(data uint64) {
	d.data = data
	// any order: each alike
	for _, disk := range d.disks {
		disk.data = data
	}
}

// copyDisks returns the disks of a directory that is copied.
func (d *vmDir) copyDisks() map[string]*simDisk {
	disks := map[string]*simDisk{}
	// any order: each into its own place
	for name, disk := range d.disks {
		c := *disk
		disks[name] = &c
	}
	return disks
}

// prepareDisks makes the disks that an assignment names, and returns the uids of those that
// were made before and are not there.
func (m *Machine) prepareDisks(dir *vmDir, a *logv1.Assignment) (missing []string) {
	dir.ordered = map[string]string{}
	for _, o := range a.GetDisks() {
		disk := dir.disks[o.Name]
		dir.ordered[o.Name] = o.Uid
		if away := dir.away[o.Name]; away != nil && disk == nil {
			if _, back := m.w.drawMishap("DiskBack", m.asPlace(), 0.3, 0, 0); back {
				m.w.traceText(m, "disk "+o.Name+" of VM "+dir.uid+" is there again")
				disk, dir.disks[o.Name] = away, away
				delete(dir.away, o.Name)
			}
		}
		if disk != nil && !slices.Contains(dir.written, disk.uid) {
			dir.written = append(dir.written, disk.uid)
		}
		if disk != nil && o.Made {
			if _, gone := m.w.drawMishap("DiskGone", m.asPlace(), m.w.mix.DiskGone, 0, 0); gone {
				m.w.traceText(m, "disk "+o.Name+" of VM "+dir.uid+" is gone")
				Emit(m.w, DisksVanishing{m, dir, []*simDisk{disk}})
				if delete(dir.disks, o.Name); dir.away == nil {
					dir.away = map[string]*simDisk{}
				}
				dir.away[o.Name], disk = disk, nil
			}
		}
		if disk != nil && disk.uid != o.Uid && !mutant.On("DiskOfThatName") {
			m.leftDisks = append(m.leftDisks, leftDisk{dir.uid, *disk})
			m.w.countEvent("DiskLeft")
			delete(dir.disks, o.Name)
			disk = nil
		}
		switch {
		case disk != nil:
		case (o.Made || slices.Contains(dir.written, o.Uid)) && !mutant.On("DiskMadeAgain"):
			missing = append(missing, o.Uid)
		default:
			dir.disks[o.Name] = &simDisk{uid: o.Uid, name: o.Name}
			dir.written = append(dir.written, o.Uid)
		}
	}
	return missing
}

// leftDisk is a disk among the left-behind files of a machine.
type leftDisk struct {
	vm string
	simDisk
}

// disposeDisks deletes the disks that the order names, and keeps the directory's other disks as
// left-behind files.
func (m *Machine) disposeDisks(dir *vmDir, d *logv1.Disposal) {
	for _, disk := range sortedValues(dir.disks) {
		if d.GetAll() || slices.Contains(d.GetDisks(), disk.uid) || mutant.On("RemoveDeletesAll") {
			Emit(m.w, DiskDeleting{m, dir, disk})
			continue
		}
		m.w.countEvent("DiskLeft")
		m.leftDisks = append(m.leftDisks, leftDisk{dir.uid, *disk})
	}
}

// describeDisks adds the uids of a directory's disks to a report.
func (d *vmDir) describeDisks(r *vmm.Report) {
	if r.Arriving = d.incoming; d.incoming && d.incomingState != vmm.Loaded {
		return
	}
	for _, disk := range sortedValues(d.disks) {
		r.Disks = append(r.Disks, disk.uid)
	}
}

// hasDisk reports whether a disk of a VM is on a machine. The machine may be nil.
func (m *Machine) hasDisk(vm string, d *logv1.VMDisk) bool {
	if m == nil {
		return false
	}
	dir, ok := m.dirs.Get(vm)
	return ok && dir.disks[d.Name] != nil && dir.disks[d.Name].uid == d.Uid
}

// activeDir returns the directory of a VM, or nil if its guest has left or has not arrived.
func (m *Machine) activeDir(vm string) *vmDir {
	if dir, ok := m.dirs.Get(vm); ok && !dir.incoming && dir.handedOver == 0 {
		return dir
	}
	return nil
}
