package sim

import (
	"time"

	"go.etcd.io/raft/v3/raftpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// echoDelay returns the delay after which a packet is repeated, or 0.
func (n *network) echoDelay(from, to *Machine, p *packet) time.Duration {
	if p.msg != nil || len(n.echo) == 0 {
		return 0
	}
	return max(n.echo[N(from.Index)], n.echo[N(to.Index)])
}

const maxProposals = 64

type proposal struct {
	term uint64
	data []byte
}

// recordProposals keeps the newest replicated entries, for Reproposal.
func (n *network) recordProposals(m *raftpb.Message) {
	if m.GetType() != raftpb.MsgApp {
		return
	}
	for _, e := range m.Entries {
		if e.GetIndex() > n.recordedIndex && e.GetType() == raftpb.EntryNormal && len(e.Data) > 0 {
			n.recordedIndex = e.GetIndex()
			n.proposals = append(n.proposals, proposal{e.GetTerm(), e.Data})
		}
	}
	if extra := len(n.proposals) - 8*maxProposals; extra > 0 {
		n.proposals = n.proposals[extra:]
	}
}

// staleMessageNames are the counters for messages of an earlier boot, epoch or term. Echo, Late,
// Clog and Pause cause such messages, and a soak must see each kind.
var staleMessageNames = []string{"SyncOfOldBoot", "SyncOfOldEpoch", "GrantOfOldBoot", "GrantOfOldEpoch", "OldLeadersProposal"}

// countStaleMessage counts a Sync or Grant of an earlier boot or epoch.
func (w *World) countStaleMessage(m *Machine, env *logv1.Envelope) {
	n := &w.newest
	if s := env.GetSync(); s != nil && m.daemon.node.Leads() != 0 {
		if from := w.byID(s.NodeId); from != nil && from.bootID != s.BootId {
			w.countEvent("SyncOfOldBoot")
		}
		if s.Epoch != 0 && s.Epoch < n.nodes[s.NodeId].GetHost().GetEpoch() {
			w.countEvent("SyncOfOldEpoch")
		}
	}
	if g := env.GetGrant(); g != nil {
		switch {
		case g.BootId != m.bootID:
			w.countEvent("GrantOfOldBoot")
		case g.Epoch != 0 && g.Epoch < n.nodes[m.id].GetHost().GetEpoch():
			w.countEvent("GrantOfOldEpoch")
		}
	}
}
