package check

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/shim"
)

// volumesChecker checks volumes:
//   - A volume with a writer is open in no other guest.
//   - A guest runs on the host of its volumes, and its VM holds them in the newest state.
//   - A guest finds the data that was last written, on any host.
//   - A vanished volume is reported as lost. No empty file replaces it, or an upload.
//   - A volume is removed only on request.
//   - A VM with on_host_loss wait loses its host only if an operator removes that host as lost. The
//     VM then stays stopped.
//
// A live migration copies the VM's volumes. Both hosts may have them open, but no guest runs with an
// incomplete copy. The source deletes its copy only after the target has a complete, durable one.
//
// A VM's own disks are in its directory, so only one guest may run there.
type volumesChecker struct {
	wrote        map[string]uint64      // the newest data of each volume, by uid
	completeCopy map[string]uint64      // by uid: the newest migration that completed a copy
	deleted      map[string]bool        // uids of volumes that their users have deleted
	withoutDisks map[string]bool        // uids of VMs that were deleted with keep_disks
	withVolumes  map[string]bool        // uids of VMs that were deleted with --volumes
	ran          map[shim.Instance]bool // incarnations whose guest has run, with attempt 0

	untraceable map[string]bool   // uids of volumes whose newest copy a restored cluster can't identify
	unbound     map[string]bool   // uids of volumes that had no host in the backup
	survivors   map[string]uint64 // by name: the node on which a restored cluster must find a volume
}

func (ck *volumesChecker) subscribe(w *env) {
	on(w, func(e world.VolumeVanished) { ck.onVanish(w, e.UID) })
	*ck = newVolumesChecker()
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, w.access.acceptedCommand(e.Changes)) })
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
	on(w, func(e world.GuestHandedOver) { ck.onHandover(e.Guest) })
	on(w, func(e world.VolumeCreated) { ck.onCreation(w, e.Machine, e.Order) })
	on(w, func(e world.VolumeWritten) { ck.wrote[e.UID] = e.Data })
	on(w, func(e world.VolumeReceived) { ck.onArrival(e.Volume) })
	on(w, func(e world.VolumeDeleted) { ck.onRemoval(w, e.Machine, e.Volume) })
	on(w, func(e mirrors.DiskAdopted) { ck.wrote[e.Volume.UID] = e.Volume.Data })
	on(w, func(e mirrors.SessionStarting) { ck.checkData(w, e.Machine, e.Volume) })
	on(w, func(world.ClusterRestored) { ck.onRestore(w) })
}

func newVolumesChecker() volumesChecker {
	return volumesChecker{
		wrote: map[string]uint64{}, completeCopy: map[string]uint64{}, deleted: map[string]bool{}, withVolumes: map[string]bool{},
		ran: map[shim.Instance]bool{}, untraceable: map[string]bool{}, unbound: map[string]bool{}, survivors: map[string]uint64{},
		withoutDisks: map[string]bool{},
	}
}

const (
	oneWriter  = "no volume is open twice"
	withVolume = "a VM runs where its volumes are"
	stillHolds = "what lives has its volumes"
	goneByName = "a volume goes by its name only"
	hasWrites  = "a volume has every acknowledged write"
	notEmpty   = "an empty volume never replaces data"
	noVolume   = "an incomplete copy is not used as a volume"
)

// writtenInSession stands for data that no file without a label has.
const writtenInSession = 1

