package refusals

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world/newest"
)

func (p *prediction) stageVolumes(op *logv1.StageVolumesOp) {
	p.must(text.RestoreNeedsSession, p.cmd.Session == 0)

	var mib uint64
	for _, wanted := range op.Volumes {
		staged := &logv1.ClusterVolume{}
		if wanted.Sparse {
			staged.OvercommitMilli = p.Meta().Settings.DiskOvercommitMilli
		}
		mib += fit.ReservedMiB(staged, wanted.SizeMib)
	}

	if op.Host == "" {
		hasRoom := func(node *logv1.Node) bool { return takesVMs(node) && mib <= freeMiB(node) }
		p.must(text.NoRoomForRestore, !p.anyNode(hasRoom))
		p.may(text.NoRoomForRestore, op.Beside != nil)
		return
	}
	host := p.node(op.Host)
	p.must(text.VolumeHostUnready, host.GetHost().GetFacts() == nil)
	p.must(text.RestoreHostSilent, !hasLease(host))
	p.must(text.NotEnoughDisk, mib > freeMiB(host))
}

func (p *prediction) restoreBackup(op *logv1.RestoreBackupOp) {
	p.must(text.RestoreNeedsSession, p.cmd.Session == 0)

	for _, restored := range op.Volumes {
		old := p.Volume(restored.Name)
		p.must(text.VolumeStillDeleting, old.GetDeleting())
		p.must(text.VolumeExists, old != nil && restored.ReplacesUid == "")
		p.must(text.RestoreOutdated, differs(restored.ReplacesUid, old.GetUid()))

		staged := p.stagedVolume(restored)
		for _, holder := range newest.Select(p.Records, func(vm *logv1.VM) bool { return newest.Holds(vm, old) }) {
			p.replacesDataOf(holder)
			p.may(text.RestoreOnOtherHost, p.isElsewhere(holder, staged))
		}
		for _, vm := range op.Vms {
			p.may(text.RestoreOnOtherHost, p.isElsewhere(p.VM(vm.Name), staged))
		}
	}

	for _, restored := range op.Vms {
		p.restoredVM(op, restored)
	}
}

// stagedVolume predicts the refusal for data that have not arrived, and returns their volume or nil.
func (p *prediction) stagedVolume(restored *logv1.RestoredVolume) *logv1.ClusterVolume {
	found := newest.Select(p.Records, func(v *logv1.ClusterVolume) bool { return v.Uid == restored.StagedUid })
	if len(found) == 0 {
		p.must(text.RestoreLacksData, true)
		return nil
	}
	p.must(text.RestoreLacksData, !found[0].Staged || found[0].Status.Phase != logv1.VolumePhase_VOLUME_PHASE_READY)
	return found[0]
}

// replacesDataOf has the refusals for a VM whose disks or volumes a restore replaces.
func (p *prediction) replacesDataOf(vm *logv1.VM) {
	p.must(text.RestoreWhileRunning, !vm.Deallocated)
	p.must(text.VMDeleting, vm.Deleting)
	p.must(text.VMRestoring, vm.Restore != nil)
	p.must(text.BusyMoving, record.IsMigrating(vm))
	p.must(text.RestoreWhileMoving, record.HasOpenMigration(vm) || vm.Placement.GetLeaving())
}

// isElsewhere reports whether a VM, or one of its volumes, is on another host than a staged volume. Both may be nil.
func (p *prediction) isElsewhere(vm *logv1.VM, staged *logv1.ClusterVolume) bool {
	if vm == nil {
		return false
	}
	return differs(vm.Placement.GetNodeId(), staged.GetNodeId()) || p.anyVolume(func(v *logv1.ClusterVolume) bool {
		isOfVM := v.Owner == vm.Uid || newest.Holds(vm, v)
		return isOfVM && differs(v.NodeId, staged.GetNodeId())
	})
}

func (p *prediction) restoredVM(op *logv1.RestoreBackupOp, restored *logv1.RestoredVM) {
	present := p.VM(restored.Name)
	saved := restored.Generation
	p.must(text.RestoreOutdated, differs(restored.Uid, present.GetUid()))
	p.must(text.VMExists, restored.Uid == "" && present != nil)
	p.may(text.VMStillDeleting, present.GetDeleting())
	p.must(text.ArtifactMissing, slices.ContainsFunc(record.InputArtifacts(saved.Spec, saved.Pins), p.lacksFile))

	for _, disk := range restored.Disks {
		staged := p.stagedVolume(disk)
		p.may(text.RestoreOnOtherHost, p.isElsewhere(present, staged))
		p.may(text.EarlierDiskElsewhere, p.isElsewhere(present, staged))
	}
	if present != nil {
		p.replacesDataOf(present)
		p.may(text.RestoreOfOtherVM, !logv1.Equal(present.Spec, saved.Spec) || len(p.History(present.Name)) > 0)
	}
	p.may(text.RestoreOnOtherHost, len(saved.Spec.Volumes) > len(op.Volumes))
	p.savedSpec(present, restored)
}

// savedSpec permits the refusals that a creation or an update with the same spec could get. It requires none,
// because they are predicted from the volumes that the restore replaces. present may be nil.
func (p *prediction) savedSpec(present *logv1.VM, restored *logv1.RestoredVM) {
	spec := restored.Generation.Spec
	p.lease(spec)

	optional := &prediction{Records: p.Records, cmd: p.cmd, possible: p.possible}
	if present != nil {
		optional.replacedSpec(present, spec)
		return
	}
	optional.newVM(restored.Name, &logv1.VM{Name: restored.Name, Deallocated: true}, spec)
	p.may(text.CopiesNeedHosts, p.lacksHosts(spec.Copies))
	p.may(text.NotEnoughDisk, len(restored.Disks) > 0)
}
