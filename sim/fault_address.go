package sim

import "time"

// movedServerNames are the counters for the outcomes of these faults. A soak must see each.
var movedServerNames = []string{"MoveConfirmed", "CopyRefused", "OriginalRefused", "CopyTookOver"}

// MoveServers restarts Count servers at new addresses. Node counts through the servers.
type MoveServers struct {
	Node  N
	Count int
}

func (MoveServers) drawRandom(d dice) Fault {
	return MoveServers{d.drawNode(), pickOne(d.Rand, 1, 1, 1, 2, 7)}
}

func (f MoveServers) injectInto(w *target) (moved bool) {
	servers := w.serverMachines()
	for i := range min(f.Count, len(servers)) {
		if m := servers[(int(f.Node)+i)%len(servers)]; !m.busy {
			m.moveTo(w.uniqueName(m.Name + "-moved"))
			moved = true
		}
	}
	return moved
}

// CopyServer copies the disk of a server, and starts the copy at a new address after Age. Node
// counts through the servers. The copy has the network links of the machine Near, and runs no VMs.
// Original is what happens to the original then: runs, restarts, stops, isolated or mute.
//
// After For, the original's machine continues with the disk that the cluster has chosen.
type CopyServer struct {
	Node, Near N
	Original   string
	Age, For   time.Duration
}

func (CopyServer) drawRandom(d dice) Fault {
	return CopyServer{d.drawNode(), d.drawNode(), pickOne(d.Rand, "runs", "restarts", "stops", "isolated", "mute", "mute"), d.drawDuration() / 4, d.drawDuration()}
}

func (f CopyServer) injectInto(w *target) bool {
	servers := w.serverMachines()
	if len(servers) == 0 || w.machineAt(f.Near) == nil {
		return false
	}
	m := servers[int(f.Node)%len(servers)]
	if !w.mayLose(m) || m.daemon != nil && !m.daemon.hasWritten { // Disk.starts would have a number that the copy lacks
		return false
	}
	w.clients.keeperOf(m).startChore(func() {})
	w.clients.keeperOf(m).removesServer = true // the others must remain a quorum
	c := m.copyServer(f.Near)
	w.runLater(int64(f.Age), func() {
		if w.phase == healed {
			w.dropCopy(m, c)
			return
		}
		switch f.Original {
		case "restarts":
			m.stopDaemon(true)
			m.restartDaemon(uniformDelay(m.rand, 0, 5*time.Second))
		case "stops":
			m.stopDaemon(true)
		case "isolated":
			Isolate{m.N(), f.For / 2}.injectInto(w)
		case "mute": // the original receives messages while the leader replaces it
			var links []link
			for _, to := range w.machines {
				links = append(links, link{m.Index, to.Index})
			}
			w.cutLinks(f, f.For, links)
		}
		c.powerOn()
		w.undoAfter(f, f.For, func() {
			m.stopDaemon(true) // a new start number forces a decision
			m.restartDaemon(int64(time.Second))
			w.runLater(int64(3*time.Second), func() { w.settleCopy(m, c) })
		})
	})
	return true
}

// settleCopy waits until only one of two disks has the recorded start number, and keeps that disk.
func (w *target) settleCopy(m, c *Machine) {
	switch {
	case c.isOutdated():
		w.dropCopy(m, c)
	case m.isOutdated() && c.daemon != nil && c.daemon.node.Status().Wait == 0:
		w.countEvent("CopyTookOver")
		w.dropCopy(m, c)
		m.adoptCopy(c)
	default:
		w.runLater(int64(time.Second), func() { w.settleCopy(m, c) })
	}
}

func (w *target) dropCopy(m, c *Machine) {
	c.removeCopy()
	w.clients.keeperOf(m).endChore()
}
