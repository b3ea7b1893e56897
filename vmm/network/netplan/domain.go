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
	names := map[string]bool{}
	for _, text := range vm.Domains {
		if domain, ok := bootspec.ParseDomain(text); ok {
			if !names[domain.Name] { // a VM may have several paths of one name
				t.byDomain.update(domain.Name, nic, d)
			}
			names[domain.Name] = true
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

// Site is where the requests for one host name and one path go.
type Site struct {
	// Domain is that name, or the wildcard that covers it. It is empty if no VM has either.
	Domain string
	// Plain is set if all owners are served with HTTP.
	Plain bool
	// Upstreams are the replicas with the highest rank. It is empty if none runs or is about to.
	Upstreams []netip.AddrPort
	// Waits is set if Upstreams are not ready yet.
	Waits bool
}

// HostName is what all domains with one name have in common.
type HostName struct {
	// Domain is as in Site.
	Domain string
	// HasPaths is set if the site of a request depends on its path.
	HasPaths bool
	// NeedsCertificate is set unless all those domains are plain.
	NeedsCertificate bool
}

// HostNameOf describes a host name in lower case.
func (t *Table) HostNameOf(host string) (name HostName) {
	for _, owner := range t.ownersOf(host) {
		name.Domain = owner.domain.Name
		name.HasPaths = name.HasPaths || owner.domain.Path != ""
		name.NeedsCertificate = name.NeedsCertificate || !owner.domain.Plain
	}
	return name
}

// SiteOf returns the site of HOST[/PATH] in lower case. The domain with the longest path that matches whole segments
// takes precedence, even if it is stopped.
func (t *Table) SiteOf(request string) Site {
	host, rest, _ := strings.Cut(request, "/")
	path := "/" + rest + "/"

	var matches []domainOwner
	longest := 0
	for _, owner := range t.ownersOf(host) {
		length := len(owner.domain.Path)
		if length < longest || !strings.HasPrefix(path, owner.domain.Path+"/") {
			continue
		}

		if length > longest {
			longest = length
			matches = nil
		}
		matches = append(matches, owner)
	}

	if len(matches) == 0 {
		return Site{}
	}
	return t.chooseUpstreams(matches)
}

// domainOwner is one domain of one VM.
type domainOwner struct {
	nic    NIC
	domain bootspec.Domain
}

// ownersOf returns the domains with a host name, or else those of its wildcard. As in a certificate, a wildcard covers
// exactly one label.
func (t *Table) ownersOf(host string) (owners []domainOwner) {
	name := host
	if len(t.byDomain[name]) == 0 {
		_, parent, _ := strings.Cut(host, ".")
		name = "*." + parent
	}

	for _, nic := range t.byDomain[name] {
		for _, text := range nic.VM.Domains {
			if domain, _ := bootspec.ParseDomain(text); domain.Name == name {
				owners = append(owners, domainOwner{nic: nic, domain: domain})
			}
		}
	}
	return owners
}

func (t *Table) chooseUpstreams(owners []domainOwner) Site {
	site := Site{Domain: owners[0].domain.Name, Plain: true}
	best := soon
	for _, owner := range owners {
		site.Plain = site.Plain && owner.domain.Plain

		r := t.upstreamRank(owner.nic.VM)
		if r > best {
			best = r
			site.Upstreams = nil
		}
		if r == best {
			site.Upstreams = append(site.Upstreams, netip.AddrPortFrom(parseAddress(owner.nic.Interface.Address), owner.domain.Port))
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
