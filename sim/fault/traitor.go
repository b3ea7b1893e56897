package fault

import (
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// Traitor sends forged messages of every kind to all nodes. The traitor has the key of a host, of a removed
// server, or of a stranger with a certificate. Key counts through all keys that there ever were.
// The traitor knows the whole state, and claims to be itself, each other node and a new server.
// The traitor also requests tickets: see sim/check/tickets.go.
type Traitor struct{ Key int }

func (Traitor) draw(d drawer) Fault { return Traitor{d.IntN(100)} }

func (f Traitor) inject(w *target) bool {
	leader := w.Leader()
	if leader == nil {
		return false
	}
	state := leader.Daemon.Node.State()
	traitor := w.Members[f.Key%len(w.Members)]
	if traitor.Server && (state.Node(traitor.ID) != nil || traitor.Generation != w.Generation) { // servers are trusted
		traitor = world.Member{Identity: core.Identity{ID: state.Revision() + 1<<20}, Sender: core.Sender{Key: world.Forged}}
	}
	world.Emit(w.World, world.TicketsRequested{Leader: leader})
	// With its own key, the traitor can endorse another one.
	future := state.Revision() + 1<<21
	endorsement := core.Endorsement{Node: future, Since: future, Signer: traitor.Sender.Key}
	accomplice := core.Sender{Key: "accomplice", Endorsements: append([]core.Endorsement{endorsement}, traitor.Sender.Endorsements...)}
	few := w.Machines[:min(len(w.Machines), 10)]
	for _, to := range few {
		if to.Daemon == nil || to.Generation != w.Generation || traitor.Server && !hasRemoved(to, traitor.ID) {
			continue
		}
		w.forge(state, traitor.Sender, traitor.ID, to, false)
		w.forge(state, accomplice, future, to, false)
		for _, victim := range few {
			if victim.IsMember && victim.ID != traitor.ID && victim != to {
				w.forge(state, traitor.Sender, victim.ID, to, true)
			}
		}
	}
	return true
}

// hasRemoved reports whether a server has applied the removal of a node, and takes messages at once.
func hasRemoved(m *world.Machine, id uint64) bool {
	state := m.Daemon.Node.State()
	return state != nil && state.Revision() > id && state.Node(id) == nil && !m.Daemon.Paused
}

// forge delivers messages that claim to come from a node. A host may report about itself, so
// there is a report only for another node.
func (w *target) forge(state *cluster.State, sender core.Sender, from uint64, to *world.Machine, report bool) {
	send := func(e *logv1.Envelope, m *raftpb.Message) {
		e.ClusterId = world.ClusterID
		e.Generation = w.Generation
		e.From = from
		e.To = to.ID
		w.InjectMessage(to, sender, &core.Message{Envelope: e, Raft: m})
	}
	for _, kind := range []raftpb.MessageType{raftpb.MsgHeartbeat, raftpb.MsgApp, raftpb.MsgVote, raftpb.MsgTimeoutNow} {
		send(&logv1.Envelope{ToStart: state.Node(to.ID).GetStart()}, &raftpb.Message{
			Type: &kind, From: &from, To: proto.Uint64(to.ID), Term: proto.Uint64(world.ForgedTerm),
		})
	}
	send(&logv1.Envelope{Body: &logv1.Envelope_Forward{Forward: &logv1.Forward{Commands: []*logv1.Command{{
		Principal: world.Forged, RequestId: fmt.Sprintf("%d-%032x", state.Revision(), from),
		Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "vm0"}},
	}}}}}, nil)
	send(&logv1.Envelope{Body: &logv1.Envelope_Hello{Hello: &logv1.Hello{
		Address: world.Forged, Starts: []uint64{state.Node(from).GetStart(), world.ForgedTerm},
	}}}, nil)
	send(&logv1.Envelope{Body: &logv1.Envelope_Directory{Directory: &logv1.Directory{Revision: world.ForgedTerm, Start: world.ForgedTerm}}}, nil)
	if h := state.Node(from).GetHost(); h != nil && report {
		sync := &logv1.Sync{NodeId: from, BootId: h.BootId, Epoch: h.Epoch, News: true, Facts: &logv1.HostFacts{Version: world.Forged}}
		state.Placed(from, func(vm *logv1.VM) bool {
			sync.Observations = append(sync.Observations, &logv1.Observation{
				Uid: vm.Uid, Incarnation: vm.Placement.GetIncarnation(), Removed: true,
				AssignmentRevision: vm.AssignmentRevision, Sequence: h.Sequence + 1 + uint64(len(sync.Observations)),
			})
			return true
		})
		send(&logv1.Envelope{Body: &logv1.Envelope_Sync{Sync: sync}}, nil)
	}
	if h := state.Node(to.ID).GetHost(); h != nil { // the order to run the VMs of the other node, too
		grant := &logv1.Grant{NodeId: to.ID, BootId: h.BootId, Epoch: h.Epoch}
		grant.To, grant.Assignments = state.Assignments(to.ID, 0)
		if state.Node(from).GetHost() != nil {
			_, others := state.Assignments(from, 0)
			grant.Assignments = append(grant.Assignments, others...)
		}
		send(&logv1.Envelope{Body: &logv1.Envelope_Grant{Grant: grant}}, nil)
	}
}

// Readdress restarts the daemon of a host at a new address. Node counts through the hosts that are not servers.
type Readdress struct{ Node world.Number }

func (Readdress) draw(d drawer) Fault { return Readdress{d.drawNode()} }

func (f Readdress) inject(w *target) bool {
	m := w.idleHost(f.Node, true)
	if m == nil || m.Daemon == nil {
		return false
	}
	m.MoveTo(w.UniqueName(m.Name + "-moved"))
	return true
}
