package check

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// routesChecker checks routed networks, by the plans that package netplan derives on each host:
//   - No plan has an address for two VMs or hosts.
//   - A host accepts no packet from a placement that had ended at the revision of its table, and none from a
//     host that was removed as lost.
//   - No two VMs publish the same port, unless they are replicas of one service.
//   - No placement separates the VMs of a network that all reach each other.
//
// tableMismatches adds that the plans of a healed world equal the state. The checker derives its expectations
// from the records of VMs and nodes.
type routesChecker struct {
	// ended has the index at which a host lost the right to send from an address, until it gets it again.
	ended map[netplan.Route]uint64
	// lost has the index at which a node was removed as lost.
	lost map[uint64]uint64
}

const (
	cutOff       = "no packet of an ended instance is accepted"
	notSeparated = "the VMs of a network are not separated"
)

func (ck *routesChecker) subscribe(w *env) {
	reset := func() { *ck = routesChecker{map[netplan.Route]uint64{}, map[uint64]uint64{}} }
	w.eachGeneration(reset)
	w.onGap(func(*cluster.State) { reset() })
	w.onEntry(ck.onEntry)
	on(w, func(e world.TableApplied) { ck.checkPlan(w, e.Machine) })
}

// routesOf returns the addresses from which the host of a VM may send. The VM may be nil.
func routesOf(vm *logv1.VM) (list []netplan.Route) {
	for _, a := range vm.GetAttachments() {
		if node := vm.Placement.GetNodeId(); node != 0 && fit.IsRouted(a) {
			for _, address := range []string{a.Address, a.Address6} {
				list = append(list, netplan.Route{Address: netip.MustParseAddr(address), Node: node})
			}
		}
	}
	return list
}

func (ck *routesChecker) onEntry(w *env, n *newest.State) {
	for _, c := range n.ChangedVMs {
		for _, r := range routesOf(c.Old) {
			ck.ended[r] = n.Index
		}
		for _, r := range routesOf(c.New) {
			delete(ck.ended, r)
		}
		if vm := n.VMs[c.Name]; vm == c.New && vm != nil {
			w.checkPublished(n, vm)
			w.checkNotSeparated(n, vm)
		}
	}
	for _, id := range n.ChangedNodes {
		if n.Nodes[id].GetLost() && ck.lost[id] == 0 {
			ck.lost[id] = n.Index
		}
	}
}

func (ck *routesChecker) checkPlan(w *env, m *world.Machine) {
	w.checks["routes"]++
	plan := &m.Table.Plan
	revision := m.Table.Revision()
	accepted := slices.Collect(plan.Routes.All())
	for g := range plan.Guests.All() { // any order: sorted below
		accepted = append(accepted, netplan.Route{Address: g.Address, Node: m.ID}, netplan.Route{Address: g.Address6, Node: m.ID})
	}
	slices.SortFunc(accepted, func(a, b netplan.Route) int { return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Node, b.Node)) })
	for i, r := range accepted {
		if at := ck.ended[r]; at != 0 && at <= revision && m.Generation == w.Generation {
			w.FailRun(cutOff, "%s accepts %s from node %d at revision %d, and that placement has ended at %d", m.Name, r.Address, r.Node, revision, at)
		}
		if i > 0 && accepted[i-1].Address == r.Address {
			w.FailRun(oneAddress, "%s has %s on the nodes %d and %d at revision %d", m.Name, r.Address, accepted[i-1].Node, r.Node, revision)
		}
	}
	for _, id := range peersOf(plan) {
		if at := ck.lost[id]; at != 0 && at <= revision && m.Generation == w.Generation {
			w.FailRun(cutOff, "%s has a tunnel to node %d at revision %d, which was removed as lost at %d", m.Name, id, revision, at)
		}
	}
}

func peersOf(plan *netplan.Plan) (ids []uint64) {
	for p := range plan.Peers.All() { // any order: sorted below
		ids = append(ids, p.Node)
	}
	slices.Sort(ids)
	return ids
}

