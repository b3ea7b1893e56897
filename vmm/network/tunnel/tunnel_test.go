package tunnel

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
	"pgregory.net/rapid"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// model is a device with the semantics of WireGuard: an allowed address belongs to the last peer that got it.
type model struct {
	peers   map[wgtypes.Key]bool
	allowed map[string]wgtypes.Key
	fail    bool
}

func (m *model) Close() error { return nil }

func (m *model) Configure(c wgtypes.Config) error {
	if m.fail {
		return errors.New("out of memory")
	}
	if c.ReplacePeers {
		m.peers = map[wgtypes.Key]bool{}
		m.allowed = map[string]wgtypes.Key{}
	}
	for _, p := range c.Peers {
		m.peers[p.PublicKey] = true
		for _, a := range p.AllowedIPs {
			m.allowed[a.IP.String()] = p.PublicKey
		}
		if p.Remove {
			delete(m.peers, p.PublicKey)
			maps.DeleteFunc(m.allowed, func(_ string, key wgtypes.Key) bool { return key == p.PublicKey })
		}
	}
	return nil
}

func peerRow(node uint64, keyVersion, port int) *logv1.Peer {
	key := wgtypes.Key{2, byte(node), byte(keyVersion)}
	return &logv1.Peer{
		NodeId: node, Address: fmt.Sprintf("192.0.2.%d:%d", node, port), PublicKey: key[:],
		TunnelAddress: fmt.Sprintf("10.1.255.%d", node), TunnelAddress6: fmt.Sprintf("fd00::ff:%d", node),
	}
}

func TestDeviceFollowsPlan(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		device := &model{}
		table := netplan.NewTable(1)
		tunnel := New(device, [32]byte{})
		node := rapid.Uint64Range(1, 4)
		small := rapid.IntRange(1, 3)
		table.Apply(&logv1.NetworkTable{Peers: []*logv1.Peer{peerRow(1, 1, 1)}})
		t.Repeat(map[string]func(*rapid.T){
			"peer": func(t *rapid.T) {
				table.Apply(&logv1.NetworkTable{Peers: []*logv1.Peer{peerRow(node.Draw(t, "node"), small.Draw(t, "key"), small.Draw(t, "port"))}})
			},
			"leave": func(t *rapid.T) {
				table.Apply(&logv1.NetworkTable{RemovedPeers: []uint64{rapid.Uint64Range(2, 4).Draw(t, "node")}})
			},
			"place": func(t *rapid.T) {
				vm := fmt.Sprint(small.Draw(t, "vm"))
				table.Apply(&logv1.NetworkTable{Endpoints: []*logv1.Endpoint{{
					Uid: vm, NodeId: rapid.Uint64Range(0, 4).Draw(t, "node"), Interfaces: []*logv1.EndpointInterface{{Address: "10.1.0." + vm, Address6: "fd00::" + vm}},
				}}})
			},
			"update": func(t *rapid.T) {
				device.fail = rapid.IntRange(0, 5).Draw(t, "fail") == 0
				err := tunnel.Update(table)
				table.Plan.Settle()
				if err != nil {
					return
				}
				want := model{peers: map[wgtypes.Key]bool{}, allowed: map[string]wgtypes.Key{}}
				for p := range table.Plan.Peers.All() {
					want.peers[p.Key] = true
					for r := range table.Plan.Routes.All() {
						if r.Node == p.Node {
							want.allowed[r.Address.String()] = p.Key
						}
					}
				}
				if !maps.Equal(device.peers, want.peers) || !maps.Equal(device.allowed, want.allowed) {
					t.Fatalf("the device has %v, want %v", *device, want)
				}
			},
		})
	})
}

func TestProberReportsOnlySilentPeers(t *testing.T) {
	table := netplan.NewTable(1)
	silent := netip.MustParseAddr("10.1.255.3")
	table.Apply(&logv1.NetworkTable{Peers: []*logv1.Peer{peerRow(1, 1, 1), peerRow(2, 1, 1), peerRow(3, 1, 1)}})
	var p Prober
	rounds := func(n int, answers func(netip.Addr) bool) (unreachable []uint64) {
		return probeFor(&p, table, n, func(probe Probe) bool { return answers(probe.To) }).Unreachable
	}
	others := func(a netip.Addr) bool { return a != silent }
	if got := rounds(maxMisses, others); got != nil {
		t.Errorf("%v are unreachable before the last probe is lost", got)
	}
	if got := rounds(1, others); !slices.Equal(got, []uint64{3}) {
		t.Errorf("%v are unreachable, want 3", got)
	}
	if got := rounds(minInterval+1, func(netip.Addr) bool { return true }); got != nil {
		t.Errorf("%v are still unreachable", got)
	}
}

// probeFor returns the last of some rounds, in which the probes that arrive are answered.
func probeFor(p *Prober, table *netplan.Table, rounds int, arrives func(Probe) bool) (last Round) {
	for range rounds {
		last = p.NextRound(&table.Plan, 1420)
		for _, probe := range last.Probes {
			if arrives(probe) {
				reply := probe.Message()
				reply[0] = 0 // the type
				p.Receive(probe.To, reply)
			}
		}
	}
	return last
}

func TestProberFollowsMTUOfPath(t *testing.T) {
	table := netplan.NewTable(1)
	table.Apply(&logv1.NetworkTable{Peers: []*logv1.Peer{peerRow(1, 1, 1), peerRow(2, 1, 1)}})
	const settled = minInterval + maxMisses + 1

	var p Prober
	for _, step := range []struct {
		name            string
		carries, rounds int
		wantMTU         int
		wantReported    []uint32
	}{
		{"a short loss of large packets changes nothing", 100, searchRounds - 1, 1420, nil},
		{"a wide path", 1500, settled, 1420, nil},
		{"the path narrows", 1400, settled, 1328, []uint32{1388}},
		{"the path is too narrow for IPv6", 1300, settled, 1420, []uint32{0}},
		{"the path widens", 1450, settled, 1376, []uint32{1436}},
		{"the peer is lost", 0, settled, 1420, nil},
	} {
		got := probeFor(&p, table, step.rounds, func(probe Probe) bool { return probe.Size+overhead(probe.To) <= step.carries })
		var reported []uint32
		for _, narrow := range got.Narrow {
			reported = append(reported, narrow.Mtu)
		}
		if got.MTU != step.wantMTU || !slices.Equal(reported, step.wantReported) {
			t.Errorf("%s: the MTU is %d, and %v is reported; want %d and %v", step.name, got.MTU, reported, step.wantMTU, step.wantReported)
		}
	}
}
