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
				m.w.judges.disks.onLoss(m, dir, disk)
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
			m.w.judges.disks.onDiskRemoval(m.w, m, dir, disk)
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

// missingDisks returns the names of the disks that a VM's record marks as missing.
func missingDisks(vm *logv1.VM) (names []string) {
	for _, d := range vm.GetDisks() {
		if d.Missing != "" {
			names = append(names, d.Name)
		}
	}
	return names
}

// hasDiskOn reports whether a disk of a VM is on a node, whether the VM is placed or not.
func hasDiskOn(vm *logv1.VM, node uint64) bool {
	return slices.ContainsFunc(vm.GetDisks(), func(d *logv1.VMDisk) bool { return d.NodeId == node })
}

// keepsReplacedDisk reports whether a host must keep a directory of a VM that is placed elsewhere:
// the disk in it was replaced because of on_host_loss, and is deleted once another host has reported
// that the VM runs with the new one. The report is missing if the VM does not run, or if that host stays broken.
func (w *World) keepsReplacedDisk(vm *logv1.VM, dir *vmDir) bool {
	return slices.ContainsFunc(vm.GetDisks(), func(d *logv1.VMDisk) bool {
		old, host := dir.disks[d.Name], w.byID(d.NodeId)
		runs := host.hasDisk(vm.Uid, d) && slices.ContainsFunc(w.running[vm.Uid], func(g *guest) bool { return g.ready })
		return old != nil && old.uid == d.Replaces && !d.Started && d.Missing == "" && (!runs || slices.Contains(w.stillBroken, host))
	})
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

// liveHost returns the machine of a host, or nil if it was wiped or removed.
func (w *World) liveHost(id uint64) *Machine {
	if n := w.judges.newest.nodes[id]; n.GetHost() == nil || n.Lost {
		return nil
	}
	return w.byID(id)
}

// leftOpen is the label of specs whose author has not set on_host_loss.
const leftOpen = "loss-left-open"

// drawDisks gives some image VMs no disk or a second one, and leaves on_host_loss unset for some.
// The choices derive from mark.
func drawDisks(s *logv1.VMSpec, mark uint64) {
	i := s.GetImage()
	if i == nil || len(s.Volumes)+len(s.Shares) > 0 || s.Warm {
		return
	}
	if mark>>24%3 == 0 {
		s.OnHostLoss, s.Labels[leftOpen] = logv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED, "yes"
	}
	switch mark >> 32 % 4 {
	case 0:
		i.Disks = nil
	case 1:
		i.Disks = append(i.Disks, &logv1.Disk{Name: "more", SizeMib: 64})
	}
}

// inheritDisks turns s into an update of the spec that the client has read. The update keeps the
// disks, and an on_host_loss that the author never set.
func inheritDisks(s, read *logv1.VMSpec) {
	if s.GetImage() == nil || read.GetImage() == nil {
		return
	}
	for _, d := range read.GetImage().Disks {
		if !slices.ContainsFunc(s.GetImage().Disks, func(o *logv1.Disk) bool { return o.Name == d.Name }) {
			s.GetImage().Disks = append(s.GetImage().Disks, d)
		}
	}
	if read.Labels[leftOpen] != "" && len(s.Volumes) == 0 {
		s.OnHostLoss, s.Labels[leftOpen] = read.OnHostLoss, "yes"
	}
}

// choseReplace reports whether the owner of a VM has chosen that it starts with new disks when
// its host is lost.
func choseReplace(s *logv1.VMSpec) bool {
	return s.GetOnHostLoss() == logv1.OnHostLoss_ON_HOST_LOSS_REPLACE && s.Labels[leftOpen] == ""
}
