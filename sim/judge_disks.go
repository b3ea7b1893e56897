package sim

import (
	"fmt"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// judgeDisks checks that a VM starts with the newest data on each disk, unless its owner gave the
// disk up. Owners do so with on_host_loss replace, by naming the disk, or by reverting to a
// snapshot. The newest data is deleted only with the VM, or after the loss of its host once the VM has
// started with a new disk. Each other replaced disk must be left behind (docs/disks.md).
type judgeDisks struct {
	wrote     map[string]wroteDisk     // by VM's uid and disk's name
	gaveUp    map[string]bool          // uids of disks that their owners have given up
	replaced  map[string]*replacedDisk // by uid: those of gaveUp that a guest has written
	destroyed map[string]bool          // uids of disks whose file a fault has taken
	deleted   map[string]bool          // uids of VMs that their users have deleted
	revived   map[string]bool          // uids of VMs that were deleted after the backup of a restored cluster

	// After a restore:
	known    map[string]bool   // uids of disks that are in the backup, or that a host has reported in time
	found    map[string]uint64 // by the uid of a disk: the node that has reported its newest bytes in time
	written  map[string]bool   // uids of disks that have content in the backup
	reported map[uint64]bool   // nodes that have reported their disks
}

type wroteDisk struct {
	uid  string
	data uint64
	m    *Machine
	// The identity of m at that time.
	node, generation uint64
}

// replacedDisk is a disk with data that its VM no longer uses.
type replacedDisk struct {
	wroteDisk
	hostLost   bool // the VM has lost the disk's host; otherwise it has left, or its owner has named the disk
	superseded bool // the VM has started with a later disk
}

const (
	newestBytes = "a VM sees the newest bytes that it has written to its disks"
	keepsBytes  = "the newest bytes of a disk are kept"
	deletesData = "the disks of a VM are deleted with it"
)

func (j *judgeDisks) subscribe(w *env) {
	*j = newJudgeDisks()
	on(w, func(e EntryApplied) { j.onEntry(w, &w.newest, w.access.acceptedCommand(e.Changes)) })
	on(w, func(e GuestStarted) { j.onGuestStart(w, e.Guest) })
	on(w, func(e DisksWritten) { j.recordWrites(e.Machine, e.Dir) })
	on(w, func(e DisksVanishing) { j.onLoss(w, e.Machine, e.Dir, e.Disks) })
	on(w, func(e DiskDeleting) { j.onDiskRemoval(w, e.Machine, e.Dir, e.Disk) })
	on(w, func(ClusterRestored) {
		w.backup.VMs("", func(vm *logv1.VM) bool {
			j.onRestore(vm)
			return true
		})
	})
}

func newJudgeDisks() judgeDisks {
	return judgeDisks{
		wrote: map[string]wroteDisk{}, gaveUp: map[string]bool{}, deleted: map[string]bool{}, revived: map[string]bool{},
		replaced: map[string]*replacedDisk{}, destroyed: map[string]bool{},
		known: map[string]bool{}, written: map[string]bool{}, found: map[string]uint64{}, reported: map[uint64]bool{},
	}
}

// recordWrites records the content of a directory's disks as the VM's newest data.
func (j *judgeDisks) recordWrites(m *Machine, dir *vmDir) {
	// any order: each into its own place
	for name, disk := range dir.disks {
		j.wrote[dir.uid+"/"+name] = wroteDisk{disk.uid, disk.data, m, m.id, m.generation}
	}
}

// onGuestStart checks the content of a starting guest's disks.
func (j *judgeDisks) onGuestStart(w *env, g *guest) {
	for _, disk := range sortedValues(g.dir.disks) {
		w.checks["disks"]++
		key := g.dir.uid + "/" + disk.name
		was, ok := j.wrote[key]
		if uid := g.dir.ordered[disk.name]; uid != "" && uid != disk.uid {
			w.failRun(newestBytes, "%s runs on %s with disk %s (%s), which holds %x; its disk is %s", g.instance, g.m.Name, disk.name, disk.uid, disk.data, uid)
		}
		if ok && was.data != disk.data && (was.uid == disk.uid || !j.gaveUp[was.uid]) && !j.isUntraceable(w, was) {
			w.failRun(newestBytes, "%s runs on %s with disk %s (%s), which holds %x; %x had been written on %s", g.instance, g.m.Name, disk.name, disk.uid, disk.data, was.data, was.m.Name)
		}
		if r := j.replaced[was.uid]; r != nil && was.uid != disk.uid {
			r.superseded = true
		}
		delete(j.replaced, disk.uid) // a restored cluster may use it again
		if ok && was.data == disk.data && was.m == g.m {
			w.countEvent("FoundItsDisk")
		}
		j.wrote[key] = wroteDisk{disk.uid, disk.data, g.m, g.m.id, g.m.generation}
	}
}

// onRestore resets the expectations for a VM to those of a restored backup. Disks that were added
// since are left behind.
func (j *judgeDisks) onRestore(vm *logv1.VM) {
	j.revived[vm.Uid], j.deleted[vm.Uid] = j.deleted[vm.Uid], vm.Deleting
	for _, d := range vm.Disks {
		j.known[d.Uid], j.written[d.Uid] = true, d.Made || d.WrittenBy != nil
		if key := vm.Uid + "/" + d.Name; j.revived[vm.Uid] && !j.written[d.Uid] && !j.wrote[key].m.hasDisk(vm.Uid, d) {
			delete(j.wrote, key) // the file was missing when its VM was deleted
		}
	}
}

// isUntraceable reports whether a restored cluster can't know of a write (docs/backup.md). This holds
// for a disk that is not in the backup, and was not reported in time. The same holds if the backup has
// neither content of the disk nor the host.
func (j *judgeDisks) isUntraceable(w *env, d wroteDisk) bool {
	old := !strings.HasPrefix(d.uid, fmt.Sprint(w.generation, "-"))
	return w.generation > 1 && (old && !j.known[d.uid] || !j.written[d.uid] && d.generation < w.generation && w.backup.Node(d.node) == nil)
}

// recordReport records the disks that a host has when it reports to a restored cluster. The report is
// in time for a VM that can't have started yet.
func (j *judgeDisks) recordReport(n *newest, m *Machine) {
	for _, vm := range sortedValues(n.vms) {
		if i := slices.IndexFunc(n.changed, func(c vmChange) bool { return c.name == vm.Name }); i >= 0 {
			vm = n.changed[i].was
		}
		if !vm.GetSearching() && !n.meta.GetUnsettled() || m.activeDir(vm.GetUid()) == nil {
			continue
		}
		for _, d := range vm.Disks {
			if strings.HasPrefix(d.Uid, fmt.Sprint(n.meta.Generation, "-")) {
				continue // replaced since the restore, which onEntry has judged
			}
			if was := j.wrote[vm.Uid+"/"+d.Name]; was.m == m && m.hasDisk(vm.Uid, &logv1.VMDisk{Name: d.Name, Uid: was.uid}) {
				j.known[was.uid], j.found[was.uid] = true, m.id
			}
		}
	}
}

// lacksDisk reports whether a disk that the cluster shows as missing is really not available, because
// of a fault, the removal of its host, or a limit of restores.
func (j *judgeDisks) lacksDisk(w *env, vm *logv1.VM) bool {
	return slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool {
		if m := w.liveHost(d.NodeId); d.Missing == "" || m.hasDisk(vm.Uid, d) && m.activeDir(vm.Uid) != nil {
			return false
		}
		was := j.wrote[vm.Uid+"/"+d.Name]
		if m := w.liveHost(j.found[was.uid]); m != nil && m == was.m && !j.gaveUp[was.uid] {
			dir, ok := m.dirs.Get(vm.Uid)
			return ok && dir.away[d.Name] != nil // the file was found, and has disappeared since
		}
		return j.destroyed[d.Uid] || w.clients.removedAsLost[d.NodeId] || j.isLostSinceBackup(w, vm, d)
	})
}

