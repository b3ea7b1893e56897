package world

import (
	"slices"
	"time"
)

// MoveTo restarts the daemon at an address.
func (m *Machine) MoveTo(address string) {
	m.StopDaemon(true)
	delete(m.w.byAddress, m.listenAddress)
	m.w.byAddress[address] = m
	m.listenAddress = address
	m.movedTo = address
	m.ConfirmedMove = false
	m.serverAddresses = nil
	m.w.ServersMoved = m.w.ServersMoved || m.Server
	m.RestartDaemon(int64(time.Second))
}

// superviseMove is the operator of a daemon whose new address is not recorded. The operator adds
// --servers, and --moved if there is no leader. The operator never confirms a clone.
func (d *Daemon) superviseMove() {
	m := d.Machine
	w := d.Machine.w
	w.RunLater(int64(8*time.Second), func() {
		waits := d.Node.Status().Wait != 0
		leader := w.Leader()
		hasLeader := leader != nil && !leader.Daemon.Paused
		if m.Daemon != d || (!waits && w.Newest.Nodes[m.ID].GetAddress() == m.movedTo && hasLeader) {
			return
		}
		var addresses []string
		for _, s := range w.ServerMachines() {
			addresses = append(addresses, s.Address())
		}
		confirm := waits && !m.ConfirmedMove && !m.IsServerClone && !hasLeader
		if d.Paused || m.AsleepUntil > w.Now || !w.ServersMoved || (!confirm && slices.Equal(addresses, m.serverAddresses)) {
			d.superviseMove()
			return
		}
		m.serverAddresses = addresses
		if confirm {
			m.ConfirmedMove = true
			w.CountEvent("MoveConfirmed")
		}
		m.StopDaemon(true)
		m.StartDaemon()
	})
}

// CloneServer returns a machine with a clone of this server's disk, at a new address. The clone is off,
// runs no VMs, and has the network links of the machine near.
func (m *Machine) CloneServer(near Number) *Machine {
	w := m.w
	c := w.newMachine(int(near), true, false)
	c.Name = w.UniqueName(m.Name + "-clone")
	c.IsServerClone = true
	c.Rand = m.Rand
	c.entropy = m.entropy
	c.IsMember = true
	c.ID = m.ID
	c.Generation = m.Generation
	c.Level = m.Level
	c.Sender = m.Sender
	w.byAddress[c.Name] = c
	c.listenAddress = c.Name
	c.movedTo = c.Name
	w.ServersMoved = true
	c.setDisk(m.Disk.Clone())
	return c
}

// RemoveClone switches a result of CloneServer off, and releases its address.
func (m *Machine) RemoveClone() {
	m.PowerOff()
	delete(m.w.byAddress, m.listenAddress)
}

// AdoptClone makes a server continue with the disk and the address of its removed clone.
func (m *Machine) AdoptClone(c *Machine) {
	m.MoveTo(c.listenAddress)
	m.setDisk(c.Disk)
}