func (ck *volumesChecker) onGuestStart(w *env, g *world.Guest) {
	w.checks["volumes"]++
	ck.ran[shim.Instance{UID: g.Instance.UID, Generation: g.Instance.Generation, Index: g.Instance.Index}] = true
	for _, o := range g.Machine.Guests {
		if o != g && o.Dir == g.Dir {
			w.FailRun(oneWriter, "%s: %s and %s run in one directory", g.Machine.Name, o.Instance, g.Instance)
		}
	}
	if len(g.Mounts) == 0 {
		return
	}
	w.CountEvent("VolumeOpened")
	for _, c := range g.Mounts {
		v := g.Machine.Volumes[c.Volume.Uid]
		if v == nil {
			w.FailRun(withVolume, "%s runs on %s, and volume %s (%s) is not there", g.Instance, g.Machine.Name, c.Volume.Name, c.Volume.Uid)
			continue
		}
		ck.checkContent(w, g, v)
		w.EachGuest(func(o *world.Guest) {
			for _, other := range o.Mounts {
				if o.Incoming != 0 || o.Dir.HandedOver != 0 {
					continue
				}
				if o != g && other.Volume.Uid == c.Volume.Uid && !(other.ReadOnly && c.ReadOnly) {
					w.FailRun(oneWriter, "%s (read-only: %t) and %s (read-only: %t) have volume %s open",
						g.Instance, c.ReadOnly, o.Instance, other.ReadOnly, c.Volume.Name)
				}
			}
		})
	}
	ck.checkGuest(w, g)
}

// checkContent checks that a guest's volume is complete and has the newest data.
func (ck *volumesChecker) checkContent(w *env, g *world.Guest, v *world.Volume) {
	if v.Arriving {
		w.FailRun(noVolume, "%s runs on %s with what has come of volume %s by migration %d, and may be less than all",
			g.Instance, g.Machine.Name, v.Name, v.Copy)
	}
	if v.Copy == g.Instance.Index {
		w.CountEvent("MigratedWithVolume")
	}
	ck.checkData(w, g.Machine, v)
}

// checkData checks a volume that a host opens. From its first session on, replicasChecker does that.
func (ck *volumesChecker) checkData(w *env, m *world.Machine, v *world.Volume) {
	if v.HasSessions {
		ck.wrote[v.UID] = writtenInSession
	} else if wrote, ok := ck.wrote[v.UID]; ok && wrote != v.Data {
		if !ck.untraceable[v.UID] {
			w.FailRun(hasWrites, "%s opens volume %s, which holds %x; %x had been written", m.Name, v.Name, v.Data, wrote)
		}
		ck.wrote[v.UID] = v.Data
	}
}

// onRestore decides what a restored cluster must know of each volume. The cluster follows a volume by
// the VM that writes it in the backup. The backup must have the VM's placement or its last host (docs/backup.md).
func (ck *volumesChecker) onRestore(w *env) {
	clear(ck.survivors)
	w.Backup.Volumes(func(v *logv1.ClusterVolume) bool {
		last := w.BeforeDisaster.Volumes[v.Name]
		ck.unbound[v.Uid] = v.NodeId == 0
		var writer *logv1.VM // from the backup until the disaster
		for vm := range w.Backup.VolumeUses(v.Uid) {
			if now := w.BeforeDisaster.VMByUID(vm.Uid); writesVolume(vm, v.Uid) && writesVolume(now, v.Uid) && !now.Deleting {
				writer = now
			}
		}
		followed := writer != nil && (w.Backup.Node(last.GetNodeId()) != nil || w.Backup.VMByUID(writer.Uid).Placement != nil)
		if m := w.ByID(last.GetNodeId()); followed && m != nil && m.Volumes[v.Uid] != nil && m.ActiveDir(writer.Uid) != nil &&
			!slices.ContainsFunc(last.Copies, func(c *logv1.VolumeCopy) bool { return c.Arriving }) {
			ck.survivors[v.Name] = m.ID
			ck.untraceable[v.Uid] = ck.untraceable[v.Uid] || !v.Status.GetMade() && w.Backup.Node(m.ID) == nil
			return true
		}
		stayed := last.GetUid() == v.Uid && last.Copy == v.Copy
		ck.untraceable[v.Uid] = ck.untraceable[v.Uid] || !v.Status.GetMade() || !stayed && (!followed || w.VanishedVolumes[v.Uid] != nil)
		return true
	})
}