// forwardsOf returns a VM's published ports, in each address family.
func forwardsOf(vm *logv1.VM) (list []netplan.Forward) {
	for i, w := range vm.Spec.NetworkInterfaces() {
		for _, p := range w.Ports {
			if vm.Deleting || vm.Deallocated {
				continue
			}
			ports := netplan.Ports{Protocol: netplan.TCP, First: uint16(p.HostPort), Last: uint16(p.HostPort + max(p.Count, 1) - 1)}
			if p.Protocol == blixardv1.Protocol_PROTOCOL_UDP {
				ports.Protocol = netplan.UDP
			}
			for _, family := range [][2]string{{"0.0.0.0", vm.Attachments[i].Address}, {"::", vm.Attachments[i].Address6}} {
				listen := netip.MustParseAddr(cmp.Or(p.Address, family[0]))
				to := netip.MustParseAddr(family[1])
				if listen.Is4() == to.Is4() {
					list = append(list, netplan.Forward{
						UID: vm.Uid, Listen: listen, Ports: ports, To: netip.AddrPortFrom(to, uint16(p.GuestPort)), Service: vm.Spec.Service,
					})
				}
			}
		}
	}
	return list
}

func (w *env) checkPublished(n *newest.State, vm *logv1.VM) {
	for _, f := range forwardsOf(vm) {
		for _, other := range world.SortedValues(n.VMs) {
			if other != vm && slices.ContainsFunc(forwardsOf(other), func(o netplan.Forward) bool {
				return o.Protocol == f.Protocol && o.First <= f.Last && f.First <= o.Last && (f.Service == "" || f.Service != o.Service) &&
					(o.Listen == f.Listen || o.Listen.Is4() == f.Listen.Is4() && (o.Listen.IsUnspecified() || f.Listen.IsUnspecified()))
			}) {
				w.FailRun(onePort, "index %d: %s and %s both publish a port of %v", n.Index, vm.Name, other.Name, f)
			}
		}
	}
}

// checkNotSeparated checks a VM that this entry has placed, against the VMs that had a host before.
func (w *env) checkNotSeparated(n *newest.State, vm *logv1.VM) {
	if vm.Placement.GetIncarnation().GetIndex() != n.Index {
		return
	}
	misses := func(from, to uint64) bool {
		return slices.Contains(n.Nodes[from].Host.Network.GetUnreachablePeers(), to)
	}
	for _, a := range vm.Attachments[:len(vm.Spec.NetworkInterfaces())] {
		var hosts []uint64 // of the other VMs
		missed := ""
		for _, other := range world.SortedValues(n.VMs) {
			p := other.Placement
			isOnSame := func(i *blixardv1.Interface) bool { return i.GetNetwork() == a.Network }
			if other == vm || p == nil || !slices.ContainsFunc(other.Spec.Interfaces, isOnSame) {
				continue
			}
			hosts = append(hosts, p.NodeId)
			if misses(vm.Placement.NodeId, p.NodeId) && fit.Responds(n.Nodes[p.NodeId]) && p.Incarnation.Index != n.Index {
				missed = other.Name
			}
		}
		wasSeparated := slices.ContainsFunc(hosts, func(from uint64) bool {
			return slices.ContainsFunc(hosts, func(to uint64) bool { return fit.Responds(n.Nodes[to]) && misses(from, to) })
		})
		if fit.IsRouted(a) && missed != "" && !wasSeparated {
			w.FailRun(notSeparated, "index %d: %s is placed on %s, and can't reach %s in %s", n.Index, vm.Name, vm.Placement.Node, missed, a.Network)
		}
	}
}

