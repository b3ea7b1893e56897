package record

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// HypervisorFact returns a host's facts about a hypervisor, or nil.
func HypervisorFact(n *logv1.Node, kind blixardv1.Hypervisor) *logv1.HypervisorFact {
	for _, f := range n.GetHost().GetFacts().GetHypervisors() {
		if f.Hypervisor == kind {
			return f
		}
	}
	return nil
}

// Responds reports whether the leader has contact with a node, as a server and as a host. The node may be nil.
func Responds(n *logv1.Node) bool {
	if n == nil || n.Lost || n.Absence != nil {
		return false
	}

	// Without an epoch, only the absence of a server shows silence.
	host := n.Host
	if host.GetEpoch() == 0 {
		return true
	}

	// Such a host has no leases, although its heartbeats arrive.
	if host.Lapsed || host.RefusedBoot != "" {
		return true
	}
	return !host.Suspect && host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE
}
