package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// This file keeps the VMs of a restored cluster waiting until an operator has confirmed that each old machine has
// rejoined, or stays off. restore.go describes the protocol.

// AwaitsConfirmation reports whether the cluster was restored, and a machine of the old one may still run VMs.
func (s *State) AwaitsConfirmation() bool {
	recovery := s.meta.GetRecovery()
	return recovery != nil && !recovery.Confirmed
}

// IsBeingRestored reports whether a step of a restore remains, or a volume still waits for its data.
func (s *State) IsBeingRestored() bool {
	awaitsOperator := s.AwaitsReview() || s.AwaitsConfirmation()
	return awaitsOperator || s.HasUnlocatedVolumes() || s.HasUnpopulatedVolumes()
}

// IsBlockedByRestore reports whether a VM may still be alive on an old machine, or whether an unknown VM may have its
// address on a bridge. In a routed network, the hosts that have rejoined accept no packet of an unknown VM.
func (s *State) IsBlockedByRestore(vm *logv1.VM) bool {
	if !s.AwaitsConfirmation() {
		return false
	}

	isOld := record.OriginOf(vm.Uid).GetGeneration() < s.meta.Generation
	isBridged := slices.ContainsFunc(vm.Attachments, func(a *logv1.Attachment) bool { return !network.IsRouted(a) })
	return isOld || isBridged
}

// mayRunOldVMs reports whether a host has neither rejoined nor been confirmed to be off.
func (s *State) mayRunOldVMs(n *logv1.Node) bool {
	return s.AwaitsConfirmation() && n.GetHost().GetInventoryPending()
}

// whyRestoreBlocks returns the status of a VM that can't be placed before a step of the restore, or "".
func (s *State) whyRestoreBlocks(vm *logv1.VM) (reason vocab.VMReason, message string) {
	if s.IsBlockedByRestore(vm) {
		return vocab.RestoreUnconfirmed, text.RestoreUnconfirmed.With()
	}
	if why := s.WhyNotIsolated(vm); why != "" { // a take-over or the build of a clone is added after the check of the spec
		return vocab.NoHostFits, text.TrialKeepsDown.With(why)
	}

	volume := s.unlocatedVolumeOf(vm)
	if volume == nil {
		return s.whyPopulatingBlocks(vm)
	}
	if volume.Owner != "" {
		return vocab.DisksSearched, text.DiskUnlocated.With(volume.Disk, text.VolumeUnlocated.With())
	}
	return vocab.DisksSearched, text.ItsVolumeNotReady.With(volume.Name, text.VolumeUnlocated.With())
}

// checkRestoreAllows refuses the new spec of a placed VM if an unplaced one would have to wait with it.
func (s *State) checkRestoreAllows(vm *logv1.VM) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if vm.Placement == nil {
		return nil
	}
	if s.IsBlockedByRestore(vm) {
		return refuse(code, text.NetworkBeforeConfirmation, vm.Name)
	}
	if v := s.unlocatedVolumeOf(vm); v != nil {
		return refuse(code, text.VolumeStillUnlocated, v.Name)
	}
	if v := s.unpopulatedVolumeOf(vm); v != nil {
		return refuse(code, text.VolumeStillUnpopulated, v.Name)
	}
	return nil
}

// editRecovery returns Meta.recovery of a restored cluster, for the caller to modify.
func (tx *tx) editRecovery() *logv1.Recovery {
	tx.meta.Recovery = logv1.Shallow(tx.meta.Recovery)
	return tx.meta.Recovery
}

// noteRejoined records that a machine has left the old cluster.
func (tx *tx) noteRejoined(id uint64) {
	recovery := tx.editRecovery()
	recovery.OldMachines = slices.DeleteFunc(recovery.OldMachines, func(n *logv1.Node) bool { return n.Id == id })
}

// confirmOldOff records that no machine of the old cluster runs a VM, or will ever start one.
func (tx *tx) confirmOldOff(op *logv1.ConfirmOldOffOp) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if !tx.AwaitsConfirmation() {
		return refuse(code, text.NothingToConfirm)
	}

	// The operator must have considered each machine that has not rejoined.
	for _, machine := range tx.meta.Recovery.OldMachines {
		if !slices.Contains(op.NodeIds, machine.Id) {
			return refuse(code, text.MachineNotListed, machine.Name)
		}
	}

	recovery := tx.editRecovery()
	recovery.Confirmed = true

	// A machine that joined after the backup and stays off may have disks, and will never report them.
	if !op.NoOtherMachines {
		recovery.LacksReports = true
	}
	tx.addEvent(vocab.EventOldClusterOff, "", "", text.OldMachinesOff.With(tx.earlierGeneration()))

	tx.acceptLocatedVolumes()
	tx.replan() // the VMs of the backup come before new ones
	return &logv1.Response{}
}
