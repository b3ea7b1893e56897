package fault

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// A leader decides from its applied state, and the decision takes effect a few milliseconds later. The faults in this
// file wait for a proposal, and stretch that time to seconds, in which the reason for the decision may end.

// The kind of a proposal is its field of Command.op, such as "fence", or one of these.
const (
	// NewTerm is the first entry of a leader.
	NewTerm = "term"
	// VoteChange is a change of the Raft configuration.
	VoteChange = "votes"
)

// proposalWait is how long a fault waits for its proposal.
const proposalWait = 30 * time.Second

// SlowCommit stalls the disks of all servers at the next proposal of a Kind. If Depose is 1, the leader is also cut off.
type SlowCommit struct {
	Kind   string
	Depose int
	For    time.Duration
}

func (SlowCommit) draw(d drawer) Fault {
	kind := chance.Pick(d.Rand, NewTerm, VoteChange, "fence", "suspect", "host_boot", "host_report", "place", "switchover", "repair_copies")
	return SlowCommit{kind, chance.Pick(d.Rand, 0, 0, 1), d.drawCommitTime()}
}

func (f SlowCommit) inject(w *target) bool {
	w.awaitProposal(f, f.Kind, func(leader *world.Machine) {
		w.stallServers(f.For)
		if f.Depose == 1 {
			Isolate{leader.Number(), f.For}.inject(w)
		}
	})
	return true
}

// Comeback cuts a machine off until the next proposal of a Kind, whose commit then takes Commit.
type Comeback struct {
	Node   world.Number
	Kind   string
	Commit time.Duration
}

func (Comeback) draw(d drawer) Fault {
	return Comeback{d.drawNode(), chance.Pick(d.Rand, "fence", "fence", "fence", "suspect", NewTerm, VoteChange), d.drawCommitTime()}
}

func (f Comeback) inject(w *target) bool {
	isolation := Isolate{f.Node, proposalWait}
	if !isolation.inject(w) {
		return false
	}

	w.awaitProposal(f, f.Kind, func(*world.Machine) {
		w.stallServers(f.Commit)
		w.EndFaultsNamed(String(isolation))
	})
	return true
}

func (d drawer) drawCommitTime() time.Duration {
	return d.drawBetween(200*time.Millisecond, 6*time.Second)
}

func (w *target) stallServers(d time.Duration) {
	for _, server := range w.ServerMachines() {
		DiskStall{server.Number(), d}.inject(w)
	}
}

// A trap is a fault that waits for a proposal.
type trap struct {
	kind   string
	strike func(leader *world.Machine)
}

// awaitProposal calls strike at most once, before a leader writes or sends its next proposal of a kind.
func (w *target) awaitProposal(f Fault, kind string, strike func(leader *world.Machine)) {
	t := &trap{kind, strike}
	w.traps = append(w.traps, t)
	w.undoAfter(f, proposalWait, func() { w.removeTrap(t) })
}

func (w *target) removeTrap(t *trap) {
	w.traps = slices.DeleteFunc(w.traps, func(other *trap) bool { return other == t })
}

// springTraps strikes with the faults that wait for an entry of a step.
func (w *target) springTraps(step world.NodeStepped) {
	if len(w.traps) == 0 || step.Output.Write == nil {
		return
	}

	var proposed []string
	for _, op := range step.Output.Write.Ops {
		if op.Table == core.Log && op.Value != nil {
			proposed = append(proposed, kindOfEntry(op.Value))
		}
	}

	for _, t := range slices.Clone(w.traps) {
		// A node counts as the leader only after it has begun to write the first entry of its term.
		mayBeOwn := step.Daemon.Node.Leads() != 0 || t.kind == NewTerm
		if mayBeOwn && slices.Contains(proposed, t.kind) {
			w.removeTrap(t)
			w.TraceText(step.Daemon.Machine, "proposes an awaited "+t.kind)
			w.CountEvent("ProposalStruck")
			t.strike(step.Daemon.Machine)
		}
	}
}

// kindOfEntry returns the kind of a stored log entry, or "" if it has no operation.
func kindOfEntry(encoded []byte) string {
	entry := &raftpb.Entry{}
	if err := proto.Unmarshal(encoded, entry); err != nil {
		return ""
	}
	if entry.GetType() != raftpb.EntryNormal {
		return VoteChange
	}
	if len(entry.Data) == 0 {
		return NewTerm
	}

	decision, _, _ := core.DecodeEntry(entry)
	if decision.GetCommand().GetOp() == nil {
		return ""
	}
	return client.OpName(decision.Command)
}
