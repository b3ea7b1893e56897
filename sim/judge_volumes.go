package sim

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// judgeVolumes checks volumes:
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
type judgeVolumes struct {
	wrote        map[string]uint64      // the newest data of each volume, by uid
	completeCopy map[string]uint64      // by uid: the newest migration that completed a copy
	deleted      map[string]bool        // uids of volumes that their users have deleted
	withVolumes  map[string]bool        // uids of VMs that were deleted with --volumes
	ran          map[shim.Instance]bool // incarnations whose guest has run, with attempt 0

	untraceable map[string]bool   // uids of volumes whose newest copy a restored cluster can't identify
	survivors   map[string]uint64 // by name: the node on which a restored cluster must find a volume
}

func (j *judgeVolumes) subscribe(w *env) {
	*j = newJudgeVolumes()
	on(w, func(e EntryApplied) { j.onEntry(w, &w.newest, w.access.acceptedCommand(e.Changes)) })
	on(w, func(e GuestStarted) { j.onGuestStart(w, e.Guest) })
	on(w, func(e GuestHandedOver) { j.onHandover(e.Guest) })
	on(w, func(e VolumeCreated) { j.onCreation(w, e.Machine, e.Order) })
	on(w, func(e VolumeWritten) { j.wrote[e.UID] = e.Data })
	on(w, func(e VolumeReceived) { j.onArrival(e.Volume) })
	on(w, func(e VolumeDeleted) { j.onRemoval(w, e.Machine, e.Volume) })
	on(w, func(ClusterRestored) { j.onRestore(w) })
}

