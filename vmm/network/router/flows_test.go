package router

import (
	"net/netip"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

func TestMoveBringsOnlyOutsideClientsOfPublishedPorts(t *testing.T) {
	table := netplan.NewTable(1)
	table.Apply(&logv1.NetworkTable{
		Networks: []*logv1.ClusterNetwork{{Name: "default", Spec: &logv1.NetworkSpec{Cidr: "10.1.0.0/16", Cidr6: "fd00::/64", Gateway: "10.1.0.1"}}},
		Peers:    []*logv1.Peer{{NodeId: 1, Mode: logv1.NetworkMode_NETWORK_MODE_ROOT, TunnelAddress: "10.1.255.1", TunnelAddress6: "fd00::ff"}},
		Endpoints: []*logv1.Endpoint{{Uid: "web", Interfaces: []*logv1.EndpointInterface{
			{Network: "default", Address: "10.1.0.2", Address6: "fd00::2", Ports: []*blixardv1.PortForward{{HostPort: 8080, GuestPort: 80}}},
		}}},
	})

	for _, c := range []struct {
		name, uid, client, detour, guest string
		want                             int
	}{
		{"an outside client", "web", "192.0.2.9:1", "10.1.255.1:1024", "10.1.0.2:80", 1},
		{"the move of another VM", "db", "192.0.2.9:1", "10.1.255.1:1024", "10.1.0.2:80", 0},
		{"a port that is not published", "web", "192.0.2.9:1", "10.1.255.1:1024", "10.1.0.2:22", 0},
		{"a VM as the client", "web", "10.1.0.3:1", "10.1.255.1:1024", "10.1.0.2:80", 0},
		{"a VM as the detour", "web", "192.0.2.9:1", "10.1.0.3:1024", "10.1.0.2:80", 0},
	} {
		client := netip.MustParseAddrPort(c.client)
		flow := Flow{Client: client, Source: client, Detour: netip.MustParseAddrPort(c.detour), Replica: netip.MustParseAddrPort(c.guest)}
		if got := len(flowsOf(table, c.uid, []Flow{flow})); got != c.want {
			t.Errorf("%s: %d flows are kept, want %d", c.name, got, c.want)
		}
	}
}
