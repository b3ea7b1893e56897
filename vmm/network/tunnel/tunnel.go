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
	changes, updated, created := t.changeKeys(plan, all)

	routed := t.allowRoutes(plan, updated, created)
	for _, peer := range updated {
		changes = append(changes, *peer)
	}

	// An address that was given to another peer has already left its old one, and must not be dropped.
	var dropped []net.IPNet
	for route := range plan.Routes.Removed() {
		if !routed[route.Address] {
			dropped = append(dropped, hostNet(route.Address))
		}
	}
	if len(dropped) > 0 {
		changes = append(changes,
			wgtypes.PeerConfig{PublicKey: sink, AllowedIPs: dropped},
			wgtypes.PeerConfig{PublicKey: sink, Remove: true},
		)
	}
	return changes
}

// peerChanges has the changes of peers, by node.
type peerChanges map[uint64]*wgtypes.PeerConfig

// changeKeys updates t.keys. It returns the removals of keys that are gone, the new keys and endpoints, and the nodes
// whose peer the device does not have yet.
func (t *Tunnel) changeKeys(plan *netplan.Plan, all bool) (removals []wgtypes.PeerConfig, updated peerChanges, created map[uint64]bool) {
	// A peer that has changed is among both the removed and the added ones.
	oldKeys := map[uint64]wgtypes.Key{}
	for peer := range plan.Peers.Removed() {
		oldKeys[peer.Node] = peer.Key
		delete(t.keys, peer.Node)
	}

	peers := plan.Peers.Added()
	if all {
		peers = plan.Peers.All()
	}
	updated = peerChanges{}
	created = map[uint64]bool{}
	for peer := range peers {
		t.keys[peer.Node] = peer.Key
		updated[peer.Node] = &wgtypes.PeerConfig{PublicKey: peer.Key}
		if peer.Endpoint.IsValid() {
			updated[peer.Node].Endpoint = net.UDPAddrFromAddrPort(peer.Endpoint)
		}
		// WireGuard identifies a peer by its key, so a node with a new key is a new peer.
		if all || oldKeys[peer.Node] != peer.Key {
			created[peer.Node] = true
		}
	}

	for node, oldKey := range oldKeys {
		if t.keys[node] != oldKey {
			removals = append(removals, wgtypes.PeerConfig{PublicKey: oldKey, Remove: true})
		}
	}
	return removals, updated, created
}

// allowRoutes adds the routes that the device lacks to updated, and returns their addresses.
func (t *Tunnel) allowRoutes(plan *netplan.Plan, updated peerChanges, created map[uint64]bool) (routed map[netip.Addr]bool) {
	var missing []netplan.Route
	for route := range plan.Routes.Added() {
		if !created[route.Node] {
			missing = append(missing, route)
		}
	}
	// A new peer gets all its routes, because they can be older than its key.
	if len(created) > 0 {
		for route := range plan.Routes.All() {
			if created[route.Node] {
				missing = append(missing, route)
			}
		}
	}

	routed = map[netip.Addr]bool{}
	for _, route := range missing {
		key, isPeer := t.keys[route.Node]
		if !isPeer {
			continue
		}
		if updated[route.Node] == nil {
			updated[route.Node] = &wgtypes.PeerConfig{PublicKey: key}
		}
		peer := updated[route.Node]
		peer.AllowedIPs = append(peer.AllowedIPs, hostNet(route.Address))
		routed[route.Address] = true
	}
	return routed
}

func hostNet(a netip.Addr) net.IPNet {
	return net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
}
