package sim

import (
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// judgeDisks checks that a VM starts with the newest data on each disk, unless its owner gave the
// disk up. Owners do so with on_host_loss replace, by naming the disk, or by reverting to a
// snapshot. Otherwise the newest data is deleted only with the VM.
type judgeDisks struct {
	wrote   map[string]wroteDisk // by VM's uid and disk's name
	named   map[string]bool      // the same: its user has given it up by name
	gaveUp  map[string]bool      // uids of disks that their owners have given up
	deleted map[string]bool      // uids of VMs that their users have deleted
	revived map[string]bool      // uids of VMs that were deleted after the backup of a restored cluster
	unknown map[string]bool      // uids of disks that a restored cluster does not know
}

type wroteDisk struct {
	uid  string
	data uint64
	m    *Machine
}

const (
	newestBytes = "a VM sees the newest bytes that it has written to its disks"
	keepsBytes  = "the newest bytes of a disk are kept"
)

func newJudgeDisks() judgeDisks {
	return judgeDisks{map[string]wroteDisk{}, map[string]bool{}, map[string]bool{}, map[string]bool{}, map[string]bool{}, map[string]bool{}}
}

// recordWrites records the content of a directory's disks as the VM's newest data.
func (j *judgeDisks) recordWrites(m *Machine, dir *vmDir) {
	// any order: each into its own place
	for name, disk := range dir.disks {
		j.wrote[dir.uid+"/"+name] = wroteDisk{disk.uid, disk.data, m}
	}
}

// onGuestStart checks the content of a starting guest's disks.
func (j *judgeDisks) onGuestStart(w *World, g *guest) {
	for _, disk := range sortedValues(g.dir.disks) {
		w.judges.judged["disks"]++
		key := g.dir.uid + "/" + disk.name
		was, ok := j.wrote[key]
		if uid := g.dir.ordered[disk.name]; uid != "" && uid != disk.uid {
			w.failRun(newestBytes, "%s runs on %s with disk %s (%s), which holds %x; its disk is %s", g.instance, g.m.Name, disk.name, disk.uid, disk.data, uid)
		}
		if ok && was.data != disk.data && (was.uid == disk.uid || !j.gaveUp[was.uid] && !j.unknown[was.uid]) {
			w.failRun(newestBytes, "%s runs on %s with disk %s (%s), which holds %x; %x had been written on %s", g.instance, g.m.Name, disk.name, disk.uid, disk.data, was.data, was.m.Name)
		}
		if ok && was.data == disk.data && was.m == g.m {
			w.countEvent("FoundItsDisk")
		}
		j.wrote[key] = wroteDisk{disk.uid, disk.data, g.m}
	}
}

// onRestore resets the expectations for a VM to those of a restored backup. Disks that were added
// since are left behind.
func (j *judgeDisks) onRestore(vm *logv1.VM) {
	j.revived[vm.Uid], j.deleted[vm.Uid] = j.deleted[vm.Uid], vm.Deleting
	// any order: each into its own place
	for key, wrote := range j.wrote {
		if strings.HasPrefix(key, vm.Uid+"/") && !slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return d.Uid == wrote.uid }) {
			j.unknown[wrote.uid] = true
		}
	}
}

// onDiskRemoval checks that a disk may be deleted.
func (j *judgeDisks) onDiskRemoval(w *World, m *Machine, dir *vmDir, disk *simDisk) {
	w.judges.judged["disks"]++
	key := dir.uid + "/" + disk.name
	was, elsewhere := j.wrote[key], false
	// A host follows the orders of the old cluster until it rejoins.
	if j.deleted[dir.uid] || j.revived[dir.uid] && m.generation < w.generation { // a backup may bring the VM back, and not its bytes
		delete(j.wrote, key)
		return
	}
	for _, o := range w.machines {
		if there, ok := o.dirs.Get(dir.uid); ok && o != m {
			copied := there.disks[disk.name]
			elsewhere = elsewhere || copied != nil && copied.uid == disk.uid && copied.data == disk.data
		}
	}
	if was.m == m && was.data == disk.data && disk.data != 0 && !dir.incoming && !elsewhere && !j.gaveUp[disk.uid] {
		w.failRun(keepsBytes, "%s deletes disk %s (%s) of VM %s, and no other host has its newest bytes", m.Name, disk.name, disk.uid, dir.uid)
	}
}

// onEntry records deleted VMs, and checks that a disk is replaced only if its owner gave it up.
func (j *judgeDisks) onEntry(w *World, n *newest) {
	for _, c := range n.changed {
		if c.is.GetDeleting() {
			j.deleted[c.is.Uid] = true
		}
		if c.was != nil && c.was.Uid != c.is.GetUid() {
			j.deleted[c.was.Uid] = true
			continue
		}
		for _, d := range c.was.GetSpec().GetImage().GetDisks() {
			if !slices.ContainsFunc(c.is.Spec.GetImage().GetDisks(), func(o *logv1.Disk) bool { return o.Name == d.Name }) {
				w.failRun(keepsBytes, "index %d: %s has lost its disk %s by a change of its spec", n.index, c.name, d.Name)
			}
		}
		for _, d := range c.was.GetDisks() {
			if slices.ContainsFunc(c.is.Disks, func(o *logv1.VMDisk) bool { return o.Uid == d.Uid }) {
				continue
			}
			key, wrote := c.was.Uid+"/"+d.Name, j.wrote[c.was.Uid+"/"+d.Name]
			if i := slices.IndexFunc(c.is.Disks, func(o *logv1.VMDisk) bool { return o.Name == d.Name && o.Missing != "" }); i >= 0 && wrote.uid == d.Uid {
				wrote.uid = c.is.Disks[i].Uid // its newest bytes are lost, and its owner is to decide
				j.wrote[key] = wrote
				continue
			}
			if wrote.uid == d.Uid && !j.named[key] && !choseReplace(c.was.Spec) {
				w.failRun(newestBytes, "index %d: the disk %s (%s) of %s is replaced, and its owner has not given it up", n.index, d.Name, d.Uid, c.name)
			}
			delete(j.named, key)
			j.gaveUp[d.Uid] = true
		}
	}
}
