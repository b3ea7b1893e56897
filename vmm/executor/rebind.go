package executor

import (
	"context"
	"errors"
	"fmt"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// leaseFor returns the lease that an action's assignment requires.
func (v *vm) leaseFor(a vmm.Action) leaseBinding {
	binding := leaseBinding{Lease: a.Assignment.Lease}
	if binding.Lease > logv1.LeaseClass_LEASE_CLASS_NONE {
		binding.Ms = a.Assignment.LeaseMs
		binding.Epoch = a.Host.Epoch
		binding.Page = v.h.leases.pagePath(a.Host, binding.Ms)
	}
	return binding
}

// rebindLease executes a Rebind, which moves a live instance to another lease. A lower class is a looser lease. Until
// the shim confirms the change, either lease may be in effect, and the VM reports the looser one.
func (v *vm) rebindLease(ctx context.Context, action vmm.Action) error {
	v.checkExit()
	if !v.alive {
		return errors.New("the lease can't be changed, because the VM is not running")
	}
	if err := v.checkInstance(action.Instance); err != nil {
		return err
	}

	// The record comes first, so that the next daemon also reports the loosest lease that may take effect.
	wanted := v.leaseFor(action)
	unconfirmed := v.rec.Next
	if unconfirmed == nil || wanted.Lease <= unconfirmed.Lease {
		v.rec.Next = &wanted
	}
	v.rec.PendingMs = max(v.rec.PendingMs, wanted.Ms)
	if err := v.rec.writeFile(v.paths.State); err != nil {
		v.rec.Next = unconfirmed
		return err
	}

	err := v.withShim(ctx, func(ctx context.Context, conn *shimclient.Shim) error {
		return conn.Rebind(ctx, wanted.Page)
	})
	if err != nil {
		// Unless the shim refused, the Rebind may still take effect.
		if isFinalRefusal(err) {
			_ = v.withShim(ctx, v.settleLease) // after a failure, the VM keeps reporting the looser lease
		}
		return fmt.Errorf("set the VM's lease: %w", err)
	}

	v.rec.Lease = wanted
	v.clearPendingLease()
	return nil
}

// isFinalRefusal reports whether the shim has refused a request, and not just because it is starting, ending or busy
// with another Rebind.
func isFinalRefusal(err error) bool {
	var refused *shimclient.RefusedError
	return errors.As(err, &refused) && !strings.HasPrefix(refused.Text, shim.ErrorPhase)
}

// settleLease records the lease that the shim has after a refusal. A shim handles requests in order, so its status
// then reflects all earlier requests.
func (v *vm) settleLease(ctx context.Context, conn *shimclient.Shim) error {
	status, err := conn.Status(ctx)
	if err != nil {
		return err
	}
	v.rec.reconcileLease(status)
	v.clearPendingLease()
	return nil
}

// clearPendingLease records that no Rebind can take effect any more.
func (v *vm) clearPendingLease() {
	v.rec.Next = nil
	v.rec.PendingMs = 0
	v.saveRecord()
}
