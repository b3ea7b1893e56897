package check

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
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
	reset := func() { *ck = routesChecker{ended: map[netplan.Route]uint64{}, lost: map[uint64]uint64{}} }
	w.eachGeneration(reset)
	w.onGap(func(*cluster.State) { reset() })
	w.onEntry(ck.onEntry)
	new(claimsChecker).subscribe(w)
	on(w, func(e world.TableApplied) { ck.checkPlan(w, e.Machine) })
}

// routesOf returns the addresses from which the host of a VM may send. The VM may be nil.
func routesOf(vm *logv1.VM) (list []netplan.Route) {
	node := vm.GetPlacement().GetNodeId()
	for _, attachment := range vm.GetAttachments() {
		if node == 0 || !fit.IsRouted(attachment) {
			continue
		}
		for _, address := range []string{attachment.Address, attachment.Address6} {
			list = append(list, netplan.Route{Address: netip.MustParseAddr(address), Node: node})
		}
	}
	return list
}

func (ck *routesChecker) onEntry(w *env, latest *newest.State) {
	for _, change := range latest.ChangedVMs {
		for _, r := range routesOf(change.Old) {
			ck.ended[r] = latest.Index
		}
		for _, r := range routesOf(change.New) {
			delete(ck.ended, r)
		}

		// Only the last change of each VM counts.
		if vm := latest.VMs[change.Name]; vm == change.New && vm != nil {
			w.checkPublished(latest, vm)
			w.checkNotSeparated(latest, vm)
		}
	}

	for _, id := range latest.ChangedNodes {
		if latest.Nodes[id].GetLost() && ck.lost[id] == 0 {
			ck.lost[id] = latest.Index
		}
	}
}

func (ck *routesChecker) checkPlan(w *env, machine *world.Machine) {
	w.checks["routes"]++
	plan := &machine.Table.Plan
	revision := machine.Table.Revision()
	tableIncludes := func(index uint64) bool { return index != 0 && index <= revision && machine.Generation == w.Generation }

	accepted := acceptedRoutes(plan, machine.ID)
	for i, route := range accepted {
		if at := ck.ended[route]; tableIncludes(at) {
			w.FailRun(cutOff, "%s accepts %s from node %d at revision %d, and that placement has ended at %d",
				machine.Name, route.Address, route.Node, revision, at)
		}
		if i > 0 && accepted[i-1].Address == route.Address {
			w.FailRun(oneAddress, "%s has %s on the nodes %d and %d at revision %d",
				machine.Name, route.Address, accepted[i-1].Node, route.Node, revision)
		}
	}

	for _, id := range peersOf(plan) {
		if at := ck.lost[id]; tableIncludes(at) {
			w.FailRun(cutOff, "%s has a tunnel to node %d at revision %d, which was removed as lost at %d", machine.Name, id, revision, at)
		}
	}
}

// acceptedRoutes returns the routes of a plan, and those of its own guests, sorted by address and node.
func acceptedRoutes(plan *netplan.Plan, self uint64) []netplan.Route {
	routes := slices.Collect(plan.Routes.All())
	for g := range plan.Guests.All() { // any order: sorted below
		routes = append(routes, netplan.Route{Address: g.Address, Node: self}, netplan.Route{Address: g.Address6, Node: self})
	}
	slices.SortFunc(routes, func(a, b netplan.Route) int {
		return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Node, b.Node))
	})
	return routes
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
	if vm.Deleting || vm.Deallocated {
		return nil
	}
	for _, container := range record.Containers(vm) {
		for i, nic := range container.Spec.NetworkInterfaces() {
			for _, port := range nic.Ports {
				list = append(list, forwardsOfPort(container, container.Attachments[i], port)...)
			}
		}
	}
	return list
}

// forwardsOfPort returns a forward for each address family in which a port listens.
func forwardsOfPort(vm *logv1.VM, attachment *logv1.Attachment, port *blixardv1.PortForward) (list []netplan.Forward) {
	count := max(port.Count, 1)
	ports := netplan.Ports{Protocol: netplan.TCP, First: uint16(port.HostPort), Last: uint16(port.HostPort + count - 1)}
	if port.Protocol == blixardv1.Protocol_PROTOCOL_UDP {
		ports.Protocol = netplan.UDP
	}

	families := []struct{ wildcard, guest string }{{"0.0.0.0", attachment.Address}, {"::", attachment.Address6}}
	for _, family := range families {
		listen := netip.MustParseAddr(cmp.Or(port.Address, family.wildcard))
		guest := netip.MustParseAddr(family.guest)
		if listen.Is4() != guest.Is4() {
			continue
		}
		list = append(list, netplan.Forward{
			UID:      vm.Uid,
			Listen:   listen,
			Ports:    ports,
			To:       netip.AddrPortFrom(guest, uint16(port.GuestPort)),
			Service:  vm.Spec.Service,
			HostMode: port.HostMode,
		})
	}
	return list
}

