package world

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/lan"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// router is the process that carries the packets of a host's VMs. It survives the daemon, but not a reboot. The
// world sends no packets: checkers read the plan, which states whose packets a real host accepts.
type router struct {
	// Table is nil until the first change arrives.
	Table      *netplan.Table
	tableOwner uint64 // the node for which Table was created
	// TunnelBlocked is set while a firewall drops the machine's WireGuard packets.
	TunnelBlocked bool
	// IsRenumbered is set once an operator has given the machine another address in LAN.
	IsRenumbered bool
	// ClaimsAddress is set while the machine has ClaimedAddress.
	ClaimsAddress bool
	Firewall      Firewall
	Floating      *lan.Host
}

// tablePageRows makes most tables arrive in several pages.
const tablePageRows = 8

// LAN is the subnet of all machines.
const LAN = "192.168.7.0/24"

// TableApplied follows a change of a machine's network table.
type TableApplied struct{ Machine *Machine }

func (TableApplied) isEvent() {}

// updateRouter passes the changes of the table and of the lease to the router.
func (d *Daemon) updateRouter(out *core.Output) {
	m := d.Machine
	if out.Network != nil {
		if m.Table == nil || m.tableOwner != m.ID { // as in a real router, the table outlasts the daemon
			m.tableOwner = m.ID
			m.Table = netplan.NewTable(m.ID)
		}
		m.Table.Apply(out.Network)
		m.Table.Plan.Settle()
		Emit(m.w, TableApplied{m})
	}

	hasChanges := out.Network != nil || out.LeaseDeadline != 0
	if m.Table != nil && hasChanges {
		m.Floating.Update(m.ID, m.Table.FloatingAddresses(), out.LeaseDeadline)
	} else if m.Floating.IsBusy() && d.Node.Status().Removed {
		m.Floating.Leave()
	}

	if out.Network != nil {
		m.reportNetwork()
		if m.Table.Plan.Services.Len() > 0 { // only replicas wait for it
			routed := out.Network.Revision
			d.RunLater(0, func() { d.sendObservation(core.Observed{Routed: routed}) })
		}
	}
}

// HolderStepped follows each step of a machine's holder of floating addresses.
type HolderStepped struct {
	Machine *Machine
	lan.Step
}

func (HolderStepped) isEvent() {}

// HolderStepped shows the checkers a step of the simulated machine's holder of floating addresses, and
// reports any effect to the cluster.
func (m *Machine) HolderStepped(step lan.Step) {
	Emit(m.w, HolderStepped{m, step})
	if len(step.Actions) > 0 || step.Answered.IsValid() {
		m.reportNetwork()
	}
}

// IsAsleep reports whether the machine is suspended.
func (m *Machine) IsAsleep() bool { return m.AsleepUntil > m.w.Now }

// Neighbours returns the other machines on the simulated LAN that are awake and that this one can reach.
func (m *Machine) Neighbours() (list []*lan.Host) {
	for _, other := range m.w.Machines {
		if other != m && !other.IsAsleep() && m.w.Net.IsConnected(m.Index, other.Index) {
			list = append(list, other.Floating)
		}
	}
	return list
}

// LANAddress returns the machine's own address in LAN.
func (m *Machine) LANAddress() string {
	if m.IsRenumbered {
		return fmt.Sprint("192.168.7.", 100+m.Index%100)
	}
	return fmt.Sprint("192.168.7.", m.Index%100)
}

// IsRootless reports whether the machine's daemon runs without root.
func (m *Machine) IsRootless() bool { return m.missingFeature() == "bridges" }

// HostNetwork returns what the machine's router reports now.
func (m *Machine) HostNetwork() *logv1.HostNetwork {
	key := sha256.Sum256([]byte(m.Sender.Key))
	report := &logv1.HostNetwork{
		Mode:      logv1.NetworkMode_NETWORK_MODE_ROOT,
		PublicKey: key[:],
		Port:      7000,
		Addresses: []string{m.LANAddress() + "/24"},
		Routes:    []string{LAN},
		Floating:  m.Floating.Reports(),
	}
	if m.IsRootless() {
		report.Mode = logv1.NetworkMode_NETWORK_MODE_ROOTLESS
		report.Detail = "the daemon is not root"
	}
	if m.ClaimsAddress {
		report.Addresses = append(report.Addresses, ClaimedAddress)
	}
	if m.Table == nil {
		return report
	}

	report.Firewall = m.firewallReport()
	report.UnreachablePeers = m.unreachablePeers()
	report.PortConflicts = m.portConflicts()
	return report
}

// unreachablePeers returns the sorted ids of the nodes in the table to which no tunnel works.
func (m *Machine) unreachablePeers() (ids []uint64) {
	for planned := range m.Table.Plan.Peers.All() { // any order: sorted below
		peer := m.w.ByID(planned.Node)
		answers := peer != nil && peer.On && !peer.TunnelBlocked
		if m.TunnelBlocked || !answers {
			ids = append(ids, planned.Node)
		}
	}
	slices.Sort(ids)
	return ids
}

// portConflicts returns the published ports in the table that other programs have taken, sorted by port and uid.
func (m *Machine) portConflicts() (conflicts []*logv1.PortConflict) {
	for _, port := range slices.Compact(slices.Sorted(slices.Values(m.takenPorts))) {
		var uids []string
		for forward := range m.Table.Plan.Forwards.All() { // any order: sorted below
			if forward.Contains(netplan.TCP, uint16(port)) {
				uids = append(uids, forward.UID)
			}
		}
		slices.Sort(uids)

		for _, uid := range slices.Compact(uids) {
			conflicts = append(conflicts, &logv1.PortConflict{
				VmUid:    uid,
				Port:     port,
				Protocol: blixardv1.Protocol_PROTOCOL_TCP,
				Program:  "sim",
			})
		}
	}
	return conflicts
}

// reportNetwork passes the router's report to the daemon, if it has changed.
func (m *Machine) reportNetwork() {
	d := m.Daemon
	if d == nil || !m.Host {
		return
	}
	if d.Paused || m.w.Now < d.ObservedAt {
		d.RunLater(max(0, d.ObservedAt-m.w.Now), m.reportNetwork)
		return
	}

	if report := m.HostNetwork(); !logv1.Equal(report, d.network) {
		d.network = report
		d.sendObservation(core.Observed{Network: report})
	}
}

// ProbePeers makes all routers notice which peers they reach.
func (w *World) ProbePeers() {
	for _, m := range w.Machines {
		m.reportNetwork()
	}
}
