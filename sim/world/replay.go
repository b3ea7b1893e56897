package world

import (
	"time"

	"go.etcd.io/raft/v3/raftpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// echoDelay returns the delay after which a packet is repeated, or 0.
func (n *Network) echoDelay(from, to *Machine, p *Packet) time.Duration {
	if p.msg != nil || len(n.Echo) == 0 {
		return 0
	}
	return max(n.Echo[Number(from.Index)], n.Echo[Number(to.Index)])
}

const MaxProposals = 64

type Proposal struct {
	Term uint64
	Data []byte
}

// recordProposals keeps the newest replicated entries, for Reproposal.
func (n *Network) recordProposals(m *raftpb.Message) {
	if m.GetType() != raftpb.MsgApp {
		return
	}
	for _, e := range m.Entries {
		if e.GetIndex() > n.recordedIndex && e.GetType() == raftpb.EntryNormal && len(e.Data) > 0 {
			n.recordedIndex = e.GetIndex()
			n.Proposals = append(n.Proposals, Proposal{e.GetTerm(), e.Data})
		}
	}
	if extra := len(n.Proposals) - 8*MaxProposals; extra > 0 {
		n.Proposals = n.Proposals[extra:]
	}
}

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