// checkPublished checks that no other VM publishes a port of vm.
func (w *env) checkPublished(latest *newest.State, vm *logv1.VM) {
	for _, forward := range forwardsOf(vm) {
		collides := func(other netplan.Forward) bool { return forwardsCollide(forward, other) }
		for _, other := range world.SortedValues(latest.VMs) {
			if other != vm && slices.ContainsFunc(forwardsOf(other), collides) {
				w.FailRun(onePort, "index %d: %s and %s both publish a port of %v", latest.Index, vm.Name, other.Name, forward)
			}
		}
	}
}

// forwardsCollide reports whether two forwards take the same port at the same address. The replicas of a service may share one.
func forwardsCollide(a, b netplan.Forward) bool {
	if a.Service != "" && a.Service == b.Service {
		return false
	}

	sharePort := a.Protocol == b.Protocol && a.First <= b.Last && b.First <= a.Last
	hasWildcard := a.Listen.IsUnspecified() || b.Listen.IsUnspecified()
	shareAddress := a.Listen == b.Listen || (hasWildcard && a.Listen.Is4() == b.Listen.Is4())
	return sharePort && shareAddress
}

// checkNotSeparated checks a VM that this entry has placed, against the VMs that had a host before.
func (w *env) checkNotSeparated(latest *newest.State, vm *logv1.VM) {
	if placedAt(vm) != latest.Index {
		return
	}

	for _, attachment := range vm.Attachments[:len(vm.Spec.NetworkInterfaces())] {
		if !fit.IsRouted(attachment) {
			continue
		}

		others := placedNeighbors(latest, vm, attachment.Network)
		missed := ""
		for _, other := range others {
			if placedAt(other) != latest.Index && isCutOff(latest, vm, other) {
				missed = other.Name
			}
		}
		if missed != "" && !w.Excuses(exemption.SeparatedNetwork, areSeparated(latest, others)) {
			w.FailRun(notSeparated, "index %d: %s is placed on %s, and can't reach %s in %s",
				latest.Index, vm.Name, vm.Placement.Node, missed, attachment.Network)
		}
	}
}

// placedNeighbors returns the placed VMs on a network, except vm.
func placedNeighbors(latest *newest.State, vm *logv1.VM, network string) (list []*logv1.VM) {
	isOnNetwork := func(nic *blixardv1.Interface) bool { return nic.GetNetwork() == network }
	for _, other := range world.SortedValues(latest.VMs) {
		if other != vm && other.Placement != nil && slices.ContainsFunc(other.Spec.Interfaces, isOnNetwork) {
			list = append(list, other)
		}
	}
	return list
}

// isCutOff reports whether the host of one placed VM can't reach that of another, although that host responds to the cluster.
func isCutOff(latest *newest.State, from, to *logv1.VM) bool {
	unreachable := latest.Nodes[from.Placement.NodeId].Host.Network.GetUnreachablePeers()
	return slices.Contains(unreachable, to.Placement.NodeId) && fit.Responds(latest.Nodes[to.Placement.NodeId])
}

// areSeparated reports whether one of some placed VMs is cut off from another.
func areSeparated(latest *newest.State, vms []*logv1.VM) bool {
	for _, from := range vms {
		for _, to := range vms {
			if isCutOff(latest, from, to) {
				return true
			}
		}
	}
	return false
}

