package executor

import (
	"context"
	"errors"
	"fmt"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// rebindLease executes a Rebind, which moves a live instance to another lease. Package vmrecord has the protocol.
func (v *vm) rebindLease(ctx context.Context, action vmm.Action) error {
	v.checkExit()
	if !v.alive {
		return errors.New("the lease can't be changed, because the VM is not running")
	}
	if err := v.checkInstance(action.Instance); err != nil {
		return err
	}

	wanted := vmrecord.LeaseFor(action, v.h.leases.dir)
	if err := v.rec.BeginRebind(wanted, v.storeRecord); err != nil {
		return err
	}

	err := v.withShim(ctx, func(ctx context.Context, conn *shimclient.Shim) error {
		return conn.Rebind(ctx, wanted.Page)
	})
	if err != nil {
		// Unless the shim refused, the Rebind may still take effect.
		var refused *shimclient.RefusedError
		if errors.As(err, &refused) && vmrecord.IsFinalRefusal(refused.Text) {
			_ = v.withShim(ctx, v.settleLease) // after a failure, the VM keeps reporting the looser lease
		}
		return fmt.Errorf("set the VM's lease: %w", err)
	}

	v.rec.ConfirmRebind(wanted)
	v.saveRecord()
	return nil
}

// settleLease records the lease that the shim has after a refusal.
func (v *vm) settleLease(ctx context.Context, conn *shimclient.Shim) error {
	status, err := conn.Status(ctx)
	if err != nil {
		return err
	}
	v.rec.SettleRebind(status)
	v.saveRecord()
	return nil
}
