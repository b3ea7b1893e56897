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
	k := w.clients.Operator(m)
	return k.StartTask(func() { k.Promote(k.EndTask) })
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
	k := w.clients.Operator(servers[(int(f.Node)-1)%len(servers)])
	return k.StartTask(func() { k.Demote(func() { k.RunAfter(f.For, func() { k.Promote(k.EndTask) }) }) })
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
	i := slices.IndexFunc(w.Machines, func(m *world.Machine) bool { return !m.IsMember && !m.Busy && !m.Disk.Corrupt })
	if len(servers) == 0 || i < 0 {
		return false
	}
	m := servers[(int(f.Node)-1)%len(servers)]
	spare := w.Machines[i]
	if !w.mayLose(m) {
		return false
	}
	k := w.clients.Operator(m)
	name := m.NodeName
	id := m.ID
	k.RemovesServer = true
	m.PowerOff()
	if f.Remove == 1 {
		m.WipeDisk()
	}
	w.clients.Operator(spare).StartTask(func() {
		spare.PowerOn()
		w.clients.Operator(spare).JoinInPlaceOf(id)
	})
	return k.StartTask(func() {
		k.RunAfter(f.For, func() {
			m.PowerOn()
			if f.Remove == 1 {
				k.RemoveAsLost(name, k.JoinFresh)
			} else {
				k.EndTask()
			}
		})
	})
}
