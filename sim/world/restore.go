package world

import (
	"bytes"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

// Backups has the states around the loss of a cluster.
type Backups struct {
	Backup         *cluster.State // from which the cluster was restored last, or nil
	NextBackup     *cluster.State // from TakeBackup; becomes Backup at the next loss of the cluster
	Saved          newest.Records // from which Backup was written
	BeforeDisaster newest.State   // the last state of the previous generation
}

// TakeBackup saves the local state of a running server, which may be stale.
func (w *World) TakeBackup() {
	for _, m := range w.ServerMachines() {
		if m.Daemon == nil {
			continue
		}
		view := m.Daemon.Node.View()
		if view == nil || view.Meta().GetClusterId() == "" {
			continue // it has just joined
		}
		w.NextBackup = view
		w.TraceText(m, "what it has is put away")
		return
	}
}

// backupRoundTrip writes a state as a backup, and reads it back.
func backupRoundTrip(view *cluster.State) *cluster.State {
	var file bytes.Buffer
	if err := view.WriteBackup(&file, &logv1.BackupHeader{}); err != nil {
		panic("sim: a backup is not written: " + err.Error())
	}
	_, state, err := cluster.ReadBackup(&file)
	if err != nil {
		panic("sim: a backup is not read: " + err.Error())
	}
	return state
}

// NextGeneration sets the state of a lost cluster aside.
func (w *World) NextGeneration() {
	w.Generation++
	if w.NextBackup != nil {
		w.Backup = backupRoundTrip(w.NextBackup)
		w.Saved = newest.RecordsOf(w.NextBackup)
		w.NextBackup = nil
	}

	w.BeforeDisaster = w.Newest
	w.Newest = newest.State{}
	Emit(w, ClusterLost{})
}

// RestoreCluster starts the next generation of the cluster on a machine, from the backup.
func (w *World) RestoreCluster(m *Machine) {
	identity := core.Identity{
		ID:      m.ID,
		Name:    m.NodeName,
		Address: m.Address(),
		Server:  true,
		Host:    m.Host,
		Key:     m.Sender.Key,
	}
	if identity.ID == 0 { // a wiped machine uses its original name, even if the backup has it
		m.NamesUsed++
		m.NodeName = m.Name
		identity.Name = m.Name
		identity.Key = m.NewKey()
	}

	// The restore takes back a kill time that was raised after the backup.
	w.SlowestKill = min(w.SlowestKill, time.Duration(w.Backup.Settings().GetKillMs())*time.Millisecond)

	clear(w.admissions) // a signature is for one generation
	Emit(w, RestoreBegun{})
	identity, batch, err := core.Restore(identity, w.Backup, core.Restoring{MaxClusterVersion: m.MaxClusterVersion}, m.coreTime())
	if err != nil {
		w.FailRun("a cluster can be restored", "on %s: %v", m.Name, err)
		return
	}

	w.Generation = identity.Generation
	Emit(w, ClusterRestored{})
	m.startAsMember(identity, batch)
	w.callOldMachines(identity.Generation)
}

// Reinstall reboots the machine with an empty disk.
func (m *Machine) Reinstall() {
	m.PowerOff()
	m.WipeDisk()
	m.PowerOn()
}

// IsOnInOldCluster reports whether the machine has neither rejoined the restored cluster nor been switched off.
func (m *Machine) IsOnInOldCluster() bool {
	return m.On && m.IsMember && m.Generation < m.w.Generation
}

// LacksLaterMachine reports whether a host has joined the old cluster after the backup, and not rejoined the restored one.
func (w *World) LacksLaterMachine() bool {
	saved := w.Saved.Meta()
	return slices.ContainsFunc(w.Members, func(m Member) bool {
		if !m.Host || m.Generation == w.Generation || w.Newest.Nodes[m.ID] != nil {
			return false
		}

		// If the backup is from the middle of a restore, the earlier backup counts too.
		isUnconfirmed := saved.Recovery != nil && !saved.Recovery.Confirmed
		isOfLostCluster := m.Generation >= saved.Generation || isUnconfirmed
		return isOfLostCluster && w.Saved.Node(m.ID) == nil
	})
}

// callOldMachines sends the proof of a generation to the old machines every few seconds, as the leader's
// daemon does after the confirmation. A daemon that gets the proof ends its VMs.
func (w *World) callOldMachines(generation uint64) {
	if w.Generation != generation {
		return
	}
	w.RunLater(int64(5*time.Second), func() { w.callOldMachines(generation) })

	leader := w.Leader()
	if leader == nil {
		return
	}
	recovery := leader.Daemon.Node.State().Meta().GetRecovery()
	if !recovery.GetConfirmed() {
		return
	}

	for _, m := range w.Machines {
		isCalled := slices.ContainsFunc(recovery.OldMachines, func(n *logv1.Node) bool { return n.Address == m.Address() })
		isReachable := m.Daemon != nil && w.canTransfer(leader.Daemon, m.Daemon)
		if isCalled && isReachable && m.IsOnInOldCluster() {
			w.CountEvent("OldDaemonSuperseded")
			m.LeaveOldCluster(func() {})
		}
	}
}
