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
	"github.com/blixard/blixard/sim/world/exemption"
)

// isUsable reports whether a host is a member that does not stay broken.
func (w *env) isUsable(id uint64) bool {
	m := w.LiveHost(id)
	return m != nil && w.mustConverge(m)
}

// awaitsRecovery reports whether a replicated volume rightly has no writer: faults have taken each in-sync copy.
func (w *env) awaitsRecovery(volume *logv1.ClusterVolume) bool {
	if volume.GetReplication() == nil || !isLostVolume(volume) {
		return false
	}

	isIntact := func(ref *logv1.CopyRef) bool {
		file := w.fileOf(volume, ref)
		return w.isUsable(ref.NodeId) && file != nil && !w.damage.isDamaged(file)
	}
	return !isIntact(writerRef(volume)) && !slices.ContainsFunc(inSyncCopies(volume), isIntact)
}

// copyMismatch describes what keeps a replicated volume with a usable writer from rest, or returns "".
func (w *env) copyMismatch(state *cluster.State, volume *logv1.ClusterVolume) string {
	machine := w.ByID(volume.NodeId)
	file := machine.Volumes[volume.Uid].Blocks
	if volume.Replication.RecoverFrom != 0 || file == nil {
		return fmt.Sprint("has no writer: ", volume.Replication)
	}

	if session := file.Session; session != nil {
		hasLateFlush := session.WaitingSince != 0 && w.Now-session.WaitingSince > int64(time.Second)
		switch {
		case session.Guest == nil && w.isFullyHealed():
			return "has a session without a guest"
		case session.Guest != nil && hasLateFlush:
			return "does not answer a flush"
		}
	}

	if outlastsCopies(state, volume) {
		return "is still replicated"
	}

	const onlyWriters = true
	isWrittenWithoutServer := file.Session == nil && machine.OpenedBy(volume.Uid, onlyWriters) != ""
	why := w.mirrorsMismatch(state, volume)
	if why != "" && w.Excuses(exemption.CopiesAwaitRestart, isWrittenWithoutServer) {
		return ""
	}
	return why
}

// mirrorsMismatch describes a wrong mirror or a wrong number of them, or returns "".
// The copies on usable hosts must be in sync, and as many as the spec has, if hosts for them exist.
func (w *env) mirrorsMismatch(state *cluster.State, volume *logv1.ClusterVolume) string {
	count := 1 // the writer's
	absent := 0
	for _, record := range volume.Copies {
		mirror := record.GetMirror()
		isSettled := mirror.IsInSync() && !mirror.Retiring && mirror.Error == ""
		switch {
		case !w.isUsable(record.NodeId):
			absent++
		case !isSettled || w.fileOf(volume, copyRef(record)) == nil:
			return fmt.Sprintf("has the copy %v", record)
		default:
			count++
		}
	}

	want := int(max(volume.Spec.CopyCount, 1))
	mayKeepSpare := absent > 0 || !w.isFullyHealed() || w.hasDrainedCopy(volume)
	hasTooMany := count > want && !mayKeepSpare
	hasTooFew := count+absent < want && w.hasHostForCopy(state, volume)
	if hasTooMany || hasTooFew {
		return fmt.Sprintf("has %d copies, and needs %d: %v", count, want, volume.Copies)
	}
	return ""
}

func (w *env) hasDrainedCopy(v *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(inSyncCopies(v), func(ref *logv1.CopyRef) bool { return w.Newest.Nodes[ref.NodeId].GetDrain() != nil })
}

// hasHostForCopy reports whether a host without a file of a volume could keep all data of its VM, and run that.
func (w *env) hasHostForCopy(state *cluster.State, volume *logv1.ClusterVolume) bool {
	writer := copies.Writer(volume, state.VolumeUses(volume.Uid))
	group := []*logv1.ClusterVolume{volume}
	for _, hold := range writer.GetVolumes() {
		if other := state.Volume(hold.Volume); other.Uid != volume.Uid {
			group = append(group, other)
		}
	}

	for _, machine := range w.Machines {
		node := state.Node(machine.ID)
		if w.LiveHost(machine.ID) != machine || !w.isUsable(machine.ID) || !takesVMs(node) {
			continue
		}
		if !w.canAddCopies(machine, node, group) {
			continue
		}
		if writer == nil || couldTakeOver(state, machine, writer) {
			return true
		}
	}
	return false
}

// canAddCopies reports whether a host has the space for some volumes, and no file or record of any of them.
func (w *env) canAddCopies(machine *world.Machine, node *logv1.Node, volumes []*logv1.ClusterVolume) bool {
	mib := node.Host.Allocated.GetDiskMib()
	for _, volume := range volumes {
		if volume.NodeId == machine.ID && machine.Volumes[volume.Uid] != nil {
			return false
		}
		if copies.On(volume, machine.ID) != nil || w.Excuses(exemption.OrphanBlocksCopy, machine.Volumes[volume.Uid] != nil) {
			return false
		}
		mib += fit.ReservedMiB(volume, volume.Spec.SizeMib)
	}
	return mib <= machine.Capacity.DiskMib
}

