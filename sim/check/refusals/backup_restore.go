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
		if p.hasPopulated(wanted, op.Host) {
			continue
		}

		staged := &logv1.ClusterVolume{}
		if wanted.Sparse {
			staged.OvercommitMilli = p.Meta().Settings.DiskOvercommitMilli
		}
		mib += fit.ReservedMiB(staged, wanted.SizeMib)
	}

	if op.Host == "" {
		hasRoom := func(node *logv1.Node) bool { return takesVMs(node) && mib <= freeMiB(node) }
		p.must(text.NoRoomForRestore, !p.anyNode(hasRoom))
		return
	}
	host := p.node(op.Host)
	p.must(text.VolumeHostUnready, host.GetHost().GetFacts() == nil)
	p.must(text.RestoreHostSilent, !hasLease(host))
	p.must(text.NotEnoughDisk, mib > freeMiB(host))
}

// hasPopulated reports whether an earlier restore has left the wanted data on a host, where they need no further space.
func (p *prediction) hasPopulated(wanted *logv1.StagedVolume, host string) bool {
	hasData := func(item *logv1.SessionItem) bool {
		volume := p.Volume(item.Volume)
		isReady := volume.GetStatus().GetPhase() == logv1.VolumePhase_VOLUME_PHASE_READY
		if !isReady || !volume.IsStaged() {
			return false
		}
		return volume.Node == host && volume.Spec.SizeMib == wanted.SizeMib && logv1.Equal(item.RestoreKey, wanted.Key)
	}
	return wanted.Key != nil && newest.Any(p.Records, func(s *logv1.Session) bool { return slices.ContainsFunc(s.Items, hasData) })
}

func (p *prediction) restoreBackup(op *logv1.RestoreBackupOp) {
	p.must(text.RestoreNeedsSession, p.cmd.Session == 0)

	for _, restored := range op.Volumes {
		old := p.Volume(restored.Name)
		p.must(text.VolumeStillDeleting, old.IsDeleting())
		p.must(text.VolumeExists, old != nil && restored.ReplacesUid == "")
		p.must(text.RestoreOutdated, differs(restored.ReplacesUid, old.GetUid()))

		p.stagedVolume(restored)
		for _, holder := range newest.Select(p.Records, func(vm *logv1.VM) bool { return newest.Holds(vm, old) }) {
			p.replacesDataOf(holder)
		}
	}

	for _, restored := range op.Vms {
		p.restoredVM(restored)
	}
}

// stagedVolume predicts the refusal for data that have not arrived.
func (p *prediction) stagedVolume(restored *logv1.RestoredVolume) {
	hasData := func(v *logv1.ClusterVolume) bool {
		return v.Uid == restored.StagedUid && v.IsStaged() && v.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_READY
	}
	p.must(text.RestoreLacksData, !p.anyVolume(hasData))
}

// replacesDataOf has the refusals for a VM whose disks or volumes a restore replaces.
func (p *prediction) replacesDataOf(vm *logv1.VM) {
	p.must(text.RestoreWhileRunning, !vm.Deallocated)
	p.must(text.VMDeleting, vm.Deleting)
	p.must(text.VMRestoring, vm.Restore != nil)
	p.must(text.VMMoving, record.IsMigrating(vm))
	p.must(text.RestoreWhileMoving, record.HasOpenMigration(vm) || vm.Placement.GetLeaving())
}

func (p *prediction) restoredVM(restored *logv1.RestoredVM) {
	present := p.VM(restored.Name)
	saved := restored.Generation
	p.must(text.RestoreOutdated, differs(restored.Uid, present.GetUid()))
	p.must(text.VMExists, restored.Uid == "" && present != nil)
	p.must(text.ArtifactMissing, slices.ContainsFunc(record.InputArtifacts(saved.Spec, saved.Pins), p.lacksFile))

	for _, disk := range restored.Disks {
		p.stagedVolume(disk)
	}
	if present != nil {
		p.replacesDataOf(present)
	}
	p.lease(saved.Spec)
}
