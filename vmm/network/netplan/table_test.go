package netplan_test

import (
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

func network(name string, number int) *logv1.ClusterNetwork {
	return &logv1.ClusterNetwork{Name: name, Spec: &logv1.NetworkSpec{
		Cidr: fmt.Sprintf("10.%d.0.0/16", number), Gateway: fmt.Sprintf("10.%d.0.1", number), Cidr6: fmt.Sprintf("fd00:%d::/64", number),
	}}
}

func peer(id uint64) *logv1.Peer {
	return &logv1.Peer{
		NodeId: id, Address: fmt.Sprintf("198.51.100.%d:7946", id), Addresses: []string{fmt.Sprintf("198.51.100.%d/24", id)},
		PublicKey: slices.Repeat([]byte{byte(id)}, 32), TunnelAddress: fmt.Sprintf("10.1.255.%d", id), TunnelAddress6: fmt.Sprintf("fd00:1::ff%d", id),
	}
}

func endpoint(name string, number int, node uint64, ports ...*blixardv1.PortForward) *logv1.Endpoint {
	return &logv1.Endpoint{Uid: name, Name: name, NodeId: node, Interfaces: []*logv1.EndpointInterface{{
		Network: "default", Mac: fmt.Sprintf("02:00:00:00:00:%02x", number), Ports: ports, Aliases: []string{"any"},
		Address: fmt.Sprintf("10.1.0.%d", number), Address6: fmt.Sprintf("fd00:1::%d", number),
	}}}
}

var addr = netip.MustParseAddr

func TestAddressBelongsToOneHost(t *testing.T) {
	table := netplan.NewTable(1)
	for node, want := range []struct{ guests, routes int }{0: {0, 0}, 1: {1, 0}, 2: {0, 2}, 3: {0, 2}} {
		table.Apply(&logv1.NetworkTable{Endpoints: []*logv1.Endpoint{endpoint("db", 2, uint64(node))}})
		p := &table.Plan
		if p.Guests.Len() != want.guests || p.Routes.Len() != want.routes || (node > 1 && !p.Routes.Has(netplan.Route{Address: addr("fd00:1::2"), Node: uint64(node)})) {
			t.Errorf("on node %d: guests %v, routes %v", node, slices.Collect(p.Guests.All()), slices.Collect(p.Routes.All()))
		}
	}
}

func TestForwards(t *testing.T) {
	for _, c := range []struct {
		port *blixardv1.PortForward
		want []string
	}{
		{&blixardv1.PortForward{HostPort: 80, GuestPort: 8080}, []string{"0.0.0.0 80 10.1.0.2:8080", ":: 80 [fd00:1::2]:8080"}},
		{&blixardv1.PortForward{Address: "::1", HostPort: 65534, GuestPort: 7, Count: 2}, []string{"::1 65534 [fd00:1::2]:7", "::1 65535 [fd00:1::2]:8"}},
		{&blixardv1.PortForward{HostPort: 80, GuestPort: 65535, Count: 2}, nil},
		{&blixardv1.PortForward{Address: "localhost", HostPort: 80, GuestPort: 80}, nil},
	} {
		table := netplan.NewTable(1)
		table.Apply(&logv1.NetworkTable{Endpoints: []*logv1.Endpoint{endpoint("web", 2, 2, c.port)}})
		var got []string
		for f := range table.Plan.Forwards.All() {
			for port := range f.All() {
				got = append(got, fmt.Sprint(f.Listen, port, f.Target(port)))
			}
		}
		slices.Sort(got)
		if !slices.Equal(got, c.want) {
			t.Errorf("%v: got %q, want %q", c.port, got, c.want)
		}
	}
}

func TestMayLeave(t *testing.T) {
	open := network("default", 1)
	internal := network("vault", 2)
	named := peer(3)
	open.Spec.HostPorts = []*logv1.PortRange{{Port: 9100}}
	internal.Spec.Internal = true
	named.Address = "n3.example.org:7946"
	for _, c := range []struct {
		network, to string
		blockLAN    bool
		want        bool
	}{
		{"default", "203.0.113.1:443", true, true},
		{"vault", "203.0.113.1:443", false, false},
		{"unknown", "203.0.113.1:443", false, false},
		{"default", "192.168.0.9:443", false, true},
		{"default", "192.168.0.9:443", true, false},
		{"default", "198.51.100.200:443", true, false},
		{"default", "198.51.100.2:22", false, false},
		{"default", "198.51.100.2:9100", true, true},
		{"default", "203.0.113.3:22", false, false},
		{"default", "203.0.113.50:22", false, false},
		{"default", "10.2.0.5:80", false, false},
		{"default", "127.0.0.1:9100", false, false},
		{"default", "[::1]:9100", false, false},
		{"default", "[::ffff:127.0.0.1]:9100", false, false},
		{"default", "169.254.169.254:80", false, false},
		{"default", "[fd00:ec2::254]:80", false, false},
	} {
		table := netplan.NewTable(1)
		table.Apply(&logv1.NetworkTable{
			Config: &logv1.NetworkConfig{BlockLan: c.blockLAN}, Networks: []*logv1.ClusterNetwork{open, internal},
			Peers: []*logv1.Peer{peer(1), peer(2), named}, FloatingAddresses: []*logv1.FloatingAddress{{Address: "203.0.113.50", Verified: true}},
		})
		table.Resolve(table.NodeNames()[0], []netip.Addr{addr("203.0.113.3")})
		if got := table.MayLeave(c.network, netplan.TCP, netip.MustParseAddrPort(c.to)); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}

// follower is a consumer of a set that sees only its changes.
type follower[T comparable] map[T]bool

func (f follower[T]) follow(t *rapid.T, changing, fresh *netplan.Set[T]) {
	for entry := range changing.Removed() {
		if !f[entry] {
			t.Fatalf("%v is removed, and was never added", entry)
		}
		delete(f, entry)
	}
	for entry := range changing.Added() {
		if f[entry] {
			t.Fatalf("%v is added twice", entry)
		}
		f[entry] = true
	}
	want := follower[T]{}
	for entry := range fresh.All() {
		want[entry] = true
	}
	if !maps.Equal(f, want) {
		t.Fatalf("the changes lead to %v, and the rows to %v", f, want)
	}
}

func TestChangesLeadToPlanOfRows(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		table := netplan.NewTable(1)
		routes := follower[netplan.Route]{}
		guests := follower[netplan.Guest]{}
		peers := follower[netplan.Peer]{}
		forwards := follower[netplan.Forward]{}
		subnets := follower[netip.Prefix]{}
		name := rapid.SampledFrom([]string{"a", "b", "c"})
		node := rapid.Uint64Range(0, 3)
		t.Repeat(map[string]func(*rapid.T){
			"apply": func(t *rapid.T) {
				port := &blixardv1.PortForward{HostPort: rapid.Uint32Range(0, 2).Draw(t, "port"), GuestPort: 7}
				table.Apply(&logv1.NetworkTable{
					Full:             rapid.IntRange(0, 9).Draw(t, "full") == 0,
					RemovedEndpoints: rapid.SliceOfN(name, 0, 1).Draw(t, "removed"), RemovedPeers: rapid.SliceOfN(node, 0, 1).Draw(t, "left"),
					Endpoints: []*logv1.Endpoint{endpoint(name.Draw(t, "vm"), rapid.IntRange(2, 4).Draw(t, "address"), node.Draw(t, "host"), port)},
					Peers:     []*logv1.Peer{peer(node.Draw(t, "peer"))},
				})
			},
			"settle": func(t *rapid.T) {
				fresh := netplan.NewTable(1)
				fresh.Apply(table.Full())
				routes.follow(t, &table.Plan.Routes, &fresh.Plan.Routes)
				guests.follow(t, &table.Plan.Guests, &fresh.Plan.Guests)
				peers.follow(t, &table.Plan.Peers, &fresh.Plan.Peers)
				forwards.follow(t, &table.Plan.Forwards, &fresh.Plan.Forwards)
				subnets.follow(t, &table.Plan.Subnets, &fresh.Plan.Subnets)
				table.Plan.Settle()
				want := fresh.NICsNamed("default", "a")
				if got := table.NICsNamed("default", "a"); !reflect.DeepEqual(got, want) {
					t.Fatalf("the name a has %v, want %v", got, want)
				}
				vms := len(table.Full().Endpoints)
				if got := len(table.NICsNamed("default", "any")); got != vms {
					t.Fatalf("the alias has %d VMs, want %d", got, vms)
				}
			},
		})
	})
}

