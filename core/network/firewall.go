package network

import (
	"net/netip"
	"regexp"
	"slices"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The limits of a PortVerdict.
const (
	maxChains        = 4
	maxClosedSubnets = 8
)

// chainWord matches the names that are safe in a command for root's shell.
var chainWord = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}$`)

// cleanFirewall is the part of CleanReport for HostNetwork.firewall, which may be nil.
func cleanFirewall(reported *logv1.HostFirewall) *logv1.HostFirewall {
	if reported == nil {
		return nil
	}

	clean := &logv1.HostFirewall{Filters: reported.Filters}
	for _, verdict := range head(reported.Ports, maxEntries) {
		clean.Ports = append(clean.Ports, &logv1.PortVerdict{
			Ports:         checkedForm(verdict.GetPorts()),
			Access:        verdict.GetAccess(),
			Chains:        cleanChains(verdict.GetChains()),
			ClosedSubnets: cleanPrefixes(verdict.GetClosedSubnets(), maxClosedSubnets),
			IpVersion:     verdict.GetIpVersion(),
		})
	}
	return clean
}

// cleanChains returns nil unless all chains are valid, because a command for some of them would not open the port.
func cleanChains(reported []*logv1.FirewallChain) (clean []*logv1.FirewallChain) {
	if len(reported) > maxChains {
		return nil
	}
	for _, c := range reported {
		for _, word := range []string{c.GetProgram(), c.GetFamily(), c.GetTable(), c.GetName()} {
			if !chainWord.MatchString(word) {
				return nil
			}
		}
		clean = append(clean, &logv1.FirewallChain{Program: c.Program, Family: c.Family, Table: c.Table, Name: c.Name, ByRule: c.ByRule})
	}
	return clean
}

// checkedForm returns a range as hosts report it: with a count and a protocol, and without 0.0.0.0 or ::.
func checkedForm(p *blixardv1.PortForward) *blixardv1.PortForward {
	form := &blixardv1.PortForward{
		HostPort:  p.GetHostPort(),
		GuestPort: p.GetGuestPort(),
		Count:     max(p.GetCount(), 1),
		Protocol:  cleanProtocol(p.GetProtocol()),
	}
	if address, err := netip.ParseAddr(p.GetAddress()); err == nil && !address.IsUnspecified() {
		form.Address = address.WithZone("").String()
	}
	return form
}

// PublicPorts returns the ports that a VM publishes at other addresses than a loopback one, in the form of
// PortVerdict.ports. The VM may be nil.
func PublicPorts(vm *logv1.VM) (list []*blixardv1.PortForward) {
	for _, ports := range allPublished(vm) {
		if address, _ := netip.ParseAddr(ports.Address); !address.IsLoopback() {
			list = append(list, checkedForm(ports))
		}
	}
	return list
}

func firewallOf(node *logv1.Node) *logv1.HostFirewall {
	return node.GetHost().GetNetwork().GetFirewall()
}

// mayFilter reports whether a node is a host with root that is not known to admit the clients of all published ports.
func mayFilter(node *logv1.Node) bool {
	hasRoot := node.GetHost().GetNetwork().GetMode() == logv1.NetworkMode_NETWORK_MODE_ROOT
	return hasRoot && (firewallOf(node) == nil || firewallOf(node).Filters)
}

// VerdictOf returns what the firewall of a node does with one of the PublicPorts, or nil until the node has checked that.
func VerdictOf(node *logv1.Node, ports *blixardv1.PortForward) *logv1.PortVerdict {
	if !mayFilter(node) {
		return &logv1.PortVerdict{Ports: ports, Access: logv1.PortAccess_PORT_ACCESS_OPEN}
	}
	for _, verdict := range firewallOf(node).GetPorts() {
		if verdict.Ports.HostPort == ports.HostPort && logv1.Equal(verdict.Ports, ports) {
			return verdict
		}
	}
	return nil
}

// floatingPorts are the published ports that matter for the choice of an address's holder.
type floatingPorts struct {
	address netip.Addr
	// ofService has the PublicPorts of the service that the address follows. Without any, all ports matter.
	ofService []*blixardv1.PortForward
}

func (f floatingPorts) isOffered(verdict *logv1.PortVerdict) bool {
	return verdict.Ports.Address == "" || verdict.Ports.Address == f.address.String()
}

// isClosed reports whether a range matters, and no client reaches it at the address. The verdict may be nil.
func (f floatingPorts) isClosed(verdict *logv1.PortVerdict) bool {
	hasAddress := func(subnet string) bool { return netip.MustParsePrefix(subnet).Contains(f.address) }
	if !slices.ContainsFunc(verdict.GetClosedSubnets(), hasAddress) {
		return false
	}
	if !f.isOffered(verdict) {
		return false
	}
	isSame := func(ports *blixardv1.PortForward) bool { return logv1.Equal(ports, verdict.Ports) }
	return len(f.ofService) == 0 || slices.ContainsFunc(f.ofService, isSame)
}

// closedOn returns the ranges that the firewall of a node blocks. The node may be nil.
func (f floatingPorts) closedOn(node *logv1.Node) (list []*blixardv1.PortForward) {
	for _, verdict := range firewallOf(node).GetPorts() {
		if f.isClosed(verdict) {
			list = append(list, verdict.Ports)
		}
	}
	return list
}

// missedOn returns the closed ranges for which the address should leave a holder: those of its service, those that are
// published at it, or all if none is open. The owner may have closed any other port on purpose, and a move would expose it.
func (f floatingPorts) missedOn(holder *logv1.Node) []*blixardv1.PortForward {
	closed := f.closedOn(holder)
	isOpen := func(verdict *logv1.PortVerdict) bool { return f.isOffered(verdict) && !f.isClosed(verdict) }
	if len(f.ofService) > 0 || !slices.ContainsFunc(firewallOf(holder).GetPorts(), isOpen) {
		return closed
	}
	return slices.DeleteFunc(closed, func(ports *blixardv1.PortForward) bool { return ports.Address == "" })
}

// closedByMove returns the ranges that a host blocks, and the holder is not known to block. The holder may be nil.
func (f floatingPorts) closedByMove(holder, next *logv1.Node) []*blixardv1.PortForward {
	return slices.DeleteFunc(f.closedOn(next), func(ports *blixardv1.PortForward) bool { return f.isClosed(VerdictOf(holder, ports)) })
}

// moveMayClose reports whether a move closes a port, or leads to a host whose firewall is not known, as during its restart.
func (f floatingPorts) moveMayClose(holder, next *logv1.Node) bool {
	losesKnowledge := firewallOf(holder) != nil && firewallOf(next) == nil
	return losesKnowledge || len(f.closedByMove(holder, next)) > 0
}

// moveOpens reports whether a host admits a port that is missed on the holder. The host must have checked the port.
// Otherwise a new port that all hosts block would move the address away from the first to report it.
func (f floatingPorts) moveOpens(holder, next *logv1.Node) bool {
	return slices.ContainsFunc(f.missedOn(holder), func(ports *blixardv1.PortForward) bool {
		verdict := VerdictOf(next, ports)
		return verdict != nil && !f.isClosed(verdict)
	})
}

// PortsClosedByMove returns the ports of an address that a host blocks, and its holder does not, as "443/tcp".
func (s FloatingView) PortsClosedByMove(floating *logv1.FloatingAddress, next *logv1.Node) (list []string) {
	for _, ports := range s.rankingFor(floating).closedByMove(s.Node(floating.NodeId), next) {
		list = append(list, vmspec.FormatPorts(vmspec.HostPorts(ports)))
	}
	return list
}
