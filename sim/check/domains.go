package check

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// The promises about domains. servicesChecker adds that a replica is withdrawn from its domains before it stops.
const (
	OneOwnerOfDomain  = "a domain has one owner"
	IngressIsConfined = "the ingress reaches only the ports of domains"
)

// domainsChecker checks the claims in each state, and each table of a host that is as new as the state.
type domainsChecker struct {
	*env
	// names has each NAME[/PATH] that a VM has ever had.
	names []string
}

func (ck *domainsChecker) subscribe(w *env) {
	ck.env = w
	w.onEntry(func(_ *env, latest *newest.State) {
		for _, change := range latest.ChangedVMs {
			if change.New != nil && change.New == latest.VMs[change.Name] && change.New.Spec != change.Old.GetSpec() {
				ck.checkClaims(change.New)
			}
		}
	})
	on(w, func(e world.TableApplied) {
		isCurrent := e.Machine.Generation == w.Generation && e.Machine.Table.Revision() == w.Newest.Index
		if isCurrent && len(ck.names) > 0 {
			ck.checkTable(e.Machine)
		}
	})
}

func (ck *domainsChecker) checkClaims(vm *logv1.VM) {
	for _, container := range record.Containers(vm) {
		for _, domain := range bootspec.Domains(container.Spec) {
			if !slices.Contains(ck.names, domain.Route()) {
				ck.names = append(ck.names, domain.Route())
			}
			for _, other := range allContainers(&ck.Newest) {
				byPath, byProject := fit.BlocksDomain(other, container.Spec.Service, container.Project, domain)
				isBlocked := byPath || byProject
				if other.Name != container.Name && !container.Deleting && isBlocked {
					ck.FailRun(OneOwnerOfDomain, "index %d: %s and %s both have %s", ck.Newest.Index, container.Name, other.Name, domain.Route())
				}
			}
		}
	}
}

func (ck *domainsChecker) checkTable(machine *world.Machine) {
	ck.checks["domains"]++
	want := entries{}
	for _, container := range allContainers(&ck.Newest) {
		if container.Spec.Service == bootspec.IngressService && firstRouted(container).IsValid() {
			want.add("from", firstRouted(container))
		}
		for _, domain := range bootspec.Domains(container.Spec) {
			want.add("to", netip.AddrPortFrom(firstRouted(container), domain.Port))
		}
	}

	got := entries{}
	for address := range machine.Table.Plan.Ingresses.All() { // any order: fills a set
		got.add("from", address)
	}
	for upstream := range machine.Table.Plan.Upstreams.All() { // any order: fills a set
		got.add("to", upstream)
	}
	if !maps.Equal(got, want) {
		ck.FailRun(IngressIsConfined, "index %d: %s allows %v, want %v", ck.Newest.Index, machine.Name, got, want)
	}

	for _, name := range ck.names {
		if why := ck.wrongSite(ck.domainFor(name), machine.Table.SiteOf(name)); why != "" {
			ck.FailRun(OnlyHealthyReplicas, "index %d: on %s, %s %s", ck.Newest.Index, machine.Name, name, why)
		}
	}
}

// domainFor returns the NAME[/PATH] that gets a request for HOST[/PATH], or "".
func (ck *domainsChecker) domainFor(request string) string {
	var routes []string
	for _, container := range allContainers(&ck.Newest) {
		for _, domain := range bootspec.Domains(container.Spec) {
			routes = append(routes, domain.Route())
		}
	}
	return routeFor(routes, request)
}

// routeFor chooses as docs/spec/ingress.md describes: the host name or else its wildcard, and then the longest path.
func routeFor(routes []string, request string) string {
	host, _, _ := strings.Cut(request, "/")
	hasHost := func(route string) bool { return strings.HasPrefix(route+"/", host+"/") }
	if !slices.ContainsFunc(routes, hasHost) {
		_, parent, _ := strings.Cut(request, ".")
		request = "*." + parent
	}

	for !slices.Contains(routes, request) {
		slash := strings.LastIndexByte(request, '/')
		if slash < 0 {
			return ""
		}
		request = request[:slash]
	}
	return request
}

// wrongSite returns what is wrong with the site of a domain, or "".
func (ck *domainsChecker) wrongSite(name string, site netplan.Site) string {
	var owners, reportedHealthy []netip.AddrPort
	hasHealthy := false
	for _, container := range allContainers(&ck.Newest) {
		for _, domain := range bootspec.Domains(container.Spec) {
			if domain.Route() != name || !container.Run {
				continue
			}

			if site.Plain && !domain.Plain {
				return "is served without TLS, although " + container.Name + " requires it"
			}

			upstream := netip.AddrPortFrom(firstRouted(container), domain.Port)
			owners = append(owners, upstream)
			if container.Status.GetReplica() == serving {
				reportedHealthy = append(reportedHealthy, upstream)
				runs := container.Status.Phase == logv1.Phase_PHASE_RUNNING && !container.Placement.GetHeld() && !record.HasFinished(container)
				hasHealthy = hasHealthy || (runs && isHealthy(&ck.Newest, container))
			}
		}
	}

	allowed := owners
	if hasHealthy {
		allowed = reportedHealthy
	}
	hasOther := slices.ContainsFunc(site.Upstreams, func(u netip.AddrPort) bool { return !slices.Contains(allowed, u) })
	leadsNowhere := site.Waits || len(site.Upstreams) == 0
	if hasOther || (hasHealthy && leadsNowhere) {
		return fmt.Sprintf("leads to %+v, want some of %v", site, allowed)
	}
	return ""
}

// firstRouted returns the address at which the ingress reaches a container, or the zero value.
func firstRouted(container *logv1.VM) netip.Addr {
	if i := slices.IndexFunc(container.Attachments, fit.IsRouted); i >= 0 {
		return netip.MustParseAddr(container.Attachments[i].Address)
	}
	return netip.Addr{}
}

// isChosenUpstream reports whether an ingress with a table would send new requests to the replica with an address.
func isChosenUpstream(table *netplan.Table, address netip.Addr) bool {
	nic, _ := table.NICAt(address)
	return nic.VM.GetService() != "" && slices.ContainsFunc(nic.VM.Domains, func(domain string) bool {
		parsed, _ := bootspec.ParseDomain(domain)
		site := table.SiteOf(parsed.Route())
		return !site.Waits && slices.ContainsFunc(site.Upstreams, func(u netip.AddrPort) bool { return u.Addr() == address })
	})
}
