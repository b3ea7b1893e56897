package sim

import (
	"slices"
	"time"
)

func init() { registerFaults(MoveServers{}, CopyServer{}) }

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

func (f MoveServers) injectInto(w *World) (moved bool) {
	servers := w.serverMachines()
	for i := range min(f.Count, len(servers)) {
		if m := servers[(int(f.Node)+i)%len(servers)]; !m.keeper.busy {
			m.moveTo(w.access.unique(m.Name + "-moved"))
			moved = true
		}
	}
	return moved
}

// moveTo restarts the daemon at an address.
func (m *Machine) moveTo(address string) {
	m.stopDaemon(true)
	delete(m.w.byAddress, m.listenAddress)
	m.listenAddress, m.movedTo, m.w.byAddress[address] = address, address, m
	m.confirmedMove, m.serverAddresses = false, nil
	m.w.serversMoved = m.w.serversMoved || m.Server
	m.restartDaemon(int64(time.Second))
}

// superviseMove is the operator of a daemon whose new address is not recorded. The operator adds
// --servers, and --moved if there is no leader. The operator never confirms a copy.
func (d *Daemon) superviseMove() {
	m, w := d.m, d.m.w
	w.runLater(int64(8*time.Second), func() {
		waits, leader := d.node.Status().Wait != 0, w.Leader()
		hasLeader := leader != nil && !leader.daemon.paused
		if m.daemon != d || !waits && w.judges.newest.nodes[m.id].GetAddress() == m.movedTo && hasLeader {
			return
		}
		var addresses []string
		for _, s := range w.serverMachines() {
			addresses = append(addresses, s.address())
		}
		confirm := waits && !m.confirmedMove && !m.isServerCopy && !hasLeader
		if d.paused || m.asleepUntil > w.now || !w.serversMoved || !confirm && slices.Equal(addresses, m.serverAddresses) {
			d.superviseMove()
			return
		}
		if m.serverAddresses = addresses; confirm {
			m.confirmedMove = true
			w.countEvent("MoveConfirmed")
		}
		m.stopDaemon(true)
		m.startDaemon()
	})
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

func (f CopyServer) injectInto(w *World) bool {
	servers := w.serverMachines()
	if len(servers) == 0 || w.machineAt(f.Near) == nil {
		return false
	}
	m := servers[int(f.Node)%len(servers)]
	if !w.mayLose(m) || m.daemon != nil && !m.daemon.hasWritten { // Disk.starts would have a number that the copy lacks
		return false
	}
	m.keeper.startChore(func() {})
	m.keeper.removesServer = true // the others must remain a quorum
	c := w.newMachine(int(f.Near), true, false)
	c.Name, c.isServerCopy, c.rand, c.entropy = w.access.unique(m.Name+"-copy"), true, m.rand, m.entropy
	c.member, c.id, c.generation, c.level, c.sender = true, m.id, m.generation, m.level, m.sender
	c.listenAddress, c.movedTo, w.byAddress[c.Name], w.serversMoved = c.Name, c.Name, c, true
	c.setDisk(m.disk.clone())
	w.runLater(int64(f.Age), func() {
		if w.phase == healed {
			m.dropCopy(c)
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
			w.runLater(int64(3*time.Second), func() { m.settleCopy(c) })
		})
	})
	return true
}

// settleCopy waits until only one of two disks has the recorded start number, and keeps that disk.
func (m *Machine) settleCopy(c *Machine) {
	switch {
	case c.isOutdated():
		m.dropCopy(c)
	case m.isOutdated() && c.daemon != nil && c.daemon.node.Status().Wait == 0:
		m.w.countEvent("CopyTookOver")
		m.dropCopy(c)
		m.moveTo(c.listenAddress)
		m.setDisk(c.disk)
	default:
		m.w.runLater(int64(time.Second), func() { m.settleCopy(c) })
	}
}

func (m *Machine) dropCopy(c *Machine) {
	c.powerOff()
	delete(m.w.byAddress, c.listenAddress)
	m.keeper.endChore()
}

// Relocated returns a world in which servers are moved and copied all the time.
func Relocated(seed uint64) Config {
	c := Swarm(seed)
	c.Profile = "relocating"
	Relocating(&c)
	return c
}
