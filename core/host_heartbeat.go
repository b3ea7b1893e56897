package core

import (
	"cmp"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file decides when a host sends a heartbeat, to which server, and with which content.

// maybeSendHeartbeat sends a heartbeat if a renewal is due, or if there is something to ask or report. A heartbeat that
// only carries observations is marked as status_only, and the leader does not answer it.
func (h *host) maybeSendHeartbeat() {
	if h.removed || !h.hasInventory {
		return
	}

	interval := h.renewalInterval()

	// Without the last Grant, the leader may be gone. An election takes half of a lease, so the host must find its winner soon.
	// Once the lease has ended, the haste would only load a cluster that is in trouble.
	isOverdue := h.now.Boot-h.lastGrantAt > interval+interval/2
	if isOverdue && !h.isLapsed() {
		interval /= retriesPerRenewal
	}

	isRenewalDue := h.now.Boot-h.lastRenewalAt >= h.shortenWhileWaiting(interval) || h.hasNewLeader()
	hasReasonToSend := h.needsGrant || h.hasUnsent
	maySendEarly := h.now.Boot-h.lastHeartbeatAt >= minHeartbeatInterval
	sendsEarly := hasReasonToSend && maySendEarly
	if !isRenewalDue && !sendsEarly {
		return
	}

	isLeaderSilent := isRenewalDue && isOverdue
	to := h.heartbeatTarget(isLeaderSilent)
	if to == 0 {
		return
	}

	hasUsableEpoch := h.epoch != 0 && !h.isLapsed() && !h.refused
	needsAnswer := isRenewalDue || h.needsGrant
	isStatusOnly := hasUsableEpoch && !needsAnswer
	h.sendHeartbeat(to, isStatusOnly)
}

// renewalInterval returns the regular time between renewals.
func (h *host) renewalInterval() int64 {
	if h.settings == nil {
		return defaultRenew
	}

	// A shorter lease may still be in use from before the cluster's lease was lengthened. Renew it often
	// enough that one lost message stops no VM.
	interval := int64(h.settings.RenewMs) * milli
	// any order: computes a minimum
	for lengthMs := range h.leaseDeadlines {
		interval = min(interval, int64(lengthMs)*milli/renewalsPerLease)
	}
	return interval
}

// shortenWhileWaiting returns interval, or a shorter one while the host waits for a decision of the cluster.
func (h *host) shortenWhileWaiting(interval int64) int64 {
	if h.refused {
		interval = min(interval, refusedRetryInterval)
	}
	if len(h.network.withdrawing) > 0 {
		interval = min(interval, withdrawalHeartbeatInterval)
	}
	if h.hasShutdownChanges() {
		interval = min(interval, shutdownHeartbeatInterval)
	}
	return interval
}

// hasNewLeader reports whether the leader of this server has changed since the last renewal.
// The election may have used up most of a lease.
func (h *host) hasNewLeader() bool {
	if h.server == nil {
		return false
	}
	leader := h.server.leaderID()
	return leader != 0 && leader != h.lastRenewalTo
}

// heartbeatTarget returns the server to send a heartbeat to, or 0 if no server is known. Without a leader
// hint, or if the leader has not granted the last renewals, the host tries the servers in turn.
func (h *host) heartbeatTarget(isLeaderSilent bool) uint64 {
	if h.server != nil {
		if leader := h.server.leaderID(); leader != 0 {
			return leader
		}
		// Until the move of this server is recorded, answers would go to its old address.
		if h.server.isWaiting() {
			return 0
		}
	}

	if h.leaderHint != 0 && !isLeaderSilent {
		return h.leaderHint
	}

	// A promoted host must renew its leases before it has the state, so it still uses the stored list.
	servers := h.servers
	if h.hasState() {
		servers = h.server.serverList()
	}
	if len(servers) == 0 {
		return 0
	}

	h.serverCursor++
	h.leaderHint = servers[h.serverCursor%len(servers)].Id
	return h.leaderHint
}

// sendHeartbeat sends a heartbeat to a server, and notes the time from which its Grant will extend the leases.
func (h *host) sendHeartbeat(to uint64, isStatusOnly bool) {
	h.needsGrant = false
	h.hasUnsent = false
	h.lastHeartbeatAt = h.now.Boot
	if !isStatusOnly {
		h.lastRenewalAt = h.now.Boot
		h.lastRenewalTo = to
	}

	// The Grant repeats the nonce, by which the host finds this time again.
	h.lastNonce++
	h.pendingHeartbeats[h.lastNonce] = h.now.Boot
	h.expireHeartbeats()

	h.updateStalls()
	h.awaitedLease = h.awaitsLongerLease()
	envelope := &logv1.Envelope{Body: &logv1.Envelope_Heartbeat{Heartbeat: h.newHeartbeat(isStatusOnly)}}
	h.sendMessage(Message{To: to, Address: h.addressOf(to), Envelope: envelope})
	h.reachable = nil
}

// newHeartbeat returns the heartbeat with the last nonce.
func (h *host) newHeartbeat(isStatusOnly bool) *logv1.Heartbeat {
	heartbeat := &logv1.Heartbeat{
		NodeId:     h.id.ID,
		BootId:     h.cfg.BootID,
		Address:    h.ownAddress(),
		Epoch:      h.epoch,
		Lapsed:     h.isLapsed(),
		Reachable:  h.reachable,
		Nonce:      h.lastNonce,
		StatusOnly: isStatusOnly,

		// The desired state that the host has.
		Revision:         h.assignmentRevision,
		ListTerm:         h.listedAt.Term,
		ListTime:         h.listedAt.Logged,
		Correction:       h.correction,
		RootRevision:     h.rootRevision,
		VolumeRevision:   h.volumeRevision,
		SnapshotRevision: h.snapshotRevision,

		// What the host has made of it.
		Observations:     h.unackedObservations(),
		Roots:            h.roots,
		SnapshotsKept:    h.appliedSnapshotRevision,
		SnapshotsMissing: h.missingSnapshots,
		Shutdown:         h.shutdownReport(),
		RoutedRevision:   h.network.routedRevision,
		Withdrawing:      h.network.withdrawing,
		Starting:         h.starting,
		NeedsLongerLease: h.awaitedLease,
	}

	// Nearly each VM has a volume, so the inventory would be most of a renewal.
	if h.volumes.GetSequence() > h.ackedVolumeSequence {
		heartbeat.Volumes = h.volumes
	}

	// Facts are repeated, because the leader compares them with the state, and a new epoch needs them.
	if !isStatusOnly {
		heartbeat.Facts = h.reportedFacts()
		heartbeat.Network = h.network.report
		heartbeat.NetworkCursor = h.network.table.Cursor()
	}
	return heartbeat
}

// unackedObservations returns the observations that the state may lack, oldest first.
func (h *host) unackedObservations() []*logv1.Observation {
	var list []*logv1.Observation
	// any order: sorted below
	for _, o := range h.observations {
		if o.Sequence > h.ackedSequence {
			list = append(list, o)
		}
	}
	slices.SortFunc(list, func(a, b *logv1.Observation) int { return cmp.Compare(a.Sequence, b.Sequence) })
	return list
}

// expireHeartbeats drops the pending heartbeats that are older than heartbeatTimeout.
func (h *host) expireHeartbeats() {
	for ; h.oldestNonce != h.lastNonce; h.oldestNonce++ {
		sentAt, isPending := h.pendingHeartbeats[h.oldestNonce]
		if isPending && h.now.Boot-sentAt <= heartbeatTimeout {
			return
		}
		delete(h.pendingHeartbeats, h.oldestNonce)
	}
}
