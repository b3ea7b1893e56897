package check

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
)

// isUsable reports whether a host is a member that does not stay broken.
func (w *env) isUsable(id uint64) bool {
	m := w.LiveHost(id)
	return m != nil && !slices.Contains(w.StillBroken, m) && !(m.Busy && len(w.StillBroken) > 0)
}

// awaitsRecovery reports whether a replicated volume rightly has no writer: faults have taken each in-sync copy.
func (w *env) awaitsRecovery(v *logv1.ClusterVolume) bool {
	exists := func(id *logv1.CopyID) bool {
		file := w.fileOf(v, id)
		return w.isUsable(id.NodeId) && file != nil && !w.damage.isDamaged(file)
	}
	return v.GetReplication() != nil && v.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST &&
		!exists(&logv1.CopyID{NodeId: v.NodeId, Copy: v.Copy}) && !slices.ContainsFunc(inSyncCopies(v), exists)
}

// copyMismatch describes what keeps a replicated volume with a usable writer from rest, or returns "".
// The copies on usable hosts must be in sync, and as many as the spec has, if hosts for them exist.
func (w *env) copyMismatch(state *cluster.State, v *logv1.ClusterVolume) string {
	m := w.ByID(v.NodeId)
	file := m.Volumes[v.Uid].Blocks
	switch {
	case v.Replication.RecoverFrom != 0 || file == nil:
		return fmt.Sprint("has no writer: ", v.Replication)
	case file.Session != nil && file.Session.Guest == nil && len(w.StillBroken) == 0:
		return "has a session without a guest"
	case file.Session != nil && file.Session.Guest != nil && file.Session.WaitingSince != 0 && w.Now-file.Session.WaitingSince > int64(time.Second):
		return "does not answer a flush"
	case outlastsCopies(state, v):
		return "is still replicated"
	case file.Session == nil && m.OpenedBy(v.Uid, "", false) != "":
		return "" // a reader has it open, or a guest that has started before it had copies
	}
	count := 1
	absent := 0
	for _, c := range v.Copies {
		switch mirror := c.Mirror; {
		case !w.isUsable(c.NodeId):
			absent++
		case !mirror.GetInSync() || mirror.Retiring || mirror.Error != "" || w.fileOf(v, &logv1.CopyID{NodeId: c.NodeId, Copy: c.Copy}) == nil:
			return fmt.Sprintf("has the copy %v", c)
		default:
			count++
		}
	}
	if want := int(max(v.Spec.Copies, 1)); count > want && absent == 0 && len(w.StillBroken) == 0 && !w.hasDrainedCopy(v) ||
		count+absent < want && w.hasHostForCopy(state, v) {
		return fmt.Sprintf("has %d copies, and needs %d: %v", count, want, v.Copies)
	}
	return ""
}

func (w *env) hasDrainedCopy(v *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(inSyncCopies(v), func(id *logv1.CopyID) bool { return w.Newest.Nodes[id.NodeId].GetDrain() != nil })
}

// hasHostForCopy reports whether a host without a file of a volume could keep all data of its VM, and run that.
func (w *env) hasHostForCopy(state *cluster.State, v *logv1.ClusterVolume) bool {
	writer := copies.Writer(v, state.VolumeUses(v.Uid))
	group := []*logv1.ClusterVolume{v}
	mib := fit.ReservedMiB(v, v.Spec.SizeMib)
	for _, h := range writer.GetVolumes() {
		if o := state.Volume(h.Volume); o.Uid != v.Uid {
			group = append(group, o)
			mib = mib + fit.ReservedMiB(o, o.Spec.SizeMib)
		}
	}
	return slices.ContainsFunc(w.Machines, func(m *world.Machine) bool {
		n := state.Node(m.ID)
		if w.LiveHost(m.ID) != m || !w.isUsable(m.ID) || !takesVMs(n) || n.Host.Allocated.GetDiskMib()+mib > m.Capacity.DiskMib {
			return false
		}
		hasFile := func(o *logv1.ClusterVolume) bool { return m.Volumes[o.Uid] != nil || copies.On(o, m.ID) != nil }
		return !slices.ContainsFunc(group, hasFile) && (writer == nil || (record.IsTiedByShare(writer) || hasSharesOn(n, writer)) &&
			fit.HasLabels(n, writer) && fit.HasFeatures(n, writer) &&
			!fit.MayBeCutOff(n, writer, state.Node) && fit.HasFreePortsAndDevices(state, n, writer) && writer.Spec.MemoryMiB() <= m.Capacity.MemoryMib)
	})
}

// hostsOf returns the hosts on which a VM can start with a volume that has a host.
func hostsOf(state *cluster.State, vm *logv1.VM, v *logv1.ClusterVolume) (hosts []uint64) {
	isOpen := false
	for o := range state.VolumeUses(v.Uid) {
		isOpen = isOpen || o.Uid != vm.Uid && o.Placement != nil && (!o.Deallocated || vm.Placement != nil || vm.HostLoss == nil)
	}
	if v.Replication == nil || isOpen {
		return []uint64{v.NodeId}
	}
	for _, id := range inSyncCopies(v) {
		hosts = append(hosts, id.NodeId)
	}
	return hosts
}

// mayLeaveWithCopies reports whether a VM that waits for its host may lose its placement there, because of copies:
//   - The host is confirmed off or removed, and another one has all its data.
//   - The writer's file of a volume is lost, has failed or is on another host, or a user has ordered a recovery.
//   - The VM has begun to leave while another host had all its data.
func (w *env) mayLeaveWithCopies(vm *logv1.VM) bool {
	n := &w.Newest
	p := vm.Placement
	h := n.Nodes[p.NodeId].GetHost()
	return len(vm.CopyNodes) > 0 && (h == nil || h.EpochState == logv1.EpochState_EPOCH_STATE_OFF || w.clients.RemovedAsLost[p.NodeId]) ||
		slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool {
			return n.Volumes[h.Volume].GetReplication() != nil && p.Leaving || w.mustLeaveVolume(h, p.NodeId)
		})
}

// mustLeaveVolume reports whether a held volume could not be used on a host, at some time of the last entry.
func (w *env) mustLeaveVolume(h *logv1.VolumeHold, node uint64) bool {
	return slices.ContainsFunc(append(w.replicas.versions, w.before.Volume(h.Volume), w.Newest.Volumes[h.Volume]), func(v *logv1.ClusterVolume) bool {
		phase := v.GetStatus().GetPhase()
		return v.GetUid() == h.Uid && v.Replication != nil && (v.NodeId != node && w.replicas.writerBefore(v) != node || v.Replication.RecoverFrom != 0 ||
			phase == logv1.VolumePhase_VOLUME_PHASE_LOST || phase == logv1.VolumePhase_VOLUME_PHASE_FAILED)
	})
}

// writerBefore returns the host of a volume's writer before the last entry.
func (ck *replicasChecker) writerBefore(v *logv1.ClusterVolume) uint64 {
	if i := slices.IndexFunc(ck.versions, func(o *logv1.ClusterVolume) bool { return o.Uid == v.Uid }); i >= 0 {
		return ck.versions[i].NodeId
	}
	return v.NodeId
}
