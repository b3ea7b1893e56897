package refusals

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
)

// volumeOp has the refusals for the operations on volumes.
func (p *prediction) volumeOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.CreateVolumeOp:
		p.createVolume(op)
	case *logv1.StageVolumesOp:
		p.stageVolumes(op)
	case *logv1.RestoreBackupOp:
		p.restoreBackup(op)
	case *logv1.GrowVolumeOp:
		p.growVolume(op)
	case *logv1.SetCopyCountOp:
		p.setCopyCount(op)
	case *logv1.DeleteVolumeOp:
		volume := p.Volume(op.Name)
		p.must(text.VolumeNotFound, volume == nil || differs(op.Uid, volume.Uid))
		p.must(text.VolumeInUse, p.isHeld(volume))
	case *logv1.RecoverVolumeOp:
		volume := p.Volume(op.Name)
		from := p.node(op.From)
		p.must(text.VolumeNotFound, volume == nil)
		if volume != nil && from != nil {
			p.recovery(volume, from)
		}
	case *logv1.VerifyVolumeOp:
		volume := p.comparedVolume(op.Name)
		p.must(text.RepairUnderWay, volume.GetReplication().GetRepairFrom() != 0)
		p.must(text.VerifyWithoutCopies, !slices.ContainsFunc(volume.GetCopies(), isStayingMirror))
	case *logv1.RepairVolumeOp:
		volume := p.comparedVolume(op.Name)
		from := p.node(op.From)
		if volume.GetReplication() != nil && from != nil {
			p.repair(volume, from)
		}
	}
}

func (p *prediction) createVolume(op *logv1.CreateVolumeOp) {
	existing := p.Volume(op.Name)
	p.must(text.VolumeExists, existing != nil && !existing.IsDeleting())
	p.must(text.VolumeStillDeleting, existing.IsDeleting())
	p.must(text.CopiesNeedHosts, p.lacksHosts(op.Spec.GetCopyCount()))

	created := &logv1.ClusterVolume{OvercommitMilli: p.Meta().Settings.DiskOvercommitMilli}
	mib := fit.ReservedMiB(created, op.Spec.GetSizeMib())
	hasRoom := func(node *logv1.Node) bool { return takesVMs(node) && mib <= freeMiB(node) }

	// A volume that is uploaded needs a host at once.
	needsHost := op.Host == "" && op.Written
	p.must(text.NoRoomForVolume, needsHost && !p.anyNode(hasRoom))

	if op.Host != "" {
		host := p.node(op.Host)
		p.must(text.VolumeHostUnready, host.GetHost().GetFacts() == nil)
		p.must(text.NotEnoughDisk, mib > freeMiB(host))
	}
}

func (p *prediction) growVolume(op *logv1.GrowVolumeOp) {
	volume := p.changedVolume(op.Name)
	oldMiB := volume.GetSpec().GetSizeMib()
	p.must(text.VolumeShrinks, op.SizeMib < oldMiB)
	if volume == nil || op.SizeMib <= oldMiB {
		return
	}
	p.must(text.VolumeLost, isLost(volume))
	p.must(text.VolumeMoving, isArriving(volume))

	host := p.Node(volume.NodeId)
	moreReservedMiB := fit.ReservedMiB(volume, op.SizeMib) - fit.ReservedMiB(volume, oldMiB)
	p.must(text.NotEnoughDisk, host != nil && moreReservedMiB > freeMiB(host))
}

// setCopyCount has the refusals for the number of copies of a volume, which also applies to the other volumes of its writer.
func (p *prediction) setCopyCount(op *logv1.SetCopyCountOp) {
	volume := p.changedVolume(op.Name)
	oldCount := max(volume.GetSpec().GetCopyCount(), 1)
	count := max(op.CopyCount, 1)

	hasWriter := func(matches func(*logv1.VM) bool) bool {
		return p.anyVM(func(vm *logv1.VM) bool { return writes(vm, volume) && matches(vm) })
	}
	runsWithoutSupport := func(vm *logv1.VM) bool { return !vm.Deallocated && lacksCopies(vm.Spec) }

	p.must(text.VolumeMoving, isArriving(volume) && count != oldCount)
	p.must(text.CopiesNeedHosts, count > oldCount && p.lacksHosts(count))
	p.must(text.VMLeaving, count == 1 && p.needsMirrorToLeave(volume))
	p.must(text.CopiesUnsupported, count > oldCount && hasWriter(runsWithoutSupport))
}

// needsMirrorToLeave reports whether a named volume has several copies, and a writer that is leaving its host. The volume may be nil.
func (p *prediction) needsMirrorToLeave(volume *logv1.ClusterVolume) bool {
	if volume.GetSpec().GetCopyCount() <= 1 || volume.Owner != "" {
		return false
	}
	return p.anyVM(func(vm *logv1.VM) bool { return writes(vm, volume) && vm.Placement.GetLeaving() })
}

