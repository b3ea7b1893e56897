package check

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// routerModel searches the rows of a router for the answers that docs/spec/networks.md and docs/spec/ingress.md require.
// Each method wrongX describes an answer of a table that differs, or returns "".
type routerModel struct {
	rows  *logv1.NetworkTable
	self  uint64
	peers map[uint64]*logv1.Peer
	// nics has the interfaces on routed networks.
	nics []netplan.NIC
}

func newRouterModel(rows *logv1.NetworkTable, self uint64) *routerModel {
	m := &routerModel{rows: rows, self: self, peers: map[uint64]*logv1.Peer{}}
	for _, peer := range rows.Peers {
		m.peers[peer.NodeId] = peer
	}

	for _, vm := range rows.Endpoints {
		for _, row := range append([]*logv1.Endpoint{vm}, vm.Containers...) {
			for _, iface := range row.Interfaces {
				if iface.Address6 != "" {
					m.nics = append(m.nics, netplan.NIC{VM: row, Interface: iface})
				}
			}
		}
	}
	return m
}

// A tier is a row of the table in docs/spec/networks.md#services. The first that has any replica decides.
type tier int

const (
	tierHealthy tier = iota
	tierUnhealthy
	tierSuspect
	tierWaiting
	tierRefusing
)

// tierOf returns the tier of a replica. With skipsWarmUp, connections don't wait for its health check.
func (m *routerModel) tierOf(vm *logv1.Endpoint, skipsWarmUp bool) tier {
	isWarmingUp := vm.Replica == logv1.ReplicaState_REPLICA_STATE_UNCHECKED
	switch {
	case vm.Replica == logv1.ReplicaState_REPLICA_STATE_DOWN:
		return tierRefusing
	case isOneOf(vm.Replica, logv1.ReplicaState_REPLICA_STATE_STARTING, logv1.ReplicaState_REPLICA_STATE_WITHDRAWN):
		return tierWaiting
	case m.peers[vm.NodeId].GetSuspect(), vm.Replica == logv1.ReplicaState_REPLICA_STATE_PORTLESS:
		return tierSuspect
	case isWarmingUp && !skipsWarmUp:
		return tierWaiting
	case vm.Replica == serving:
		return tierHealthy
	}
	return tierUnhealthy
}

// candidate is a possible destination of a connection.
type candidate struct {
	to      netip.AddrPort
	tier    tier
	isLocal bool
}

// bestOf returns the candidates of the first tier that has any. The list must not be empty.
func bestOf(all []candidate) []candidate {
	best := slices.MinFunc(all, func(a, b candidate) int { return cmp.Compare(a.tier, b.tier) })
	return slices.DeleteFunc(slices.Clone(all), func(c candidate) bool { return c.tier != best.tier })
}

// areChosenFrom reports whether there are destinations, and all are candidates. No healthy candidate may be left out.
func areChosenFrom(destinations []netip.AddrPort, best []candidate) bool {
	for _, to := range destinations {
		if !slices.ContainsFunc(best, func(c candidate) bool { return c.to == to }) {
			return false
		}
	}

	isLeftOut := func(c candidate) bool { return c.tier == tierHealthy && !slices.Contains(destinations, c.to) }
	return len(destinations) > 0 && !slices.ContainsFunc(best, isLeftOut)
}

// fronts returns the addresses and the published ports of all services, with their candidates.
func (m *routerModel) fronts() (fronts []netplan.Frontend, candidates map[netplan.Frontend][]candidate) {
	candidates = map[netplan.Frontend][]candidate{}
	for _, nic := range m.nics {
		vm := nic.VM
		iface := nic.Interface
		if iface.ServiceAddress == "" {
			continue
		}

		add := func(front netplan.Frontend, to netip.AddrPort, skipsWarmUp bool) {
			if candidates[front] == nil {
				fronts = append(fronts, front)
			}
			candidates[front] = append(candidates[front], candidate{to, m.tierOf(vm, skipsWarmUp), vm.NodeId == m.self})
		}
		isOnlyReplica := !slices.ContainsFunc(m.nics, func(other netplan.NIC) bool {
			return other.VM != vm && other.VM.Service == vm.Service && other.Interface.ServiceAddress != ""
		})
		add(netplan.Frontend{At: addressAt(iface.ServiceAddress, 0)}, addressAt(iface.Address, 0), isOnlyReplica)
		add(netplan.Frontend{At: addressAt(iface.ServiceAddress6, 0)}, addressAt(iface.Address6, 0), isOnlyReplica)

		for _, forward := range forwardsOfRow(nic) {
			for offset := range forward.Last - forward.First + 1 {
				front := netplan.Frontend{Protocol: forward.Protocol, At: netip.AddrPortFrom(forward.Listen, forward.First+offset)}
				add(front, netip.AddrPortFrom(forward.To.Addr(), forward.To.Port()+offset), false)
			}
		}
	}
	return fronts, candidates
}