// tableMismatches returns how the plan of a host with a lease differs from the state, and how the state differs
// from the host's report.
func (w *env) tableMismatches(v *cluster.State, m *world.Machine) (why []string) {
	node := v.Node(m.ID)
	if !m.IsMember || m.Generation != w.Generation || !fit.Responds(node) || node.Lost {
		return nil
	}
	if m.Table == nil {
		return []string{m.Name + " has no network table"}
	}
	want := expectedPlan(v, m.ID)
	has := describePlan(&m.Table.Plan)
	for _, entry := range slices.Sorted(maps.Keys(want)) {
		if !has[entry] {
			why = append(why, m.Name+" lacks the "+entry)
		}
	}
	for _, entry := range slices.Sorted(maps.Keys(has)) {
		if !want[entry] {
			why = append(why, m.Name+" still has the "+entry)
		}
	}
	if report := m.HostNetwork(); !logv1.Equal(report, node.Host.Network) {
		why = append(why, fmt.Sprintf("%s reports {%v}, and the state has {%v}", m.Name, report, node.Host.Network))
	}
	for _, c := range node.Host.Network.GetPortConflicts() {
		isNamed := func(shown *logv1.PortConflict) bool { return shown.Node == node.Name && shown.Port == c.Port }
		if vm := v.VMByUID(c.VmUid); vm == nil || !slices.ContainsFunc(v.Shown(vm).PortConflicts, isNamed) {
			why = append(why, fmt.Sprintf("%s leaves out port %d of %s, and the VM does not show it", m.Name, c.Port, c.VmUid))
		}
	}
	return append(why, serviceMismatches(w.World, m)...)
}

// entries is a plan as a set of lines.
type entries map[string]bool

func (e entries) add(parts ...any) { e[fmt.Sprintf("%v", parts)] = true }

func expectedPlan(v *cluster.State, self uint64) entries {
	e := entries{}
	e.add("setting block_lan", v.Settings().GetBlockLan())
	for n := range v.Networks {
		if n.Spec.Bridge == "" {
			e.add("network", n.Name, n.Spec.Cidr, n.Spec.Cidr6, n.Spec.Internal)
		}
		for _, r := range n.Spec.HostPorts {
			e.add("host ports", n.Name, r.Port, r.Port+r.Count-1, r.Protocol == blixardv1.Protocol_PROTOCOL_UDP)
		}
	}
	for n := range v.Nodes {
		if key := n.Host.GetNetwork().GetPublicKey(); len(key) > 0 && !n.Lost && n.Id != self {
			e.add("peer", n.Id, key, n.Host.TunnelAddress)
		}
	}
	v.VMs("", func(vm *logv1.VM) bool {
		for _, r := range routesOf(vm) {
			e.add("route", r)
		}
		for _, f := range forwardsOf(vm) {
			e.add("forward", f)
		}
		return true
	})
	return e
}

func describePlan(plan *netplan.Plan) entries {
	e := entries{}
	tunnelAddresses := map[netip.Addr]bool{}
	self := uint64(0)
	e.add("setting block_lan", plan.BlockLAN)
	// any order, in all loops: they fill sets
	for n := range plan.Networks.All() {
		e.add("network", n.Name, n.Prefix, n.Prefix6, n.Internal)
	}
	for h := range plan.HostPorts.All() {
		e.add("host ports", h.Network, h.First, h.Last, h.Protocol == netplan.UDP)
	}
	for p := range plan.Peers.All() {
		e.add("peer", p.Node, p.Key, p.Address)
		tunnelAddresses[p.Address] = true
		tunnelAddresses[p.Address6] = true
	}
	for p := range plan.Self.All() {
		self = p.Node
	}
	for r := range plan.Routes.All() {
		if !tunnelAddresses[r.Address] {
			e.add("route", r)
		}
	}
	for g := range plan.Guests.All() {
		e.add("route", netplan.Route{Address: g.Address, Node: self})
		e.add("route", netplan.Route{Address: g.Address6, Node: self})
	}
	for f := range plan.Forwards.All() {
		e.add("forward", f)
	}
	return e
}