// writes reports whether a VM has a hold with which it may write a volume. The volume may be nil.
func writes(vm *logv1.VM, v *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool { return h.Uid == v.GetUid() && !h.ReadOnly })
}

func isStayingMirror(c *logv1.VolumeCopy) bool {
	return c.GetMirror().IsInSync() && !c.GetMirror().Retiring
}

// isLiveHost reports whether a node has a lease, and was not removed as lost.
func (p *prediction) isLiveHost(id uint64) bool {
	n := p.Node(id)
	return hasLease(n) && !n.Lost
}

func (p *prediction) hasUsableWriter(v *logv1.ClusterVolume) bool {
	return p.isLiveHost(v.GetNodeId()) && !isLost(v)
}

func lacksReadableSource(m *logv1.Mirror) bool {
	return m.GetCondition() == logv1.CopyCondition_COPY_CONDITION_WRITER_UNREADABLE
}

// comparedVolume predicts the refusals that a verification and a repair share.
func (p *prediction) comparedVolume(name string) *logv1.ClusterVolume {
	v := p.Volume(name)
	p.must(text.VolumeNotFound, v == nil)
	p.must(text.VolumeDeleting, v.IsDeleting())
	p.must(text.VerifyWithoutCopies, v.GetReplication() == nil)
	p.must(text.VerifyWithoutWriter, !p.hasUsableWriter(v))
	p.must(text.VerifyDuringRestore, v.GetReplication().GetRestoring())
	return v
}

func (p *prediction) repair(volume *logv1.ClusterVolume, from *logv1.Node) {
	if running := volume.Replication.RepairFrom; running != 0 {
		p.must(text.RepairUnderWay, running != from.Id)
		return
	}

	hasDifferences := func(c *logv1.VolumeCopy) bool { return isStayingMirror(c) && len(c.GetMirror().Differences) > 0 }
	source := copies.On(volume, from.Id)
	p.must(text.RepairWithoutSource, !p.isLiveHost(from.Id))
	if lacksReadableSource(source.GetMirror()) { // an outdated mirror may fill what the writer can't read
		p.must(text.RepairWithoutSource, source.GetMirror().Error != "")
	} else {
		p.must(text.RepairWithoutSource, from.Id != volume.NodeId && !isStayingMirror(source))
		p.must(text.RepairNeedless, !slices.ContainsFunc(volume.Copies, hasDifferences))
	}

	runsAsReader := func(vm *logv1.VM) bool { return !writes(vm, volume) && vm.Placement != nil && !vm.Deallocated }
	p.must(text.RepairWhileRead, p.anyHolder(volume, runsAsReader))
}

func (p *prediction) recovery(volume *logv1.ClusterVolume, from *logv1.Node) {
	p.must(text.RecoverFromSilent, !p.isLiveHost(from.Id))
	p.must(text.RecoverWithoutCopy, volume.IsDeleting())

	// The source must have a whole copy.
	mirror := copies.On(volume, from.Id).GetMirror()
	writer := p.Node(volume.NodeId)
	p.must(text.RecoverWithoutCopy, !mirror.IsCreated() && writer != from)
	p.must(text.RecoverPartial, mirror.GetPartial() && !mirror.IsInSync())
	p.must(text.RecoverUnreadable, lacksReadableSource(mirror) && p.hasUsableWriter(volume))

	// A recovery loses writes, so it is refused while a current copy can be used.
	hasGoneBack := isLost(volume) && volume.Status.Fault == logv1.FileFault_FILE_FAULT_OUTDATED && volume.Replication != nil
	isUsableMirror := func(c *logv1.VolumeCopy) bool { return c.GetMirror().IsInSync() && p.isLiveHost(c.NodeId) }
	p.must(text.RecoverNeedless, writer == from && !hasGoneBack)
	p.must(text.RecoverNeedless, p.isLiveHost(volume.NodeId) && volume.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_READY)
	p.must(text.RecoverHasInSyncCopy, slices.ContainsFunc(volume.Copies, isUsableMirror))
}

// changedVolume predicts the refusals that the changes of a volume's spec share.
func (p *prediction) changedVolume(name string) *logv1.ClusterVolume {
	v := p.Volume(name)
	p.must(text.VolumeNotFound, v == nil)
	p.must(text.VolumeDeleting, v.IsDeleting())
	p.must(text.VolumeStaged, v.IsStaged())
	p.must(text.CopiesOfOwnDisk, v.GetOwner() != "")
	return v
}

func (p *prediction) isHeld(v *logv1.ClusterVolume) bool { return p.anyHolder(v, all) }

// lacksCopies reports whether a spec requires a hypervisor that can't write a volume with copies.
func lacksCopies(spec *blixardv1.VMSpec) bool {
	return spec.GetHypervisor() != 0 && !vmspec.Supports(spec, vmspec.Copies)
}

func isLost(v *logv1.ClusterVolume) bool {
	return v.GetStatus().GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST
}

func isArriving(v *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(v.GetCopies(), func(c *logv1.VolumeCopy) bool { return c.IsArriving() })
}
