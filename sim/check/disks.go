package check

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/sim/world/newest"
)

// disksChecker checks that a VM starts with the newest data on each disk, unless its owner gave the
// disk up. Owners do so with on_host_loss replace, by naming the disk, or by reverting to a
// snapshot. The newest data is deleted only with the VM, or after the loss of its host once the VM has
// started with a new disk. Each other replaced disk must be orphaned (docs/disks.md).
type disksChecker struct {
	wrote     map[string]wroteDisk     // by VM's uid and disk's name
	gaveUp    map[string]bool          // uids of disks that their owners have given up
	replaced  map[string]*replacedDisk // by uid: those of gaveUp that a guest has written
	destroyed map[string]bool          // uids of disks whose file a fault has taken
	deleted   map[string]bool          // uids of VMs that their users have deleted
	revived   map[string]bool          // uids of VMs that were deleted after the backup of a restored cluster

	originals map[*world.Machine]*world.Machine // of the clones

	// After a restore:
	known    map[string]bool   // uids of disks that are in the backup, or that a host has reported in time
	found    map[string]uint64 // by the uid of a disk: the node that has reported its newest bytes in time
	written  map[string]bool   // uids of disks that have content in the backup
	reported map[uint64]bool   // nodes that have reported their disks
}

type wroteDisk struct {
	uid     string
	data    uint64
	machine *world.Machine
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

func (ck *disksChecker) subscribe(w *env) {
	*ck = newDisksChecker()
	ck.originals = map[*world.Machine]*world.Machine{}
	on(w, func(e world.MachineCloned) { ck.originals[e.Clone] = e.Clone.CloneOf })
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, w.access.acceptedCommand(e.Changes)) })
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
	on(w, func(e world.DisksWritten) { ck.recordWrites(e.Machine, e.Dir) })
	on(w, func(e world.DisksVanishing) { ck.onLoss(w, e.Machine, e.Dir, e.Disks) })
	on(w, func(e world.DiskDeleting) { ck.onDiskRemoval(w, e.Machine, e.Dir, e.Disk) })
	on(w, func(e mirrors.DiskAdopted) { ck.onAdoption(w, e) })
	on(w, func(world.ClusterRestored) {
		ck.known, ck.found, ck.reported = map[string]bool{}, map[string]uint64{}, map[uint64]bool{}
		w.Backup.VMs("", func(vm *logv1.VM) bool {
			ck.onRestore(vm)
			return true
		})
	})
}

func newDisksChecker() disksChecker {
	return disksChecker{
		wrote: map[string]wroteDisk{}, gaveUp: map[string]bool{}, deleted: map[string]bool{}, revived: map[string]bool{},
		replaced: map[string]*replacedDisk{}, destroyed: map[string]bool{},
		known: map[string]bool{}, written: map[string]bool{}, found: map[string]uint64{}, reported: map[uint64]bool{},
	}
}

// recordWrites records the content of a directory's disks as the VM's newest data.
func (ck *disksChecker) recordWrites(m *world.Machine, dir *world.Dir) {
	// any order: each into its own place
	for name, disk := range dir.Disks {
		ck.wrote[dir.UID+"/"+name] = wroteDisk{disk.UID, disk.Data, m, m.ID, m.Generation}
	}
}

// onGuestStart checks the content of a starting guest's disks.
func (ck *disksChecker) onGuestStart(w *env, g *world.Guest) {
	for _, disk := range world.SortedValues(g.Dir.Disks) {
		w.checks["disks"]++
		key := g.Dir.UID + "/" + disk.Name
		was, ok := ck.wrote[key]
		if uid := g.Dir.Ordered[disk.Name]; uid != "" && uid != disk.UID {
			w.FailRun(newestBytes, "%s runs on %s with disk %s (%s), which holds %x; its disk is %s",
				g.Instance, g.Machine.Name, disk.Name, disk.UID, disk.Data, uid)
		}
		// A clone that gets the leases has the disks of an earlier moment (docs/cluster.md).
		isOldClone := ok && was.machine == ck.originals[g.Machine] && was.node == g.Machine.ID
		if ok && !isOldClone && was.data != disk.Data && (was.uid == disk.UID || !ck.gaveUp[was.uid]) && !ck.isUntraceable(w, was) {
			w.FailRun(newestBytes, "%s runs on %s with disk %s (%s), which holds %x; %x had been written on %s",
				g.Instance, g.Machine.Name, disk.Name, disk.UID, disk.Data, was.data, was.machine.Name)
		}
		if r := ck.replaced[was.uid]; r != nil && was.uid != disk.UID {
			r.superseded = true
		}
		delete(ck.replaced, disk.UID) // a restored cluster may use it again
		if ok && was.data == disk.Data && was.machine == g.Machine {
			w.CountEvent("DiskReused")
		}
		ck.wrote[key] = wroteDisk{disk.UID, disk.Data, g.Machine, g.Machine.ID, g.Machine.Generation}
	}
}

