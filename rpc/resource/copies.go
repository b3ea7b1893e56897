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
func Replication(view *cluster.State, volume *logv1.ClusterVolume) *blixardv1.Replication {
	replication := volume.GetReplication()
	if replication == nil {
		return nil
	}

	out := &blixardv1.Replication{
		WantedCopies: uint32(copies.Wanted(volume)),
		RecoverFrom:  view.Node(replication.RecoverFrom).GetName(),
		RepairFrom:   view.Node(replication.RepairFrom).GetName(),
	}
	if volume.Node == "" {
		return out
	}

	if vm := copies.Writer(volume, view.VolumeUses(volume.Uid)); vm != nil {
		needsRestart := writesDirectly(vm, volume) || awaitsFirstStart(vm, volume)
		if out.WantedCopies > 1 && needsRestart {
			out.RestartVm = vm.Name
		}
	}

	writer := writerCopy(view, volume)
	out.Copies = append(out.Copies, writer)
	for _, c := range volume.Copies {
		if c.GetMirror() != nil {
			out.Copies = append(out.Copies, mirrorCopy(view.Node(c.NodeId), c.GetMirror(), writer))
		}
	}
	return out
}

// writesDirectly reports whether a VM was started before its volume got copies, and so has no replication session.
func writesDirectly(vm *logv1.VM, v *logv1.ClusterVolume) bool {
	st := vm.GetStatus()
	runs := st.GetPhase() == logv1.Phase_PHASE_RUNNING || st.GetPhase() == logv1.Phase_PHASE_PAUSED
	startedWithCopies := vm.Spec.GetCopies() > 1 && st.GetSpecGeneration() == vm.SpecGeneration
	return runs && !startedWithCopies && v.Replication.Epoch == nil
}

// awaitsFirstStart reports whether a volume holds a disk that an update has added, and that the next start creates.
func awaitsFirstStart(vm *logv1.VM, v *logv1.ClusterVolume) bool {
	st := vm.GetStatus()
	isUncreatedDisk := v.Owner != "" && v.AwaitsContent()
	runsEarlierSpec := st.GetAttempt() > 0 && st.SpecGeneration != vm.SpecGeneration
	return isUncreatedDisk && runsEarlierSpec
}

func writerCopy(view *cluster.State, volume *logv1.ClusterVolume) *blixardv1.VolumeCopy {
	out := &blixardv1.VolumeCopy{
		Node:     volume.Node,
		Writer:   true,
		State:    copyReady,
		InSync:   volume.IsCreated(),
		Obstacle: faultObstacle(volume.Status.GetFault()),
	}

	phase := volume.Status.GetPhase()
	switch {
	case phase == logv1.VolumePhase_VOLUME_PHASE_LOST:
		out.Message = text.Sentence(volume.Status.Message)
		out.State = copyFailed
		out.InSync = false
	case isAbsent(view.Node(volume.NodeId)):
		out.State = copyAbsent
	case volume.IsDeleting():
		out.State = blixardv1.CopyState_COPY_STATE_REMOVING
	case phase == logv1.VolumePhase_VOLUME_PHASE_FAILED:
		out.Message = text.Sentence(volume.Status.Message)
		out.State = copyFailed
	case !out.InSync:
		out.State = copyCreating
	}

	if out.InSync {
		out.Percent = 100
	}
	return out
}

