package resource

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	copyCreating   = blixardv1.CopyState_COPY_STATE_CREATING
	copyCatchingUp = blixardv1.CopyState_COPY_STATE_CATCHING_UP
	copyReady      = blixardv1.CopyState_COPY_STATE_READY
	copyAbsent     = blixardv1.CopyState_COPY_STATE_ABSENT
	copyFailed     = blixardv1.CopyState_COPY_STATE_FAILED
)

// Replication converts the copies of a volume, and returns nil if the volume is not replicated.
func Replication(view *cluster.State, v *logv1.ClusterVolume) *blixardv1.Replication {
	r := v.GetReplication()
	if r == nil {
		return nil
	}
	out := &blixardv1.Replication{WantedCopies: uint32(copies.Wanted(v)), RecoverFrom: view.Node(r.RecoverFrom).GetName()}
	out.RepairFrom = view.Node(r.RepairFrom).GetName()
	if v.Node == "" {
		return out
	}
	vm := copies.Writer(v, view.VolumeUses(v.Uid))
	if vm != nil && out.WantedCopies > 1 && (writesDirectly(vm, v) || awaitsFirstStart(vm, v)) {
		out.RestartVm = vm.Name
	}
	writer := writerCopy(view, v)
	out.Copies = append(out.Copies, writer)
	for _, c := range v.Copies {
		if c.Mirror != nil {
			out.Copies = append(out.Copies, mirrorCopy(view.Node(c.NodeId), c.Mirror, writer))
		}
	}
	return out
}

// writesDirectly reports whether a VM was started before its volume got copies, and so has no session.
func writesDirectly(vm *logv1.VM, v *logv1.ClusterVolume) bool {
	st := vm.GetStatus()
	runs := st.GetPhase() == logv1.Phase_PHASE_RUNNING || st.GetPhase() == logv1.Phase_PHASE_PAUSED
	startedWithCopies := vm.Spec.GetCopies() > 1 && st.GetSpecGeneration() == vm.SpecGeneration
	return runs && !startedWithCopies && v.Replication.Epoch == nil
}

// awaitsFirstStart reports whether a volume holds a disk that an update has added, and that the next start creates.
func awaitsFirstStart(vm *logv1.VM, v *logv1.ClusterVolume) bool {
	st := vm.GetStatus()
	return v.Owner != "" && v.Written && !v.Status.GetMade() && st.GetAttempt() > 0 && st.SpecGeneration != vm.SpecGeneration
}

func writerCopy(view *cluster.State, v *logv1.ClusterVolume) *blixardv1.VolumeCopy {
	out := &blixardv1.VolumeCopy{Node: v.Node, Writer: true, State: copyReady, InSync: v.Status.GetMade(), Obstacle: faultObstacle(v.Status.GetFault())}
	switch phase := v.Status.GetPhase(); {
	case phase == logv1.VolumePhase_VOLUME_PHASE_LOST:
		out.Message = text.Sentence(v.Status.Message)
		out.State = copyFailed
		out.InSync = false
	case isAbsent(view.Node(v.NodeId)):
		out.State = copyAbsent
	case v.Deleting:
		out.State = blixardv1.CopyState_COPY_STATE_REMOVING
	case phase == logv1.VolumePhase_VOLUME_PHASE_FAILED:
		out.Message = text.Sentence(v.Status.Message)
		out.State = copyFailed
	case !out.InSync:
		out.State = copyCreating
	}
	if out.InSync {
		out.Percent = 100
	}
	return out
}

func mirrorCopy(host *logv1.Node, m *logv1.Mirror, writer *blixardv1.VolumeCopy) *blixardv1.VolumeCopy {
	out := &blixardv1.VolumeCopy{Node: host.GetName(), State: copyCatchingUp, InSync: m.InSync, Percent: m.Percent, Partial: m.Partial && !m.InSync}
	out.Obstacle = mirrorObstacle(m)
	out.VerifyTime = m.VerifyTime
	out.Differences = Each(m.Differences, volumeRegion)
	if m.Verification != nil {
		out.Verifying = true
		out.VerifyPercent = m.Percent
	}

	switch {
	case isAbsent(host):
		out.State = copyAbsent
	case m.Error != "":
		out.Message = text.Sentence(m.Error)
		out.State = copyFailed
	case m.Retiring:
		out.State = blixardv1.CopyState_COPY_STATE_REMOVING
	case m.InSync:
		out.State = copyReady
	case !m.Made:
		out.State = copyCreating
	case writer.State == copyAbsent || writer.State == copyFailed && !writer.InSync:
		out.State = blixardv1.CopyState_COPY_STATE_OUTDATED
	}
	if out.InSync {
		out.Percent = 100
	}
	return out
}

func volumeRegion(e *logv1.Extent) *blixardv1.VolumeRegion {
	return &blixardv1.VolumeRegion{OffsetBytes: e.Offset, SizeBytes: e.Length}
}

func mirrorObstacle(m *logv1.Mirror) blixardv1.CopyObstacle {
	switch {
	case m.Queued:
		return blixardv1.CopyObstacle_COPY_OBSTACLE_QUEUED
	case m.Condition == logv1.CopyCondition_COPY_CONDITION_UNREACHABLE:
		return blixardv1.CopyObstacle_COPY_OBSTACLE_UNREACHABLE
	case m.Condition == logv1.CopyCondition_COPY_CONDITION_TOO_SLOW:
		return blixardv1.CopyObstacle_COPY_OBSTACLE_TOO_SLOW
	case m.Condition == logv1.CopyCondition_COPY_CONDITION_WRITER_UNREADABLE:
		return blixardv1.CopyObstacle_COPY_OBSTACLE_WRITER_UNREADABLE
	}
	return faultObstacle(m.Fault)
}

