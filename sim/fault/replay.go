package fault

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// The faults in this file replay old messages and proposals.

// Echo repeats a machine's incoming and outgoing messages after a delay, except those of Raft. So
// nodes receive heartbeats and Grants of an earlier epoch, boot or leader.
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

// Reproposal sends the current leader an old entry of a leader again: a fence, suspicion, host boot or
// report. Back is the number of newer proposals to skip. No real node does this, and the leader must not append the entry.
type Reproposal struct{ Back int }

func (Reproposal) draw(d drawer) Fault { return Reproposal{d.IntN(world.MaxProposals)} }

func (f Reproposal) inject(w *target) bool {
	leader := w.Leader()
	if leader == nil || leader.Daemon.Paused {
		return false
	}

	skip := f.Back
	for _, old := range slices.Backward(w.Net.Proposals) {
		if !isLeadersOwn(old.Data) {
			continue
		}
		if skip > 0 {
			skip--
			continue
		}

		if old.Term < w.Term() {
			w.CountEvent("OldLeadersProposal")
		}
		w.InjectMessage(leader, leader.Sender, w.proposalTo(leader, old.Data))
		return true
	}
	return false
}

// isLeadersOwn reports whether a proposal is a command that no client has requested.
func isLeadersOwn(proposal []byte) bool {
	decision := &logv1.Decision{}
	return proto.Unmarshal(proposal, decision) == nil && decision.Command.GetRequestId() == ""
}

// proposalTo returns a message in which the leader proposes an entry to itself.
func (w *target) proposalTo(leader *world.Machine, data []byte) *core.Message {
	return &core.Message{
		To:       leader.ID,
		Address:  leader.Address(),
		Envelope: &logv1.Envelope{ClusterId: world.ClusterID, Generation: w.Generation, From: leader.ID, To: leader.ID},
		Raft: &raftpb.Message{
			Type:    raftpb.MsgProp.Enum(),
			From:    proto.Uint64(leader.ID),
			To:      proto.Uint64(leader.ID),
			Entries: []*raftpb.Entry{{Data: data}},
		},
	}
}

// ReusedID sends two different requests with one id, the second After the first. First and Second count through the servers.
type ReusedID struct {
	First, Second world.Number
	After         time.Duration
}

func (ReusedID) draw(d drawer) Fault {
	return ReusedID{d.drawNode(), d.drawNode(), chance.Pick(d.Rand, 0, d.drawBetween(0, 2*time.Second))}
}

func (f ReusedID) inject(w *target) bool {
	servers := w.ServerMachines()
	if len(servers) == 0 {
		return false
	}
	w.clients.ReuseRequestID(servers[int(f.First)%len(servers)], servers[int(f.Second)%len(servers)], f.After)
	return true
}

// staleMessageNames are the counters for messages of an earlier boot, epoch or term. Echo, Late,
// Clog and Pause cause such messages, and a soak must see each kind.
var staleMessageNames = []string{"HeartbeatOfOldBoot", "HeartbeatOfOldEpoch", "GrantOfOldBoot", "GrantOfOldEpoch", "OldLeadersProposal"}

// countStaleMessage counts a heartbeat or Grant of an earlier boot or epoch.
func countStaleMessage(w *world.World, e world.NodeStepped) {
	received, _ := e.Input.(core.Receive)
	m := e.Daemon.Machine
	isOldEpoch := func(node, epoch uint64) bool {
		return epoch != 0 && epoch < w.Newest.Nodes[node].GetHost().GetEpoch()
	}

	if heartbeat := received.Envelope.GetHeartbeat(); heartbeat != nil && m.Daemon.Node.Leads() != 0 {
		if from := w.ByID(heartbeat.NodeId); from != nil && from.BootID != heartbeat.BootId {
			w.CountEvent("HeartbeatOfOldBoot")
		}
		if isOldEpoch(heartbeat.NodeId, heartbeat.Epoch) {
			w.CountEvent("HeartbeatOfOldEpoch")
		}
	}

	if grant := received.Envelope.GetGrant(); grant != nil {
		switch {
		case grant.BootId != m.BootID:
			w.CountEvent("GrantOfOldBoot")
		case isOldEpoch(m.ID, grant.Epoch):
			w.CountEvent("GrantOfOldEpoch")
		}
	}
}
