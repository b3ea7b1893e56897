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
		m := servers[(int(f.Node)+i)%len(servers)]
		if !m.Busy {
			m.MoveTo(w.UniqueName(m.Name + "-moved"))
			moved = true
		}
	}
	return moved
}

// Readdress restarts the daemon of a host at a new address. Node counts through the hosts that are not servers.
type Readdress struct{ Node world.Number }

func (Readdress) draw(d drawer) Fault { return Readdress{d.drawNode()} }

func (f Readdress) inject(w *target) bool {
	m := w.idleHost(f.Node)
	if m == nil || m.Daemon == nil {
		return false
	}
	m.MoveTo(w.UniqueName(m.Name + "-moved"))
	return true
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
		Node:     d.drawNode(),
		Near:     d.drawNode(),
		Original: chance.Pick(d.Rand, "runs", "restarts", "stops", "isolated", "mute", "mute"),
		Age:      d.drawDuration() / 4,
		For:      d.drawDuration(),
	}
}

func (f CloneServer) inject(w *target) bool {
	servers := w.ServerMachines()
	if len(servers) == 0 || w.MachineAt(f.Near) == nil {
		return false
	}

	original := servers[int(f.Node)%len(servers)]
	if !w.mayLose(original) {
		return false
	}
	// Before the daemon's first write, Disk.starts would have a number that the clone lacks.
	if original.Daemon != nil && !original.Daemon.HasWritten {
		return false
	}

	w.reserve(original)
	w.clients.Operator(original).RemovesServer = true // the others must remain a quorum
	clone := original.CloneServer(f.Near)
	w.RunLater(int64(f.Age), func() { f.startClone(w, original, clone) })
	return true
}

// startClone switches the clone on, unless the faults have ended, and schedules its end.
func (f CloneServer) startClone(w *target, original, clone *world.Machine) {
	if w.Phase == world.Healed {
		w.dropClone(original, clone)
		return
	}

	f.disturbOriginal(w, original)
	clone.PowerOn()

	w.undoAfter(f, f.For, func() {
		killDaemon(original) // a new start number forces a decision
		original.RestartDaemon(int64(time.Second))
		w.RunLater(int64(3*time.Second), func() { w.settleClone(original, clone) })
	})
}

func (f CloneServer) disturbOriginal(w *target, m *world.Machine) {
	switch f.Original {
	case "restarts":
		killDaemon(m)
		m.RestartDaemon(chance.Uniform(m.Rand, 0, 5*time.Second))
	case "stops":
		killDaemon(m)
	case "isolated":
		Isolate{m.Number(), f.For / 2}.inject(w)
	case "mute": // the original receives messages while the leader replaces it
		var links []world.Link
		for _, to := range w.Machines {
			links = append(links, world.Link{From: m.Index, To: to.Index})
		}
		w.cutLinks(f, f.For, links)
	}
}

// settleClone waits until only one of two disks has the recorded start number, and keeps that disk.
func (w *target) settleClone(original, clone *world.Machine) {
	switch {
	case clone.IsOutdated():
		w.dropClone(original, clone)
	case original.IsOutdated() && runsWithoutWait(clone):
		w.CountEvent("CloneTookOver")
		w.dropClone(original, clone)
		original.AdoptClone(clone)
	default:
		w.RunLater(int64(time.Second), func() { w.settleClone(original, clone) })
	}
}

func runsWithoutWait(m *world.Machine) bool {
	return m.Daemon != nil && m.Daemon.Node.Status().Wait == 0
}

func (w *target) dropClone(original, clone *world.Machine) {
	clone.RemoveClone()
	w.clients.Operator(original).EndTask()
}
