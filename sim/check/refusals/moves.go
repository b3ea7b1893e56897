package refusals

import (
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
)

// isMoving reports whether a VM is in a live move that has not switched yet.
func isMoving(vm *logv1.VM) bool {
	switch vm.GetMigration().GetState() {
	case logv1.MigrationState_MIGRATION_STATE_PREPARING,
		logv1.MigrationState_MIGRATION_STATE_SENDING,
		logv1.MigrationState_MIGRATION_STATE_HANDED_OVER:
		return true
	}
	return false
}

// hasOpenMove reports whether any move of a VM has not ended.
func hasOpenMove(vm *logv1.VM) bool {
	state := vm.GetMigration().GetState()
	hasEnded := state == logv1.MigrationState_MIGRATION_STATE_DONE || state == logv1.MigrationState_MIGRATION_STATE_FAILED
	return state != 0 && !hasEnded
}

// staysOnHost has the refusals for a request that needs a VM, which may be nil, to be and stay on one host.
func (p *prediction) staysOnHost(vm *logv1.VM) {
	p.must(text.VMMoving, isMoving(vm))
	p.must(text.VMMoveIsEnding, hasOpenMove(vm))
	p.must(text.VMLeaving, vm.GetPlacement().GetLeaving())
}

func (p *prediction) cancelMove(op *logv1.CancelMigrationOp) {
	vm := p.VM(op.Name)
	move := vm.GetMigration()
	isLeaving := move.GetState() == logv1.MigrationState_MIGRATION_STATE_LEAVING
	isHandedOverLive := move.GetState() == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER && !move.Offline

	p.must(text.MoveEnded, differs(op.Id, move.GetId()))
	p.must(text.MoveTooLateOffline, isLeaving)
	p.must(text.NotMoving, !isMoving(vm) && !isLeaving)
	p.must(text.MoveTooLate, isHandedOverLive && !op.Expired)
}

func (p *prediction) move(op *logv1.MigrateVMOp) {
	vm := p.VM(op.Name)
	if vm == nil {
		return
	}

	from := p.sourceOfMove(vm)
	p.targetOfMove(op, vm, from)
	p.must(text.CannotMove, !hasLease(from))
	if from != nil {
		p.obstaclesToMove(vm, op.Offline)
	}
}

// sourceOfMove returns the host from which a VM would move, or nil. A stopped VM without a host moves from that of its volumes.
func (p *prediction) sourceOfMove(vm *logv1.VM) *logv1.Node {
	host := p.Node(vm.Placement.GetNodeId())
	if host != nil || !vm.Deallocated || len(vm.Volumes) == 0 {
		return host
	}

	firstVolume := p.Volume(vm.Volumes[0].Volume)
	return p.Node(firstVolume.GetNodeId())
}

// targetOfMove has the refusals for a named target that doesn't fit, or for the lack of any that does.
func (p *prediction) targetOfMove(op *logv1.MigrateVMOp, vm *logv1.VM, from *logv1.Node) {
	mayFit := func(node *logv1.Node) bool {
		if node == from || !takesVMs(node) || p.readsWithoutCopyOn(node, vm) {
			return false
		}
		hasRoom := vm.Deallocated || p.hasFree(node, vm.Spec, nil)
		return hasRoom && fit.HasLabels(node, vm) && fit.HasCPU(node, vm.Spec)
	}

	if op.To != "" {
		to := p.targetHost(op.To)
		p.must(text.AlreadyThere, to != nil && to == from)
		p.must(text.HostUnfitForMove, !mayFit(to))
	}
	p.must(text.NoHostForMove, op.To == "" && !p.anyNode(mayFit))
}

// obstaclesToMove adds to p the refusals for a VM that can't move to any host.
func (p *prediction) obstaclesToMove(vm *logv1.VM, isOffline bool) {
	p.must(text.CannotMove, record.IsTiedByShare(vm))
	p.must(text.VMDeleting, vm.Deleting)
	p.must(text.VMRestoring, vm.Restore != nil)
	p.must(text.VMSnapshotting, p.isSnapshotted(vm))
	p.staysOnHost(vm)

	spec := vm.Spec
	isDown := staysDown(vm)
	switch {
	case !isOffline:
		p.must(text.CannotMove, isDown || vm.Paused || vm.Status.Phase != logv1.Phase_PHASE_RUNNING)
		p.must(text.CannotMove, spec.GetProcess() != nil || len(spec.Devices) > 0 || len(spec.AttachedShares()) > 0)
	case len(vm.Volumes) == 0: // the VM only restarts on another host
		p.must(text.CannotMove, isDown)
		return
	}

	for _, hold := range vm.Volumes {
		volume := p.Volume(hold.Volume)
		p.must(text.CannotMove, hold.Leaving || volume.Status.GetPhase() != logv1.VolumePhase_VOLUME_PHASE_READY)
		p.must(text.CannotMove, hold.ReadOnly && !isOffline)
		p.otherHolders(vm, volume)
	}
}

// otherHolders has the refusals for the move of a volume that other VMs hold too (docs/spec/disks.md).
func (p *prediction) otherHolders(vm *logv1.VM, volume *logv1.ClusterVolume) {
	anyOther := func(matches func(*logv1.VM) bool) bool {
		return p.anyHolder(volume, func(holder *logv1.VM) bool { return holder != vm && matches(holder) })
	}
	needsVolumeNow := func(other *logv1.VM) bool { return !other.Deallocated || other.Restore != nil || isMoving(other) }
	isPlaced := func(other *logv1.VM) bool { return other.Placement != nil }

	p.must(text.CannotMove, anyOther(needsVolumeNow))
	if volume.Replication == nil {
		p.must(text.CannotMove, anyOther(isPlaced))
	}
}

// readsWithoutCopyOn reports whether a VM that should run reads a replicated volume of which a host has no in-sync copy.
func (p *prediction) readsWithoutCopyOn(node *logv1.Node, vm *logv1.VM) bool {
	return !staysDown(vm) && slices.ContainsFunc(vm.Volumes, func(hold *logv1.VolumeHold) bool {
		volume := p.Volume(hold.Volume)
		return hold.ReadOnly && volume.GetReplication() != nil && !copies.On(volume, node.Id).GetMirror().IsInSync()
	})
}

func staysDown(vm *logv1.VM) bool {
	return !vm.Run || vm.FinishedRun == vm.RunGeneration || vm.Placement.GetHeld()
}