// isLostSinceBackup reports whether a restored cluster is right to miss a disk of its backup. Since the
// backup, the disk was deleted, replaced or destroyed, or has moved to a host that did not report in time.
func (j *judgeDisks) isLostSinceBackup(w *env, vm *logv1.VM, d *logv1.VMDisk) bool {
	if w.generation == 1 || strings.HasPrefix(d.Uid, fmt.Sprint(w.generation, "-")) {
		return false
	}
	was := j.wrote[vm.Uid+"/"+d.Name]
	return j.revived[vm.Uid] || j.gaveUp[d.Uid] || j.gaveUp[was.uid] || j.destroyed[was.uid] || j.found[was.uid] == 0 || w.liveHost(j.found[was.uid]) == nil
}

// onLoss is called before a fault destroys some disks in a directory. If the target of a move had the
// newest data there, the source may already have the order to delete its copy.
func (j *judgeDisks) onLoss(w *env, m *Machine, dir *vmDir, disks []*simDisk) {
	for _, disk := range disks {
		j.destroyed[disk.uid] = true
		key := dir.uid + "/" + disk.name
		if was := j.wrote[key]; was.uid == disk.uid && was.data == disk.data && hasDiskOn(w.newest.vmByUID(dir.uid), m.id) {
			j.wrote[key] = wroteDisk{disk.uid, disk.data, m, m.id, m.generation}
		}
	}
}

