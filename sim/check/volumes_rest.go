package check

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
)

// lacksData reports whether a volume can't be used, and its status has the true reason.
func (w *env) lacksData(v *logv1.ClusterVolume) bool {
	if w.awaitsRecovery(v) {
		return true
	}

	m := w.LiveHost(v.NodeId)
	if m != nil && m.Volumes[v.Uid] != nil {
		return false
	}

	switch v.Status.GetPhase() {
	case logv1.VolumePhase_VOLUME_PHASE_LOST:
		return v.Replication == nil && (w.volumes.destroyed[v.Uid] || w.clients.RemovedAsLost[v.NodeId])
	case logv1.VolumePhase_VOLUME_PHASE_MAKING:
		hasBrokenUpload := m != nil && m.Daemon != nil && !m.Daemon.Importing[v.Uid]
		return v.Written && v.Owner == "" && hasBrokenUpload
	}
	return false
}

// waitsForData reports whether a VM can't start until its owner has decided about a volume. The status must show a missing disk.
func (w *env) waitsForData(vm *logv1.VM) bool {
	return slices.ContainsFunc(w.Newest.VolumesOf(vm), func(v *logv1.ClusterVolume) bool {
		isPlainDisk := v.Owner != "" && v.Replication == nil
		return w.lacksData(v) && (!isPlainDisk || vocab.ReasonOf(vm.Status) == vocab.DiskMissing)
	})
}

// volumeMismatches lists the volumes and files that have not converged.
func (w *env) volumeMismatches(state *cluster.State) (why []string) {
	for v := range state.Volumes {
		if mismatch := w.volumeMismatch(state, v); mismatch != "" {
			why = append(why, "volume "+v.Name+" on "+v.Node+" "+mismatch)
		}
	}

	for _, m := range w.Machines {
		if state.Node(m.ID) == nil || !m.IsMember || slices.Contains(w.StillBroken, m) {
			continue
		}

		for _, file := range world.SortedValues(m.Volumes) {
			v := state.VolumeByUID(file.UID)
			isKnown := v.GetNodeId() == m.ID || slices.ContainsFunc(v.GetCopies(), func(c *logv1.VolumeCopy) bool { return c.NodeId == m.ID })
			if !isKnown && !w.mayBeOrphaned(file) {
				why = append(why, fmt.Sprintf("%s has volume %s (%s), which the cluster does not know", m.Name, file.Name, file.UID))
			}
		}
	}
	return why
}

// volumeMismatch describes what keeps a volume from rest, or returns "". A volume with a host must exist and be ready,
// with its full size unless it is open.
func (w *env) volumeMismatch(state *cluster.State, v *logv1.ClusterVolume) string {
	isAllHealed := len(w.StillBroken) == 0
	hasUsableCopy := slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool { return w.isUsable(c.NodeId) })
	if v.Deleting && hasUsableCopy && isAllHealed {
		return "has copies that are still being deleted"
	}

	m := w.ByID(v.NodeId)
	if m == nil || slices.Contains(w.StillBroken, m) || (m.Busy && !isAllHealed) {
		return ""
	}

	file := m.Volumes[v.Uid]
	switch {
	case v.Deleting:
		return "is still being deleted"
	case w.lacksData(v):
		return ""
	case v.Replaced && w.runsWithSuccessor(v):
		return "is kept, although its VM runs with a new disk"
	case len(v.Copies) > 0 && v.Replication == nil && isAllHealed:
		return fmt.Sprintf("has left copies on other hosts: %v", v.Copies)
	case v.Owner != "" && file == nil && !v.Status.GetMade(): // the next start creates the file
		return ""
	case file == nil, v.Status.GetPhase() != logv1.VolumePhase_VOLUME_PHASE_READY:
		return fmt.Sprintf("is %s (%s), and exists: %t", v.Status.GetPhase(), v.Status.GetMessage(), file != nil)
	case file.MiB != v.Spec.SizeMib && m.OpenedBy(v.Uid, "", false) == "":
		return fmt.Sprintf("has %d MiB of %d", file.MiB, v.Spec.SizeMib)
	case v.Replication != nil:
		return w.copyMismatch(state, v)
	case file.Blocks != nil:
		return "has one copy, and the label of several"
	}
	return ""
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
	// "A host keeps a volume that the cluster has no record of" (docs/volumes.md).
	isOfEarlierCluster := !strings.HasPrefix(file.UID, fmt.Sprint(w.Generation, "-"))
	if isOfEarlierCluster || file.IsOfEarlierNode || w.volumes.gaveUp[file.UID] {
		return true
	}
	if file.Blocks == nil { // the source of a move may have the last copy
		return file.Copy < w.volumes.lostCopy[file.UID]
	}

	// A recovery orphans the copies that may be newer.
	return w.replicas.recovered[file.UID] != nil || w.damage.mayBeOrphaned(file) || w.scrubs.mayDiffer(file.Blocks)
}
