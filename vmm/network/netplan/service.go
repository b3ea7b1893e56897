package netplan

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Service is one address of a service.
type Service struct {
	Address netip.Addr
	Network string
	// Waits is set if a replica will soon be healthy. Hosts then drop the first packet of a connection that no
	// replica takes, and the client repeats it. Otherwise they refuse such a connection.
	Waits bool
}

// Replica is the address of a VM behind the address of a service.
type Replica struct {
	Address, Service netip.Addr
	// Chosen is set if the replica gets new connections. Another replica reaches itself at the service's address,
	// so that its health check can use the service's name.
	Chosen bool
	// Local is set for a guest of this host, and Suspect for one whose host does not respond.
	Local, Suspect bool
}

// Frontend is where clients connect to a service: its address without a protocol and a port, or a published port at
// Forward.Listen.
type Frontend struct {
	Protocol Protocol
	At       netip.AddrPort
}

// FrontendAt returns the frontend for the address of a service.
func FrontendAt(service netip.Addr) Frontend { return Frontend{At: netip.AddrPortFrom(service, 0)} }

// BackendSlot is one of the Count destinations among which a host distributes the new connections of a frontend. A frontend
// without a suitable replica has one backend, with the address of its service.
type BackendSlot struct {
	Frontend
	Index, Count int
	// To has no port if the frontend has none.
	To netip.AddrPort
}

// Destinations returns BackendSlot.To of all backends of a frontend. The caller must not change the list.
func (t *Table) Destinations(f Frontend) []netip.AddrPort { return t.services.destinations[f] }

// ServiceAt returns the service that has an address.
func (t *Table) ServiceAt(address netip.Addr) (Service, bool) {
	s, found := t.services.byAddress[address]
	return s, found
}

// ReplicaAt returns the replica that has an address, or the zero value.
func (t *Table) ReplicaAt(address netip.Addr) Replica { return t.services.replicas[address] }

// ServiceLabel returns the name by which guests find the service of a VM, or "".
func ServiceLabel(vm *logv1.Endpoint) string {
	if _, label, hasProject := strings.Cut(vm.Service, "/"); hasProject {
		return label
	}
	return vm.Service
}

// services has the entries that depend on several rows. They are computed again for each service that an Apply has touched.
type services struct {
	nics    index[string] // by service
	suspect map[uint64]bool
	touched map[string]bool
	planned map[string]servicePlan
	isRoot  bool // this host, when the entries were planned

	destinations map[Frontend][]netip.AddrPort
	byAddress    map[netip.Addr]Service
	replicas     map[netip.Addr]Replica
}

type servicePlan struct {
	addresses []Service
	replicas  []Replica
	choices   []BackendSlot
}

func newServices() services {
	return services{
		nics:         index[string]{},
		suspect:      map[uint64]bool{},
		touched:      map[string]bool{},
		planned:      map[string]servicePlan{},
		destinations: map[Frontend][]netip.AddrPort{},
		byAddress:    map[netip.Addr]Service{},
		replicas:     map[netip.Addr]Replica{},
	}
}

// A rank orders replicas. Those with the highest rank of a frontend get its connections, if that is above soon.
type rank int

const (
	never rank = iota
	soon
	portless
	suspect
	unchecked
	fallback
	healthy
)

func (s *services) rankOf(vm *logv1.Endpoint) (r rank) {
	switch vm.Replica {
	case logv1.ReplicaState_REPLICA_STATE_WITHDRAWN, logv1.ReplicaState_REPLICA_STATE_STARTING:
		r = soon
	case logv1.ReplicaState_REPLICA_STATE_PORTLESS:
		r = portless
	case logv1.ReplicaState_REPLICA_STATE_UNCHECKED:
		r = unchecked
	case logv1.ReplicaState_REPLICA_STATE_FALLBACK:
		r = fallback
	case logv1.ReplicaState_REPLICA_STATE_SERVING:
		r = healthy
	}
	if s.suspect[vm.NodeId] { // caps the rank, because the state of the replica may be outdated
		return min(r, suspect)
	}
	return r
}

// planServices updates the entries of the touched services, and of those on a peer that has become suspect or responds again.
func (t *Table) planServices(changed []*logv1.Peer) {
	s := &t.services
	s.updateSuspects(changed)
	if self, _ := t.Self(); self.Root != s.isRoot {
		s.isRoot = self.Root
		// any order: collected in a set
		for name := range s.nics {
			s.touched[name] = true
		}
	}

	// All old entries go first, because an address or a port may pass from one service to another.
	names := slices.Sorted(maps.Keys(s.touched))
	for _, name := range names {
		t.countService(s.planned[name], remove)
		delete(s.planned, name)
	}
	for _, name := range names {
		if nics := s.nics[name]; len(nics) > 0 {
			s.planned[name] = t.planService(nics)
			t.countService(s.planned[name], add)
		}
	}
	clear(s.touched)
}

// updateSuspects stores which peers are suspect, and touches the services on those for which that has changed.
func (s *services) updateSuspects(changed []*logv1.Peer) {
	flipped := map[uint64]bool{}
	for _, peer := range changed {
		if peer.Suspect != s.suspect[peer.NodeId] {
			s.suspect[peer.NodeId] = peer.Suspect
			flipped[peer.NodeId] = true
		}
	}
	if len(flipped) == 0 {
		return
	}

	onFlippedPeer := func(m NIC) bool { return flipped[m.VM.NodeId] }
	// any order: collected in a set
	for name, nics := range s.nics {
		if slices.ContainsFunc(nics, onFlippedPeer) {
			s.touched[name] = true
		}
	}
}

