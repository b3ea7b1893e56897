package network

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestBestHostIsFoundAmongMany(t *testing.T) {
	nodes := map[uint64]*logv1.Node{}
	view := FloatingView{Index: &FloatingIndex{}, Node: func(id uint64) *logv1.Node { return nodes[id] }}
	const (
		drainedHosts = 100
		cutOffHosts  = 200
		hosts        = 1000
	)
	for id := uint64(1); id <= hosts; id++ {
		network := &logv1.HostNetwork{Mode: logv1.NetworkMode_NETWORK_MODE_ROOT, Addresses: []string{fmt.Sprintf("10.0.%d.%d/16", id/250, id%250)}}
		nodes[id] = &logv1.Node{Id: id, Host: &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE, Network: network}}
		if id <= drainedHosts {
			nodes[id].Drain = &logv1.Drain{}
		} else if id <= cutOffHosts {
			network.UnreachablePeers = []uint64{1}
		}
		view.Index.Update(nil, nodes[id])
	}
	a := netip.MustParseAddr("10.0.9.9")
	limit := record.CurrentLimits().FloatingAddresses
	for want := uint64(cutOffHosts + 1); want <= uint64(cutOffHosts+limit); want++ {
		got := view.bestHost(ranking{floatingPorts: floatingPorts{address: a}}, nil).GetId()
		if visited := len(view.Index.near(a)); got != want || visited > limit+1 {
			t.Fatalf("chose the host %d after a look at %d, want %d", got, visited, want)
		}
		view.Addresses = append(view.Addresses, &logv1.FloatingAddress{NodeId: got})
	}
}