// couldTakeOver reports whether a host could run a VM, if it had its volumes and its memory were free.
func couldTakeOver(state *cluster.State, machine *world.Machine, vm *logv1.VM) bool {
	// A VM that a share ties to its host never moves, so its copies need no host with that share.
	node := state.Node(machine.ID)
	hasUsableShares := hasAllSharesOn(state, node, vm) && canServeSharesOf(machine, vm)
	if !record.IsTiedByShare(vm) && !hasUsableShares {
		return false
	}

	return fit.HasLabels(node, vm) &&
		fit.HasFeatures(node, vm) &&
		!fit.MayBeCutOff(node, vm, state.Node) &&
		fit.HasFreePortsAndDevices(state, node, vm) &&
		fit.SizeOf(vm.Spec).MemoryOn(node) <= machine.Capacity.MemoryMib
}

// hostsOf returns the hosts on which a VM can start with a volume that has a host.
func hostsOf(state *cluster.State, vm *logv1.VM, volume *logv1.ClusterVolume) (hosts []uint64) {
	if volume.Replication == nil || isTiedByOtherVM(state, vm, volume) {
		return []uint64{volume.NodeId}
	}
	for _, ref := range inSyncCopies(volume) {
		hosts = append(hosts, ref.NodeId)
	}
	return hosts
}

// isTiedByOtherVM reports whether another placed VM keeps the writer of a volume on its host.
// A stopped one does not, if vm needs a new host because it has lost its own.
func isTiedByOtherVM(state *cluster.State, vm *logv1.VM, volume *logv1.ClusterVolume) bool {
	hasLostHost := vm.Placement == nil && vm.HostLoss != nil
	for other := range state.VolumeUses(volume.Uid) {
		givesWay := other.Deallocated && hasLostHost
		if other.Uid != vm.Uid && other.Placement != nil && !givesWay {
			return true
		}
	}
	return false
}

// mayLeaveWithCopies reports whether a VM that waits for its host may lose its placement there, because of copies:
//   - The host is confirmed off or removed, and another one has all its data.
//   - The writer's file of a volume is lost, has failed or is on another host, or a user has requested a recovery.
//   - The VM is stopped, and a volume has followed the failover of another VM.
//   - The VM has begun to leave while another host had all its data.
func (w *env) mayLeaveWithCopies(vm *logv1.VM) bool {
	placement := vm.Placement
	host := w.Newest.Nodes[placement.NodeId].GetHost()
	isHostGone := host == nil || host.EpochState == logv1.EpochState_EPOCH_STATE_OFF || w.clients.RemovedAsLost[placement.NodeId]
	if isHostGone && len(vm.CopyNodes) > 0 {
		return true
	}

	for _, hold := range vm.Volumes {
		if w.mustLeaveVolume(hold, placement.NodeId) || w.hasFollowedOtherVM(hold, vm) {
			return true
		}
		if placement.Leaving && w.Newest.Volumes[hold.Volume].GetReplication() != nil {
			return true
		}
	}
	return false
}

// hasFollowedOtherVM reports whether a replicated volume has left the lost host of a stopped VM, in the failover of another VM.
func (w *env) hasFollowedOtherVM(hold *logv1.VolumeHold, vm *logv1.VM) bool {
	volume := w.Newest.Volumes[hold.Volume]
	hasLeft := volume.GetReplication() != nil && volume.NodeId != vm.Placement.NodeId
	isHostLost := w.Newest.Nodes[vm.Placement.NodeId].GetHost().GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE
	if !hasLeft || !isHostLost || !vm.Deallocated {
		return false
	}

	isSameVolume := func(theirs *logv1.VolumeHold) bool { return theirs.Uid == hold.Uid }
	return slices.ContainsFunc(world.SortedValues(w.Newest.VMs), func(other *logv1.VM) bool {
		return other.Uid != vm.Uid && !other.Deallocated && slices.ContainsFunc(other.Volumes, isSameVolume)
	})
}

// mustLeaveVolume reports whether a held volume could not be used on a host, at some time of the last entry.
func (w *env) mustLeaveVolume(hold *logv1.VolumeHold, node uint64) bool {
	versions := append(slices.Clone(w.replicas.versions), w.before.Volume(hold.Volume), w.Newest.Volumes[hold.Volume])
	for _, volume := range versions {
		if volume == nil || volume.Uid != hold.Uid || volume.Replication == nil {
			continue
		}

		// A writer that this very entry has moved away from the host is no cause.
		isElsewhere := volume.NodeId != node && w.replicas.writerBefore(volume) != node
		isBeingRecovered := volume.Replication.RecoverFrom != 0
		isBroken := isOneOf(volume.Status.GetPhase(), logv1.VolumePhase_VOLUME_PHASE_LOST, logv1.VolumePhase_VOLUME_PHASE_FAILED)
		if isElsewhere || isBeingRecovered || isBroken {
			return true
		}
	}
	return false
}

// writerBefore returns the host of a volume's writer before the last entry.
func (ck *replicasChecker) writerBefore(v *logv1.ClusterVolume) uint64 {
	for _, old := range ck.versions {
		if old.Uid == v.Uid {
			return old.NodeId
		}
	}
	return v.NodeId
}
