package check

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
)

// lacksData reports whether a volume can't be used, and its status has the true reason.
func (w *env) lacksData(volume *logv1.ClusterVolume) bool {
	if w.awaitsRecovery(volume) {
		return true
	}

	machine := w.LiveHost(volume.NodeId)
	if machine != nil && machine.Volumes[volume.Uid] != nil {
		return false
	}

	switch volume.Status.GetPhase() {
	case logv1.VolumePhase_VOLUME_PHASE_LOST:
		return volume.Replication == nil && (w.volumes.destroyed[volume.Uid] || w.clients.RemovedAsLost[volume.NodeId])
	case logv1.VolumePhase_VOLUME_PHASE_CREATING:
		hasBrokenUpload := machine != nil && machine.Daemon != nil && !machine.Daemon.Importing[volume.Uid]
		return volume.AwaitsContent() && volume.Owner == "" && hasBrokenUpload
	}
	return false
}

// waitsForData reports whether a VM can't start until its owner has decided about a volume. The status must show a missing disk.
func (w *env) waitsForData(vm *logv1.VM) bool {
	return slices.ContainsFunc(w.Newest.VolumesOf(vm), func(v *logv1.ClusterVolume) bool {
		isPlainDisk := v.Owner != "" && v.Replication == nil
		isShown := !isPlainDisk || vocab.ReasonOf(vm.Status) == vocab.DiskMissing
		return w.lacksData(v) && isShown
	})
}

// volumeMismatches lists the volumes and files that have not converged.
func (w *env) volumeMismatches(state *cluster.State) (why []string) {
	for volume := range state.Volumes {
		if mismatch := w.volumeMismatch(state, volume); mismatch != "" {
			why = append(why, "volume "+volume.Name+" on "+volume.Node+" "+mismatch)
		}
	}
	for volume := range state.VolumesToPopulate {
		if volume.NodeId == 0 && w.isFullyHealed() {
			why = append(why, "volume "+volume.Name+" still waits for its backup, although a host is suitable")
		}
	}

	for _, machine := range w.Machines {
		if state.Node(machine.ID) == nil || !machine.IsMember || w.isStillBroken(machine) {
			continue
		}

		for _, file := range world.SortedValues(machine.Volumes) {
			volume := state.VolumeByUID(file.UID)
			isHere := func(c *logv1.VolumeCopy) bool { return c.NodeId == machine.ID }
			isKnown := volume.GetNodeId() == machine.ID || slices.ContainsFunc(volume.GetCopies(), isHere)
			if !isKnown && !w.Excuses(exemption.OrphanedFile, w.mayBeOrphaned(file)) {
				why = append(why, fmt.Sprintf("%s has volume %s (%s), which the cluster does not know", machine.Name, file.Name, file.UID))
			}
		}
	}
	return why
}

// volumeMismatch describes what keeps a volume from rest, or returns "". A volume with a host must exist and be ready,
// with its full size unless it is open.
func (w *env) volumeMismatch(state *cluster.State, volume *logv1.ClusterVolume) string {
	hasUsableCopy := slices.ContainsFunc(volume.Copies, func(c *logv1.VolumeCopy) bool { return w.isUsable(c.NodeId) })
	if volume.IsDeleting() && hasUsableCopy && w.isFullyHealed() {
		return "has copies that are still being deleted"
	}

	machine := w.ByID(volume.NodeId)
	if machine == nil || !w.mustConverge(machine) {
		return ""
	}

	file := machine.Volumes[volume.Uid]
	switch {
	case volume.IsDeleting():
		return "is still being deleted"
	case volume.GetPending().GetPopulateFrom() != nil:
		return "has not got the data of its backup"
	case w.lacksData(volume):
		return ""
	case volume.IsReplaced() && w.runsWithSuccessor(volume):
		return "is kept, although its VM runs with a new disk"
	case len(volume.Copies) > 0 && volume.Replication == nil && w.isFullyHealed():
		return fmt.Sprintf("has left copies on other hosts: %v", volume.Copies)
	case volume.Owner != "" && file == nil && !volume.IsCreated(): // the next start creates the file
		return ""
	case file == nil, volume.Status.GetPhase() != logv1.VolumePhase_VOLUME_PHASE_READY:
		return fmt.Sprintf("is %s (%s), and exists: %t", volume.Status.GetPhase(), volume.Status.GetMessage(), file != nil)
	case file.MiB != volume.Spec.SizeMib && !isOpenOn(machine, volume):
		return fmt.Sprintf("has %d MiB of %d", file.MiB, volume.Spec.SizeMib)
	case volume.Replication != nil:
		return w.copyMismatch(state, volume)
	case file.Blocks != nil:
		return "has one copy, and the label of several"
	}
	return ""
}

// isOpenOn reports whether a guest of a machine has a volume open.
func isOpenOn(m *world.Machine, v *logv1.ClusterVolume) bool {
	return m.OpenedBy(v.Uid, false) != ""
}

// runsWithSuccessor reports whether the owner of a replaced volume runs with that disk, on a host that can report so.
func (w *env) runsWithSuccessor(v *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(w.RunningGuests[v.Owner], func(g *world.Guest) bool {
		hasDisk := slices.ContainsFunc(g.Mounts, func(c *logv1.VolumeConfig) bool { return c.Volume.Disk == v.Disk })
		return g.Ready && hasDisk && w.isUsable(g.Machine.ID)
	})
}

// mayBeOrphaned reports whether a host is right to keep a file of which the cluster has no record.
func (w *env) mayBeOrphaned(file *world.Volume) bool {
	isOfEarlierCluster := !strings.HasPrefix(file.UID, fmt.Sprint(w.Generation, "-"))
	if isOfEarlierCluster || file.IsOfEarlierNode || w.volumes.gaveUp[file.UID] {
		return true
	}
	if w.volumes.deletedOnTwin[file] || w.volumes.unreported[file.UID] {
		return true
	}

	hasOneCopy := file.Blocks == nil
	if hasOneCopy { // the source of a move may have the last copy
		return file.CopyID < w.volumes.lostCopyID[file.UID]
	}

	// A recovery orphans the copies that may be newer.
	return w.replicas.recovered[file.UID] != nil || w.damage.mayBeOrphaned(file) || w.scrubs.mayDiffer(file.Blocks)
}
