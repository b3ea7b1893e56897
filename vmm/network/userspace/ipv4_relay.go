package userspace

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"

	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
)

// IPv4Relay answers at the ports of router.State.Relayed in place of the guests, and continues each flow to the guest's
// IPv4 address. A backend passes it the packets that it would deliver to the guest, so all rules apply as without it.
// A host with root uses it too.
type IPv4Relay struct {
	ctx   context.Context
	stack *netStack
	dial  GuestDialer
	total map[netplan.Protocol]limit
	view  atomic.Pointer[relayView]
}

// Each flow costs the router memory, outside the cgroup of the guest. The numbers of flows count for each protocol.
const (
	maxRelayedPerGuest = 1024
	maxRelayed         = 4 * maxRelayedPerGuest
	relayBufferBytes   = 64 << 10
)

func limitEachProtocol(flows int) map[netplan.Protocol]limit {
	return map[netplan.Protocol]limit{netplan.TCP: make(limit, flows), netplan.UDP: make(limit, flows)}
}

// GuestDialer connects to a guest from the source that the host has for a client: see netplan.Table.SourceFor.
type GuestDialer func(ctx context.Context, protocol netplan.Protocol, client netip.Addr, to netip.AddrPort) (net.Conn, error)

type relayView struct {
	ports  map[router.Target]bool
	guests map[netip.Addr]*relayedGuest // by IPv6 address
}

type relayedGuest struct {
	ipv4   netip.Addr
	flows  map[netplan.Protocol]limit
	ctx    context.Context // ends when the guest has no relayed port left
	cancel context.CancelFunc
}

// NewIPv4Relay returns a relay without ports, which ends with ctx. send gets its IPv6 packets, and must not keep them.
func NewIPv4Relay(ctx context.Context, dial GuestDialer, send func(packet []byte)) (*IPv4Relay, error) {
	r := &IPv4Relay{ctx: ctx, dial: dial, total: limitEachProtocol(maxRelayed)}
	r.view.Store(&relayView{})

	var err error
	r.stack, err = newNetStack(r.flowToGuest, maxRelayed)
	if err != nil {
		return nil, fmt.Errorf("create the relay to IPv4: %w", err)
	}
	if err := r.stack.limitBuffers(relayBufferBytes); err != nil {
		return nil, fmt.Errorf("create the relay to IPv4: %w", err)
	}
	r.stack.link.SetMTU(header.IPv6MinimumMTU) // fits each path, because the ICMP errors go to the guest

	go func() {
		defer r.stack.Close()
		r.stack.readPackets(ctx, send)
	}()
	return r, nil
}

// Update replaces the ports with those of router.State.Relayed. Calls must not overlap.
func (r *IPv4Relay) Update(t *netplan.Table, ports map[router.Target]bool) {
	old := r.view.Load()
	next := &relayView{ports: ports, guests: map[netip.Addr]*relayedGuest{}}
	for port := range ports {
		address := port.At.Addr()
		if next.guests[address] != nil {
			continue
		}

		nic, _ := t.NICAt(address)
		ipv4, _ := netip.ParseAddr(nic.Interface.GetAddress()) // each guest of a plan has one
		guest := old.guests[address]
		if guest == nil || guest.ipv4 != ipv4 {
			guest = r.newGuest(ipv4)
		}
		next.guests[address] = guest
	}
	r.view.Store(next)

	for address, guest := range old.guests {
		if next.guests[address] != guest {
			guest.cancel()
		}
	}
}

func (r *IPv4Relay) newGuest(ipv4 netip.Addr) *relayedGuest {
	guest := &relayedGuest{
		ipv4:  ipv4,
		flows: limitEachProtocol(maxRelayedPerGuest),
	}
	guest.ctx, guest.cancel = context.WithCancel(r.ctx)
	return guest
}

// Inject passes a copy of an IPv6 packet to the relay.
func (r *IPv4Relay) Inject(packet []byte) { r.stack.inject(packet) }

// take injects a packet that may be for a relayed port, and reports whether the guest must not get it.
func (r *IPv4Relay) take(p packet) bool {
	view := r.view.Load()
	if view.guests[p.to] == nil {
		return false
	}
	if p.laterFragment { // has no port, and is useless without the first fragment
		r.Inject(p.data)
		return false
	}
	if len(p.payload) < destinationPort+2 {
		return false
	}

	to := netip.AddrPortFrom(p.to, binary.BigEndian.Uint16(p.payload[destinationPort:]))
	isRelayed := view.ports[router.Target{Protocol: netplan.Protocol(p.protocol), At: to}]
	if isRelayed {
		r.Inject(p.data)
	}
	return isRelayed
}

func (r *IPv4Relay) flowToGuest(protocol netplan.Protocol, client netip.Addr, to netip.AddrPort) (continuation, bool) {
	view := r.view.Load()
	if !view.ports[router.Target{Protocol: protocol, At: to}] {
		return continuation{}, false
	}

	guest := view.guests[to.Addr()]
	dial := func(lifetime context.Context, _ context.CancelFunc) (net.Conn, error) {
		if !r.total[protocol].acquire() {
			return nil, errors.New("the relay has too many flows")
		}
		context.AfterFunc(lifetime, r.total[protocol].release)

		ctx, cancel := context.WithTimeout(lifetime, dialTimeout)
		defer cancel()
		return r.dial(ctx, protocol, client, netip.AddrPortFrom(guest.ipv4, to.Port()))
	}
	return continuation{ctx: guest.ctx, flows: guest.flows[protocol], mayBeForged: true, dial: dial}, true
}