// onAdoption checks that the volume for a VM's own disk begins with the newest data of that disk.
func (ck *disksChecker) onAdoption(w *env, e mirrors.DiskAdopted) {
	key := e.Dir.UID + "/" + e.Name
	if was, ok := ck.wrote[key]; ok && was.data != e.Volume.Data && !ck.gaveUp[was.uid] && !ck.isUntraceable(w, was) {
		w.FailRun(newestBytes, "%s creates volume %s with %x; %x had been written on %s",
			e.Machine.Name, e.Volume.Name, e.Volume.Data, was.data, was.machine.Name)
	}
	delete(ck.wrote, key)
}

// onRestore resets the expectations for a VM to those of a restored backup. Disks that were added
// since are orphaned.
func (ck *disksChecker) onRestore(vm *logv1.VM) {
	ck.revived[vm.Uid], ck.deleted[vm.Uid] = ck.revived[vm.Uid] || ck.deleted[vm.Uid], vm.Deleting && !vm.KeepDisks
	for _, d := range vm.Disks {
		ck.known[d.Uid], ck.written[d.Uid] = true, d.Made || d.WrittenBy != nil
		if key := vm.Uid + "/" + d.Name; ck.revived[vm.Uid] && !ck.written[d.Uid] && !ck.wrote[key].machine.HasDisk(vm.Uid, d) {
			delete(ck.wrote, key) // the file was missing when its VM was deleted
		}
	}
}

// isUntraceable reports whether a restored cluster can't know of a write (docs/backup.md). This holds
// for a disk that is not in the backup, and was not reported in time. The same holds if the backup has
// neither content of the disk nor the host.
func (ck *disksChecker) isUntraceable(w *env, d wroteDisk) bool {
	old := !strings.HasPrefix(d.uid, fmt.Sprint(w.Generation, "-"))
	return w.Generation > 1 && (old && !ck.known[d.uid] || !ck.written[d.uid] && d.generation < w.Generation && w.Backup.Node(d.node) == nil)
}

// recordReport records the disks that a host has when it reports to a restored cluster. The report is
// in time for a VM that can't have started yet.
func (ck *disksChecker) recordReport(n *newest.State, m *world.Machine) {
	for _, vm := range world.SortedValues(n.VMs) {
		if i := slices.IndexFunc(n.ChangedVMs, func(c newest.VMChange) bool { return c.Name == vm.Name }); i >= 0 {
			vm = n.ChangedVMs[i].Old
		}
		if !vm.GetSearching() && !n.Meta.GetUnsettled() || m.ActiveDir(vm.GetUid()) == nil {
			continue
		}
		for _, d := range vm.Disks {
			if strings.HasPrefix(d.Uid, fmt.Sprint(n.Meta.Generation, "-")) {
				continue // replaced since the restore, which onEntry has checked
			}
			if was := ck.wrote[vm.Uid+"/"+d.Name]; was.machine == m && m.HasDisk(vm.Uid, &logv1.VMDisk{Name: d.Name, Uid: was.uid}) {
				ck.known[was.uid], ck.found[was.uid] = true, m.ID
			}
		}
	}
}

// lacksDisk reports whether a disk that the cluster shows as missing is really not available. The cause
// must be a fault, the removal of its host, or a limit of restores.
func (ck *disksChecker) lacksDisk(w *env, vm *logv1.VM) bool {
	return slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool {
		isUnused := vm.Placement == nil && !vm.Searching && !slices.Contains(vmspec.OwnDisks(vmspec.WithoutOwnMounts(vm.Spec)), d.Name)
		if m := w.LiveHost(d.NodeId); d.Missing == "" || isUnused || m.HasDisk(vm.Uid, d) && m.ActiveDir(vm.Uid) != nil {
			return false
		}
		was := ck.wrote[vm.Uid+"/"+d.Name]
		if m := w.LiveHost(ck.found[was.uid]); m != nil && m == was.machine && !ck.gaveUp[was.uid] {
			dir, ok := m.Dirs.Get(vm.Uid)
			return ok && dir.Vanished[d.Name] != nil // the file was found, and has disappeared since
		}
		return ck.destroyed[d.Uid] || w.clients.RemovedAsLost[d.NodeId] || ck.isLostSinceBackup(w, vm, d)
	})
}

