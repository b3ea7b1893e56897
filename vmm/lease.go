package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// leaseState tracks the leases that were requested for the instance.
type leaseState struct {
	// requested is the loosest lease of the newest Start and the Rebinds after it. The instance may
	// have or still get that lease, regardless of the last report. A successful Rebind replaces the
	// value, and a report that the instance is gone clears it.
	requested    leaseBound
	newest       leaseBound // lease of the newest Start or Rebind of this daemon
	rebindFailed bool       // the newest Rebind failed, but may still take effect

	// unreportedUntil is set if a lease has ended without the report of a suspension. A slow shim continues the guest
	// only some time after the renewal, so the guest counts as frozen for one more lease, or until the report.
	unreportedUntil int64
}

// leaseBound is the class and length of the lease that limits how long a VM may run.
type leaseBound struct {
	class logv1.LeaseClass
	ms    uint32
}

// loosestBound returns a bound that lets a VM run at least as long as both a and b.
func loosestBound(a, b leaseBound) leaseBound {
	return leaseBound{class: min(a.class, b.class), ms: max(a.ms, b.ms)}
}

// assignedLease returns the lease that the assignment requires.
func (u *Unit) assignedLease() leaseBound {
	return leaseBound{class: u.Want.GetLease(), ms: u.Want.GetLeaseMs()}
}

// effectiveLease returns the loosest lease that the VM has or may get, from a pending action or from
// a start now.
func (u *Unit) effectiveLease() leaseBound {
	lease := u.assignedLease()
	if u.Seen.Liveness == Alive {
		lease = leaseBound{class: u.Seen.Lease, ms: max(u.Seen.LeaseMs, u.Seen.PendingLeaseMs)}
	}
	if u.lease.requested.class != 0 {
		lease = loosestBound(lease, u.lease.requested)
	}

	lease.class = max(lease.class, logv1.LeaseClass_LEASE_CLASS_NONE) // an unspecified class counts as no lease
	return lease
}

// MayUseOtherLease reports whether an instance may have or get another lease page than that of the
// assignment.
func (u *Unit) MayUseOtherLease() bool {
	if u.isStarting() || u.pendingVerb == Rebind {
		return true
	}
	if u.Seen.Liveness != Alive {
		return false
	}

	// The report of a Rebind may follow its Done, and effectiveLease hides a lease that is shorter than the reported one.
	if u.lease.newest.ms != 0 && u.lease.newest.ms != u.Want.GetLeaseMs() {
		return true
	}

	hasOtherLease := u.Seen.LeaseMs != u.Want.GetLeaseMs() || u.effectiveLease() != u.assignedLease()
	return hasOtherLease || u.mayStillRebind()
}

// AwaitsLease reports whether a live instance has a short lease that ends sooner than one of leaseMs, or is about to get one.
func (u *Unit) AwaitsLease(leaseMs uint32) bool {
	isTooShort := func(lease leaseBound) bool {
		return lease.class == logv1.LeaseClass_LEASE_CLASS_SHORT && lease.ms < leaseMs
	}
	current := leaseBound{class: u.Seen.Lease, ms: u.Seen.LeaseMs}
	mayGetTooShort := isTooShort(u.lease.newest) || isTooShort(u.assignedLease())
	return u.Seen.Liveness == Alive && (isTooShort(current) || mayGetTooShort)
}

// mayStillRebind reports whether the shim may still execute an earlier Rebind.
func (u *Unit) mayStillRebind() bool { return u.lease.rebindFailed || u.Seen.PendingLeaseMs != 0 }

// hasLease reports whether the VM needs no lease, or has at least startMargin of it left. A missing
// lease marks the unit as starved.
func (u *Unit) hasLease(now int64, c Context) bool {
	if u.Want.Lease == logv1.LeaseClass_LEASE_CLASS_NONE {
		return true
	}

	// Plan again when the lease becomes too short: that changes the status of a VM that is waiting for a
	// build.
	tooShortAt := c.Deadline(u.Want.LeaseMs) - startMargin + 1
	u.starved = !u.waitsUntil(now, tooShortAt)
	return !u.starved
}

// planRebind moves a live instance to the lease of its assignment and the current epoch, once the
// host holds that lease.
func (u *Unit) planRebind(now int64, c Context) *Action {
	// A suspended instance continues under its old page first.
	if !u.needsRebind(c) || u.isSuspended() {
		return nil
	}
	if !u.hasLease(now, c) || u.waitsUntil(now, u.retryAt) {
		return nil
	}

	// Until the Rebind has succeeded, the instance may have the old lease or the new one.
	u.lease.newest = u.assignedLease()
	if u.lease.requested.class == 0 {
		u.lease.requested = u.lease.newest
	} else {
		u.lease.requested = loosestBound(u.lease.requested, u.lease.newest)
	}

	u.retryAt = now + second
	return u.blockingAction(c, Rebind)
}

// needsRebind reports whether the live instance has, or may get, another lease than the assigned one.
func (u *Unit) needsRebind(c Context) bool {
	if u.mayStillRebind() {
		return true
	}

	assigned := u.assignedLease()
	effective := u.effectiveLease()
	if effective.class != assigned.class || u.Seen.Lease != assigned.class {
		return true
	}
	if assigned.class == logv1.LeaseClass_LEASE_CLASS_NONE {
		return false // an instance without a page has no length and no epoch
	}

	hasAssignedPage := u.Seen.LeaseMs == assigned.ms && u.Seen.Epoch == c.Host.Epoch
	return !hasAssignedPage || effective.ms != assigned.ms
}

func (u *Unit) finishRebind(d Done) {
	u.lease.rebindFailed = d.Err != ""
	if !u.lease.rebindFailed {
		u.lease.requested = u.lease.newest
	}
}
