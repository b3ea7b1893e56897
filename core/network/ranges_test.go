package network

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"pgregory.net/rapid"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func viewWith(routes []string, networks ...*logv1.ClusterNetwork) View {
	owners := &Index{}
	for _, n := range networks {
		owners.UpdateNetwork(nil, n)
	}
	return View{ClusterID: "c", Owners: owners, Founder: &logv1.AddNodeOp{Name: "ant", Routes: routes}}
}

func TestChosenRangeOverlapsNoRoute(t *testing.T) {
	var inEachRange []string
	for i := range 256 {
		inEachRange = append(inEachRange, fmt.Sprintf("10.%d.0.0/24", i), fmt.Sprintf("172.%d.0.0/24", i), fmt.Sprintf("198.%d.0.0/24", i))
	}
	for want, routes := range map[string][]string{
		"10.210.0.0/16": {"0.0.0.0/1", "128.0.0.0/1", "192.168.1.0/24", "fd00::/8", "no route"},
		"10.211.0.0/16": {"10.210.7.9/32"},
		"172.30.0.0/16": {"10.0.0.0/8", "172.16.3.0/24"},
		"198.18.0.0/16": {"10.0.0.0/8", "172.16.0.0/12"},
		"10.212.0.0/16": {"10.0.0.0/8", "172.16.0.0/12", "198.18.0.0/15", "10.210.0.0/16", "10.211.0.1/32"},
		"NoFreeRange":   inEachRange,
	} {
		spec, err := NewNetwork("default", nil, viewWith(routes))
		wantEqual(t, cmp.Or(spec.GetCidr(), err.GetReason()), want)
	}
}

func TestNetworksGetRangesOfTheirOwn(t *testing.T) {
	var networks []*logv1.ClusterNetwork
	for _, c := range [][2]string{{"default", "10.210.0.0/16"}, {"shop", "10.211.0.0/22"}, {"lab", "10.211.4.0/22"}} {
		spec, _ := NewNetwork(c[0], nil, viewWith(nil, networks...))
		wantEqual(t, spec.Cidr, c[1])
		wantEqual(t, spec.Gateway, netip.MustParsePrefix(c[1]).Addr().Next().String())
		wantEqual(t, Prefix6("c").Overlaps(netip.MustParsePrefix(spec.Cidr6)), true)
		wantEqual(t, slices.ContainsFunc(networks, func(n *logv1.ClusterNetwork) bool { return n.Spec.Cidr6 == spec.Cidr6 }), false)
		networks = append(networks, &logv1.ClusterNetwork{Name: c[0], Spec: spec})
	}
	wantEqual(t, Prefix6("c") == Prefix6("d"), false)
}

func TestNewNetworkGetsTheLowestFreeRanges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		view := viewWith(nil)
		slots := make([]*logv1.ClusterNetwork, 12)
		for _, i := range rapid.SliceOf(rapid.IntRange(0, len(slots)-1)).Draw(t, "slots") {
			if slots[i] != nil {
				view.Owners.UpdateNetwork(slots[i], nil)
				slots[i] = nil
				continue
			}
			i = slices.Index(slots, nil)
			spec, _ := NewNetwork("shop", nil, view)
			slots[i] = &logv1.ClusterNetwork{Name: "shop", Spec: spec}
			view.Owners.UpdateNetwork(nil, slots[i])
			if subnet, _ := subnetOf(slots[i]); spec.Cidr != fmt.Sprintf("10.210.%d.0/22", 4*i) || int(subnet) != i {
				t.Fatalf("the network in slot %d has %v", i, spec)
			}
		}
	})
}

func TestNamedDefaultRangeIsChecked(t *testing.T) {
	for cidr, want := range map[string]string{
		"10.9.0.0/28": "", "10.9.0.0/29": "DefaultNetworkTooSmall", "192.168.0.0/16": "HostRangeOverlaps", "10.9.0.1/16": "RangeStart",
	} {
		_, err := NewNetwork("default", &logv1.NetworkSpec{Cidr: cidr}, viewWith([]string{"192.168.1.0/24"}))
		wantEqual(t, err.GetReason(), want)
	}
}

func TestIndexFindsOverlappingRoutes(t *testing.T) {
	prefix := rapid.Custom(func(t *rapid.T) netip.Prefix {
		address := netip.AddrFrom4([4]byte{10, rapid.ByteRange(0, 3).Draw(t, "second"), rapid.Byte().Draw(t, "third"), rapid.Byte().Draw(t, "fourth")})
		return netip.PrefixFrom(address, rapid.IntRange(12, 32).Draw(t, "bits")).Masked()
	})
	rapid.Check(t, func(t *rapid.T) {
		var x Index
		routes := rapid.SliceOfN(prefix, 0, 4).Draw(t, "routes")
		wanted := prefix.Draw(t, "wanted")
		for i, route := range routes {
			x.UpdateNode(nil, &logv1.Node{Id: uint64(i + 1), Host: &logv1.HostState{Network: &logv1.HostNetwork{Routes: []string{route.String()}}}})
		}
		if id := x.nodeWithRoute(wanted, withSummaries); (id == 0 && slices.ContainsFunc(routes, wanted.Overlaps)) || (id != 0 && !routes[id-1].Overlaps(wanted)) {
			t.Fatalf("found the node %d", id)
		}
	})
}