// onVanish records that a restored cluster need not find a volume on a host where a fault has deleted its copy.
func (ck *volumesChecker) onVanish(w *env, uid string) {
	for _, v := range world.SortedValues(w.Newest.Volumes) {
		if m := w.ByID(ck.survivors[v.Name]); v.Uid == uid && v.Replication != nil && m != nil && m.Volumes[uid] == nil {
			delete(ck.survivors, v.Name)
		}
	}
}

// onHandover records that a restored cluster need not find the volumes of a guest. A host of the
// old cluster can still hand a guest over after the restore.
func (ck *volumesChecker) onHandover(g *world.Guest) {
	for _, v := range g.WritableVolumes() {
		delete(ck.survivors, v.Name)
	}
}

// writesVolume reports whether the newest spec of a VM has a volume for writing.
func writesVolume(vm *logv1.VM, uid string) bool {
	return slices.ContainsFunc(vm.GetVolumes(), func(h *logv1.VolumeHold) bool { return h.Uid == uid && !h.ReadOnly && !h.Leaving })
}

// onCreation checks that a host may create an empty volume.
func (ck *volumesChecker) onCreation(w *env, m *world.Machine, o *logv1.VolumeOrder) {
	if v := w.Newest.Volumes[o.Name]; v.GetUid() == o.Uid && (v.Written || w.VanishedVolumes[o.Uid] != nil && !ck.untraceable[o.Uid]) {
		w.FailRun(notEmpty, "%s creates volume %s (%s), which has vanished or is to be uploaded", m.Name, o.Name, o.Uid)
	}
	if !ck.unbound[o.Uid] || m.Generation < w.Generation || o.Replication != nil {
		return
	}
	for _, other := range w.Machines { // a host of the backup that is still a member
		file, n := other.Volumes[o.Uid], w.Newest.Nodes[other.ID]
		if other != m && file != nil && !file.Arriving && file.Blocks == nil && n != nil && !n.Lost && n.Id < w.Newest.Meta.Restored {
			w.FailRun(notEmpty, "%s creates volume %s (%s), which %s has", m.Name, o.Name, o.Uid, other.Name)
		}
	}
}

// onArrival records that a host has marked its copy as complete.
func (ck *volumesChecker) onArrival(v *world.Volume) {
	ck.completeCopy[v.UID] = max(ck.completeCopy[v.UID], v.Copy)
}

// checkGuest checks that a guest's VM holds its open volumes in the newest state.
func (ck *volumesChecker) checkGuest(w *env, g *world.Guest) {
	n := &w.Newest
	if w.mayBeMisplaced(g) || w.hasSpecAfterBackup(g) {
		return
	}
	if g.Dir.HandedOver != 0 && g.Instance.Generation < w.Generation {
		return // the guest never runs again, and a restored cluster may have set its copy aside
	}
	vm := n.VMByUID(g.Instance.UID)
	for _, c := range g.Mounts {
		if !slices.ContainsFunc(vm.GetVolumes(), func(h *logv1.VolumeHold) bool { return h.Uid == c.Volume.Uid && (!h.ReadOnly || c.ReadOnly) }) {
			w.FailRun(stillHolds, "index %d: %s lives on %s with volume %s (read-only: %t), which its VM does not have",
				n.Index, g.Instance, g.Machine.Name, c.Volume.Name, c.ReadOnly)
		}
	}
}

// onRemoval checks that a user has deleted a volume, unless the file is only a copy.
func (ck *volumesChecker) onRemoval(w *env, m *world.Machine, v *world.Volume) {
	w.checks["volumes"]++
	switch {
	case v.Arriving: // only an incomplete copy
	case v.Blocks != nil && !ck.deleted[v.UID] && (w.Newest.Volumes[v.Name].GetUid() == v.UID || m.Generation < w.Generation): // see replicasChecker
	case ck.completeCopy[v.UID] > v.Copy:
		w.CountEvent("OldCopyRemoved")
	case !ck.deleted[v.UID]:
		w.FailRun(goneByName, "%s: volume %s (%s) is removed without a request", m.Name, v.Name, v.UID)
	}
}

