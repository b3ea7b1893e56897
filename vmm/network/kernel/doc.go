// Package kernel is the router's backend for a host with root. The kernel carries all packets:
//
//	guest ── tap ──┬── tap ── guest of this host
//	               ├── blx0 (WireGuard) ── guests of other hosts
//	               └── NAT ── the outside
//
// There is no bridge. Each routed network has a route into the tunnel, and each guest of this host a more
// specific route to its tap. All taps have one MAC address, and the router answers ARP for every address. So a guest
// notices nothing when it or another guest moves.
//
// No host has the gateway's address. Packets to it are translated to the host's tunnel address, where the
// name server has ports of its own. So a name server of the host can keep port 53.
//
// # What the backend owns
//
//   - The interface blx0, and the settings of routed taps.
//   - The routing table 7946, and one rule for each address family that looks it up.
//   - The nftables table "inet blixard". rules.go has its rules. handover.go adds "ip blixard" and "ip6 blixard".
//   - The interface blx-relay, with the table 7947 and its rule, while a guest needs them: see relay.go.
//   - The floating addresses that the host holds: see floating.go.
//   - Forwarding, where it was off: see forwarding.go.
//   - Up to three rules in each chain of another firewall that would drop the packets of guests: see foreign.go.
//
// A change of nftables by another program is repaired at once, and all other changes within repairInterval.
// Packets pass unfiltered until then, so an entry of conntrack proves nothing, and the rules apply to each packet.
package kernel
