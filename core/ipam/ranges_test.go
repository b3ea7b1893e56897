package ipam

import (
	"cmp"
	"net/netip"
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func siteWith(routes []string, networks ...*logv1.ClusterNetwork) Site {
	return Site{ClusterID: "c", Networks: slices.Values(networks), Nodes: slices.Values([]*logv1.Node{}), Founder: &logv1.AddNodeOp{Name: "ant", Routes: routes}}
}

func TestChosenRangeOverlapsNoRoute(t *testing.T) {
	for want, routes := range map[string][]string{
		"10.210.0.0/16": {"0.0.0.0/1", "128.0.0.0/1", "192.168.1.0/24", "fd00::/8", "no route"},
		"10.211.0.0/16": {"10.210.7.9/32"},
		"172.25.0.0/16": {"10.0.0.0/8", "172.24.3.0/24"},
		"100.80.0.0/16": {"10.0.0.0/8", "172.16.0.0/12"},
		"NoFreeRange":   {"10.0.0.0/8", "172.16.0.0/12", "100.64.0.0/10", "198.18.0.0/15"},
	} {
		spec, err := NewNetwork("default", nil, siteWith(routes))
		wantEqual(t, cmp.Or(spec.GetCidr(), err.GetReason()), want)
	}
}

func TestNetworksGetRangesOfTheirOwn(t *testing.T) {
	var networks []*logv1.ClusterNetwork
	for _, c := range [][2]string{{"default", "10.210.0.0/16"}, {"shop", "10.211.0.0/22"}, {"lab", "10.211.4.0/22"}} {
		spec, _ := NewNetwork(c[0], nil, siteWith(nil, networks...))
		wantEqual(t, spec.Cidr, c[1])
		wantEqual(t, spec.Gateway, netip.MustParsePrefix(c[1]).Addr().Next().String())
		wantEqual(t, Prefix6("c").Overlaps(netip.MustParsePrefix(spec.Cidr6)), true)
		wantEqual(t, slices.ContainsFunc(networks, func(n *logv1.ClusterNetwork) bool { return n.Spec.Cidr6 == spec.Cidr6 }), false)
		networks = append(networks, &logv1.ClusterNetwork{Name: c[0], Spec: spec})
	}
	wantEqual(t, Prefix6("c") == Prefix6("d"), false)
}

func TestNamedDefaultRangeIsChecked(t *testing.T) {
	for cidr, want := range map[string]string{
		"10.9.0.0/28": "", "10.9.0.0/29": "DefaultNetworkTooSmall", "192.168.0.0/16": "HostRangeOverlaps", "10.9.0.1/16": "RangeStart",
	} {
		_, err := NewNetwork("default", &logv1.NetworkSpec{Cidr: cidr}, siteWith([]string{"192.168.1.0/24"}))
		wantEqual(t, err.GetReason(), want)
	}
}
