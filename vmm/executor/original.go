package executor

import (
	"context"
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/executor/oldservice"
)

// The host module of microvm.nix may still run the original of a NixOS VM. Both would use the same shares, taps and addresses.
// A take-over blocks that service on its host. Other hosts may have one too, so each start checks that, also without a take-over.

// Blocks returns the blocks of microvm.nix's services on this host.
func (h *Host) Blocks() *oldservice.Blocks { return h.blocks }

// claimOldService blocks the service of a directory that a VM takes over, and fails unless it is then off.
func (h *Host) claimOldService(ctx context.Context, assignment *logv1.Assignment, dir string) error {
	return h.blocks.Claim(ctx, &blixardv1.BlockedService{Directory: dir, Vm: assignment.Name, VmUid: assignment.Uid})
}

// checkNoOriginalIsOn refuses to start a NixOS VM beside a VM of microvm.nix that has one of its names.
func (h *Host) checkNoOriginalIsOn(ctx context.Context, assignment *logv1.Assignment) error {
	// Release 0.1.0 may have copied the files, without a block.
	if assignment.TakeOver != "" {
		if err := h.claimOldService(ctx, assignment, assignment.TakeOver); err != nil {
			return err
		}
	}

	for _, dir := range bootspec.OriginalsOf(assignment.Name, assignment.Spec, assignment.Original) {
		err := oldservice.CheckOff(ctx, dir)
		if err != nil && assignment.Original == "" {
			return fmt.Errorf("%w; only a VM from a take-over has the disks of the original", err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