func newJudgeVolumes() judgeVolumes {
	return judgeVolumes{
		wrote: map[string]uint64{}, completeCopy: map[string]uint64{}, deleted: map[string]bool{}, withVolumes: map[string]bool{},
		ran: map[shim.Instance]bool{}, untraceable: map[string]bool{}, survivors: map[string]uint64{},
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

func (j *judgeVolumes) onGuestStart(w *env, g *guest) {
	w.checks["volumes"]++
	j.ran[shim.Instance{UID: g.instance.UID, Generation: g.instance.Generation, Index: g.instance.Index}] = true
	for _, o := range g.m.guests {
		if o != g && o.dir == g.dir {
			w.failRun(oneWriter, "%s: %s and %s run in one directory", g.m.Name, o.instance, g.instance)
		}
	}
	if len(g.mounts) == 0 {
		return
	}
	w.countEvent("VolumeOpened")
	for _, c := range g.mounts {
		v := g.m.volumes[c.Volume.Uid]
		if v == nil {
			w.failRun(withVolume, "%s runs on %s, and volume %s (%s) is not there", g.instance, g.m.Name, c.Volume.Name, c.Volume.Uid)
			continue
		}
		j.checkContent(w, g, v)
		w.eachGuest(func(o *guest) {
			for _, other := range o.mounts {
				if o.incoming != 0 || o.dir.handedOver != 0 {
					continue
				}
				if o != g && other.Volume.Uid == c.Volume.Uid && !(other.ReadOnly && c.ReadOnly) {
					w.failRun(oneWriter, "%s (read-only: %t) and %s (read-only: %t) have volume %s open", g.instance, c.ReadOnly, o.instance, other.ReadOnly, c.Volume.Name)
				}
			}
		})
	}
	j.checkGuest(w, g)
}

// checkContent checks that a guest's volume is complete and has the newest data.
func (j *judgeVolumes) checkContent(w *env, g *guest, v *simVolume) {
	if v.arriving {
		w.failRun(noVolume, "%s runs on %s with what has come of volume %s by migration %d, and may be less than all", g.instance, g.m.Name, v.name, v.copy)
	}
	if v.copy == g.instance.Index {
		w.countEvent("MovedWithVolume")
	}
	if wrote, ok := j.wrote[v.uid]; ok && wrote != v.data {
		if !j.untraceable[v.uid] {
			w.failRun(hasWrites, "%s runs on %s with volume %s, which holds %x; %x had been written", g.instance, g.m.Name, v.name, v.data, wrote)
		}
		j.wrote[v.uid] = v.data
	}
}

// onRestore decides what a restored cluster must know of each volume. The cluster follows a volume by
// the VM that writes it in the backup. The backup must have the VM's placement or its last host (docs/backup.md).
func (j *judgeVolumes) onRestore(w *env) {
	w.backup.Volumes(func(v *logv1.ClusterVolume) bool {
		last := w.beforeDisaster.volumes[v.Name]
		var writer *logv1.VM // from the backup until the disaster
		w.backup.VolumeUses(v.Uid, func(vm *logv1.VM, _ bool) bool {
			if now := w.beforeDisaster.vmByUID(vm.Uid); writesVolume(vm, v.Uid) && writesVolume(now, v.Uid) && !now.Deleting {
				writer = now
			}
			return true
		})
		followed := writer != nil && (w.backup.Node(last.GetNodeId()) != nil || w.backup.VMByUID(writer.Uid).Placement != nil)
		if m := w.byID(last.GetNodeId()); followed && m != nil && m.volumes[v.Uid] != nil && m.activeDir(writer.Uid) != nil &&
			!slices.ContainsFunc(last.Copies, func(c *logv1.VolumeCopy) bool { return c.Arriving }) {
			j.survivors[v.Name] = m.id
			return true
		}
		stayed := last.GetUid() == v.Uid && last.Copy == v.Copy
		j.untraceable[v.Uid] = !v.Status.GetMade() || !stayed && (!followed || w.vanished[v.Uid] != nil)
		return true
	})
}

// onHandover records that a restored cluster need not find the volumes of a guest. A host of the
// old cluster can still hand a guest over after the restore.
func (j *judgeVolumes) onHandover(g *guest) {
	for _, v := range g.writableVolumes() {
		delete(j.survivors, v.name)
	}
}

// writesVolume reports whether the newest spec of a VM has a volume for writing.
func writesVolume(vm *logv1.VM, uid string) bool {
	return slices.ContainsFunc(vm.GetVolumes(), func(h *logv1.VolumeHold) bool { return h.Uid == uid && !h.ReadOnly && !h.Leaving })
}

// onCreation checks that a host may create an empty volume.
func (j *judgeVolumes) onCreation(w *env, m *Machine, o *logv1.VolumeOrder) {
	if v := w.newest.volumes[o.Name]; v.GetUid() == o.Uid && (v.Written || w.vanished[o.Uid] != nil && !j.untraceable[o.Uid]) {
		w.failRun(notEmpty, "%s creates volume %s (%s), which has vanished or is to be uploaded", m.Name, o.Name, o.Uid)
	}
}

// onArrival records that a host has marked its copy as complete.
func (j *judgeVolumes) onArrival(v *simVolume) {
	j.completeCopy[v.uid] = max(j.completeCopy[v.uid], v.copy)
}

// checkGuest checks that a guest's VM holds its open volumes in the newest state.
func (j *judgeVolumes) checkGuest(w *env, g *guest) {
	n := &w.newest
	if n.vms == nil || n.meta.GetUnsettled() || g.orphan || w.clients.wronglyOff[g.m.id] && g.dir.looserLease().class == logv1.LeaseClass_LEASE_CLASS_NONE {
		return // the same exceptions as in judgePlaced
	}
	if g.dir.handedOver != 0 && g.instance.Generation < w.generation {
		return // the guest never runs again, and a restored cluster may have set its copy aside
	}
	vm := n.vmByUID(g.instance.UID)
	for _, c := range g.mounts {
		if !slices.ContainsFunc(vm.GetVolumes(), func(h *logv1.VolumeHold) bool { return h.Uid == c.Volume.Uid && (!h.ReadOnly || c.ReadOnly) }) {
			w.failRun(stillHolds, "index %d: %s lives on %s with volume %s (read-only: %t), which its VM does not have", n.index, g.instance, g.m.Name, c.Volume.Name, c.ReadOnly)
		}
	}
}

// onRemoval checks that a user has deleted a volume, unless the file is only a copy.
func (j *judgeVolumes) onRemoval(w *env, m *Machine, v *simVolume) {
	w.checks["volumes"]++
	switch {
	case v.arriving: // only an incomplete copy
	case j.completeCopy[v.uid] > v.copy:
		w.countEvent("LeftBehindRemoved")
	case !j.deleted[v.uid]:
		w.failRun(goneByName, "%s: volume %s (%s) is removed without a request", m.Name, v.name, v.uid)
	}
}

// recordDeletions records the volumes that an entry may delete: by their name, or with a VM that is
// gone. With delete_after_end, a VM takes only the volumes of its image along.
func (j *judgeVolumes) recordDeletions(n *newest, accepted *logv1.Command) {
	if v := n.volumes[accepted.GetDeleteVolume().GetName()]; v != nil {
		j.deleted[v.Uid] = true
	}
	for _, c := range n.changed {
		if op := accepted.GetDeleteVm(); op.GetVolumes() && op.Name == c.name {
			j.withVolumes[c.was.GetUid()] = true
		}
		if c.was == nil || c.is.GetUid() == c.was.Uid {
			continue
		}
		for _, h := range c.was.Volumes {
			temporary := c.was.Spec.DeleteAfterEnd && strings.HasPrefix(h.Uid, c.was.Uid+".")
			if writesVolume(c.was, h.Uid) && (j.withVolumes[c.was.Uid] || temporary) {
				j.deleted[h.Uid] = true
			}
		}
	}
}

// checkHolds checks which VMs hold which volumes in the newest state.
func (j *judgeVolumes) checkHolds(w *env, n *newest) {
	type holder struct {
		vm       string
		readOnly bool
	}
	holders := map[string]holder{} // by uid: the writer, or the first reader
	for _, vm := range sortedValues(n.vms) {
		for _, h := range vm.GetVolumes() {
			w.checks["volumes"]++
			v := n.volumes[h.Volume]
			if v.GetUid() != h.Uid || v.GetDeleting() {
				w.failRun(stillHolds, "index %d: %s has volume %s (%s), which is gone or is going", n.index, vm.Name, h.Volume, h.Uid)
			}
			if p := vm.Placement; p != nil && v.GetNodeId() != p.NodeId {
				w.failRun(withVolume, "index %d: %s is placed on %s, and its volume %s is on node %d", n.index, vm.Name, p.Node, h.Volume, v.GetNodeId())
			}
			by, held := holders[h.Uid]
			if held && by.vm != vm.Name && !(h.ReadOnly && by.readOnly) {
				w.failRun(oneWriter, "index %d: %s (read-only: %t) and %s (read-only: %t) hold volume %s", n.index, by.vm, by.readOnly, vm.Name, h.ReadOnly, h.Volume)
			}
			if !held || !h.ReadOnly {
				holders[h.Uid] = holder{vm.Name, h.ReadOnly}
			}
		}
	}
}

// onEntry checks changed holds, and that VMs with on_host_loss wait keep their hosts.
func (j *judgeVolumes) onEntry(w *env, n *newest, accepted *logv1.Command) {
	j.recordDeletions(n, accepted)
	looked := false
	for _, c := range n.changed {
		if len(c.was.GetVolumes())+len(c.is.GetVolumes()) > 0 && !looked {
			j.checkHolds(w, n)
			looked = true
		}
		if len(c.was.GetVolumes()) > 0 {
			for _, g := range w.running[c.was.Uid] {
				j.checkGuest(w, g)
			}
		}
		was, is := c.was.GetPlacement(), c.is.GetPlacement()
		if was == nil || c.is == nil || c.is.Uid != c.was.Uid || c.is.Deleting || !staysOnHost(c.was) || !staysOnHost(c.is) {
			continue
		}
		if was.Incarnation.GetGeneration() < w.generation && !hasLocalData(c.was.Spec) {
			continue // it was placed before the cluster was restored, and has run elsewhere since
		}
		w.checks["volumes"]++
		if is.GetNodeId() == was.NodeId && is.Incarnation.GetIndex() == was.Incarnation.GetIndex() {
			continue
		}
		if m := c.is.GetMigration(); m.GetId() != 0 && is.GetIncarnation().GetIndex() == m.Id { // migrated live, with its disks
			continue
		}
		if m := c.was.GetMigration(); m.GetOffline() && m.State == logv1.MigrationState_MIGRATION_STATE_LEAVING && !hasLocalData(c.was.Spec) {
			continue // a requested offline migration, without local data
		}
		if i := was.Incarnation; was.UnlessRun && !j.ran[shim.Instance{UID: c.was.Uid, Generation: i.Generation, Index: i.Index}] {
			continue
		}
		// After a restore of the cluster, a VM is where a host has reported its newest disks.
		elsewhere := func(d *logv1.VMDisk) bool { return d.NodeId != was.NodeId }
		moved := slices.ContainsFunc(c.is.Volumes, func(h *logv1.VolumeHold) bool { return n.volumes[h.Volume].GetNodeId() != was.NodeId })
		if (c.was.Searching || n.meta.GetUnsettled()) && (is != nil || moved || slices.ContainsFunc(n.vms[c.name].GetDisks(), elsewhere)) {
			continue
		}
		if c.is.Run {
			w.failRun("a VM that waits is not taken from its host", "index %d: %s starts without its volumes, on node %d", n.index, c.is.Name, is.GetNodeId())
		}
		if !w.clients.removedAsLost[was.NodeId] {
			w.failRun("a VM that waits is not taken from its host", "index %d: %s waits for node %d, which was not removed, and is not placed there any more",
				n.index, c.is.Name, was.NodeId)
		}
	}
}

// hasLocalData reports whether a simulated VM keeps data on its host.
func hasLocalData(s *logv1.VMSpec) bool {
	return len(s.GetVolumes()) > 0 || hasWritableDisks(s) || s.GetProcess() != nil || s.GetFlake() != nil
}

// lacksData reports whether a volume can't be used, and its status has the true reason.
func (w *env) lacksData(v *logv1.ClusterVolume) bool {
	if m := w.byID(v.GetNodeId()); m != nil && m.volumes[v.Uid] == nil {
		phase := v.Status.GetPhase()
		if phase == logv1.VolumePhase_VOLUME_PHASE_LOST && w.vanished[v.Uid] != nil ||
			phase == logv1.VolumePhase_VOLUME_PHASE_MAKING && v.Written && m.daemon != nil && !m.daemon.importing[v.Uid] {
			return true
		}
	}
	return w.isLostSinceBackup(v)
}

// isLostSinceBackup reports whether a restored cluster is right to show a volume as lost, or as an
// incomplete copy.
func (w *env) isLostSinceBackup(v *logv1.ClusterVolume) bool {
	if w.generation == 1 || w.liveHost(w.volumes.survivors[v.GetName()]) != nil {
		return false
	}
	if m := w.liveHost(v.GetNodeId()); m != nil && m.volumes[v.Uid] != nil {
		return m.volumes[v.Uid].arriving && v.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_FAILED
	}
	return v.GetStatus().GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST
}

// volumeMismatches lists the volumes that have not converged. A placed volume must exist and be
// ready, with its full size unless it is open. Hosts must have no other volumes, except after a
// restore.
func (w *env) volumeMismatches(v *cluster.State) (why []string) {
	v.Volumes(func(vol *logv1.ClusterVolume) bool {
		m := w.byID(vol.NodeId)
		st := vol.GetStatus()
		if m == nil || slices.Contains(w.stillBroken, m) || m.busy && len(w.stillBroken) > 0 || w.lacksData(vol) {
			return true
		}
		is := m.volumes[vol.Uid]
		switch {
		case len(vol.Copies) > 0 && w.generation == 1 && len(w.stillBroken) == 0:
			why = append(why, fmt.Sprintf("volume %s is on %s, and others have something of it: %v", vol.Name, m.Name, vol.Copies))
		case vol.Deleting:
			why = append(why, "volume "+vol.Name+" is still being deleted")
		case is == nil, st.Phase != logv1.VolumePhase_VOLUME_PHASE_READY:
			why = append(why, fmt.Sprintf("volume %s is %s (%s) on %s, there: %t", vol.Name, st.Phase, st.Message, m.Name, is != nil))
		case is.mib != vol.Spec.SizeMib && m.openedBy(vol.Uid, "", false) == "":
			why = append(why, fmt.Sprintf("volume %s has %d MiB of %d", vol.Name, is.mib, vol.Spec.SizeMib))
		}
		return true
	})
	for _, m := range w.machines {
		if v.Node(m.id) == nil || !m.member || w.generation > 1 || slices.Contains(w.stillBroken, m) {
			continue
		}
		for _, is := range sortedValues(m.volumes) {
			if vol := v.VolumeByUID(is.uid); vol == nil || vol.NodeId != m.id && !slices.ContainsFunc(vol.Copies, func(c *logv1.VolumeCopy) bool { return c.NodeId == m.id }) {
				why = append(why, fmt.Sprintf("%s has volume %s (%s), which the cluster does not know", m.Name, is.name, is.uid))
			}
		}
	}
	return why
}

func staysOnHost(vm *logv1.VM) bool {
	if how := vm.GetSpec().GetOnHostLoss(); how != logv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED {
		return how == logv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	writes := func(s *logv1.Share) bool { return !s.ReadOnly }
	return hasLocalData(vm.GetSpec()) || slices.ContainsFunc(vm.GetSpec().GetShares(), writes)
}