func faultObstacle(fault logv1.FileFault) blixardv1.CopyObstacle {
	switch fault {
	case logv1.FileFault_FILE_FAULT_SHRUNK:
		return blixardv1.CopyObstacle_COPY_OBSTACLE_SHRUNK
	case logv1.FileFault_FILE_FAULT_OUTDATED:
		return blixardv1.CopyObstacle_COPY_OBSTACLE_ROLLED_BACK
	}
	return blixardv1.CopyObstacle_COPY_OBSTACLE_UNSPECIFIED
}

// DifferingBytes returns the size of the regions in which a copy differs from the writer's.
func DifferingBytes(c *blixardv1.VolumeCopy) (bytes uint64) {
	for _, region := range c.GetDifferences() {
		bytes += region.SizeBytes
	}
	return bytes
}

func isAbsent(host *logv1.Node) bool {
	return host.GetLost() || host.GetHost().GetSuspect() || host.GetHost().GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE
}

// VMIn converts a VM of a state, with the copies of its data.
func VMIn(view *cluster.State, vm *logv1.VM) *blixardv1.VM {
	name := func(id uint64) string { return view.Node(id).GetName() }
	out := VM(vm, name)
	st := out.Status
	if view.NeedsNoRestart(vm) {
		st.Generation = vm.SpecGeneration
	}
	st.CopyNodes = Each(vm.CopyNodes, name)
	st.SurvivesHostLoss = view.HostLossRisk(vm) == ""

	for _, held := range st.Volumes {
		held.Replication = Replication(view, view.VolumeByUID(held.Uid))
	}

	// The disks that the spec has dropped have no hold, and come last.
	for _, v := range view.OwnVolumes(vm) {
		i := slices.IndexFunc(st.Disks, func(d *blixardv1.VMDisk) bool { return d.Uid == v.Uid })
		switch {
		case i >= 0:
			st.Disks[i] = ownDisk(view, v)
		case !v.Replaced && !v.Deleting:
			st.Disks = append(st.Disks, ownDisk(view, v))
		}
	}
	return out
}

// ownDisk converts a volume that belongs to a VM.
func ownDisk(view *cluster.State, v *logv1.ClusterVolume) *blixardv1.VMDisk {
	out := &blixardv1.VMDisk{Name: v.Disk, Uid: v.Uid, Node: v.Node, Created: v.Status.GetMade(), Volume: v.Name, Replication: Replication(view, v)}
	if v.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST {
		out.Missing = text.Sentence(v.Status.Message)
	}
	return out
}

// IsCopying reports whether a copy of a volume will catch up without another change.
func IsCopying(r *blixardv1.Replication) bool {
	return hasPendingCopy(r) && r.Copies[0].State == copyReady
}

// IsCopyingVM is IsCopying for all disks and volumes of a VM.
func IsCopyingVM(vm *blixardv1.VM) bool {
	st := vm.GetStatus()
	all := append(Each(st.GetDisks(), (*blixardv1.VMDisk).GetReplication), Each(st.GetVolumes(), (*blixardv1.VMVolume).GetReplication)...)
	return slices.ContainsFunc(all, func(r *blixardv1.Replication) bool {
		// A host may report a running VM before the volume that the start has created.
		return IsCopying(r) || hasPendingCopy(r) && r.Copies[0].State == copyCreating && st.Phase == blixardv1.VMPhase_VM_PHASE_RUNNING
	})
}

func hasPendingCopy(r *blixardv1.Replication) bool {
	return r.GetRestartVm() == "" && slices.ContainsFunc(r.GetCopies(), isPendingCopy)
}

func isPendingCopy(c *blixardv1.VolumeCopy) bool {
	needsUser := c.Obstacle == blixardv1.CopyObstacle_COPY_OBSTACLE_WRITER_UNREADABLE
	return !c.Writer && !needsUser && (c.State == copyCreating || c.State == copyCatchingUp)
}

// DrainCopies converts the copies of replicated volumes on a drained node.
func DrainCopies(view *cluster.State, n *logv1.Node) (list []*blixardv1.DrainCopy) {
	add := func(v *logv1.ClusterVolume) bool {
		r := Replication(view, v)
		if r == nil || v.Deleting {
			return true
		}
		isMoving := !n.Drain.Done && r.RestartVm == "" && (copies.Site{Node: view.Node}.IsBeingCopied(v) || view.NeedsPlaceOp())
		c := &blixardv1.DrainCopy{Volume: v.Name, Node: n.Name, Moving: isMoving}
		if i := slices.IndexFunc(r.Copies, func(c *blixardv1.VolumeCopy) bool { return isPendingCopy(c) && c.Node != n.Name }); i >= 0 {
			c.Target = r.Copies[i].Node
			c.Percent = r.Copies[i].Percent
		} else if m := copies.On(v, n.Id).GetMirror(); m.GetVerification() != nil {
			c.Percent = m.Percent
		}
		list = append(list, c)
		return true
	}
	view.VolumesOn(n.Id, add)
	view.CopiesOn(n.Id, func(v *logv1.ClusterVolume, _ *logv1.VolumeCopy) bool { return add(v) })
	return list
}
