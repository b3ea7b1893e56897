package refusals

import (
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

// maxPorts is the number of ports that a VM of an editor may publish (docs/networks.md).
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
	for _, w := range spec.NetworkInterfaces() {
		for _, f := range w.Ports {
			r := portsOf(&logv1.PortRange{Port: f.HostPort, Count: f.Count, Protocol: f.Protocol})
			r.address = f.Address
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
	a, _ := netip.ParseAddr(r.address)
	b, _ := netip.ParseAddr(o.address)
	sharesAddress := r.address == "" || o.address == "" || a == b || a.Is4() == b.Is4() && (a.IsUnspecified() || b.IsUnspecified())
	return sharesAddress && r.isUDP == o.isUDP && (r.has(o.first) || o.has(r.first))
}

// hasPublisher reports whether a VM publishes matching ports. A VM that is stopped or being deleted publishes none.
func (p *prediction) hasPublisher(matches func(*logv1.VM, ports) bool) bool {
	return newest.Any(p.Records, func(vm *logv1.VM) bool {
		return !vm.Deallocated && !vm.Deleting && slices.ContainsFunc(portsIn(vm.Spec), func(r ports) bool { return matches(vm, r) })
	})
}

func (p *prediction) isPublished(r *logv1.PortRange) bool {
	return p.hasPublisher(func(_ *logv1.VM, o ports) bool { return o.overlaps(portsOf(r)) })
}

// portRights has the refusals for the ports and services that only an admin may use. A VM keeps those that it has.
func (p *prediction) portRights(vm *logv1.VM, spec *blixardv1.VMSpec) {
	rule := p.may
	lowest := p.Meta().Settings.GetUnprivilegedPortStart()
	if p.isRestricted() {
		rule = p.must
	} else if p.cmd.Credential == nil {
		return
	}
	had := portsIn(vm.Spec)
	rule(text.PortIsPrivileged, slices.ContainsFunc(portsIn(spec), func(r ports) bool { return r.first < lowest && !slices.Contains(had, r) }))
	rule(text.TooManyPorts, countPorts(spec) > max(maxPorts, countPorts(vm.Spec)))
	joins := differs(spec.GetService(), vm.Spec.GetService())
	p.may(text.ServiceIsPrivileged, joins)
	rule(text.ServiceIsPrivileged, joins && newest.Any(p.Records, func(o *logv1.VM) bool {
		isPrivileged := len(o.Spec.AttachedShares()) > 0 || slices.ContainsFunc(portsIn(o.Spec), func(r ports) bool { return r.first < lowest })
		return o.Spec.Service == spec.Service && !o.Deleting && isPrivileged
	}))
}

// port has the refusals for one range of a spec. A range that the VM has already must be checked again only for a start.
func (p *prediction) port(vm *logv1.VM, spec *blixardv1.VMSpec, wanted ports) {
	rule := p.may
	if p.isStart || !slices.Contains(portsIn(vm.Spec), wanted) {
		rule = p.must
	}
	isTaken := !vm.Deallocated && p.hasPublisher(func(o *logv1.VM, r ports) bool {
		return o.Uid != vm.Uid && (spec.Service == "" || spec.Service != o.Spec.Service) && r.overlaps(wanted)
	})
	p.may(text.PortIsPublished, isTaken)
	rule(text.PortIsPublished, isTaken && (p.isStart || !p.VM(vm.Name).GetDeallocated())) // an update seldom starts a VM that has finished
	rule(text.PortIsAllowed, newest.Any(p.Records, func(n *logv1.ClusterNetwork) bool {
		return slices.ContainsFunc(n.Spec.HostPorts, func(r *logv1.PortRange) bool { return portsOf(r).overlaps(wanted) })
	}))
	rule(text.PortAddressUnknown, !p.isAddressOfHosts(wanted.address))
	rule(text.PortOfNode, newest.Any(p.Records, func(n *logv1.Node) bool {
		api, _ := strconv.Atoi(n.Address[strings.LastIndexByte(n.Address, ':')+1:])
		return !n.Lost && (wanted.has(uint32(api)) || wanted.has(n.Host.GetNetwork().GetPort()))
	}))
}

// isAddressOfHosts reports whether a host would offer the ports that are limited to an address.
func (p *prediction) isAddressOfHosts(address string) bool {
	a, err := netip.ParseAddr(address)
	return err != nil || a.IsUnspecified() || a.IsLoopback() || newest.Named[*logv1.FloatingAddress](p.Records, address).GetVerified() ||
		newest.Any(p.Records, func(n *logv1.Node) bool {
			return slices.ContainsFunc(n.Host.GetNetwork().GetAddresses(), func(own string) bool { return strings.HasPrefix(own, address+"/") })
		})
}
