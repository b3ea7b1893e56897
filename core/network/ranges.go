package network

import (
	"encoding/binary"
	"math"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The sizes of the ranges that the cluster chooses, as prefix lengths.
const defaultNetworkBits, otherNetworkBits = 16, 22

// maxDefaultNetworkBits leaves room for some VMs beside the hosts, which also have addresses in the default network.
const maxDefaultNetworkBits = 28

// searchedRanges are where the cluster looks for free ranges, in this order. Few LANs and tools use the first ones.
var searchedRanges = []string{
	"10.210.0.0/15", "10.212.0.0/14", "10.216.0.0/13", "10.128.0.0/10", "172.24.0.0/13", "100.80.0.0/12", "198.18.0.0/15", "192.168.128.0/17",
}

// Site holds the networks and the nodes of a cluster.
type Site struct {
	ClusterID string
	Node      func(id uint64) *logv1.Node
	Owners    *Index
	// Founder is the first node, while the state lacks it.
	Founder *logv1.AddNodeOp
}

// UpdateNetwork replaces the entries of the record old with those of now. Either may be nil.
func (x *Index) UpdateNetwork(old, now *logv1.ClusterNetwork) {
	if p, err := netip.ParsePrefix(old.GetSpec().GetCidr()); err == nil {
		x.networks.Delete(firstOf(p))
		x.ranges.remove(firstOf(p), lastOf(p))
	}
	if n, ok := subnetOf(old); ok {
		x.subnets.remove(n, n)
	}
	if p, err := netip.ParsePrefix(now.GetSpec().GetCidr()); err == nil {
		x.networks.Set(firstOf(p), now)
		x.ranges.add(firstOf(p), lastOf(p))
	}
	if n, ok := subnetOf(now); ok {
		x.subnets.add(n, n)
	}
}

// subnetOf returns the number of a network's /64 in the prefix of the cluster.
func subnetOf(n *logv1.ClusterNetwork) (number uint32, ok bool) {
	p, err := netip.ParsePrefix(n.GetSpec().GetCidr6())
	a := p.Addr().As16()
	return uint32(binary.BigEndian.Uint16(a[6:])), err == nil
}

// networkIn returns the lowest network that overlaps an IPv4 prefix, or nil.
func (x *Index) networkIn(p netip.Prefix, withBridges bool) (found *logv1.ClusterNetwork) {
	from := firstOf(p)
	x.networks.Descend(from, func(first uint32, _ *logv1.ClusterNetwork) bool {
		from = first
		return false
	})
	x.networks.Ascend(from, func(first uint32, n *logv1.ClusterNetwork) bool {
		if (withBridges || n.Spec.Bridge == "") && netip.MustParsePrefix(n.Spec.Cidr).Overlaps(p) {
			found = n
		}
		return found == nil && first < lastOf(p)
	})
	return found
}

// IsRouted reports whether hosts route an address to VMs.
func (s Site) IsRouted(a netip.Addr) bool {
	return a.Is4() && s.Owners.networkIn(netip.PrefixFrom(a, 32), false) != nil || Prefix6(s.ClusterID).Contains(a)
}

// JoiningRanges returns the prefixes of a joining node that no routed network may overlap.
func JoiningRanges(op *logv1.AddNodeOp) []string {
	return append(slices.Clip(op.GetRoutes()), advertisedRange(op.GetAddress())...)
}

// NodeRanges returns the prefixes of a member that no routed network may overlap. Hosts would send the packets
// for one of its addresses into the tunnel, and lose their contact with that node.
func NodeRanges(n *logv1.Node) []string {
	list := slices.Concat(n.Host.GetNetwork().GetRoutes(), advertisedRange(n.Address))
	for _, own := range machineAddresses(n) {
		address, _, _ := strings.Cut(own, "/")
		list = append(list, address+"/32")
	}
	return list
}

// machineAddresses returns the addresses that a node has reported, with their prefix lengths.
func machineAddresses(n *logv1.Node) []string {
	if n.Host != nil {
		return n.Host.Network.GetAddresses()
	}
	return n.MachineAddresses
}

// advertisedRange returns the IPv4 address in HOST:PORT as a prefix, or nil for a name.
func advertisedRange(address string) []string {
	if a, _ := netip.ParseAddrPort(address); a.Addr().Is4() {
		return []string{a.Addr().String() + "/32"}
	}
	return nil
}

// usedRange is the range of a network, or the route of a host.
type usedRange struct {
	netip.Prefix
	network, host string
}

// NewNetwork validates the spec of a new network, and returns a copy with its ranges and its gateway.
//
// A range must not overlap that of another network, because a host has one route for an address. Neither may
// it overlap the NodeRanges, unless the network is a bridge, which may be attached to that subnet.
func NewNetwork(name string, given *logv1.NetworkSpec, site Site) (*logv1.NetworkSpec, *logv1.Error) {
	if err := vmspec.ValidateNetwork(name, given); err != nil {
		return nil, err
	}
	spec := &logv1.NetworkSpec{}
	proto.Merge(spec, given)
	spec.HostPorts = withDefaults(spec.HostPorts)
	if spec.Cidr == "" && spec.Bridge != "" {
		return spec, nil
	}
	if spec.Cidr == "" {
		bits := otherNetworkBits
		if name == vmspec.DefaultNetwork {
			bits = defaultNetworkBits
		}
		spec.Cidr = site.freeRange(bits)
		if spec.Cidr == "" {
			return nil, text.Error(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", text.NoFreeRange, bits)
		}
	}
	prefix := netip.MustParsePrefix(spec.Cidr)
	switch u, found := site.overlap(prefix, spec.Bridge == ""); {
	case name == vmspec.DefaultNetwork && prefix.Bits() > maxDefaultNetworkBits:
		return nil, text.Invalid("network_cidr", text.DefaultNetworkTooSmall, spec.Cidr, maxDefaultNetworkBits)
	case found && u.network != "":
		return nil, text.FailedPrecondition("", text.NetworkOverlaps, spec.Cidr, u.network, u.Prefix)
	case found:
		return nil, text.FailedPrecondition("", text.HostRangeOverlaps, spec.Cidr, u.Prefix, u.host)
	}
	spec.Gateway = addressOf(poolOf(spec).gateway).String()
	if spec.Bridge == "" {
		spec.Cidr6 = site.freeRange6()
		if spec.Cidr6 == "" {
			return nil, text.Error(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", text.NoFreeRange, 64)
		}
	}
	return spec, nil
}

// overlap finds a network that overlaps a prefix, or else a route of a node.
func (s Site) overlap(p netip.Prefix, withRoutes bool) (u usedRange, found bool) {
	if n := s.Owners.networkIn(p, true); n != nil {
		return usedRange{Prefix: netip.MustParsePrefix(n.Spec.Cidr), network: n.Name}, true
	}
	if !withRoutes {
		return u, false
	}
	if id := s.Owners.nodeWithRoute(p); id != 0 {
		return firstOverlap(parseRoutes(s.Node(id).Name, NodeRanges(s.Node(id))), p)
	}
	return firstOverlap(parseRoutes(s.Founder.GetName(), JoiningRanges(s.Founder)), p)
}

// firstOf and lastOf return the lowest and the highest address of an IPv4 prefix.
func firstOf(p netip.Prefix) uint32 { return numberOf(p.Masked().Addr().String()) }
func lastOf(p netip.Prefix) uint32  { return firstOf(p) | ^uint32(0)>>p.Bits() }

// parseRoutes leaves out routes that are shorter than any network, such as the halves of a VPN's default route.
func parseRoutes(host string, routes []string) (list []usedRange) {
	for _, route := range routes {
		if p, err := netip.ParsePrefix(route); err == nil && p.Bits() >= 8 && p.Addr().Is4() {
			list = append(list, usedRange{Prefix: p.Masked(), host: host})
		}
	}
	return list
}

func firstOverlap(used []usedRange, p netip.Prefix) (usedRange, bool) {
	if i := slices.IndexFunc(used, func(u usedRange) bool { return u.Overlaps(p) }); i >= 0 {
		return used[i], true
	}
	return usedRange{}, false
}

// freeRange returns the first range with a prefix length that has no overlap, or "".
func (s Site) freeRange(bits int) string {
	for _, searched := range searchedRanges {
		space := netip.MustParsePrefix(searched)
		for n := firstOf(space); space.Bits() <= bits && space.Contains(addressOf(n)); n++ {
			candidate := netip.PrefixFrom(addressOf(n), bits)
			u, found := s.overlap(candidate, true)
			if !found {
				return candidate.String()
			}
			n = lastOf(u.Prefix)
			if _, last, ok := s.Owners.ranges.with(n); ok { // skip all adjacent networks
				n = last
			}
			n |= ^uint32(0) >> bits
		}
	}
	return ""
}

// freeRange6 returns the first /64 of the cluster that no network has, or "".
func (s Site) freeRange6() string {
	a := Prefix6(s.ClusterID).Addr().As16()
	if _, last, ok := s.Owners.subnets.with(0); last == math.MaxUint16 {
		return ""
	} else if ok {
		binary.BigEndian.PutUint16(a[6:], uint16(last+1))
	}
	return netip.PrefixFrom(netip.AddrFrom16(a), 64).String()
}

// CheckRoutes returns an error if one of the routes of a host overlaps a routed network.
func (x *Index) CheckRoutes(host string, routes []string) *logv1.Error {
	for _, u := range parseRoutes(host, routes) {
		if n := x.networkIn(u.Prefix, false); n != nil {
			return text.FailedPrecondition("", text.RouteOverlaps, host, u.Prefix, n.Name, n.Spec.Cidr)
		}
	}
	return nil
}