// recordDeletions records the volumes that an entry may delete: by their name, or with a VM that is
// gone. With delete_after_end, a VM takes only the volumes of its image along.
func (ck *volumesChecker) recordDeletions(w *env, n *newest.State, accepted *logv1.Command) {
	if v := n.Volumes[accepted.GetDeleteVolume().GetName()]; v != nil {
		ck.deleted[v.Uid] = true
	}
	for _, c := range n.ChangedVMs {
		if op := accepted.GetDeleteVm(); op.GetVolumes() && op.Name == c.Name {
			ck.withVolumes[c.Old.GetUid()] = true
		}
		if c.New.GetKeepDisks() {
			ck.withoutDisks[c.New.Uid] = true
		}
		if c.Old == nil || c.New.GetUid() == c.Old.Uid {
			continue
		}
		for _, h := range c.Old.Volumes {
			temporary := c.Old.Spec.DeleteAfterEnd && strings.HasPrefix(h.Uid, c.Old.Uid+".")
			isOwn := slices.ContainsFunc(c.Old.Spec.Volumes, func(m *blixardv1.VolumeMount) bool { return vmspec.IsOwnMount(m) && m.Volume == h.Volume })
			if writesVolume(c.Old, h.Uid) && (ck.withVolumes[c.Old.Uid] || temporary || isOwn) && !(isOwn && c.Old.KeepDisks) {
				ck.deleted[h.Uid] = true
			}
		}
		for _, v := range world.SortedValues(n.Volumes) { // also those that a spec has dropped
			if v.Owner == c.Old.Uid {
				if ck.deleted[v.Uid] = true; !v.Deleting {
					w.FailRun(deletesData, "index %d: the volume %s remains after its VM", n.Index, v.Name)
				}
			}
		}
	}
}

// checkHolds checks which VMs hold which volumes in the newest state.
func (ck *volumesChecker) checkHolds(w *env, n *newest.State) {
	type holder struct {
		vm       string
		readOnly bool
	}
	holders := map[string]holder{} // by uid: the writer, or the first reader
	for _, vm := range world.SortedValues(n.VMs) {
		for _, h := range vm.GetVolumes() {
			w.checks["volumes"]++
			v := n.Volumes[h.Volume]
			if v.GetUid() != h.Uid || v.GetDeleting() {
				w.FailRun(stillHolds, "index %d: %s has volume %s (%s), which is gone or is going", n.Index, vm.Name, h.Volume, h.Uid)
			}
			if p := vm.Placement; p != nil && v.GetNodeId() != p.NodeId && v.GetReplication() == nil { // see checkUsesWriters
				w.FailRun(withVolume, "index %d: %s is placed on %s, and its volume %s is on node %d", n.Index, vm.Name, p.Node, h.Volume, v.GetNodeId())
			}
			if vm.Deallocated { // capacityChecker tests that it has no guest
				continue
			}
			by, held := holders[h.Uid]
			if held && by.vm != vm.Name && !(h.ReadOnly && by.readOnly) {
				w.FailRun(oneWriter, "index %d: %s (read-only: %t) and %s (read-only: %t) hold volume %s",
					n.Index, by.vm, by.readOnly, vm.Name, h.ReadOnly, h.Volume)
			}
			if !held || !h.ReadOnly {
				holders[h.Uid] = holder{vm.Name, h.ReadOnly}
			}
		}
	}
}

