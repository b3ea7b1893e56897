package core

import (
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// # Leases
//
// Leases let the cluster start a VM elsewhere although it can't reach the VM's host. A host may execute a VM only until a
// deadline, and the leader waits until that deadline has certainly passed. docs/spec/leases.md has all times.
//
// A host holds its leases in an epoch, which belongs to one boot of its machine. A fence is the log entry that ends an
// epoch, and the window is the time for which the leader must have granted nothing before it.
//
//	host                                        leader
//	sends a heartbeat, and notes the time  ──►  confirms its leadership with a quorum
//	extends its leases from that time      ◄──  restarts the window, and sends a Grant
//	writes the deadlines to lease pages
//	each shim sets a kernel timer
//	gets no more Grants: its VMs freeze         waits for the window, and fences if something needs that
//
// # One case
//
// n1 leads, and web runs on n2 in epoch 4, with the default lease of 4 s. n2 sends a heartbeat at 0 s. n1 confirms with n3
// that it still leads, and answers at 0.1 s. The lease counts from the heartbeat, however late the Grant arrives, so it
// ends at 4 s. Then n2 is cut off. At 3.5 s the shim of web freezes the guest, and only then turns its timer off. If the
// shim hangs instead, the kernel kills it at 4 s, and the guest ends with it.
//
// n1 waits for 6 s after its Grant. That covers a lease on a clock that is 10% slow, 1 s for the guest to stop, and a
// clock of its own that is 10% fast: (4 / 0.9 + 1) × 1.1. If n1 fails meanwhile, its successor waits for the whole window
// after its election, because it has no record of the last Grant. The case has two endings:
//
//   - web can start on n3, so at 6.1 s n1 proposes the fence of epoch 4, and refuses n2 from then on. The same entry
//     places web on n3. When n2 returns, it gets epoch 5 and kills the frozen guest, which no lease of that epoch thaws.
//   - No other host fits web, so n1 proposes no fence. When n2 returns, even after an hour, its next Grant extends the
//     expired lease of epoch 4. The shim sets its timer, and then thaws web.
//
// So a lease need not be unbroken. Only a fence makes its end final.
//
// # Invariants
//
//  1. The leader grants only to the boot that owns an active epoch, and never after it has proposed the fence of that
//     epoch. Before it grants, the leader installs the entries of all earlier terms. Asserted by grantViolation.
//  2. A quorum confirms the leader after a heartbeat has arrived, and before its Grant leaves. So each later leader is
//     elected after that heartbeat was sent. This spans servers, so only the simulator sees a violation, as two
//     instances (checker "instances").
//  3. An instance with a lease executes only under a kernel timer, which is set at most one lease length after the sending
//     of a granted heartbeat. A frozen instance continues only in its own epoch. This spans the daemon, the shim and the
//     kernel (checkers "leases" and "suspensions"). Package vmm/shim has the rules of the shim.
//  4. A fence counts only in the term of its proposer, and only after the window of each lease that it ends. An operator's
//     confirmation that the machine is off replaces the window. Asserted by cluster.fenceViolation.
//  5. An epoch keeps its boot, and a fenced epoch never becomes active again. The next epoch needs a fence, unless the
//     host has completed a shutdown or is the only voter. Asserted by cluster.epochViolation and cluster.bootViolation.
//  6. An instance counts as running until its host acknowledges the removal, or a fence has outlasted its lease. Time alone
//     releases nothing, and neither does a reported exit, because the host could restart the VM. Asserted by
//     cluster.placementViolation.
//  7. The state has the longest lease that an instance may be using. That record grows before the host is told, and
//     shrinks only with a report or a new boot of the host. Asserted by cluster.recordedLeaseViolation.
//
// Together they rule out two instances. Take an instance that executes at some moment. By 3, it has a lease of its epoch
// that has not ended, or has ended less than the kill time ago. By 1 and 2, the window of any fence of that epoch began
// after the heartbeat of that lease was sent. By 4 and 7, the window outlasts the lease and the kill time, so the fence is
// still to come. By 5 and 6, no other instance can have started. docs/dev/architecture.md#never-two-instances lists what
// this assumes about clocks, kernels and operators, and docs/spec/leases.pml is a model of the argument.
//
// # Other leases
//
// A VM that can't start elsewhere has the long lease, so it runs through an outage. The first fence does not release such
// a VM, and a second one follows after the long window. On the only host of a cluster a VM has no lease, and only an
// operator's confirmation replaces the acknowledgement of its host. Invariant 7 makes each change between these safe.
//
// # The code
//
// Begin with host_heartbeat.go, and follow the heartbeat to granter.go, where it waits for read_index.go or slow_write.go.
// The Grant returns in host_grant.go, and host_lease.go extends the leases. Without heartbeats, fence.go proposes the
// fence, and cluster/fence.go decides it. member/epoch.go has the rules for the next boot. restart.go and quorum_stop.go
// lengthen the leases before a planned stop.

// grantViolation returns how a Grant for a heartbeat would violate invariant 1, or "". It restates the rule without
// whyNoLeases, because a Grant is not a decision, and can't be taken back.
func (l *leader) grantViolation(view *hostView, node *logv1.Node, heartbeat *logv1.Heartbeat) string {
	host := node.Host
	switch {
	case l.state.Meta().AppliedTerm < l.term:
		return fmt.Sprintf("%s would get a lease before the leader has installed the entries of earlier terms", node.Name)
	case host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE:
		return fmt.Sprintf("%s would get a lease in epoch %d, which is not active", node.Name, host.Epoch)
	case view.fencingEpoch == host.Epoch:
		return fmt.Sprintf("%s would get a lease in epoch %d, whose fence is proposed", node.Name, host.Epoch)
	case heartbeat.BootId != host.BootId:
		return fmt.Sprintf("another boot of %s would get the leases of epoch %d", node.Name, host.Epoch)
	}
	return ""
}