func mirrorCopy(host *logv1.Node, mirror *logv1.Mirror, writer *blixardv1.VolumeCopy) *blixardv1.VolumeCopy {
	out := &blixardv1.VolumeCopy{
		Node:        host.GetName(),
		State:       copyCatchingUp,
		InSync:      mirror.IsInSync(),
		Percent:     mirror.Percent,
		Partial:     mirror.Partial && !mirror.IsInSync(),
		Obstacle:    mirrorObstacle(mirror),
		VerifyTime:  mirror.VerifyTime,
		Differences: Each(mirror.Differences, volumeRegion),
	}
	if mirror.Verification != nil {
		out.Verifying = true
		out.VerifyPercent = mirror.Percent
	}

	writerHasNoData := writer.State == copyFailed && !writer.InSync
	switch {
	case isAbsent(host):
		out.State = copyAbsent
	case mirror.Error != "":
		out.Message = text.Sentence(mirror.Error)
		out.State = copyFailed
	case mirror.Retiring:
		out.State = blixardv1.CopyState_COPY_STATE_REMOVING
	case mirror.IsInSync():
		out.State = copyReady
	case !mirror.IsCreated():
		out.State = copyCreating
	case writer.State == copyAbsent, writerHasNoData:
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

// VMIn converts a VM of a state, with the copies of its data and of its system.
func VMIn(view *cluster.State, vm *logv1.VM) *blixardv1.VM {
	return VMAtRisk(view, vm, view.HostLossRisk(vm))
}

// VMAtRisk is VMIn with the forecast for the loss of the VM's host.
func VMAtRisk(view *cluster.State, vm *logv1.VM, risk copies.Risk) *blixardv1.VM {
	name := func(id uint64) string { return view.Node(id).GetName() }
	out := VM(vm, name)

	status := out.Status
	if view.NeedsNoRestart(vm) {
		status.Generation = vm.SpecGeneration
	}
	status.CopyNodes = Each(vm.CopyNodes, name)
	status.SurvivesHostLoss = risk == "" && len(vm.CopyNodes) > 0 && !vm.Spec.OneOff
	if view.ExpectsFailover(vm) {
		status.HostLossRisk = string(risk)
	}
	AddHolders(view, status.Build)

	status.Kernel = view.KernelStatus(vm)
	for _, container := range out.Containers {
		container.Status.Kernel = status.Kernel
	}

	for _, held := range status.Volumes {
		held.Replication = Replication(view, view.VolumeByUID(held.Uid))
	}

	// The disks that the spec has dropped have no hold, and come last.
	for _, volume := range view.OwnVolumes(vm) {
		i := slices.IndexFunc(status.Disks, func(d *blixardv1.VMDisk) bool { return d.Uid == volume.Uid })
		switch {
		case i >= 0:
			status.Disks[i] = ownDisk(view, volume)
		case !volume.IsReplaced() && !volume.IsDeleting():
			status.Disks = append(status.Disks, ownDisk(view, volume))
		}
	}

	for _, container := range out.Containers {
		container.Status.Generation = status.Generation
		container.Status.CopyNodes = status.CopyNodes
		container.Status.SurvivesHostLoss = status.SurvivesHostLoss
		container.Status.HostLossRisk = status.HostLossRisk
		for _, held := range container.Status.Volumes {
			held.Replication = Replication(view, view.VolumeByUID(held.Uid))
		}
	}
	return out
}

// ownDisk converts a volume that belongs to a VM.
func ownDisk(view *cluster.State, v *logv1.ClusterVolume) *blixardv1.VMDisk {
	out := &blixardv1.VMDisk{
		Name:        v.Disk,
		Uid:         v.Uid,
		Node:        v.Node,
		Created:     v.IsCreated(),
		Ephemeral:   v.Ephemeral,
		Volume:      v.Name,
		Replication: Replication(view, v),
	}
	if v.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST {
		out.Missing = text.Sentence(v.Status.Message)
	}
	return out
}

// IsCopying reports whether a copy of a volume will catch up without another change.
func IsCopying(r *blixardv1.Replication) bool {
	return hasPendingCopy(r) && writerState(r) == copyReady
}

// writerState returns the state of the writer's copy, which is the first one. The volume must have a copy.
func writerState(r *blixardv1.Replication) blixardv1.CopyState {
	return r.Copies[0].State
}

// IsCopyingVM is IsCopying for all disks and volumes of a VM.
func IsCopyingVM(vm *blixardv1.VM) bool {
	status := vm.GetStatus()
	disks := Each(status.GetDisks(), (*blixardv1.VMDisk).GetReplication)
	volumes := Each(status.GetVolumes(), (*blixardv1.VMVolume).GetReplication)
	isRunning := status.GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING

	for _, replication := range slices.Concat(disks, volumes) {
		if IsCopying(replication) {
			return true
		}

		// A host may report a running VM before the volume that the start has created.
		awaitsReport := hasPendingCopy(replication) && writerState(replication) == copyCreating
		if isRunning && awaitsReport {
			return true
		}
	}
	return false
}

func hasPendingCopy(r *blixardv1.Replication) bool {
	return r.GetRestartVm() == "" && slices.ContainsFunc(r.GetCopies(), isPendingCopy)
}

func isPendingCopy(c *blixardv1.VolumeCopy) bool {
	needsUser := c.Obstacle == blixardv1.CopyObstacle_COPY_OBSTACLE_WRITER_UNREADABLE
	isUnfinished := c.State == copyCreating || c.State == copyCatchingUp
	return isUnfinished && !c.Writer && !needsUser
}

// DrainCopies converts the copies of replicated volumes on a drained node.
func DrainCopies(view *cluster.State, n *logv1.Node) (list []*blixardv1.DrainCopy) {
	add := func(volume *logv1.ClusterVolume) bool {
		if converted := drainCopy(view, n, volume); converted != nil {
			list = append(list, converted)
		}
		return true
	}
	view.VolumesOn(n.Id, add)
	view.CopiesOn(n.Id, func(volume *logv1.ClusterVolume, _ *logv1.VolumeCopy) bool { return add(volume) })
	return list
}

// drainCopy converts the copy of a volume on a drained node, and returns nil unless the volume is replicated and stays.
func drainCopy(view *cluster.State, node *logv1.Node, volume *logv1.ClusterVolume) *blixardv1.DrainCopy {
	replication := Replication(view, volume)
	if replication == nil || volume.IsDeleting() {
		return nil
	}

	out := &blixardv1.DrainCopy{Volume: view.ShownVolumeName(volume), Node: node.Name}
	if !node.Drain.Done && replication.RestartVm == "" {
		copyView := copies.View{Node: view.Node}
		out.Moving = copyView.IsBeingCopied(volume) || view.NeedsPlaceOp()
	}

	// The progress is that of a new copy on another host, or else that of a verification of this one.
	for _, other := range replication.Copies {
		if isPendingCopy(other) && other.Node != node.Name {
			out.Target = other.Node
			out.Percent = other.Percent
			return out
		}
	}
	if mirror := copies.On(volume, node.Id).GetMirror(); mirror.GetVerification() != nil {
		out.Percent = mirror.Percent
	}
	return out
}

// MissingCopies returns how many in-sync copies a volume with data lacks. replication is the result of Replication.
func MissingCopies(volume *logv1.ClusterVolume, replication *blixardv1.Replication) int {
	hasData := volume.IsCreated() || replication.GetRestartVm() != ""
	if !hasData || volume.IsDeleting() {
		return 0
	}

	missing := int(replication.GetWantedCopies())
	for _, c := range replication.GetCopies() {
		if c.InSync && c.State != blixardv1.CopyState_COPY_STATE_ABSENT {
			missing--
		}
	}
	return max(missing, 0)
}
