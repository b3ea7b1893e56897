package network

import (
	"cmp"
	"encoding/binary"
	"fmt"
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
const (
	defaultNetworkBits = 16
	otherNetworkBits   = 22
	network6Bits       = 64
)

// subnetOffset is where the 16-bit number of a network's /64 begins in an IPv6 address, after the cluster's /48.
const subnetOffset = 6

// maxDefaultNetworkBits leaves room for some VMs beside the hosts, which also have addresses in the default network.
const maxDefaultNetworkBits = 28

// searchedRanges are where the cluster looks for free ranges, in this order. Few LANs and tools use the first ones.
// Docker takes 172.17.0.0/16 and the next ranges, AWS and Hetzner use 172.31.0.0/16, and the firewall of Tailscale drops 100.64.0.0/10.
var searchedRanges = []string{
	"10.210.0.0/15", "10.212.0.0/14", "10.216.0.0/13", "10.128.0.0/10",
	"172.16.0.0/16", "172.30.0.0/16", "172.28.0.0/15", "192.168.128.0/17", "198.18.0.0/15",
}

// A route that is wider than a /16 is a summary, such as the 10.0.0.0/8 of a company's VPN or of a provider. Most of its addresses
// are unused, and the user can't remove it. So the cluster avoids it if it can, but accepts a network inside it.
// These values are the shortest prefix of a route that a network must not lie in.
const (
	withSummaries    = 0
	withoutSummaries = 16
)

// View holds the networks and the nodes of a cluster.
type View struct {
	ClusterID string
	Node      func(id uint64) *logv1.Node
	Owners    *Index
	// Founder is the first node or a joining one, while the state lacks it.
	Founder *logv1.AddNodeOp
}

// UpdateNetwork replaces the entries of the record old with those of now. Either may be nil.
func (x *Index) UpdateNetwork(old, now *logv1.ClusterNetwork) {
	if prefix, err := netip.ParsePrefix(old.GetSpec().GetCidr()); err == nil {
		x.networks.Delete(firstOf(prefix))
		x.ranges.remove(firstOf(prefix), lastOf(prefix))
	}
	if subnet, ok := subnetOf(old); ok {
		x.subnets.remove(subnet, subnet)
	}

	if prefix, err := netip.ParsePrefix(now.GetSpec().GetCidr()); err == nil {
		x.networks.Set(firstOf(prefix), now)
		x.ranges.add(firstOf(prefix), lastOf(prefix))
	}
	if subnet, ok := subnetOf(now); ok {
		x.subnets.add(subnet, subnet)
	}
}

// subnetOf returns the number of a network's /64 in the prefix of the cluster.
func subnetOf(n *logv1.ClusterNetwork) (number uint32, ok bool) {
	prefix, err := netip.ParsePrefix(n.GetSpec().GetCidr6())
	if err != nil {
		return 0, false
	}
	address := prefix.Addr().As16()
	return uint32(binary.BigEndian.Uint16(address[subnetOffset:])), true
}

// networkKinds selects the networks that networkIn considers.
type networkKinds int

const (
	routedOnly networkKinds = iota
	routedAndBridges
)

// networkIn returns the lowest network that overlaps an IPv4 prefix, or nil.
func (x *Index) networkIn(p netip.Prefix, kinds networkKinds) (found *logv1.ClusterNetwork) {
	// The last network that begins before the prefix may reach into it.
	from := firstOf(p)
	x.networks.Descend(from, func(first uint32, _ *logv1.ClusterNetwork) bool {
		from = first
		return false
	})

	x.networks.Ascend(from, func(first uint32, network *logv1.ClusterNetwork) bool {
		counts := kinds == routedAndBridges || network.Spec.Bridge == ""
		if counts && netip.MustParsePrefix(network.Spec.Cidr).Overlaps(p) {
			found = network
			return false
		}
		return first < lastOf(p)
	})
	return found
}

// IsRouted reports whether hosts route an address to VMs.
func (s View) IsRouted(a netip.Addr) bool {
	if a.Is4() {
		return s.Owners.networkIn(netip.PrefixFrom(a, 32), routedOnly) != nil
	}
	return Prefix6(s.ClusterID).Contains(a)
}

// JoiningRanges returns the prefixes of a joining node that no routed network may overlap.
func JoiningRanges(op *logv1.AddNodeOp) []string {
	return append(slices.Clip(op.GetRoutes()), advertisedRange(op.GetAddress())...)
}

// NodeRanges returns the prefixes of a member that no routed network may overlap. Hosts would send the packets
// for one of its addresses into the tunnel, and lose their contact with that node.
func NodeRanges(n *logv1.Node) []string {
	list := slices.Concat(n.Host.GetNetwork().GetRoutes(), advertisedRange(n.Address))
	for _, own := range reportedAddresses(n) {
		address, _, _ := strings.Cut(own, "/")
		list = append(list, address+"/32")
	}
	return list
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
// it overlap the NodeRanges other than summaries, unless the network is a bridge, which may be attached to that subnet.
func NewNetwork(name string, given *logv1.NetworkSpec, view View) (*logv1.NetworkSpec, *logv1.Error) {
	if err := vmspec.ValidateNetwork(name, given); err != nil {
		return nil, err
	}

	spec := &logv1.NetworkSpec{}
	proto.Merge(spec, given)
	spec.HostPorts = withDefaults(spec.HostPorts)
	isBridge := spec.Bridge != ""
	if isBridge && spec.Cidr == "" {
		return spec, nil
	}

	if spec.Cidr == "" {
		bits := otherNetworkBits
		if name == vmspec.DefaultNetwork {
			bits = defaultNetworkBits
		}
		spec.Cidr = view.freeRange(bits)
		if spec.Cidr == "" {
			return nil, text.Error(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", text.NoFreeRange, bits)
		}
	}
	if err := view.checkRange(name, spec); err != nil {
		return nil, err
	}
	spec.Gateway = addressOf(poolOf(spec).gateway).String()
	if isBridge {
		return spec, nil
	}

	spec.Cidr6 = view.freeRange6()
	if spec.Cidr6 == "" {
		return nil, text.Error(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", text.NoFreeRange, network6Bits)
	}
	return spec, nil
}

// checkRange refuses the IPv4 range of a new network if it is too small or in use.
func (s View) checkRange(name string, spec *logv1.NetworkSpec) *logv1.Error {
	prefix := netip.MustParsePrefix(spec.Cidr)
	if name == vmspec.DefaultNetwork && prefix.Bits() > maxDefaultNetworkBits {
		return text.Invalid("network_cidr", text.DefaultNetworkTooSmall, spec.Cidr, maxDefaultNetworkBits)
	}
	if used, found := s.overlappingNetwork(prefix); found {
		return text.FailedPrecondition("", text.NetworkOverlaps, spec.Cidr, used.network, used.Prefix)
	}

	if spec.Bridge != "" {
		return nil
	}
	if used, found := s.overlappingRoute(prefix, withoutSummaries); found {
		return text.FailedPrecondition("", text.HostRangeOverlaps, spec.Cidr, used.Prefix, used.host)
	}
	return nil
}

// overlappingNetwork finds a network that overlaps a prefix.
func (s View) overlappingNetwork(p netip.Prefix) (used usedRange, found bool) {
	network := s.Owners.networkIn(p, routedAndBridges)
	if network == nil {
		return usedRange{}, false
	}
	return usedRange{Prefix: netip.MustParsePrefix(network.Spec.Cidr), network: network.Name}, true
}

// overlappingRoute finds a route of a node, or of the founder, that overlaps a prefix.
func (s View) overlappingRoute(p netip.Prefix, shortest int) (used usedRange, found bool) {
	if id := s.Owners.nodeWithRoute(p, shortest); id != 0 {
		node := s.Node(id)
		routes := parseRoutes(node.Name, NodeRanges(node))
		return firstOverlap(routes, p, shortest)
	}
	routes := parseRoutes(s.Founder.GetName(), JoiningRanges(s.Founder))
	return firstOverlap(routes, p, shortest)
}

// firstOf and lastOf return the lowest and the highest address of an IPv4 prefix.
func firstOf(p netip.Prefix) uint32 { return numberOf(p.Masked().Addr().String()) }
func lastOf(p netip.Prefix) uint32  { return firstOf(p) | hostMask(p.Bits()) }

// hostMask returns the bits of an IPv4 address that follow a prefix of a length.
func hostMask(bits int) uint32 { return ^uint32(0) >> bits }

// parseRoutes leaves out routes that are shorter than any network, such as the halves of a VPN's default route.
func parseRoutes(host string, routes []string) (list []usedRange) {
	const shortestNetworkBits = 8
	for _, route := range routes {
		prefix, err := netip.ParsePrefix(route)
		if err != nil || !prefix.Addr().Is4() {
			continue
		}
		if prefix.Bits() >= shortestNetworkBits {
			list = append(list, usedRange{Prefix: prefix.Masked(), host: host})
		}
	}
	return list
}

// conflictsWith reports whether a route overlaps the range of a network. One that surrounds it counts from a prefix length on.
func (route usedRange) conflictsWith(network netip.Prefix, shortest int) bool {
	return route.Overlaps(network) && route.Bits() >= min(shortest, network.Bits())
}

func firstOverlap(used []usedRange, p netip.Prefix, shortest int) (usedRange, bool) {
	for _, candidate := range used {
		if candidate.conflictsWith(p, shortest) {
			return candidate, true
		}
	}
	return usedRange{}, false
}

// freeRange returns the first range with a prefix length that has no overlap, or else the first inside a summary, or "".
func (s View) freeRange(bits int) string {
	if found := s.searchRange(bits, withSummaries); found != "" {
		return found
	}
	return s.searchRange(bits, withoutSummaries)
}

func (s View) searchRange(bits, shortest int) string {
	for _, searched := range searchedRanges {
		space := netip.MustParsePrefix(searched)
		if space.Bits() > bits { // too small
			continue
		}

		for next := firstOf(space); space.Contains(addressOf(next)); {
			candidate := netip.PrefixFrom(addressOf(next), bits)
			used, found := s.overlappingNetwork(candidate)
			if !found {
				used, found = s.overlappingRoute(candidate, shortest)
			}
			if !found {
				return candidate.String()
			}

			// The next candidate is the first aligned range after the used one, and after all networks adjacent to that.
			lastUsed := lastOf(used.Prefix)
			if _, endOfRun, ok := s.Owners.ranges.with(lastUsed); ok {
				lastUsed = endOfRun
			}
			next = (lastUsed | hostMask(bits)) + 1
		}
	}
	return ""
}

// freeRange6 returns the first /64 of the cluster that no network has, or "".
func (s View) freeRange6() string {
	var subnet uint16
	if _, lastUsed, ok := s.Owners.subnets.with(0); ok {
		if lastUsed == math.MaxUint16 {
			return ""
		}
		subnet = uint16(lastUsed + 1)
	}

	address := Prefix6(s.ClusterID).Addr().As16()
	binary.BigEndian.PutUint16(address[subnetOffset:], subnet)
	return netip.PrefixFrom(netip.AddrFrom16(address), network6Bits).String()
}

// CheckRoutes returns an error if a range of a joining machine overlaps a routed network, and is no summary around it.
func (s View) CheckRoutes(name string, op *logv1.AddNodeOp) *logv1.Error {
	for _, route := range parseRoutes(name, JoiningRanges(op)) {
		network := s.Owners.networkIn(route.Prefix, routedOnly)
		if network == nil || !route.conflictsWith(netip.MustParsePrefix(network.Spec.Cidr), withoutSummaries) {
			continue
		}
		if network.Name != vmspec.DefaultNetwork {
			return text.FailedPrecondition("", text.RouteOverlaps, name, route.Prefix, network.Name, network.Spec.Cidr)
		}

		s.Founder = op
		suitsAll := cmp.Or(s.freeRange(defaultNetworkBits), "CIDR")
		return text.FailedPrecondition("", text.RouteOverlapsDefault, name, route.Prefix, network.Spec.Cidr, suitsAll)
	}
	return nil
}

// DescribeOverlaps returns a sentence for each range of a member that a routed network hides, wholly or in part.
func (x *Index) DescribeOverlaps(n *logv1.Node) (notes []string) {
	for _, route := range parseRoutes(n.Name, NodeRanges(n)) {
		if network := x.networkIn(route.Prefix, routedOnly); network != nil {
			notes = append(notes, fmt.Sprintf("the route to %s overlaps the network %s: addresses in %s lead to VMs", route.Prefix, network.Name, network.Spec.Cidr))
		}
	}
	return notes
}
