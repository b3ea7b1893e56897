// Package tunnel connects a host to the other hosts with WireGuard, by the kernel's module or by wireguard-go.
//
// Each route of the plan becomes an allowed address of one peer. WireGuard sends packets for that address only
// to this peer, and accepts them from no other. So an instance is cut off as soon as the state has its VM elsewhere.
package tunnel

import (
	"fmt"
	"net"
	"net/netip"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// Tunnel keeps the peers of a device equal to a plan.
type Tunnel struct {
	device Device
	key    wgtypes.Key
	port   uint16
	keys   map[uint64]wgtypes.Key // of the peers, by node
	synced bool                   // the device has everything except the plan's changes
}

// New returns the tunnel of a device, with the host's private key.
func New(device Device, key [32]byte) *Tunnel { return &Tunnel{device: device, key: key} }

// Reset makes the next Update replace all peers, for a caller that has not passed every change.
func (t *Tunnel) Reset() { t.synced = false }

// Close closes the device.
func (t *Tunnel) Close() error { return t.device.Close() }

// Update carries out the changes of the table's plan. The first call, and the first after an error, replace all peers.
// The device listens only while the node has a port.
func (t *Tunnel) Update(table *netplan.Table) error {
	port := table.Port()
	if port == 0 {
		t.synced = false
		return nil
	}

	var change wgtypes.Config
	if !t.synced || port != t.port {
		t.port = port
		t.keys = map[uint64]wgtypes.Key{}
		change = wgtypes.Config{PrivateKey: &t.key, ListenPort: new(int(port)), ReplacePeers: true}
	}
	change.Peers = t.changePeers(&table.Plan, change.ReplacePeers)
	if len(change.Peers) == 0 && !change.ReplacePeers {
		return nil
	}

	err := t.device.Configure(change)
	t.synced = err == nil
	if err != nil {
		return fmt.Errorf("configure WireGuard on UDP port %d: %w", t.port, err)
	}
	return nil
}

// sink is a peer that exists only within one change. Older kernels can't remove a single allowed address, but
// they can move it to another peer, and remove that.
var sink = wgtypes.Key{1}

// changePeers returns the changes for the device in the order in which they must apply, and updates t.keys.
// With all, the device starts without peers.
func (t *Tunnel) changePeers(plan *netplan.Plan, all bool) (changes []wgtypes.PeerConfig) {
	peers := plan.Peers.Added()
	addedRoutes := plan.Routes.Added()
	if all {
		peers = plan.Peers.All()
	}

	oldKeys := map[uint64]wgtypes.Key{}
	for p := range plan.Peers.Removed() {
		oldKeys[p.Node] = p.Key
		delete(t.keys, p.Node)
	}

	// WireGuard identifies a peer by its key, so a node with a new key is a new peer.
	updated := map[uint64]*wgtypes.PeerConfig{}
	created := map[uint64]bool{}
	for p := range peers {
		t.keys[p.Node] = p.Key
		updated[p.Node] = &wgtypes.PeerConfig{PublicKey: p.Key}
		if p.Endpoint.IsValid() {
			updated[p.Node].Endpoint = net.UDPAddrFromAddrPort(p.Endpoint)
		}
		if all || oldKeys[p.Node] != p.Key {
			created[p.Node] = true
		}
	}

	for node, key := range oldKeys {
		if t.keys[node] != key {
			changes = append(changes, wgtypes.PeerConfig{PublicKey: key, Remove: true})
		}
	}

	routed := map[netip.Addr]bool{}
	allow := func(r netplan.Route) {
		key, known := t.keys[r.Node]
		if !known {
			return
		}
		if updated[r.Node] == nil {
			updated[r.Node] = &wgtypes.PeerConfig{PublicKey: key}
		}
		routed[r.Address] = true
		updated[r.Node].AllowedIPs = append(updated[r.Node].AllowedIPs, hostNet(r.Address))
	}
	for r := range addedRoutes {
		if !created[r.Node] {
			allow(r)
		}
	}
	if len(created) > 0 { // the routes of a new peer can be older than its key
		for r := range plan.Routes.All() {
			if created[r.Node] {
				allow(r)
			}
		}
	}
	for _, p := range updated {
		changes = append(changes, *p)
	}

	// An address that was given to another peer has already left its old one, and must not be dropped.
	var dropped []net.IPNet
	for r := range plan.Routes.Removed() {
		if !routed[r.Address] {
			dropped = append(dropped, hostNet(r.Address))
		}
	}
	if len(dropped) > 0 {
		changes = append(changes, wgtypes.PeerConfig{PublicKey: sink, AllowedIPs: dropped}, wgtypes.PeerConfig{PublicKey: sink, Remove: true})
	}
	return changes
}

func hostNet(a netip.Addr) net.IPNet {
	return net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
}
