package netplan

import (
	"net/netip"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The ingress is on no network of the VMs that it serves. It asks its host's name server for the upstreams of a domain,
// and connects to their own IPv4 addresses. No host translates these connections, so they survive a live move of either end.

// planDomains counts the entries of a VM that is the ingress, or has domains.
func (t *Table) planDomains(vm *logv1.Endpoint, d direction) {
	first := slices.IndexFunc(vm.Interfaces, func(iface *logv1.EndpointInterface) bool { return iface.Address6 != "" })
	if first < 0 {
		return
	}
	nic := NIC{VM: vm, Interface: vm.Interfaces[first]}
	address := parseAddress(nic.Interface.Address)
	if !address.Is4() {
		return
	}

	if IsIngress(vm) {
		t.Plan.Ingresses.count(address, d)
	}
	for _, text := range vm.Domains {
		if domain, ok := bootspec.ParseDomain(text); ok {
			t.byDomain.update(domain.Name, nic, d)
			t.Plan.Upstreams.count(netip.AddrPortFrom(address, domain.Port), d)
		}
	}
}

// IsIngress reports whether a row is that of the ingress.
func IsIngress(vm *logv1.Endpoint) bool { return vm.Service == bootspec.IngressService }

// MayProxy reports whether a TCP connection is one from the ingress to the port of a domain.
func (t *Table) MayProxy(client netip.Addr, server netip.AddrPort) bool {
	return t.Plan.Ingresses.Has(client) && t.Plan.Upstreams.Has(server)
}

// Site is where the requests for one host name go.
type Site struct {
	// Domain is that name, or the wildcard that covers it. It is empty if no VM has either.
	Domain string
	// Upstreams are the replicas with the highest rank. It is empty if none runs or is about to.
	Upstreams []netip.AddrPort
	// Waits is set if Upstreams are not ready yet.
	Waits bool
}

// SiteOf returns the site of a host name in lower case. As in a certificate, a wildcard covers exactly one label.
func (t *Table) SiteOf(host string) Site {
	_, parent, _ := strings.Cut(host, ".")
	for _, domain := range []string{host, "*." + parent} {
		if nics := t.byDomain[domain]; len(nics) > 0 {
			return t.chooseUpstreams(domain, nics)
		}
	}
	return Site{}
}

func (t *Table) chooseUpstreams(domain string, nics []NIC) Site {
	site := Site{Domain: domain}
	best := soon
	for _, nic := range nics {
		r := t.upstreamRank(nic.VM)
		if r > best {
			best = r
			site.Upstreams = nil
		}
		if r == best {
			site.Upstreams = append(site.Upstreams, upstreamOf(nic, domain))
		}
	}
	site.Waits = best == soon && len(site.Upstreams) > 0
	return site
}

// upstreamRank ranks a replica as a published port does. The row of a VM without a service has no health.
func (t *Table) upstreamRank(vm *logv1.Endpoint) rank {
	switch {
	case vm.Service != "":
		_, atPorts := t.services.ranksOf(vm, false)
		return atPorts
	case vm.Stopped || vm.NodeId == 0:
		return never
	}
	return healthy
}

func upstreamOf(nic NIC, name string) netip.AddrPort {
	for _, text := range nic.VM.Domains {
		if domain, _ := bootspec.ParseDomain(text); domain.Name == name {
			return netip.AddrPortFrom(parseAddress(nic.Interface.Address), domain.Port)
		}
	}
	return netip.AddrPort{}
}