// onEntry checks changed holds, and that VMs with on_host_loss wait keep their hosts.
func (ck *volumesChecker) onEntry(w *env, n *newest.State, accepted *logv1.Command) {
	ck.recordDeletions(w, n, accepted)
	looked := false
	for _, c := range n.ChangedVMs {
		if len(c.Old.GetVolumes())+len(c.New.GetVolumes()) > 0 && !looked {
			ck.checkHolds(w, n)
			looked = true
		}
		if len(c.Old.GetVolumes()) > 0 {
			for _, g := range w.RunningGuests[c.Old.Uid] {
				ck.checkGuest(w, g)
			}
		}
		was, is := c.Old.GetPlacement(), c.New.GetPlacement()
		if was == nil || c.New == nil || c.New.Uid != c.Old.Uid || c.New.Deleting || !staysOnHost(c.Old) || !staysOnHost(c.New) {
			continue
		}
		if was.Incarnation.GetGeneration() < w.Generation && !hasLocalData(c.Old.Spec) {
			continue // it was placed before the cluster was restored, and has run elsewhere since
		}
		w.checks["volumes"]++
		if is.GetNodeId() == was.NodeId && is.Incarnation.GetIndex() == was.Incarnation.GetIndex() {
			continue
		}
		if m := c.New.GetMigration(); m.GetId() != 0 && is.GetIncarnation().GetIndex() == m.Id { // migrated live, with its disks
			continue
		}
		if m := c.Old.GetMigration(); m.GetOffline() && m.State == logv1.MigrationState_MIGRATION_STATE_LEAVING && !hasLocalData(c.Old.Spec) {
			continue // a requested offline migration, without local data
		}
		if w.mayLeaveWithCopies(c.Old) {
			continue
		}
		if i := was.Incarnation; was.UnlessRun && !ck.ran[shim.Instance{UID: c.Old.Uid, Generation: i.Generation, Index: i.Index}] {
			continue
		}
		// After a restore of the cluster, a VM is where a host has reported its newest disks.
		elsewhere := func(d *logv1.VMDisk) bool { return d.NodeId != was.NodeId }
		moved := slices.ContainsFunc(c.New.Volumes, func(h *logv1.VolumeHold) bool { return n.Volumes[h.Volume].GetNodeId() != was.NodeId })
		if (c.Old.Searching || n.Meta.GetUnsettled()) && (is != nil || moved || slices.ContainsFunc(n.VMs[c.Name].GetDisks(), elsewhere)) {
			continue
		}
		if c.New.Run {
			w.FailRun("a VM that waits is not taken from its host", "index %d: %s starts without its volumes, on node %d", n.Index, c.New.Name, is.GetNodeId())
		}
		if !w.clients.RemovedAsLost[was.NodeId] {
			w.FailRun("a VM that waits is not taken from its host", "index %d: %s waits for node %d, which was not removed, and is not placed there any more",
				n.Index, c.New.Name, was.NodeId)
		}
	}
}

// hasLocalData reports whether a simulated VM keeps data on its host.
func hasLocalData(s *blixardv1.VMSpec) bool {
	return len(s.GetVolumes()) > 0 || world.HasWritableDisks(s) || s.GetProcess() != nil || s.GetFlake() != nil
}

// lacksData reports whether a volume can't be used, and its status has the true reason.
func (w *env) lacksData(v *logv1.ClusterVolume) bool {
	if w.awaitsRecovery(v) {
		return true
	}
	if m := w.ByID(v.GetNodeId()); m != nil && m.Volumes[v.Uid] == nil {
		phase := v.Status.GetPhase()
		if phase == logv1.VolumePhase_VOLUME_PHASE_LOST && w.VanishedVolumes[v.Uid] != nil ||
			phase == logv1.VolumePhase_VOLUME_PHASE_MAKING && v.Written && v.Owner == "" && m.Daemon != nil && !m.Daemon.Importing[v.Uid] {
			return true
		}
	}
	return w.isLostSinceBackup(v)
}

// isLostSinceBackup reports whether a restored cluster is right to show a volume as lost, or as an
// incomplete copy.
func (w *env) isLostSinceBackup(v *logv1.ClusterVolume) bool {
	if w.Generation == 1 || w.LiveHost(w.volumes.survivors[v.GetName()]) != nil {
		return false
	}
	if m := w.LiveHost(v.GetNodeId()); m != nil && m.Volumes[v.Uid] != nil {
		return m.Volumes[v.Uid].Arriving && v.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_FAILED
	}
	return v.GetStatus().GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST
}

