package fault

import (
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// movedServerNames are the counters for the outcomes of these faults. A soak must see each.
var movedServerNames = []string{"MoveConfirmed", "CloneRefused", "OriginalRefused", "CloneTookOver"}

// MoveServers restarts Count servers at new addresses. Node counts through the servers.
type MoveServers struct {
	Node  world.Number
	Count int
}

func (MoveServers) draw(d drawer) Fault {
	return MoveServers{d.drawNode(), chance.Pick(d.Rand, 1, 1, 1, 2, 7)}
}

func (f MoveServers) inject(w *target) (moved bool) {
	servers := w.ServerMachines()
	for i := range min(f.Count, len(servers)) {
		if m := servers[(int(f.Node)+i)%len(servers)]; !m.Busy {
			m.MoveTo(w.UniqueName(m.Name + "-moved"))
			moved = true
		}
	}
	return moved
}

// CloneServer duplicates the disk of a server, and starts the clone at a new address after Age. Node
// counts through the servers. The clone has the network links of the machine Near, and runs no VMs.
// Original is what happens to the original then: runs, restarts, stops, isolated or mute.
//
// After For, the original's machine continues with the disk that the cluster has chosen.
type CloneServer struct {
	Node, Near world.Number
	Original   string
	Age, For   time.Duration
}

func (CloneServer) draw(d drawer) Fault {
	return CloneServer{
		d.drawNode(), d.drawNode(), chance.Pick(d.Rand, "runs", "restarts", "stops", "isolated", "mute", "mute"),
		d.drawDuration() / 4, d.drawDuration(),
	}
}

func (f CloneServer) inject(w *target) bool {
	servers := w.ServerMachines()
	if len(servers) == 0 || w.MachineAt(f.Near) == nil {
		return false
	}
	m := servers[int(f.Node)%len(servers)]
	if !w.mayLose(m) || m.Daemon != nil && !m.Daemon.HasWritten { // Disk.starts would have a number that the clone lacks
		return false
	}
	w.clients.Operator(m).StartTask(func() {})
	w.clients.Operator(m).RemovesServer = true // the others must remain a quorum
	c := m.CloneServer(f.Near)
	w.RunLater(int64(f.Age), func() {
		if w.Phase == world.Healed {
			w.dropClone(m, c)
			return
		}
		switch f.Original {
		case "restarts":
			m.StopDaemon(true)
			m.RestartDaemon(chance.Uniform(m.Rand, 0, 5*time.Second))
		case "stops":
			m.StopDaemon(true)
		case "isolated":
			Isolate{m.Number(), f.For / 2}.inject(w)
		case "mute": // the original receives messages while the leader replaces it
			var links []world.Link
			for _, to := range w.Machines {
				links = append(links, world.Link{From: m.Index, To: to.Index})
			}
			w.cutLinks(f, f.For, links)
		}
		c.PowerOn()
		w.undoAfter(f, f.For, func() {
			m.StopDaemon(true) // a new start number forces a decision
			m.RestartDaemon(int64(time.Second))
			w.RunLater(int64(3*time.Second), func() { w.settleClone(m, c) })
		})
	})
	return true
}

// settleClone waits until only one of two disks has the recorded start number, and keeps that disk.
func (w *target) settleClone(m, c *world.Machine) {
	switch {
	case c.IsOutdated():
		w.dropClone(m, c)
	case m.IsOutdated() && c.Daemon != nil && c.Daemon.Node.Status().Wait == 0:
		w.CountEvent("CloneTookOver")
		w.dropClone(m, c)
		m.AdoptClone(c)
	default:
		w.RunLater(int64(time.Second), func() { w.settleClone(m, c) })
	}
}

func (w *target) dropClone(m, c *world.Machine) {
	c.RemoveClone()
	w.clients.Operator(m).EndTask()
}