func forwardsOfRow(nic netplan.NIC) (list []netplan.Forward) {
	if nic.VM.PortsReleased {
		return nil
	}

	attachment := &logv1.Attachment{Address: nic.Interface.Address, Address6: nic.Interface.Address6}
	for _, port := range nic.Interface.Ports {
		list = append(list, forwardsOfPort(&logv1.VM{Spec: &blixardv1.VMSpec{}}, attachment, port)...)
	}
	return list
}

func addressAt(address string, port uint16) netip.AddrPort {
	return netip.AddrPortFrom(netip.MustParseAddr(address), port)
}

func (m *routerModel) wrongChoice(table *netplan.Table) string {
	fronts, candidates := m.fronts()
	choices := 0
	for _, front := range fronts {
		got := table.Destinations(front)
		choices += len(got)
		best := m.preferLocal(front, bestOf(candidates[front]))

		isRight := areChosenFrom(got, best)
		if best[0].tier >= tierWaiting && len(got) == 1 { // such a front leads to the address of its service
			service, exists := table.ServiceAt(got[0].Addr())
			isPort := front.Protocol != 0
			isRight = exists && (isPort || service.Waits == (best[0].tier == tierWaiting))
		}
		if !isRight {
			return fmt.Sprintf("%v leads to %v, and its best replicas are %+v", front, got, best)
		}
	}

	if choices != table.Plan.BackendSlots.Len() {
		return fmt.Sprintf("the plan has %d choices, and the fronts %v have %d", table.Plan.BackendSlots.Len(), fronts, choices)
	}
	return ""
}

// preferLocal applies the rule "At a published port, a host with root prefers its own replicas".
func (m *routerModel) preferLocal(front netplan.Frontend, best []candidate) []candidate {
	self := m.peers[m.self]
	hasRoot := self.GetMode() == logv1.NetworkMode_NETWORK_MODE_ROOT && self.TunnelAddress != ""
	if !hasRoot || front.Protocol == 0 || best[0].tier > tierUnhealthy { // the later tiers have replicas of several kinds
		return best
	}

	if local := slices.DeleteFunc(slices.Clone(best), func(c candidate) bool { return !c.isLocal }); len(local) > 0 {
		return local
	}
	return best
}

// upstreams returns the candidates of each domain. The ingress uses the first routed interface of a VM.
func (m *routerModel) upstreams() map[string][]candidate {
	candidates := map[string][]candidate{}
	for i, nic := range m.nics {
		vm := nic.VM
		if i > 0 && m.nics[i-1].VM == vm {
			continue
		}

		rank := tierHealthy
		if vm.Service != "" {
			rank = m.tierOf(vm, false)
		} else if vm.Stopped || vm.NodeId == 0 {
			rank = tierRefusing
		}
		for _, written := range vm.Domains {
			domain, _ := bootspec.ParseDomain(written)
			candidates[domain.Route()] = append(candidates[domain.Route()], candidate{to: addressAt(nic.Interface.Address, domain.Port), tier: rank})
		}
	}
	return candidates
}

// wrongSite tries each domain, and names above and below it. A wildcard covers one label, and yields to an exact name.
func (m *routerModel) wrongSite(table *netplan.Table) string {
	candidates := m.upstreams()
	routes := slices.Sorted(maps.Keys(candidates))
	for _, domain := range routes {
		base := strings.TrimPrefix(domain, "*.")
		for _, host := range []string{base, "www." + base, "a.b." + base, base + "/api/x", base + "x"} {
			owners := candidates[routeFor(routes, host)]
			if site := table.SiteOf(host); !isSiteOf(site, owners) {
				return fmt.Sprintf("%s leads to %+v, and its owners are %+v", host, site, owners)
			}
		}
	}
	return ""
}

