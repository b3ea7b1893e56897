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
// --moved-servers, and --moved if there is no leader. The operator never confirms a clone.
func (d *Daemon) superviseMove() {
	d.Machine.w.RunLater(int64(8*time.Second), d.inspectMove)
}

// inspectMove is one look of that operator, who restarts the daemon if other flags could help.
func (d *Daemon) inspectMove() {
	m := d.Machine
	w := m.w
	waits := d.Node.Status().Wait != 0
	leader := w.Leader()
	hasLeader := leader != nil && !leader.Daemon.Paused
	isRecorded := w.Newest.Nodes[m.ID].GetAddress() == m.movedTo
	isFinished := !waits && isRecorded && hasLeader
	if m.Daemon != d || isFinished {
		return
	}

	var addresses []string
	for _, server := range w.ServerMachines() {
		addresses = append(addresses, server.Address())
	}

	mayConfirm := !m.ConfirmedMove && !m.IsServerClone
	confirms := mayConfirm && waits && !hasLeader
	hasNewFlags := confirms || !slices.Equal(addresses, m.serverAddresses)
	isStalled := d.Paused || m.AsleepUntil > w.Now
	if isStalled || !w.ServersMoved || !hasNewFlags {
		d.superviseMove()
		return
	}

	m.serverAddresses = addresses
	if confirms {
		m.ConfirmedMove = true
		w.CountEvent("MoveConfirmed")
	}
	m.StopDaemon(true)
	m.StartDaemon()
}

// CloneServer returns a machine with a clone of this server's disk, at a new address. The clone is off,
// runs no VMs, and has the network links of the machine near.
func (m *Machine) CloneServer(near Number) *Machine {
	w := m.w
	clone := w.newMachine(int(near), true, false)
	clone.Name = w.UniqueName(m.Name + "-clone")
	clone.IsServerClone = true
	clone.Rand = m.Rand
	clone.entropy = m.entropy

	clone.IsMember = true
	clone.ID = m.ID
	clone.Generation = m.Generation
	clone.MaxClusterVersion = m.MaxClusterVersion
	clone.Sender = m.Sender

	w.byAddress[clone.Name] = clone
	clone.listenAddress = clone.Name
	clone.movedTo = clone.Name
	w.ServersMoved = true

	clone.setDisk(m.Disk.Clone())
	return clone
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