// onDiskRemoval checks that a disk may be deleted.
func (j *judgeDisks) onDiskRemoval(w *env, m *Machine, dir *vmDir, disk *simDisk) {
	w.checks["disks"]++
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
	if disk.data == 0 || dir.incoming || elsewhere {
		return
	}
	if r := j.replaced[disk.uid]; r != nil && r.m == m && !(r.hostLost && r.superseded) {
		w.failRun(keepsBytes, "%s deletes the replaced disk %s (%s) of VM %s (its host was lost: %t; the VM has started since: %t)",
			m.Name, disk.name, disk.uid, dir.uid, r.hostLost, r.superseded)
	}
	if was.m == m && was.data == disk.data && !j.gaveUp[disk.uid] {
		w.failRun(keepsBytes, "%s deletes disk %s (%s) of VM %s, and no other host has its newest bytes", m.Name, disk.name, disk.uid, dir.uid)
	}
}

// checkDisksDeleted checks that the host of a deleted VM has not kept its disks as left-behind files.
func checkDisksDeleted(w *env, vm *logv1.VM) {
	m := w.liveHost(vm.Placement.GetNodeId())
	if m == nil || vm.Placement.Leaving || w.generation > 1 {
		return
	}
	for _, left := range m.leftDisks {
		if wrote := w.disks.wrote[vm.Uid+"/"+left.name]; left.vm == vm.Uid && left.data != 0 && left.data == wrote.data &&
			slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return d.Uid == left.uid && d.Made && d.Missing == "" }) {
			w.failRun(deletesData, "%s keeps the disk %s (%s) of the deleted VM %s", m.Name, left.name, left.uid, vm.Name)
		}
	}
}