func isSiteOf(site netplan.Site, owners []candidate) bool {
	if len(owners) == 0 {
		return site.Domain == ""
	}

	best := bestOf(owners)
	if best[0].tier == tierRefusing {
		return len(site.Upstreams) == 0
	}
	return areChosenFrom(site.Upstreams, best) && site.Waits == (best[0].tier == tierWaiting)
}

func (m *routerModel) wrongName(table *netplan.Table) string {
	isGone := func(nic netplan.NIC) bool { return !slices.Contains(m.nics, nic) }
	for _, nic := range m.nics {
		iface := nic.Interface
		for _, address := range []string{iface.Address, iface.Address6} {
			if found, _ := table.NICAt(netip.MustParseAddr(address)); found != nic {
				return fmt.Sprintf("%s has %s, which leads to {%v}", nic.VM.Name, address, found.VM)
			}
		}

		shared := slices.Clone(iface.Aliases)
		if nic.VM.Service != "" {
			shared = append(shared, path.Base(nic.VM.Service))
		}
		for _, name := range append(shared, nic.VM.Name) {
			want := [2]string{iface.Address, iface.Address6}
			if iface.ServiceAddress != "" && slices.Contains(shared, name) {
				want = [2]string{iface.ServiceAddress, iface.ServiceAddress6}
			}

			found := table.NICsNamed(iface.Network, strings.ToLower(name))
			if !slices.Contains(found, nic) || slices.ContainsFunc(found, isGone) || nic.AddressesFor(name) != want {
				return fmt.Sprintf("%s has the name %s, which leads to %v at %v", nic.VM.Name, name, found, nic.AddressesFor(name))
			}
		}
	}
	return ""
}

// wrongWayOut checks that guests "reach no other network, no address of a node, and no metadata service".
func (m *routerModel) wrongWayOut(table *netplan.Table) string {
	for _, network := range m.rows.Networks {
		if network.Spec.Bridge != "" {
			continue
		}

		for _, p := range m.probesFrom(network.Spec) {
			want := p.isOpen && !network.Spec.Internal
			if table.MayLeave(network.Name, netplan.TCP, p.to) != want {
				return fmt.Sprintf("the network %s {%v} reaches %v: %t", network.Name, network.Spec, p.to, !want)
			}
		}
	}
	return ""
}

// probe is a TCP connection, and whether a network that is not internal allows it.
type probe struct {
	to     netip.AddrPort
	isOpen bool
}

func (m *routerModel) probesFrom(network *logv1.NetworkSpec) []probe {
	probes := []probe{
		{addressAt("8.8.8.8", 80), true},
		{addressAt("172.31.250.1", 80), !m.rows.Config.GetBlockLan()},
		{addressAt("169.254.169.254", 80), false},
		{addressAt("::ffff:127.0.0.1", 80), false},
	}
	for _, vm := range m.rows.Endpoints {
		for _, iface := range vm.Interfaces {
			for _, written := range []string{iface.Address, iface.Address6} {
				if written != "" {
					probes = append(probes, probe{addressAt(written, 80), false})
				}
			}
		}
	}

	ports := []uint32{22}
	for _, allowed := range network.HostPorts {
		ports = append(ports, allowed.Port, min(allowed.Port+allowed.Count, 65535))
	}
	for _, port := range ports {
		isOpen := slices.ContainsFunc(network.HostPorts, func(allowed *logv1.PortRange) bool {
			return allowed.Protocol != blixardv1.Protocol_PROTOCOL_UDP && allowed.Port <= port && port < allowed.Port+max(allowed.Count, 1)
		})
		for _, address := range m.nodeAddresses() {
			probes = append(probes, probe{addressAt(address, uint16(port)), isOpen})
		}
	}
	return probes
}

func (m *routerModel) nodeAddresses() (list []string) {
	for _, peer := range m.rows.Peers {
		for _, prefix := range peer.Addresses {
			address, _, _ := strings.Cut(prefix, "/")
			list = append(list, address)
		}
	}
	for _, floating := range m.rows.FloatingAddresses {
		if floating.Verified {
			list = append(list, floating.Address)
		}
	}
	return list
}
