package core

// Counts holds counters for metrics, starting at Open. They only increase, and no decision depends
// on them. Events that the caller can count in the outputs are not included.
type Counts struct {
	// LeaderChanges counts how often this server saw a different leader than before, including itself.
	LeaderChanges uint64
	// Proposed counts the commands that this server proposed as leader. Dropped counts those that its
	// full queue or Raft rejected.
	Proposed, Dropped uint64
	// Renewals counts the Grants that this host received after the first one of an epoch. Late counts
	// those that arrived after more than half of the lease.
	Renewals, Late uint64
}

func (s *server) countLeaderChange(lead uint64) {
	if lead != 0 && lead != s.lastLeader {
		s.lastLeader = lead
		s.counts.LeaderChanges++
	}
}

// countRenewal counts a Grant for the host's current epoch.
func (h *host) countRenewal() {
	h.counts.Renewals++
	if h.now.Boot-h.grantedHeartbeatAt > int64(h.settings.GetLeaseMs())*milli/2 {
		h.counts.Late++
	}
}
