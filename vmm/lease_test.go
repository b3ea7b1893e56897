package vmm

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// revertedLeaseRig returns a running VM with a pending Rebind to a shorter lease. The assignment and the
// report both have the earlier lease.
func revertedLeaseRig(t *testing.T) *rig {
	r := runningRig(t)
	wantEqual(t, r.Want.Lease, logv1.LeaseClass_LEASE_CLASS_SHORT)

	r.Want.LeaseMs -= 1000
	r.leases[r.Want.LeaseMs] = r.now + 10*second
	r.wantActions(Rebind)
	r.Want.LeaseMs += 1000
	return r
}

func TestShorterLeaseIsInUseBeforeItsReport(t *testing.T) {
	r := revertedLeaseRig(t)
	r.finishAction(Rebind, "")
	wantEqual(t, r.MayUseOtherLease(), true)
}

func TestPendingRebindToShorterLeaseDelaysDaemonRestart(t *testing.T) {
	r := revertedLeaseRig(t)
	wantEqual(t, r.AwaitsLease(r.Want.LeaseMs), true)
}