// contest finds the replicas with the highest rank at one frontend.
type contest struct {
	service Service
	best    rank
	winners []netip.AddrPort
}

// contests has a contest for each frontend of one service.
type contests struct {
	frontends  []Frontend // the keys of byFrontend, in a fixed order
	byFrontend map[Frontend]*contest
}

// enter adds a replica with a rank to the contest of a frontend. to is where the replica would get the connections.
func (c *contests) enter(frontend Frontend, service Service, to netip.AddrPort, r rank) {
	current := c.byFrontend[frontend]
	if current == nil {
		c.frontends = append(c.frontends, frontend)
	}

	switch {
	case current == nil || r > current.best:
		service.Waits = r == soon || r == unchecked
		c.byFrontend[frontend] = &contest{service: service, best: r, winners: []netip.AddrPort{to}}
	case r == current.best:
		current.winners = append(current.winners, to)
	}
}

// enterPorts enters a replica at each of its published ports that leads to its address own.
func (c *contests) enterPorts(m NIC, own netip.Addr, service Service, r rank) {
	if m.VM.PortsReleased {
		return
	}
	for _, forward := range forwardsOf(m) {
		if forward.To.Addr() != own { // of the other family
			continue
		}
		for port := range forward.All() {
			c.enter(forward.Frontend(port), service, forward.Target(port), r)
		}
	}
}

// planService holds a contest at each frontend of one service, and returns the winners as backends.
func (t *Table) planService(nics []NIC) (plan servicePlan) {
	all, replicas := t.holdContests(nics)

	for _, frontend := range all.frontends {
		result := all.byFrontend[frontend]
		if result.best <= soon { // no replica is suitable: see BackendSlot
			result.winners = []netip.AddrPort{netip.AddrPortFrom(result.service.Address, frontend.At.Port())}
		}

		isServiceAddress := frontend.Protocol == 0
		if isServiceAddress {
			plan.addresses = append(plan.addresses, result.service)
		} else {
			result.winners = t.preferOwnGuests(result.winners)
		}
		for i, to := range result.winners {
			plan.choices = append(plan.choices, BackendSlot{Frontend: frontend, Index: i, Count: len(result.winners), To: to})
		}
	}

	for _, replica := range replicas {
		winners := all.byFrontend[FrontendAt(replica.Service)].winners
		replica.Chosen = slices.Contains(winners, netip.AddrPortFrom(replica.Address, 0))
		plan.replicas = append(plan.replicas, replica)
	}
	return plan
}

// preferOwnGuests returns the winners of a published port that run on this host, or else all. Only they can see the
// addresses of this host's clients. Without root no guest sees them, and one node listens for all of its machine.
func (t *Table) preferOwnGuests(winners []netip.AddrPort) []netip.AddrPort {
	own := slices.DeleteFunc(slices.Clone(winners), func(to netip.AddrPort) bool {
		nic, _ := t.NICAt(to.Addr())
		return nic.VM.GetNodeId() != t.self
	})
	if len(own) == 0 || !t.services.isRoot {
		return winners
	}
	return own
}

// holdContests enters the NICs of one service at all their frontends. The replicas are not yet marked as chosen.
func (t *Table) holdContests(nics []NIC) (all contests, replicas []Replica) {
	all.byFrontend = map[Frontend]*contest{}
	hasSeveral := slices.ContainsFunc(nics, func(m NIC) bool { return m.VM != nics[0].VM })

	for _, nic := range nics {
		rankAtAddress, rankAtPorts := t.services.ranksOf(nic.VM, hasSeveral)
		iface := nic.Interface
		families := []struct{ own, service string }{
			{own: iface.Address, service: iface.ServiceAddress},
			{own: iface.Address6, service: iface.ServiceAddress6},
		}

		for _, family := range families {
			own := parseAddress(family.own)
			service := Service{Address: parseAddress(family.service), Network: iface.Network}
			if !own.IsValid() || own.BitLen() != service.Address.BitLen() {
				continue
			}

			all.enter(FrontendAt(service.Address), service, netip.AddrPortFrom(own, 0), rankAtAddress)
			all.enterPorts(nic, own, service, rankAtPorts)
			replicas = append(replicas, Replica{
				Address: own,
				Service: service.Address,
				Local:   nic.VM.NodeId == t.self,
				Suspect: t.services.suspect[nic.VM.NodeId],
			})
		}
	}
	return all, replicas
}

// ranksOf returns the ranks of a replica at the address of its service, and at its published ports. hasSeveral is set
// if the service has more than one replica.
func (s *services) ranksOf(vm *logv1.Endpoint, hasSeveral bool) (atAddress, atPorts rank) {
	r := s.rankOf(vm)
	if r != unchecked {
		return r, r
	}

	// Clients wait for a short time, because another replica may become healthy first.
	if hasSeveral {
		return soon, soon
	}
	// Only other guests may need a replica that early, for their own start.
	return unchecked, soon
}

func (t *Table) countService(plan servicePlan, d direction) {
	s := &t.services
	for _, a := range plan.addresses {
		t.Plan.Services.count(a, d)
		store(s.byAddress, a.Address, a, d)
	}
	for _, r := range plan.replicas {
		t.Plan.Replicas.count(r, d)
		store(s.replicas, r.Address, r, d)
	}
	for _, c := range plan.choices {
		t.Plan.BackendSlots.count(c, d)
		store(s.destinations, c.Frontend, append(s.destinations[c.Frontend], c.To), d)
	}
}

func store[K comparable, V any](m map[K]V, key K, value V, d direction) {
	if d == remove {
		delete(m, key)
	} else {
		m[key] = value
	}
}