// tableMismatches returns how the plan of a host with a lease differs from the state, and how the state differs
// from the host's report.
func (w *env) tableMismatches(state *cluster.State, machine *world.Machine) (why []string) {
	if !w.isRespondingMember(state, machine) {
		return nil
	}
	if machine.Table == nil {
		return []string{machine.Name + " has no network table"}
	}

	want := expectedPlan(state, machine.ID)
	got := describePlan(&machine.Table.Plan)
	for _, entry := range slices.Sorted(maps.Keys(want)) {
		if !got[entry] {
			why = append(why, machine.Name+" lacks the "+entry)
		}
	}
	for _, entry := range slices.Sorted(maps.Keys(got)) {
		if !want[entry] {
			why = append(why, machine.Name+" still has the "+entry)
		}
	}

	node := state.Node(machine.ID)
	if report := machine.HostNetwork(); !logv1.Equal(report, node.Host.Network) {
		why = append(why, fmt.Sprintf("%s reports {%v}, and the state has {%v}", machine.Name, report, node.Host.Network))
	}
	for _, conflict := range node.Host.Network.GetPortConflicts() {
		isNamed := func(shown *logv1.PortConflict) bool { return shown.Node == node.Name && shown.Port == conflict.Port }
		vm := state.VMByUID(conflict.VmUid)
		if vm == nil || !slices.ContainsFunc(state.WithDerivedStatus(vm).PortConflicts, isNamed) {
			why = append(why, fmt.Sprintf("%s leaves out port %d of %s, and the VM does not show it",
				machine.Name, conflict.Port, conflict.VmUid))
		}
	}
	return append(why, serviceMismatches(w.World, machine)...)
}

// entries is a plan as a set of lines.
type entries map[string]bool

func (e entries) add(parts ...any) { e[fmt.Sprintf("%v", parts)] = true }

// expectedPlan returns the entries that the plan of the node self must have.
func expectedPlan(state *cluster.State, self uint64) entries {
	lines := entries{}
	lines.add("setting block_lan", state.Settings().GetBlockLan())
	lines.add("public sources", state.Settings().GetClusterVersion() >= 2)
	lines.add("claimed address", countsClaimedAddress(state) || claimsAddress(state.Node(self)))
	for network := range state.Networks {
		spec := network.Spec
		if spec.Bridge == "" {
			lines.add("network", network.Name, spec.Cidr, spec.Cidr6, spec.Internal, spec.Ipv6)
		}
		for _, ports := range spec.HostPorts {
			lines.add("host ports", network.Name, ports.Port, ports.Port+ports.Count-1, ports.Protocol == blixardv1.Protocol_PROTOCOL_UDP)
		}
	}

	for node := range state.Nodes {
		key := node.Host.GetNetwork().GetPublicKey()
		if len(key) > 0 && !node.Lost && node.Id != self {
			lines.add("peer", node.Id, key, node.Host.TunnelAddress)
		}
	}

	state.VMs("", func(vm *logv1.VM) bool {
		for _, r := range routesOf(vm) {
			lines.add("route", r)
		}
		for _, f := range forwardsOf(vm) {
			lines.add("forward", f)
		}
		return true
	})
	return lines
}

// describePlan returns the entries of a plan, in the form of expectedPlan.
func describePlan(plan *netplan.Plan) entries {
	// any order, in all loops: they fill sets
	lines := entries{}
	lines.add("setting block_lan", plan.BlockLAN)
	lines.add("public sources", plan.PeersAcceptPublicSources)
	lines.add("claimed address", plan.Nodes.Has(claimedAddress))
	for network := range plan.Networks.All() {
		lines.add("network", network.Name, network.Prefix, network.Prefix6, network.Internal, network.NamesHaveIPv6)
	}
	for ports := range plan.HostPorts.All() {
		lines.add("host ports", ports.Network, ports.First, ports.Last, ports.Protocol == netplan.UDP)
	}

	// The route to a peer's own address belongs to the entry of that peer.
	tunnelAddresses := map[netip.Addr]bool{}
	for peer := range plan.Peers.All() {
		lines.add("peer", peer.Node, peer.Key, peer.Address)
		for _, source := range peer.Sources() {
			tunnelAddresses[source] = true
		}
	}
	for route := range plan.Routes.All() {
		if !tunnelAddresses[route.Address] {
			lines.add("route", route)
		}
	}

	// A guest of this host counts as a route to the host itself.
	var self uint64
	for peer := range plan.Self.All() {
		self = peer.Node
	}
	for g := range plan.Guests.All() {
		lines.add("route", netplan.Route{Address: g.Address, Node: self})
		lines.add("route", netplan.Route{Address: g.Address6, Node: self})
	}
	for f := range plan.Forwards.All() {
		lines.add("forward", f)
	}
	return lines
}
