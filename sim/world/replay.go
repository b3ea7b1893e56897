package world

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// StaleMessageNames are the counters for messages of an earlier boot, epoch or term. Echo, Late,
// Clog and Pause cause such messages, and a soak must see each kind.
var StaleMessageNames = []string{"SyncOfOldBoot", "SyncOfOldEpoch", "GrantOfOldBoot", "GrantOfOldEpoch", "OldLeadersProposal"}

// countStaleMessage counts a Sync or Grant of an earlier boot or epoch.
func (w *World) countStaleMessage(m *Machine, env *logv1.Envelope) {
	n := &w.Newest
	if s := env.GetSync(); s != nil && m.Daemon.Node.Leads() != 0 {
		if from := w.ByID(s.NodeId); from != nil && from.BootID != s.BootId {
			w.CountEvent("SyncOfOldBoot")
		}
		if s.Epoch != 0 && s.Epoch < n.Nodes[s.NodeId].GetHost().GetEpoch() {
			w.CountEvent("SyncOfOldEpoch")
		}
	}
	if g := env.GetGrant(); g != nil {
		switch {
		case g.BootId != m.BootID:
			w.CountEvent("GrantOfOldBoot")
		case g.Epoch != 0 && g.Epoch < n.Nodes[m.ID].GetHost().GetEpoch():
			w.CountEvent("GrantOfOldEpoch")
		}
	}
}
