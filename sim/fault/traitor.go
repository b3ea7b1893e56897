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
	traitor := w.chooseTraitor(state, f.Key)
	world.Emit(w.World, world.TicketsRequested{Leader: leader})

	// With its own key, the traitor can endorse another one.
	futureID := state.Revision() + 1<<21
	endorsement := core.Endorsement{Node: futureID, Since: futureID, Signer: traitor.Sender.Key}
	accomplice := core.Sender{
		Key:          "accomplice",
		Endorsements: append([]core.Endorsement{endorsement}, traitor.Sender.Endorsements...),
	}

	machines := w.Machines[:min(len(w.Machines), maxAttacked)]
	for _, to := range machines {
		if to.Daemon == nil || to.Generation != w.Generation {
			continue
		}
		isStillTrusted := traitor.Server && !hasRemoved(to, traitor.ID)
		if isStillTrusted {
			continue
		}

		forger{w: w, state: state, sender: traitor.Sender, from: traitor.ID, to: to}.sendAll()
		forger{w: w, state: state, sender: accomplice, from: futureID, to: to}.sendAll()
		for _, victim := range machines {
			if victim.IsMember && victim.ID != traitor.ID && victim != to {
				forger{w: w, state: state, sender: traitor.Sender, from: victim.ID, to: to, isImpostor: true}.sendAll()
			}
		}
	}
	return true
}

// maxAttacked limits the number of machines that a traitor addresses and impersonates.
const maxAttacked = 10

// chooseTraitor returns the owner of a key. Servers are trusted, so a stranger replaces a server, unless that was
// removed in this generation.
func (w *target) chooseTraitor(state *cluster.State, key int) world.Member {
	member := w.Members[key%len(w.Members)]
	if !member.Server {
		return member
	}
	if state.Node(member.ID) == nil && member.Generation == w.Generation {
		return member
	}

	unusedID := state.Revision() + 1<<20
	return world.Member{Identity: core.Identity{ID: unusedID}, Sender: core.Sender{Key: world.Forged}}
}

// hasRemoved reports whether a server has applied the removal of a node, and takes messages at once.
func hasRemoved(m *world.Machine, id uint64) bool {
	state := m.Daemon.Node.State()
	if state == nil || m.Daemon.Paused {
		return false
	}

	// The id of a node is the revision that has added it.
	wasAdded := state.Revision() > id
	return wasAdded && state.Node(id) == nil
}

// A forger sends messages to one machine that claim to come from one node.
type forger struct {
	w      *target
	state  *cluster.State // the leader's
	sender core.Sender    // the key that is really used
	from   uint64         // the claimed node
	to     *world.Machine
	// isImpostor is set if from is another member than the traitor.
	isImpostor bool
}

// sendAll sends a message of each kind.
func (f forger) sendAll() {
	for _, kind := range []raftpb.MessageType{raftpb.MsgHeartbeat, raftpb.MsgApp, raftpb.MsgVote, raftpb.MsgTimeoutNow} {
		f.sendRaft(kind)
	}
	f.sendCommand()

	hello := &logv1.Hello{Address: world.Forged, Starts: []uint64{f.state.Node(f.from).GetStart(), world.ForgedTerm}}
	f.send(&logv1.Envelope{Body: &logv1.Envelope_Hello{Hello: hello}}, nil)

	serverList := &logv1.ServerList{Revision: world.ForgedTerm, Start: world.ForgedTerm}
	f.send(&logv1.Envelope{Body: &logv1.Envelope_ServerList{ServerList: serverList}}, nil)

	// A host may report about itself, so only the report of an impostor is forged.
	if f.isImpostor {
		f.sendHeartbeat()
	}
	f.sendGrant()
}

func (f forger) send(envelope *logv1.Envelope, raft *raftpb.Message) {
	envelope.ClusterId = world.ClusterID
	envelope.Generation = f.w.Generation
	envelope.From = f.from
	envelope.To = f.to.ID
	f.w.InjectMessage(f.to, f.sender, &core.Message{Envelope: envelope, Raft: raft})
}

func (f forger) sendRaft(kind raftpb.MessageType) {
	envelope := &logv1.Envelope{ToStart: f.state.Node(f.to.ID).GetStart()}
	f.send(envelope, &raftpb.Message{
		Type: &kind,
		From: proto.Uint64(f.from),
		To:   proto.Uint64(f.to.ID),
		Term: proto.Uint64(world.ForgedTerm),
	})
}

// sendCommand forwards the deletion of a VM.
func (f forger) sendCommand() {
	command := &logv1.Command{
		Principal: world.Forged,
		RequestId: fmt.Sprintf("%d-%032x", f.state.Revision(), f.from),
		Op:        &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "vm0"}},
	}
	forward := &logv1.Forward{Commands: []*logv1.Command{command}}
	f.send(&logv1.Envelope{Body: &logv1.Envelope_Forward{Forward: forward}}, nil)
}

// sendHeartbeat reports that the claimed host has removed all its VMs.
func (f forger) sendHeartbeat() {
	host := f.state.Node(f.from).GetHost()
	if host == nil {
		return
	}

	heartbeat := &logv1.Heartbeat{
		NodeId:     f.from,
		BootId:     host.BootId,
		Epoch:      host.Epoch,
		StatusOnly: true,
		Facts:      &logv1.HostFacts{Version: world.Forged},
	}
	f.state.Placed(f.from, func(vm *logv1.VM) bool {
		heartbeat.Observations = append(heartbeat.Observations, &logv1.Observation{
			Uid:                vm.Uid,
			Incarnation:        vm.Placement.GetIncarnation(),
			Removed:            true,
			AssignmentRevision: vm.AssignmentRevision,
			Sequence:           host.Sequence + 1 + uint64(len(heartbeat.Observations)),
		})
		return true
	})
	f.send(&logv1.Envelope{Body: &logv1.Envelope_Heartbeat{Heartbeat: heartbeat}}, nil)
}

// sendGrant tells a host to run the VMs of the claimed node, in addition to its own.
func (f forger) sendGrant() {
	host := f.state.Node(f.to.ID).GetHost()
	if host == nil {
		return
	}

	grant := &logv1.Grant{NodeId: f.to.ID, BootId: host.BootId, Epoch: host.Epoch}
	grant.To, grant.Assignments = f.state.Assignments(f.to.ID, 0)
	if f.state.Node(f.from).GetHost() != nil {
		_, others := f.state.Assignments(f.from, 0)
		grant.Assignments = append(grant.Assignments, others...)
	}
	f.send(&logv1.Envelope{Body: &logv1.Envelope_Grant{Grant: grant}}, nil)
}
