package fault

import (
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// The faults in this file replay old messages and proposals.

// Echo repeats a machine's incoming and outgoing messages after a delay, except those of Raft. So
// nodes receive Syncs and Grants of an earlier epoch, boot or leader.
type Echo struct {
	Node       world.Number
	For, After time.Duration
}

func (Echo) draw(d drawer) Fault {
	return Echo{d.drawNode(), d.drawDuration(), 2 * d.drawDuration()}
}

func (f Echo) inject(w *target) bool {
	if w.MachineAt(f.Node) == nil || w.Net.Echo[int(f.Node)] != 0 {
		return false
	}
	w.Net.Echo[int(f.Node)] = f.After
	w.undoAfter(f, f.For, func() { delete(w.Net.Echo, int(f.Node)) })
	return true
}

// Reproposal makes the current leader append an old proposal of a leader again: a fence, suspicion,
// host boot or report. Back is the number of newer proposals to skip. No real node does this, but
// Apply must tolerate the late proposals of a deposed leader.
type Reproposal struct{ Back int }

func (Reproposal) draw(d drawer) Fault { return Reproposal{d.IntN(world.MaxProposals)} }

func (f Reproposal) inject(w *target) bool {
	leader := w.Leader()
	if leader == nil || leader.Daemon.Paused {
		return false
	}
	back := f.Back
	for i := len(w.Net.Proposals) - 1; i >= 0; i-- {
		old := w.Net.Proposals[i]
		cmd := &logv1.Command{}
		if logv1.Decode(old.Data, cmd) != nil || cmd.RequestId != "" {
			continue
		}
		back--
		if back >= 0 {
			continue
		}
		msg := &core.Message{
			To: leader.ID, Address: leader.Address(),
			Envelope: &logv1.Envelope{ClusterId: world.ClusterID, Generation: w.Generation, From: leader.ID, To: leader.ID},
			Raft: &raftpb.Message{
				Type: raftpb.MsgProp.Enum(), From: proto.Uint64(leader.ID), To: proto.Uint64(leader.ID),
				Entries: []*raftpb.Entry{{Data: old.Data}},
			},
		}
		if old.Term < w.Term() {
			w.CountEvent("OldLeadersProposal")
		}
		w.InjectMessage(leader, leader.Sender, msg)
		return true
	}
	return false
}

// staleMessageNames are the counters for messages of an earlier boot, epoch or term. Echo, Late,
// Clog and Pause cause such messages, and a soak must see each kind.
var staleMessageNames = []string{"SyncOfOldBoot", "SyncOfOldEpoch", "GrantOfOldBoot", "GrantOfOldEpoch", "OldLeadersProposal"}

// countStaleMessage counts a Sync or Grant of an earlier boot or epoch.
func countStaleMessage(w *world.World, e world.NodeStepped) {
	in, _ := e.Input.(core.Receive)
	n := &w.Newest
	m := e.Daemon.Machine
	env := in.Envelope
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
