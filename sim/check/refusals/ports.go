package refusals

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// maxPorts is the number of ports that a VM of an editor may publish (docs/spec/networks.md).
const maxPorts = 1000

// ports is a range of ports of the hosts, without the end. The address is "" for all addresses.
type ports struct {
	first, end uint32
	isUDP      bool
	address    string
}

func portsOf(r *logv1.PortRange) ports {
	return ports{first: r.Port, end: r.Port + max(r.Count, 1), isUDP: r.Protocol == blixardv1.Protocol_PROTOCOL_UDP}
}

func portsIn(spec *blixardv1.VMSpec) (list []ports) {
	for _, nic := range spec.NetworkInterfaces() {
		for _, forward := range nic.Ports {
			r := portsOf(&logv1.PortRange{Port: forward.HostPort, Count: forward.Count, Protocol: forward.Protocol})
			r.address = forward.Address
			list = append(list, r)
		}
	}
	return list
}

func countPorts(spec *blixardv1.VMSpec) (n uint32) {
	for _, r := range portsIn(spec) {
		n += r.end - r.first
	}
	return n
}

func (r ports) has(port uint32) bool { return r.first <= port && port < r.end }

// overlaps reports whether a packet can match both ranges.
func (r ports) overlaps(o ports) bool {
	return r.sharesAddress(o) && r.isUDP == o.isUDP && (r.has(o.first) || o.has(r.first))
}

func (r ports) sharesAddress(o ports) bool {
	if r.address == "" || o.address == "" {
		return true
	}

	a, _ := netip.ParseAddr(r.address)
	b, _ := netip.ParseAddr(o.address)
	hasWildcard := a.IsUnspecified() || b.IsUnspecified()
	return a == b || (hasWildcard && a.Is4() == b.Is4())
}

// hasPublisher reports whether a container of a VM publishes matching ports. A VM that is stopped or being deleted publishes none.
func (p *prediction) hasPublisher(matches func(*logv1.VM, ports) bool) bool {
	return p.anyVM(func(vm *logv1.VM) bool {
		if vm.Deallocated || vm.Deleting {
			return false
		}
		return slices.ContainsFunc(record.Containers(vm), func(container *logv1.VM) bool {
			return slices.ContainsFunc(portsIn(container.Spec), func(r ports) bool { return matches(container, r) })
		})
	})
}

func (p *prediction) isPublished(r *logv1.PortRange) bool {
	return p.hasPublisher(func(_ *logv1.VM, o ports) bool { return o.overlaps(portsOf(r)) })
}

// portRights has the refusals for the ports and services that only an admin may use. A VM keeps those that it has.
func (p *prediction) portRights(vm *logv1.VM, spec *blixardv1.VMSpec) {
	if !p.isRestricted() {
		return
	}

	lowest := p.Meta().Settings.GetUnprivilegedPortStart()
	isPrivileged := func(r ports) bool { return r.first < lowest }
	oldPorts := portsIn(vm.Spec)
	isNewAndPrivileged := func(r ports) bool { return isPrivileged(r) && !slices.Contains(oldPorts, r) }
	p.must(text.PortIsPrivileged, slices.ContainsFunc(portsIn(spec), isNewAndPrivileged))
	p.must(text.TooManyPorts, countPorts(spec) > max(maxPorts, countPorts(vm.Spec)))

	for _, service := range vmspec.Services(spec) {
		hasPrivilegedReplica := func(other *logv1.VM) bool {
			return !other.Deleting && slices.ContainsFunc(bootspec.Containers(other.Spec), func(container bootspec.Container) bool {
				hasRights := len(other.Spec.AttachedShares()) > 0 || slices.ContainsFunc(portsIn(container.Spec), isPrivileged)
				return container.Spec.Service == service && hasRights
			})
		}
		joinsService := !slices.Contains(vmspec.Services(vm.Spec), service)
		p.must(text.ServiceIsPrivileged, joinsService && p.anyVM(hasPrivilegedReplica))
	}
}

// port has the refusals for one range of a spec. A range that the VM has already must be checked again only for a start.
func (p *prediction) port(vm *logv1.VM, spec *blixardv1.VMSpec, wanted ports) {
	rule := ignore
	if p.isStart || !slices.Contains(portsIn(vm.Spec), wanted) {
		rule = p.must
	}

	collides := func(other *logv1.VM, published ports) bool {
		isSameService := spec.Service != "" && spec.Service == other.Spec.Service
		return other.Uid != vm.Uid && !isSameService && published.overlaps(wanted)
	}
	isTaken := !vm.Deallocated && p.hasPublisher(collides)
	surelyPublishes := p.isStart || !p.VM(vm.Name).GetDeallocated() // an update seldom starts a VM that has finished
	rule(text.PortIsPublished, isTaken && surelyPublishes)

	rule(text.PortIsAllowed, p.isHostPortOfNetwork(wanted))
	rule(text.PortAddressUnknown, !p.isAddressOfHosts(wanted.address))
	rule(text.PortOfNode, p.anyNode(wanted.hasPortOf))
}

// isHostPortOfNetwork reports whether a network lets its VMs reach one of some ports on their hosts.
func (p *prediction) isHostPortOfNetwork(wanted ports) bool {
	return newest.Any(p.Records, func(n *logv1.ClusterNetwork) bool {
		return slices.ContainsFunc(n.Spec.HostPorts, func(r *logv1.PortRange) bool { return portsOf(r).overlaps(wanted) })
	})
}

// hasPortOf reports whether a range has the port of a member's API or tunnel.
func (r ports) hasPortOf(n *logv1.Node) bool {
	if n.Lost {
		return false
	}
	apiPort, _ := strconv.Atoi(n.Address[strings.LastIndexByte(n.Address, ':')+1:])
	return r.has(uint32(apiPort)) || r.has(n.Host.GetNetwork().GetPort())
}

// isAddressOfHosts reports whether a host would offer the ports that are limited to an address.
func (p *prediction) isAddressOfHosts(address string) bool {
	parsed, err := netip.ParseAddr(address)
	if err != nil { // the ports are not limited, or validation refuses the address
		return true
	}
	if parsed.IsUnspecified() || parsed.IsLoopback() {
		return true
	}
	if p.floatingAddress(address).GetVerified() {
		return true
	}

	hasAddress := func(prefix string) bool { return strings.HasPrefix(prefix, address+"/") }
	return p.anyNode(func(node *logv1.Node) bool {
		return slices.ContainsFunc(node.Host.GetNetwork().GetAddresses(), hasAddress)
	})
}
