package sim

import (
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The faults in this file replay old messages and proposals.

// Echo repeats a machine's incoming and outgoing messages after a delay, except those of Raft. So
// nodes receive Syncs and Grants of an earlier epoch, boot or leader.
type Echo struct {
	Node       N
	For, After time.Duration
}

func (Echo) drawRandom(d dice) Fault {
	return Echo{d.drawNode(), d.drawDuration(), 2 * d.drawDuration()}
}

func (f Echo) injectInto(w *target) bool {
	if w.machineAt(f.Node) == nil || w.net.echo[f.Node] != 0 {
		return false
	}
	w.net.echo[f.Node] = f.After
	w.undoAfter(f, f.For, func() { delete(w.net.echo, f.Node) })
	return true
}

// Reproposal makes the current leader append an old proposal of a leader again: a fence, suspicion,
// host boot or report. Back is the number of newer proposals to skip. No real node does this, but
// Apply must tolerate the late proposals of a deposed leader.
type Reproposal struct{ Back int }

func (Reproposal) drawRandom(d dice) Fault { return Reproposal{d.IntN(maxProposals)} }

func (f Reproposal) injectInto(w *target) bool {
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
			Envelope: &logv1.Envelope{ClusterId: clusterID, Generation: w.generation, From: leader.id, To: leader.id},
			Raft: &raftpb.Message{
				Type: raftpb.MsgProp.Enum(), From: proto.Uint64(leader.id), To: proto.Uint64(leader.id),
				Entries: []*raftpb.Entry{{Data: old.data}},
			},
		}
		if old.term < w.Term() {
			w.countEvent("OldLeadersProposal")
		}
		w.injectMessage(leader, leader.sender, msg)
		return true
	}
	return false
}