// isLostSinceBackup reports whether a restored cluster is right to miss a disk of its backup. Since the
// backup, the disk was deleted, replaced or destroyed, or has moved to a host that did not report in time.
func (ck *disksChecker) isLostSinceBackup(w *env, vm *logv1.VM, d *logv1.VMDisk) bool {
	was := ck.wrote[vm.Uid+"/"+d.Name]
	if w.Generation == 1 || was.generation == w.Generation && strings.HasPrefix(d.Uid, fmt.Sprint(w.Generation, "-")) {
		return false // the disk was created and written after the restore
	}
	return ck.revived[vm.Uid] || ck.gaveUp[d.Uid] || ck.gaveUp[was.uid] || ck.destroyed[was.uid] ||
		ck.found[was.uid] == 0 || w.LiveHost(ck.found[was.uid]) == nil
}

// onLoss is called before a fault destroys some disks in a directory. If the target of a move had the
// newest data there, the source may already have the order to delete its copy.
func (ck *disksChecker) onLoss(w *env, m *world.Machine, dir *world.Dir, disks []*world.VMDisk) {
	for _, disk := range disks {
		ck.destroyed[disk.UID] = true
		key := dir.UID + "/" + disk.Name
		if was := ck.wrote[key]; was.uid == disk.UID && was.data == disk.Data && hasDiskOn(w.Newest.VMByUID(dir.UID), m.ID) {
			ck.wrote[key] = wroteDisk{disk.UID, disk.Data, m, m.ID, m.Generation}
		}
	}
}

// onDiskRemoval checks that a disk may be deleted.
func (ck *disksChecker) onDiskRemoval(w *env, m *world.Machine, dir *world.Dir, disk *world.VMDisk) {
	w.checks["disks"]++
	key := dir.UID + "/" + disk.Name
	was, elsewhere := ck.wrote[key], false
	// A host follows the orders of the old cluster until it rejoins.
	if ck.deleted[dir.UID] || ck.revived[dir.UID] && m.Generation < w.Generation { // a backup may bring the VM back, and not its bytes
		delete(ck.wrote, key)
		return
	}
	for _, o := range w.Machines {
		if there, ok := o.Dirs.Get(dir.UID); ok && o != m {
			copied := there.Disks[disk.Name]
			elsewhere = elsewhere || copied != nil && copied.UID == disk.UID && copied.Data == disk.Data
		}
	}
	if disk.Data == 0 || dir.Incoming || elsewhere {
		return
	}
	if r := ck.replaced[disk.UID]; r != nil && r.machine == m && !(r.hostLost && r.superseded) {
		w.FailRun(keepsBytes, "%s deletes the replaced disk %s (%s) of VM %s (the host was lost: %t; the VM has started since: %t)",
			m.Name, disk.Name, disk.UID, dir.UID, r.hostLost, r.superseded)
	}
	if was.machine == m && was.data == disk.Data && !ck.gaveUp[disk.UID] {
		w.FailRun(keepsBytes, "%s deletes disk %s (%s) of VM %s, and no other host has its newest bytes", m.Name, disk.Name, disk.UID, dir.UID)
	}
}

// checkDisksDeleted checks that the host of a deleted VM has not kept its disks as orphaned files.
func (w *env) checkDisksDeleted(vm *logv1.VM) {
	m := w.LiveHost(vm.Placement.GetNodeId())
	if m == nil || vm.Placement.Leaving || w.Generation > 1 {
		return
	}
	for _, orphan := range m.Orphans {
		if wrote := w.disks.wrote[vm.Uid+"/"+orphan.Name]; orphan.VM == vm.Uid && orphan.Data != 0 && orphan.Data == wrote.data &&
			slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return d.Uid == orphan.UID && d.Made && d.Missing == "" }) {
			w.FailRun(deletesData, "%s keeps the disk %s (%s) of the deleted VM %s", m.Name, orphan.Name, orphan.UID, vm.Name)
		}
	}
}

