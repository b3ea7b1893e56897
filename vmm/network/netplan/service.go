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

// Front is where clients connect to a service: its address without a protocol and a port, or a published port at
// Forward.Listen.
type Front struct {
	Protocol Protocol
	At       netip.AddrPort
}

// FrontAt returns the front for the address of a service.
func FrontAt(service netip.Addr) Front { return Front{At: netip.AddrPortFrom(service, 0)} }

// Choice is one of the Count destinations among which a host distributes the new connections of a front. A front
// without a suitable replica has one choice, with the address of its service.
type Choice struct {
	Front
	Index, Count int
	// To has no port if the front has none.
	To netip.AddrPort
}

// Destinations returns Choice.To of all choices of a front. The caller must not change the list.
func (t *Table) Destinations(f Front) []netip.AddrPort { return t.services.destinations[f] }

// ServiceAt returns the service that has an address.
func (t *Table) ServiceAt(address netip.Addr) (Service, bool) {
	s, found := t.services.byAddress[address]
	return s, found
}

// ReplicaAt returns the replica that has an address, or the zero value.
func (t *Table) ReplicaAt(address netip.Addr) Replica { return t.services.replicas[address] }

// ServiceLabel returns the name by which guests find the service of a VM, or "".
func ServiceLabel(vm *logv1.Endpoint) string {
	return vm.Service[strings.IndexByte(vm.Service, '/')+1:]
}

// services has the entries that depend on several rows. They are computed again for each service that an Apply has touched.
type services struct {
	members index[string] // by service
	suspect map[uint64]bool
	touched map[string]bool
	planned map[string]servicePlan

	destinations map[Front][]netip.AddrPort
	byAddress    map[netip.Addr]Service
	replicas     map[netip.Addr]Replica
}

type servicePlan struct {
	addresses []Service
	replicas  []Replica
	choices   []Choice
}

func newServices() services {
	return services{
		members:      index[string]{},
		suspect:      map[uint64]bool{},
		touched:      map[string]bool{},
		planned:      map[string]servicePlan{},
		destinations: map[Front][]netip.AddrPort{},
		byAddress:    map[netip.Addr]Service{},
		replicas:     map[netip.Addr]Replica{},
	}
}

// A rank orders replicas. Those with the highest rank of a front get its connections, if that is above soon.
type rank int

const (
	never rank = iota
	soon
	portless
	suspect
	unchecked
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
	case logv1.ReplicaState_REPLICA_STATE_SERVING:
		r = healthy
	}
	if s.suspect[vm.NodeId] {
		return min(r, suspect)
	}
	return r
}

// planServices updates the entries of the touched services, and of those on a peer that has become suspect or responds again.
func (t *Table) planServices(changed []*logv1.Peer) {
	s := &t.services
	flipped := map[uint64]bool{}
	for _, p := range changed {
		if p.Suspect != s.suspect[p.NodeId] {
			s.suspect[p.NodeId] = p.Suspect
			flipped[p.NodeId] = true
		}
	}
	if len(flipped) > 0 {
		// any order: collected in a set
		for name, list := range s.members {
			if slices.ContainsFunc(list, func(m Member) bool { return flipped[m.VM.NodeId] }) {
				s.touched[name] = true
			}
		}
	}

	names := slices.Sorted(maps.Keys(s.touched))
	for _, name := range names { // an address or a port may pass from one service to another
		t.countService(s.planned[name], remove)
		delete(s.planned, name)
	}
	for _, name := range names {
		if members := s.members[name]; len(members) > 0 {
			s.planned[name] = t.planService(members)
			t.countService(s.planned[name], add)
		}
	}
	clear(s.touched)
}

// contest finds the replicas with the highest rank at one front.
type contest struct {
	service Service
	best    rank
	winners []netip.AddrPort
}

// planService holds a contest at each front of one service, and returns the winners as choices.
func (t *Table) planService(members []Member) (plan servicePlan) {
	var fronts []Front // the keys of contests, in a fixed order
	contests := map[Front]*contest{}
	enter := func(f Front, service Service, to netip.AddrPort, r rank) {
		c := contests[f]
		if c == nil {
			fronts = append(fronts, f)
		}
		if c == nil || r > c.best {
			service.Waits = r == soon || r == unchecked
			contests[f] = &contest{service: service, best: r, winners: []netip.AddrPort{to}}
		} else if r == c.best {
			c.winners = append(c.winners, to)
		}
	}

	hasSeveral := slices.ContainsFunc(members, func(m Member) bool { return m.VM.Uid != members[0].VM.Uid })
	for _, m := range members {
		rankAtAddress := t.services.rankOf(m.VM)
		if rankAtAddress == unchecked && hasSeveral { // only a single VM can be reached before it is healthy, like a container
			rankAtAddress = soon
		}
		rankAtPorts := rankAtAddress
		if rankAtPorts == unchecked { // only other guests may need a replica before it is healthy, for their own start
			rankAtPorts = soon
		}

		i := m.Interface
		for _, texts := range [][2]string{{i.Address, i.ServiceAddress}, {i.Address6, i.ServiceAddress6}} {
			own := parseAddress(texts[0])
			service := Service{Address: parseAddress(texts[1]), Network: i.Network}
			if !own.IsValid() || own.BitLen() != service.Address.BitLen() {
				continue
			}

			enter(FrontAt(service.Address), service, netip.AddrPortFrom(own, 0), rankAtAddress)
			for _, f := range forwardsOf(m) {
				for port := range f.All() {
					if f.To.Addr() == own && !m.VM.PortsReleased {
						enter(f.Front(port), service, f.Target(port), rankAtPorts)
					}
				}
			}
			plan.replicas = append(plan.replicas, Replica{
				Address: own, Service: service.Address, Local: m.VM.NodeId == t.self, Suspect: t.services.suspect[m.VM.NodeId],
			})
		}
	}

	for _, f := range fronts {
		c := contests[f]
		if c.best <= soon {
			c.winners = []netip.AddrPort{netip.AddrPortFrom(c.service.Address, f.At.Port())}
		}
		isServiceAddress := f.Protocol == 0
		if isServiceAddress {
			plan.addresses = append(plan.addresses, c.service)
		}
		for index, to := range c.winners {
			plan.choices = append(plan.choices, Choice{Front: f, Index: index, Count: len(c.winners), To: to})
		}
	}

	for index, r := range plan.replicas {
		winners := contests[FrontAt(r.Service)].winners
		plan.replicas[index].Chosen = slices.Contains(winners, netip.AddrPortFrom(r.Address, 0))
	}
	return plan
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
		t.Plan.Choices.count(c, d)
		store(s.destinations, c.Front, append(s.destinations[c.Front], c.To), d)
	}
}

func store[K comparable, V any](m map[K]V, key K, value V, d direction) {
	m[key] = value
	if d == remove {
		delete(m, key)
	}
}
