package netplan

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// Table is a host's copy of the cluster's NetworkTable. Callers must not change the rows that they pass or get.
type Table struct {
	// Plan always matches the rows.
	Plan Plan

	self      uint64
	revision  uint64
	config    *logv1.NetworkConfig
	networks  rows[string, logv1.ClusterNetwork]
	peers     rows[uint64, logv1.Peer]
	endpoints rows[string, logv1.Endpoint]
	floating  rows[string, logv1.FloatingAddress]

	resolved  map[string][]netip.Addr // by the DNS name of a node
	byAddress index[netip.Addr]
	byName    index[name]
	byDomain  index[string]
	services  services

	// claims are the unaccepted addresses of other nodes. Plan.Nodes has the nearClaims among them.
	claims     Set[netip.Addr]
	nearClaims []netip.Addr
}

// NewTable returns the empty table of the host with a node id.
func NewTable(self uint64) *Table {
	t := &Table{
		self:      self,
		resolved:  map[string][]netip.Addr{},
		byAddress: index[netip.Addr]{},
		byName:    index[name]{},
		byDomain:  index[string]{},
		services:  newServices(),
	}
	t.networks = newRows((*logv1.ClusterNetwork).GetName, t.planNetwork)
	t.peers = newRows((*logv1.Peer).GetNodeId, t.planPeer)
	t.endpoints = newRows((*logv1.Endpoint).GetUid, t.planEndpoint)
	t.floating = newRows((*logv1.FloatingAddress).GetAddress, t.planFloating)
	return t
}

// Apply stores a change of the rows, and updates the plan.
func (t *Table) Apply(change *logv1.NetworkTable) {
	mark.ReachIf(change.Full && t.revision != 0, "networks: a full table replaces the rows of a router")
	t.revision = change.Revision
	t.config = change.Config
	t.Plan.BlockLAN = change.Config.GetBlockLan()
	t.Plan.PeersAcceptPublicSources = change.Config.GetPublicSources()

	t.networks.apply(change.Full, change.RemovedNetworks, change.Networks)
	t.peers.apply(change.Full, change.RemovedPeers, change.Peers)
	t.endpoints.apply(change.Full, change.RemovedEndpoints, change.Endpoints)
	t.floating.apply(change.Full, change.RemovedFloatingAddresses, change.FloatingAddresses)
	t.planClaims()
	t.planServices(change.Peers)
}

// Full returns the change that turns any table into this one. The rows are sorted by their keys.
func (t *Table) Full() *logv1.NetworkTable {
	return &logv1.NetworkTable{
		Full:              true,
		Revision:          t.revision,
		Config:            t.config,
		Networks:          t.networks.sorted(),
		Peers:             t.peers.sorted(),
		Endpoints:         t.endpoints.sorted(),
		FloatingAddresses: t.floating.sorted(),
	}
}

// Revision returns the revision of the state that the table equals, or 0 before the first Apply.
func (t *Table) Revision() uint64 { return t.revision }

// Self returns this host's end of the tunnel. The result is false until the host has its tunnel addresses.
func (t *Table) Self() (Peer, bool) {
	for p := range t.Plan.Self.All() {
		return p, true
	}
	return Peer{}, false
}

// Port returns the number of the port that this node advertises, which WireGuard uses for UDP, or 0.
func (t *Table) Port() uint16 {
	_, port := splitAddress(t.peers.byKey[t.self].GetAddress())
	return port
}

// Network returns the routed network with a name.
func (t *Table) Network(name string) (Network, bool) { return parseNetwork(t.networks.byKey[name]) }

// FloatingAddresses returns the floating addresses, sorted as strings.
func (t *Table) FloatingAddresses() []*logv1.FloatingAddress { return t.floating.sorted() }

// Handover is a floating address of this host, and the address of its previous holder in the same subnet.
type Handover struct{ Address, Previous netip.Addr }

// Handovers returns the floating addresses whose previous holders may still carry connections.
func (t *Table) Handovers() (list []Handover) {
	for _, f := range t.floating.sorted() {
		previous := t.peers.byKey[f.PreviousNodeId]
		if f.NodeId != t.self || previous.GetSuspect() {
			continue
		}

		floating := parseAddress(f.Address)
		for _, text := range previous.GetAddresses() {
			if subnet, _ := netip.ParsePrefix(text); subnet.Contains(floating) {
				list = append(list, Handover{Address: floating, Previous: subnet.Addr()})
				break
			}
		}
	}
	return list
}

// NodeNames returns the DNS names in the addresses of nodes, sorted. See Resolve.
func (t *Table) NodeNames() (names []string) {
	for _, p := range t.peers.sorted() {
		host, _ := splitAddress(p.Address)
		isName := host != "" && !parseAddress(host).IsValid()
		if isName {
			names = append(names, host)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Resolve stores the addresses of one of the NodeNames, and updates the plan. WireGuard uses the first address.
func (t *Table) Resolve(name string, addresses []netip.Addr) {
	named := slices.DeleteFunc(t.peers.sorted(), func(p *logv1.Peer) bool {
		host, _ := splitAddress(p.Address)
		return host != name
	})

	// A row must be removed with the addresses that it was added with.
	for _, p := range named {
		t.planPeer(p, remove)
	}
	t.resolved[name] = addresses
	for _, p := range named {
		t.planPeer(p, add)
	}
}

// rows holds the rows of one kind, and passes each that comes or goes to plan.
type rows[K cmp.Ordered, R any] struct {
	byKey map[K]*R
	key   func(*R) K
	plan  func(*R, direction)
}

func newRows[K cmp.Ordered, R any](key func(*R) K, plan func(*R, direction)) rows[K, R] {
	return rows[K, R]{byKey: map[K]*R{}, key: key, plan: plan}
}

// apply deletes and stores rows. With full, the stored rows replace all earlier ones.
func (r rows[K, R]) apply(full bool, removed []K, stored []*R) {
	if full {
		removed = slices.Sorted(maps.Keys(r.byKey))
	}
	for _, key := range removed {
		r.delete(key)
	}
	for _, row := range stored {
		r.delete(r.key(row))
		r.byKey[r.key(row)] = row
		r.plan(row, add)
	}
}

func (r rows[K, R]) delete(key K) {
	if old, exists := r.byKey[key]; exists {
		delete(r.byKey, key)
		r.plan(old, remove)
	}
}

func (r rows[K, R]) sorted() (list []*R) {
	for _, key := range slices.Sorted(maps.Keys(r.byKey)) {
		list = append(list, r.byKey[key])
	}
	return list
}