// onEntry records deleted VMs, and checks that a disk is replaced only if its owner gave it up.
func (ck *disksChecker) onEntry(w *env, n *newest.State, accepted *logv1.Command) {
	for _, id := range n.ChangedNodes {
		if m := w.LiveHost(id); m != nil && id < n.Meta.GetRestored() && !n.Nodes[id].Host.Unsearched && !ck.reported[id] {
			ck.reported[id] = true
			ck.recordReport(n, m)
		}
	}
	for _, c := range n.ChangedVMs {
		if c.New.GetDeleting() && !c.New.KeepDisks {
			ck.deleted[c.New.Uid] = true
		}
		if c.Old != nil && c.Old.Uid != c.New.GetUid() {
			if ck.deleted[c.Old.Uid] = !c.Old.KeepDisks; !c.Old.KeepDisks {
				w.checkDisksDeleted(c.Old)
			}
			continue
		}
		for _, d := range c.Old.GetSpec().GetBoot().GetDisks() {
			isImage := c.Old.Spec.GetBoot().Program != nil && d.ReadOnly && d.Source != nil // has no bytes of the VM
			if isImage && strings.HasPrefix(d.Name, "files-") {
				continue // the copy for a mount goes with that mount
			}
			isKept := func(o *blixardv1.Disk) bool {
				return o.Name == d.Name && (isImage && d.Name == "root" || o.SizeMiB() >= d.SizeMiB())
			}
			if !slices.ContainsFunc(c.New.Spec.GetBoot().GetDisks(), isKept) {
				w.FailRun(keepsBytes, "index %d: %s has lost its disk %s, or a part of it, by a change of its spec", n.Index, c.Name, d.Name)
			}
		}
		for _, d := range c.Old.GetDisks() {
			if slices.ContainsFunc(c.New.Disks, func(o *logv1.VMDisk) bool { return o.Uid == d.Uid }) {
				continue
			}
			key, wrote := c.Old.Uid+"/"+d.Name, ck.wrote[c.Old.Uid+"/"+d.Name]
			if i := slices.IndexFunc(c.New.Disks, func(o *logv1.VMDisk) bool { return o.Name == d.Name && o.Missing != "" }); i >= 0 && wrote.uid == d.Uid &&
				w.Generation > 1 && (c.Old.Searching || n.Meta.GetUnsettled()) && ck.found[d.Uid] == 0 && !ck.gaveUp[d.Uid] {
				ck.written[c.New.Disks[i].Uid] = true
				wrote.uid = c.New.Disks[i].Uid // its newest bytes are lost, and its owner is to decide
				ck.wrote[key] = wrote
				continue
			}
			named := accepted.GetPower().GetName() == c.Name && slices.Contains(accepted.GetPower().NewDisks, d.Name)
			if wrote.uid == d.Uid && !named && !ck.gaveUp[d.Uid] && !client.ChoseReplace(c.Old.Spec) && !client.ChoseReplace(c.New.Spec) {
				w.FailRun(newestBytes, "index %d: the disk %s (%s) of %s is replaced, and its owner has not given it up", n.Index, d.Name, d.Uid, c.Name)
			}
			if p := c.Old.Placement; wrote.uid == d.Uid && !named && w.Generation == 1 && p != nil && !p.Leaving &&
				n.Nodes[p.NodeId].GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE && n.Nodes[p.NodeId].Host.Epoch == p.Epoch {
				w.FailRun(newestBytes, "index %d: the disk %s (%s) of %s is replaced without a move or the loss of %s", n.Index, d.Name, d.Uid, c.Name, p.Node)
			}
			if p := c.Old.Placement; wrote.uid == d.Uid && !ck.gaveUp[d.Uid] {
				left := p.GetLeaving() && n.Nodes[p.NodeId].GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
				ck.replaced[d.Uid] = &replacedDisk{wroteDisk: wrote, hostLost: !named && !left}
			}
			ck.gaveUp[d.Uid] = true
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
func (w *env) keepsReplacedDisk(vm *logv1.VM, dir *world.Dir) bool {
	return slices.ContainsFunc(vm.GetDisks(), func(d *logv1.VMDisk) bool {
		old, host := dir.Disks[d.Name], w.ByID(d.NodeId)
		runs := host.HasDisk(vm.Uid, d) && slices.ContainsFunc(w.RunningGuests[vm.Uid], func(g *world.Guest) bool { return g.Ready })
		return old != nil && old.UID == d.Replaces && !d.Started && d.Missing == "" && (!runs || slices.Contains(w.StillBroken, host))
	})
}
