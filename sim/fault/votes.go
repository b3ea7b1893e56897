package fault

import (
	"slices"
	"time"

	"github.com/blixard/blixard/sim/world"
)

// Promoted gives a node a vote. A host becomes a server.
type Promoted struct{ Node world.Number }

func (Promoted) draw(d drawer) Fault { return Promoted{d.drawNode()} }

func (f Promoted) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || !m.IsMember {
		return false
	}
	operator := w.clients.Operator(m)
	return operator.StartTask(func() { operator.Promote(operator.EndTask) })
}

// Demoted takes the vote of a server, and returns it after For. Node counts through the servers.
type Demoted struct {
	Node world.Number
	For  time.Duration
}

func (Demoted) draw(d drawer) Fault { return Demoted{d.drawNode(), d.drawDuration()} }

func (f Demoted) inject(w *target) bool {
	servers := w.ServerMachines()
	if len(servers) == 0 {
		return false
	}

	operator := w.clients.Operator(servers[(int(f.Node)-1)%len(servers)])
	promote := func() { operator.Promote(operator.EndTask) }
	return operator.StartTask(func() {
		operator.Demote(func() { operator.RunAfter(f.For, promote) })
	})
}

// Substitute switches a voter off, and invites a spare machine once the cluster has noticed that. After
// For, the voter returns. With Remove 1, it is removed as lost instead, and returns as a new node.
// Node counts through the servers.
type Substitute struct {
	Node   world.Number
	Remove int
	For    time.Duration
}

func (Substitute) draw(d drawer) Fault { return Substitute{d.drawNode(), d.IntN(2), d.drawDuration()} }

func (f Substitute) inject(w *target) bool {
	servers := w.ServerMachines()
	firstSpare := slices.IndexFunc(w.Machines, func(m *world.Machine) bool { return !m.IsMember && isIdle(m) })
	if len(servers) == 0 || firstSpare < 0 {
		return false
	}
	voter := servers[(int(f.Node)-1)%len(servers)]
	spare := w.Machines[firstSpare]
	if !w.mayLose(voter) {
		return false
	}

	operator := w.clients.Operator(voter)
	name := voter.NodeName
	id := voter.ID
	operator.RemovesServer = true
	voter.PowerOff()
	if f.Remove == 1 {
		voter.WipeDisk()
	}

	w.clients.Operator(spare).StartTask(func() {
		spare.PowerOn()
		w.clients.Operator(spare).JoinInPlaceOf(id)
	})

	return operator.StartTask(func() {
		operator.RunAfter(f.For, func() {
			voter.PowerOn()
			if f.Remove == 1 {
				operator.RemoveAsLost(name, operator.JoinFresh)
			} else {
				operator.EndTask()
			}
		})
	})
}
