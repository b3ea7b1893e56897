package core

import (
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A daemon that is restarted renews no leases for longer than a short lease lasts. So its host takes a longer one first:
//
//	host                                       cluster
//	reports HostFacts.restarting          ──►  lengthens the leases of the host's VMs, and with them its window
//	rebinds its instances                 ◄──  sends the new assignments
//	the daemon ends, and the next starts
//	reports the facts without it          ──►  shortens the leases again
//
// That is an ordinary change of a lease length, so the log has the longer lease before an instance uses it.
// A shutdown reports the same fact, and so do all hosts before the quorum stops: see quorum_stop.go.

// restartTimeout limits how long a daemon waits for the longer lease before it ends.
const restartTimeout = 5 * second

// RestartStatus is the progress of the preparation for the end of a daemon.
type RestartStatus struct {
	// Ready is set when the daemon may end: its VMs have the longer lease, or won't get it in time.
	Ready bool
}

func (n *Node) handleRestart() {
	if n.restartBegunAt != 0 {
		return
	}

	n.restartBegunAt = n.now.Boot
	n.announceStop()
	if n.host != nil {
		n.host.needsGrant = true
	}
}

// isAboutToStop reports whether this node restarts its daemon, or shuts down.
func (n *Node) isAboutToStop() bool { return n.restartBegunAt != 0 || n.shutdown.begunAt != 0 }

// isRestarting returns HostFacts.Restarting.
func (h *host) isRestarting() bool { return h.isAboutToStop() || h.quorumStops }

// reportedFacts returns the executor's facts that the cluster can store, and whether the host restarts.
func (h *host) reportedFacts() *logv1.HostFacts {
	hidesPurges := len(h.facts.GetPurges()) > 0 && h.settings.GetClusterVersion() < record.TrashClusterVersion
	if h.facts == nil || (!h.isRestarting() && !hidesPurges) {
		return h.facts
	}

	facts := logv1.Shallow(h.facts)
	facts.Restarting = h.isRestarting()
	if hidesPurges {
		facts.Purges = nil
	}
	return facts
}

func (n *Node) restartStatus() RestartStatus {
	if n.restartBegunAt == 0 || n.awaitsOtherHosts(n.restartBegunAt) {
		return RestartStatus{}
	}

	h := n.host
	isTooLate := n.now.Boot-n.restartBegunAt >= n.allowForWrites(restartTimeout)
	if h == nil || isTooLate {
		return RestartStatus{Ready: true}
	}

	mayGetLease := !h.isLapsed() && !h.removed
	return RestartStatus{Ready: !mayGetLease || !h.awaitsLongerLease()}
}

// awaitsLongerLease reports whether the lease of an instance would end during a restart.
func (h *host) awaitsLongerLease() bool {
	// any order: one is enough
	for _, unit := range h.units {
		if unit.AwaitsLease(record.RestartLeaseMs) {
			return true
		}
	}
	return false
}