func TestUnacceptedAddressIsClosedOnlyInOwnSubnet(t *testing.T) {
	other := peer(2)
	other.Address = "203.0.113.9:7946"
	other.UnacceptedAddresses = []string{"2001:db8:7::2/64", "203.0.113.9/32"}
	table := netplan.NewTable(1)
	table.Apply(&logv1.NetworkTable{Peers: []*logv1.Peer{other}})

	for _, sharesPrefix := range []bool{false, true, false} {
		self := peer(1)
		if sharesPrefix {
			self.UnacceptedAddresses = []string{"2001:db8:7::1/64"}
		}
		table.Apply(&logv1.NetworkTable{Peers: []*logv1.Peer{self}})

		closesNode := table.Plan.Nodes.Has(addr("2001:db8:7::2"))
		hasSubnet := table.Plan.Subnets.Has(netip.MustParsePrefix("2001:db8:7::/64"))
		if closesNode != sharesPrefix || hasSubnet != sharesPrefix {
			t.Errorf("with the prefix: %v; closes the node: %v; has the subnet: %v", sharesPrefix, closesNode, hasSubnet)
		}
		if table.Plan.Nodes.Has(addr("203.0.113.9")) || table.OffersPortsAt(addr("203.0.113.9")) {
			t.Error("the advertised address counts")
		}
	}
}
