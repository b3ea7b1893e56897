package sim

import (
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Traitor sends forged messages of every kind to all nodes. The traitor has the key of a host, of a removed
// server, or of a stranger with a certificate. Key counts through all keys that there ever were.
// The traitor knows the whole state, and claims to be itself, each other node and a new server.
// The traitor also requests tickets: see judge_tickets.go.
type Traitor struct{ Key int }

func (Traitor) drawRandom(d dice) Fault { return Traitor{d.IntN(100)} }

func (f Traitor) injectInto(w *target) bool {
	leader := w.Leader()
	if leader == nil {
		return false
	}
	state, traitor := leader.daemon.node.State(), w.members[f.Key%len(w.members)]
	if traitor.Server && (state.Node(traitor.ID) != nil || traitor.Generation != w.generation) { // servers are trusted
		traitor = member{core.Identity{ID: state.Revision() + 1<<20}, core.Sender{Key: forged}}
	}
	Emit(w.World, TicketsRequested{leader})
	// With its own key, the traitor can endorse another one.
	future := state.Revision() + 1<<21
	accomplice := core.Sender{Key: "accomplice", Endorsements: append([]core.Endorsement{{Node: future, Since: future, Signer: traitor.sender.Key}}, traitor.sender.Endorsements...)}
	few := w.machines[:min(len(w.machines), 10)]
	for _, to := range few {
		if to.daemon == nil || to.generation != w.generation || traitor.Server && !hasRemoved(to, traitor.ID) {
			continue
		}
		w.forge(state, traitor.sender, traitor.ID, to, false)
		w.forge(state, accomplice, future, to, false)
		for _, victim := range few {
			if victim.member && victim.id != traitor.ID && victim != to {
				w.forge(state, traitor.sender, victim.id, to, true)
			}
		}
	}
	return true
}

// hasRemoved reports whether a server has applied the removal of a node, and takes messages at once.
func hasRemoved(m *Machine, id uint64) bool {
	state := m.daemon.node.State()
	return state != nil && state.Revision() > id && state.Node(id) == nil && !m.daemon.paused
}

// forge delivers messages that claim to come from a node. A host may report about itself, so
// there is a report only for another node.
func (w *target) forge(state *cluster.State, sender core.Sender, from uint64, to *Machine, report bool) {
	send := func(e *logv1.Envelope, m *raftpb.Message) {
		e.ClusterId, e.Generation, e.From, e.To = clusterID, w.generation, from, to.id
		w.injectMessage(to, sender, &core.Message{Envelope: e, Raft: m})
	}
	for _, kind := range []raftpb.MessageType{raftpb.MsgHeartbeat, raftpb.MsgApp, raftpb.MsgVote, raftpb.MsgTimeoutNow} {
		send(&logv1.Envelope{ToStart: state.Node(to.id).GetStart()}, &raftpb.Message{Type: &kind, From: &from, To: proto.Uint64(to.id), Term: proto.Uint64(forgedTerm)})
	}
	send(&logv1.Envelope{Body: &logv1.Envelope_Forward{Forward: &logv1.Forward{Commands: []*logv1.Command{{
		Principal: forged, RequestId: fmt.Sprintf("%d-%032x", state.Revision(), from), Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "vm0"}},
	}}}}}, nil)
	send(&logv1.Envelope{Body: &logv1.Envelope_Hello{Hello: &logv1.Hello{Address: forged, Starts: []uint64{state.Node(from).GetStart(), forgedTerm}}}}, nil)
	send(&logv1.Envelope{Body: &logv1.Envelope_Directory{Directory: &logv1.Directory{Revision: forgedTerm, Start: forgedTerm}}}, nil)
	if h := state.Node(from).GetHost(); h != nil && report {
		sync := &logv1.Sync{NodeId: from, BootId: h.BootId, Epoch: h.Epoch, News: true, Facts: &logv1.HostFacts{Version: forged}}
		state.Placed(from, func(vm *logv1.VM) bool {
			sync.Observations = append(sync.Observations, &logv1.Observation{
				Uid: vm.Uid, Incarnation: vm.Placement.GetIncarnation(), Removed: true,
				AssignmentRevision: vm.AssignmentRevision, Sequence: h.Sequence + 1 + uint64(len(sync.Observations)),
			})
			return true
		})
		send(&logv1.Envelope{Body: &logv1.Envelope_Sync{Sync: sync}}, nil)
	}
	if h := state.Node(to.id).GetHost(); h != nil { // the order to run the VMs of the other node, too
		grant := &logv1.Grant{NodeId: to.id, BootId: h.BootId, Epoch: h.Epoch}
		grant.To, grant.Assignments = state.Assignments(to.id, 0)
		if state.Node(from).GetHost() != nil {
			_, others := state.Assignments(from, 0)
			grant.Assignments = append(grant.Assignments, others...)
		}
		send(&logv1.Envelope{Body: &logv1.Envelope_Grant{Grant: grant}}, nil)
	}
}

// Readdress restarts the daemon of a host at a new address. Node counts through the hosts that are not servers.
type Readdress struct{ Node N }

func (Readdress) drawRandom(d dice) Fault { return Readdress{d.drawNode()} }

func (f Readdress) injectInto(w *target) bool {
	m := w.idleHost(f.Node, true)
	if m == nil || m.daemon == nil {
		return false
	}
	m.moveTo(w.uniqueName(m.Name + "-moved"))
	return true
}
