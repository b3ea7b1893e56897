package sim

import (
	"slices"
	"time"
)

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
		if m.daemon != d || !waits && w.newest.nodes[m.id].GetAddress() == m.movedTo && hasLeader {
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

// copyServer returns a machine with a copy of this server's disk, at a new address. The copy is off,
// runs no VMs, and has the network links of the machine near.
func (m *Machine) copyServer(near N) *Machine {
	w := m.w
	c := w.newMachine(int(near), true, false)
	c.Name, c.isServerCopy, c.rand, c.entropy = w.uniqueName(m.Name+"-copy"), true, m.rand, m.entropy
	c.member, c.id, c.generation, c.level, c.sender = true, m.id, m.generation, m.level, m.sender
	c.listenAddress, c.movedTo, w.byAddress[c.Name], w.serversMoved = c.Name, c.Name, c, true
	c.setDisk(m.disk.clone())
	return c
}

// removeCopy switches a result of copyServer off, and releases its address.
func (m *Machine) removeCopy() {
	m.powerOff()
	delete(m.w.byAddress, m.listenAddress)
}

// adoptCopy makes a server continue with the disk and the address of its removed copy.
func (m *Machine) adoptCopy(c *Machine) {
	m.moveTo(c.listenAddress)
	m.setDisk(c.disk)
}
