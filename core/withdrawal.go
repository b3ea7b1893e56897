package core

import (
	"slices"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// This file confirms the withdrawal of replicas: see vmm/service.go. Nothing of it is stored, and a new leader
// gets all facts with the hosts' next heartbeats.

// withdrawalHeartbeatInterval is the time between the heartbeats of a host that waits for a confirmation.
const withdrawalHeartbeatInterval = 200 * milli

// noteWithdrawals makes the host report at once when its router has carried out a change for which a stop may wait.
func (h *host) noteWithdrawals(change *logv1.NetworkTable) {
	if slices.ContainsFunc(change.GetEndpoints(), hasWithdrawnReplica) {
		h.network.awaitedRevision = change.Revision
	}
}

func hasWithdrawnReplica(row *logv1.Endpoint) bool {
	isWithdrawn := row.GetService() != "" && row.Replica <= logv1.ReplicaState_REPLICA_STATE_WITHDRAWN
	return isWithdrawn || slices.ContainsFunc(row.GetContainers(), hasWithdrawnReplica)
}

// takeRouted notes the revision of the table that the router has carried out. 0 stands for no report.
func (h *host) takeRouted(revision uint64) {
	if revision == 0 {
		return
	}
	if h.network.routedRevision < h.network.awaitedRevision {
		h.hasUnsent = true
	}
	h.network.routedRevision = revision
}

// trackWithdrawals keeps the entries of a VM in the list for Heartbeat.withdrawing.
func (h *host) trackWithdrawals(unit *vmm.Unit) {
	awaited := unit.AwaitedWithdrawals()
	for _, entry := range h.network.withdrawing {
		if uid, name := bootspec.SplitName(entry); uid == unit.UID && !slices.Contains(awaited, name) {
			h.network.withdrawing = withUID(h.network.withdrawing, entry, false)
		}
	}
	for _, name := range awaited {
		h.network.withdrawing = withUID(h.network.withdrawing, bootspec.JoinName(unit.UID, name), true)
	}
}

// withUID returns a sorted list with or without a uid. Sent messages share the list, so a change copies it.
func withUID(list []string, uid string, isListed bool) []string {
	at, listed := slices.BinarySearch(list, uid)
	switch {
	case isListed && !listed:
		return slices.Insert(slices.Clone(list), at, uid)
	case listed && !isListed:
		return slices.Delete(slices.Clone(list), at, at+1)
	}
	return list
}

// takeWithdrawn passes on the confirmations in the answer to a heartbeat that was sent at askedAt.
func (h *host) takeWithdrawn(g *logv1.Grant, askedAt int64) {
	for _, entry := range g.Withdrawn {
		uid, name := bootspec.SplitName(entry)
		if u := h.units[uid]; u != nil {
			u.ConfirmWithdrawal(h.now.Boot, askedAt, name)
			h.planVM(uid)
		}
	}
}

// noteRouted lowers routedEverywhere to the revision of a node's router, if that node may send connections. n may be nil.
func (l *leader) noteRouted(n *logv1.Node) {
	maySend := holdsLeases(n) && !n.Host.Suspect && !n.Host.Shutdown.GetComplete()
	if maySend {
		l.routedEverywhere = min(l.routedEverywhere, l.viewOfHost(n.Id).routedRevision)
	}
}

// confirmWithdrawals returns Grant.withdrawn. The state must have the host's reports, because an earlier one
// could put a replica back in service.
func (l *leader) confirmWithdrawals(heartbeat *logv1.Heartbeat, host *logv1.HostState) []string {
	isUnrecorded := func(o *logv1.Observation) bool { return o.Sequence > host.Sequence }
	if len(heartbeat.Withdrawing) == 0 || slices.ContainsFunc(heartbeat.Observations, isUnrecorded) {
		mark.ReachIf(len(heartbeat.Withdrawing) > 0, "services: a withdrawal waits for the unrecorded reports of its host")
		return nil
	}

	var confirmed []string
	for _, entry := range heartbeat.Withdrawing {
		uid, container := bootspec.SplitName(entry)
		vm := l.state.VMByUID(uid)
		if network.IsWithdrawn(record.Container(vm, container)) && vm.GetEndpointRevision() <= l.routedEverywhere {
			confirmed = append(confirmed, entry)
		}
	}
	return confirmed
}