// onEntry records deleted VMs, and checks that a disk is replaced only if its owner gave it up.
func (j *judgeDisks) onEntry(w *env, n *newest, accepted *logv1.Command) {
	for _, id := range n.changedNodes {
		if m := w.liveHost(id); m != nil && id < n.meta.GetRestored() && !n.nodes[id].Host.Unsearched && !j.reported[id] {
			j.reported[id] = true
			j.recordReport(n, m)
		}
	}
	for _, c := range n.changed {
		if c.is.GetDeleting() {
			j.deleted[c.is.Uid] = true
		}
		if c.was != nil && c.was.Uid != c.is.GetUid() {
			j.deleted[c.was.Uid] = true
			checkDisksDeleted(w, c.was)
			continue
		}
		for _, d := range c.was.GetSpec().GetImage().GetDisks() {
			if !slices.ContainsFunc(c.is.Spec.GetImage().GetDisks(), func(o *logv1.Disk) bool { return o.Name == d.Name && o.SizeMib >= d.SizeMib }) {
				w.failRun(keepsBytes, "index %d: %s has lost its disk %s, or a part of it, by a change of its spec", n.index, c.name, d.Name)
			}
		}
		for _, d := range c.was.GetDisks() {
			if slices.ContainsFunc(c.is.Disks, func(o *logv1.VMDisk) bool { return o.Uid == d.Uid }) {
				continue
			}
			key, wrote := c.was.Uid+"/"+d.Name, j.wrote[c.was.Uid+"/"+d.Name]
			if i := slices.IndexFunc(c.is.Disks, func(o *logv1.VMDisk) bool { return o.Name == d.Name && o.Missing != "" }); i >= 0 && wrote.uid == d.Uid &&
				w.generation > 1 && (c.was.Searching || n.meta.GetUnsettled()) && j.found[d.Uid] == 0 && !j.gaveUp[d.Uid] {
				j.written[c.is.Disks[i].Uid] = true
				wrote.uid = c.is.Disks[i].Uid // its newest bytes are lost, and its owner is to decide
				j.wrote[key] = wrote
				continue
			}
			named := accepted.GetPower().GetName() == c.name && slices.Contains(accepted.GetPower().NewDisks, d.Name)
			if wrote.uid == d.Uid && !named && !j.gaveUp[d.Uid] && !choseReplace(c.was.Spec) && !choseReplace(c.is.Spec) {
				w.failRun(newestBytes, "index %d: the disk %s (%s) of %s is replaced, and its owner has not given it up", n.index, d.Name, d.Uid, c.name)
			}
			if p := c.was.Placement; wrote.uid == d.Uid && !named && w.generation == 1 && p != nil && !p.Leaving &&
				n.nodes[p.NodeId].GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE && n.nodes[p.NodeId].Host.Epoch == p.Epoch {
				w.failRun(newestBytes, "index %d: the disk %s (%s) of %s is replaced without a move or the loss of %s", n.index, d.Name, d.Uid, c.name, p.Node)
			}
			if p := c.was.Placement; wrote.uid == d.Uid && !j.gaveUp[d.Uid] {
				left := p.GetLeaving() && n.nodes[p.NodeId].GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
				j.replaced[d.Uid] = &replacedDisk{wroteDisk: wrote, hostLost: !named && !left}
			}
			j.gaveUp[d.Uid] = true
		}
	}
}

// hasDiskOn reports whether a disk of a VM is on a node, whether the VM is placed or not.
func hasDiskOn(vm *logv1.VM, node uint64) bool {
	return slices.ContainsFunc(vm.GetDisks(), func(d *logv1.VMDisk) bool { return d.NodeId == node })
}

// keepsReplacedDisk reports whether a host must keep a directory of a VM that is placed elsewhere:
// the disk in it was replaced because of on_host_loss, and is deleted once another host has reported
// that the VM runs with the new one. The report is missing if the VM does not run, or if that host stays broken.
func (w *env) keepsReplacedDisk(vm *logv1.VM, dir *vmDir) bool {
	return slices.ContainsFunc(vm.GetDisks(), func(d *logv1.VMDisk) bool {
		old, host := dir.disks[d.Name], w.byID(d.NodeId)
		runs := host.hasDisk(vm.Uid, d) && slices.ContainsFunc(w.running[vm.Uid], func(g *guest) bool { return g.ready })
		return old != nil && old.uid == d.Replaces && !d.Started && d.Missing == "" && (!runs || slices.Contains(w.stillBroken, host))
	})
}
