package sim

import (
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The faults in this file replay old messages and proposals.

func init() { registerFaults(Echo{}, Reproposal{}) }

// Echo repeats a machine's incoming and outgoing messages after a delay, except those of Raft. So
// nodes receive Syncs and Grants of an earlier epoch, boot or leader.
type Echo struct {
	Node       N
	For, After time.Duration
}

func (Echo) drawRandom(d dice) Fault {
	return Echo{d.drawNode(), d.drawDuration(), 2 * d.drawDuration()}
}

func (f Echo) injectInto(w *World) bool {
	if w.machineAt(f.Node) == nil || w.net.echo[f.Node] != 0 {
		return false
	}
	w.net.echo[f.Node] = f.After
	w.undoAfter(f, f.For, func() { delete(w.net.echo, f.Node) })
	return true
}

// echoDelay returns the delay after which a packet is repeated, or 0.
func (n *network) echoDelay(from, to *Machine, p *packet) time.Duration {
	if p.msg != nil || len(n.echo) == 0 {
		return 0
	}
	return max(n.echo[N(from.Index)], n.echo[N(to.Index)])
}

// Reproposal makes the current leader append an old proposal of a leader again: a fence, suspicion,
// host boot or report. Back is the number of newer proposals to skip. No real node does this, but
// Apply must tolerate the late proposals of a deposed leader.
type Reproposal struct{ Back int }

func (Reproposal) drawRandom(d dice) Fault { return Reproposal{d.IntN(maxProposals)} }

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

func (f Reproposal) injectInto(w *World) bool {
	leader := w.Leader()
	if leader == nil || leader.daemon.paused {
		return false
	}
	back := f.Back
	for i := len(w.net.proposals) - 1; i >= 0; i-- {
		old := w.net.proposals[i]
		cmd := &logv1.Command{}
		if proto.Unmarshal(old.data, cmd) != nil || cmd.RequestId != "" {
			continue
		}
		if back--; back >= 0 {
			continue
		}
		msg := &core.Message{
			To: leader.id, Address: leader.address(),
			Envelope: &logv1.Envelope{ClusterId: w.clusterID, Generation: w.generation, From: leader.id, To: leader.id},
			Raft: &raftpb.Message{
				Type: raftpb.MsgProp.Enum(), From: proto.Uint64(leader.id), To: proto.Uint64(leader.id),
				Entries: []*raftpb.Entry{{Data: old.data}},
			},
		}
		if old.term < w.Term() {
			w.countEvent("OldLeadersProposal")
		}
		w.push(event{at: w.now, kind: evArrive, m: leader, n: uint64(leader.Index), ref: newPacket(leader.sender, msg)})
		return true
	}
	return false
}

// staleMessageNames are the counters for messages of an earlier boot, epoch or term. Echo, Late,
// Clog and Pause cause such messages, and a soak must see each kind.
var staleMessageNames = []string{"SyncOfOldBoot", "SyncOfOldEpoch", "GrantOfOldBoot", "GrantOfOldEpoch", "OldLeadersProposal"}

// countStaleMessage counts a Sync or Grant of an earlier boot or epoch.
func (w *World) countStaleMessage(m *Machine, env *logv1.Envelope) {
	n := &w.judges.newest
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
