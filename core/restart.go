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
// A shutdown reports the same fact.

// restartTimeout limits how long a daemon waits for the longer lease before it ends.
const restartTimeout = 5 * second

// RestartStatus is the progress of the preparation for the end of a daemon.
type RestartStatus struct {
	// Ready is set when the daemon may end: its VMs have the longer lease, or won't get it in time.
	Ready bool
}

func (h *host) handleRestart() {
	if h.restartBegunAt == 0 {
		h.restartBegunAt = h.now.Boot
		h.needsGrant = true
	}
}

// reportedFacts returns the runner's facts, and whether the host restarts.
func (h *host) reportedFacts() *logv1.HostFacts {
	isRestarting := h.restartBegunAt != 0 || h.shutdown.begunAt != 0
	if h.facts == nil || !isRestarting {
		return h.facts
	}

	facts := logv1.Shallow(h.facts)
	facts.Restarting = true
	return facts
}

func (n *Node) restartStatus() RestartStatus {
	h := n.host
	if h == nil {
		return RestartStatus{Ready: true}
	}
	if h.restartBegunAt == 0 {
		return RestartStatus{}
	}

	isTooLate := h.now.Boot-h.restartBegunAt >= restartTimeout
	if isTooLate || h.isLapsed() || h.removed {
		return RestartStatus{Ready: true}
	}

	// any order: one is enough
	for _, unit := range h.units {
		if unit.AwaitsLease(record.RestartLeaseMs) {
			return RestartStatus{}
		}
	}
	return RestartStatus{Ready: true}
}