// volumeMismatches lists the volumes that have not converged. A placed volume must exist and be
// ready, with its full size unless it is open. Hosts must have no other volumes, except after a
// restore.
func (w *env) volumeMismatches(v *cluster.State) (why []string) {
	v.Volumes(func(vol *logv1.ClusterVolume) bool {
		m := w.ByID(vol.NodeId)
		st := vol.GetStatus()
		if vol.Deleting && slices.ContainsFunc(vol.Copies, func(c *logv1.VolumeCopy) bool { return w.isUsable(c.NodeId) }) && len(w.StillBroken) == 0 {
			why = append(why, "the copies of volume "+vol.Name+" are still being deleted")
		}
		if m == nil || slices.Contains(w.StillBroken, m) || m.Busy && len(w.StillBroken) > 0 || !vol.Deleting && w.lacksData(vol) {
			return true
		}
		is := m.Volumes[vol.Uid]
		switch {
		case vol.Owner != "" && is == nil && !st.Made && !vol.Deleting && !vol.Replication.Searching: // the next start creates it
		case len(vol.Copies) > 0 && vol.Replication == nil && w.Generation == 1 && len(w.StillBroken) == 0:
			why = append(why, fmt.Sprintf("volume %s is on %s, and others have something of it: %v", vol.Name, m.Name, vol.Copies))
		case vol.Deleting:
			why = append(why, "volume "+vol.Name+" is still being deleted")
		case is == nil, st.Phase != logv1.VolumePhase_VOLUME_PHASE_READY:
			why = append(why, fmt.Sprintf("volume %s is %s (%s) on %s, there: %t", vol.Name, st.Phase, st.Message, m.Name, is != nil))
		case is.MiB != vol.Spec.SizeMib && m.OpenedBy(vol.Uid, "", false) == "":
			why = append(why, fmt.Sprintf("volume %s has %d MiB of %d", vol.Name, is.MiB, vol.Spec.SizeMib))
		case vol.Replication != nil && w.copyMismatch(v, vol) != "":
			why = append(why, "volume "+vol.Name+" on "+m.Name+" "+w.copyMismatch(v, vol))
		}
		return true
	})
	for _, m := range w.Machines {
		if v.Node(m.ID) == nil || !m.IsMember || w.Generation > 1 || slices.Contains(w.StillBroken, m) {
			continue
		}
		for _, is := range world.SortedValues(m.Volumes) {
			if w.volumes.withoutDisks[is.Name[strings.LastIndex(is.Name, ".")+1:]] {
				continue // the name of an own volume ends with the uid of its VM
			}
			if is.IsOfEarlierNode {
				continue // "A host keeps a volume that the cluster has no record of" (docs/volumes.md)
			}
			if is.Blocks != nil && w.replicas.recovered[is.UID] != nil {
				continue // a recovery orphans the copies that may be newer
			}
			if is.Blocks != nil && (w.damage.mayBeOrphaned(is) || w.scrubs.mayDiffer(is.Blocks)) {
				continue
			}
			if vol := v.VolumeByUID(is.UID); vol == nil ||
				vol.NodeId != m.ID && !slices.ContainsFunc(vol.Copies, func(c *logv1.VolumeCopy) bool { return c.NodeId == m.ID }) {
				why = append(why, fmt.Sprintf("%s has volume %s (%s), which the cluster does not know", m.Name, is.Name, is.UID))
			}
		}
	}
	return why
}

func staysOnHost(vm *logv1.VM) bool {
	if how := vm.GetSpec().GetOnHostLoss(); how != blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED {
		return how == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	writes := func(s *blixardv1.Share) bool { return !s.ReadOnly }
	return hasLocalData(vm.GetSpec()) && len(vm.GetCopyNodes()) == 0 || slices.ContainsFunc(vm.GetSpec().AttachedShares(), writes)
}
