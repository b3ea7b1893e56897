// Package ingress reports on the domains of a cluster, for the API, the metrics and the alerts.
//
//	the state: domains and replicas ──► Monitor ◄── the host of the ingress, which probes each domain
//
// The results are not replicated. Each server asks for itself, and the host keeps its answers for a while.
package ingress

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/ctxtime"
)

const (
	pollInterval = 20 * time.Second
	callTimeout  = 15 * time.Second
)

// Monitor is IngressService, and keeps the newest status of each domain's certificate.
type Monitor struct {
	Store backend.Store
	Hosts *hostapi.Client

	mu     sync.Mutex
	recent map[string]*blixardv1.DomainStatus
}

// GetIngress implements IngressService.
func (m *Monitor) GetIngress(ctx context.Context, req *blixardv1.GetIngressRequest) (*blixardv1.Ingress, error) {
	view, err := m.Store.State(ctx, backend.Stale)
	if err != nil {
		return nil, err
	}

	ingress := &blixardv1.Ingress{Domains: domainsOf(view, req.Domains)}
	vm := view.Ingress()
	if vm == nil {
		return ingress, nil
	}
	ingress.Vm = vm.Name
	ingress.Node = vm.Placement.GetNode()
	ingress.Addresses = view.IngressAddresses()
	if err := m.inspect(ctx, view, ingress.Domains, false); err != nil {
		ingress.Message = err.Error()
	}
	return ingress, nil
}

// Run keeps the result of Certificates up to date, until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	for {
		if !ctxtime.Sleep(ctx, pollInterval) {
			return
		}
		if view := m.Store.Recent(); view != nil {
			m.poll(ctx, view)
		}
	}
}

// Certificates returns the last known status of each domain, by its name. It is empty without an ingress.
func (m *Monitor) Certificates() map[string]*blixardv1.DomainStatus {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.recent)
}

func (m *Monitor) poll(ctx context.Context, view *cluster.State) {
	var domains []*blixardv1.Domain
	if view.Ingress() != nil {
		domains = namesWithCertificates(view)
		_ = m.inspect(ctx, view, domains, true) // an ingress that is down has an alert of its own
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	previous := m.recent
	m.recent = map[string]*blixardv1.DomainStatus{}
	for _, domain := range domains {
		if status := cmp.Or(domain.Status, previous[domain.Name]); status != nil {
			m.recent[domain.Name] = status
		}
	}
}

// inspect sets the statuses of domains. The state must have an ingress.
func (m *Monitor) inspect(ctx context.Context, view *cluster.State, domains []*blixardv1.Domain, cached bool) error {
	vm := view.Ingress()
	if vm.Placement == nil || vm.Status.GetPhase() != logv1.Phase_PHASE_RUNNING {
		return errors.New("the ingress does not run")
	}

	request := &hostv1.InspectDomainsRequest{VmUid: vm.Uid, Cached: cached}
	for _, domain := range domains {
		request.Names = append(request.Names, domain.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	response, err := m.Hosts.InspectDomains(ctx, view.Node(vm.Placement.NodeId), request)
	if err != nil {
		return err
	}

	for _, domain := range domains {
		domain.Status = response.Statuses[domain.Name]
		if domain.Status.GetReason() == string(vocab.DomainNoAnswer) { // the request to the host has only names
			domain.Status.Message += fmt.Sprintf(" (port %d of %s)", domain.Port, domain.Owner)
		}
	}
	return nil
}

// namesWithCertificates returns each name that is served with HTTPS once, without its paths.
func namesWithCertificates(view *cluster.State) (domains []*blixardv1.Domain) {
	var previous string
	for _, claim := range view.Claims() {
		if !claim.Domain.Plain && claim.Domain.Name != previous {
			previous = claim.Domain.Name
			domains = append(domains, &blixardv1.Domain{Name: claim.Domain.Name})
		}
	}
	return domains
}

// domainsOf returns the domains that share a host name with some others, or all for none. They have no statuses yet.
func domainsOf(view *cluster.State, addresses []string) (domains []*blixardv1.Domain) {
	var names []string
	for _, address := range addresses {
		domain, _ := bootspec.ParseDomain(address)
		names = append(names, domain.Name)
	}

	byAddress := map[string]*blixardv1.Domain{}
	for _, claim := range view.Claims(slices.Compact(slices.Sorted(slices.Values(names)))...) {
		address := claim.Domain.Address()
		domain := byAddress[address]
		if domain == nil {
			domain = &blixardv1.Domain{Name: address, Owner: claim.Owner(), Port: uint32(claim.Domain.Port)}
			byAddress[address] = domain
			domains = append(domains, domain)
		}

		vm, container := bootspec.SplitName(claim.Claimant)
		if takesRequests(record.Container(view.WithDerivedStatus(view.VM(vm)), container)) {
			domain.Replicas++
		}
	}
	return domains
}

func takesRequests(container *logv1.VM) bool {
	if container.Spec.Service != "" {
		return network.InService(container)
	}
	return container.Status.GetPhase() == logv1.Phase_PHASE_RUNNING
}
