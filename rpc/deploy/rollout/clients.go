package rollout

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// noteClients reports which addresses each service with a published port sees of its outside clients.
func (p *Plan) noteClients() {
	if p.Options.Down || !p.HasChanges() {
		return
	}

	var reachedByIPv6 []*blixardv1.PortForward
	for _, g := range p.Services() {
		if g.Spec == nil || len(g.VMs) == 0 {
			continue
		}

		ports := publicPorts(g.Spec)
		if len(ports) == 0 {
			continue
		}
		if note := p.describeClients(g.Name, g.VMs[0].Spec, ports); note != "" {
			p.Notes = append(p.Notes, note)
		}

		// An earlier plan has had the note about the ports that the service already has.
		earlier := reject(publicPorts(g.VMs[0].Before.GetSpec()), isAtIPv4)
		isKnown := func(port *blixardv1.PortForward) bool {
			return slices.ContainsFunc(earlier, func(e *blixardv1.PortForward) bool {
				return e.GuestPort == port.GuestPort && e.HostMode == port.HostMode
			})
		}
		reachedByIPv6 = append(reachedByIPv6, reject(reject(ports, isAtIPv4), isKnown)...)
	}
	if p.Project.Name != bootspec.IngressProject { // Caddy listens in both families
		p.noteIPv6Clients(reachedByIPv6)
	}
}

// publicPorts returns the published ports that other machines can reach. The spec may be nil.
func publicPorts(spec *blixardv1.VMSpec) (ports []*blixardv1.PortForward) {
	for _, nic := range spec.NetworkInterfaces() {
		ports = append(ports, reject(nic.Ports, isAtLoopback)...)
	}
	return ports
}

// noteIPv6Clients reports the exception for programs without IPv6. Only a running guest shows whether it applies.
func (p *Plan) noteIPv6Clients(ports []*blixardv1.PortForward) {
	hasRoot := p.countHostsIn(blixardv1.NetworkMode_NETWORK_MODE_ROOT) > 0
	for _, port := range ports {
		if port.HostMode {
			addOnce(&p.Notes, "In host mode, a program that listens only at 0.0.0.0 refuses IPv6 clients.")
		} else if hasRoot {
			addOnce(&p.Notes, "A program without IPv6 sees IPv6 clients with a substitute address. If it needs the real ones, make it listen at '::'.")
		}
	}
}

func (p *Plan) countHostsIn(mode blixardv1.NetworkMode) int {
	return len(filter(p.cluster.Nodes, func(n *blixardv1.Node) bool { return n.Status.GetNetworkMode() == mode }))
}

func isAtIPv4(port *blixardv1.PortForward) bool {
	address, _ := netip.ParseAddr(port.Address)
	return address.Is4()
}

func isAtLoopback(port *blixardv1.PortForward) bool {
	address, _ := netip.ParseAddr(port.Address)
	return address.IsLoopback()
}

// describeClients returns "" for a single host with root, where a service sees its clients, as in Docker.
// service is VMSpec.service, which may be empty.
func (p *Plan) describeClients(name string, spec *blixardv1.VMSpec, ports []*blixardv1.PortForward) string {
	withRoot := p.countHostsIn(blixardv1.NetworkMode_NETWORK_MODE_ROOT)
	withoutRoot := p.countHostsIn(blixardv1.NetworkMode_NETWORK_MODE_ROOTLESS)
	if withoutRoot == 0 && withRoot <= 1 {
		return ""
	}
	if withRoot == 0 {
		return name + " can't see the IP addresses of its clients, because Blixard forwards ports through a proxy on hosts where it doesn't run as root."
	}

	note := name + " sees the addresses of the clients that connect to a host where it runs; "
	isPassedOn := slices.ContainsFunc(ports, func(port *blixardv1.PortForward) bool { return !port.HostMode })
	if isPassedOn {
		note += "other hosts replace them with a substitute address."
	} else {
		note += "other hosts refuse them."
	}
	if withoutRoot > 0 {
		note += " Hosts without root pass all clients on with a substitute address."
	}
	// The visitors of a domain come through the ingress, so the address should continue to follow that.
	if spec.GetService() != "" && len(spec.GetDomains()) == 0 {
		note += p.describeFollower(spec.GetService())
	}
	return note
}

// describeFollower returns a sentence about a floating address that follows a service, or could follow it, or "".
func (p *Plan) describeFollower(service string) string {
	following := func(service string) *blixardv1.Address {
		return find(p.cluster.Addresses, func(a *blixardv1.Address) bool {
			lacksHost := a.Status != nil && a.Status.Node == ""
			return !lacksHost && cmp.Or(a.Service, bootspec.IngressService) == service
		})
	}
	if follower := following(service); follower != nil {
		return fmt.Sprintf(" The address %s follows it.", follower.Address)
	}
	if free := following(bootspec.IngressService); free != nil {
		return fmt.Sprintf(" If it needs the real ones, 'blixard address update %s --service %s' makes that address follow it.",
			advice.Word(free.Address), service)
	}
	return ""
}
