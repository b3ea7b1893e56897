package userspace

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// dialTimeout limits the handshake of a connection that the router opens for a guest or a client.
const dialTimeout = 30 * time.Second

var errClosed = errors.New("the address is closed to guests")

// flowFromGuest returns how a flow that a guest begins continues. The result is false if the flow comes from another host.
func (b *Backend) flowFromGuest(protocol netplan.Protocol, from netip.Addr, to netip.AddrPort) (continuation, bool) {
	guest := b.local.Load().guests[from]
	if guest == nil {
		return continuation{}, false
	}

	dial := func(lifetime context.Context, end context.CancelFunc) (net.Conn, error) {
		return b.dialFor(lifetime, &outboundFlow{guest, protocol, to, end})
	}
	return continuation{ctx: guest.link.ctx, flows: guest.link.flows, dial: dial}, true
}

// outboundFlow is a connection that a guest has asked for.
type outboundFlow struct {
	guest    *attachedGuest
	protocol netplan.Protocol
	to       netip.AddrPort
	end      context.CancelFunc
}

// dialFor opens the connection of a flow, if it is allowed. lifetime ends with the flow.
func (b *Backend) dialFor(lifetime context.Context, flow *outboundFlow) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(lifetime, dialTimeout)
	defer cancel()

	var published publishedPort
	b.env.View(func(t *netplan.Table) {
		if network, _ := t.Network(flow.guest.Network); network.Internal {
			return // such a network has no way to published ports
		}
		if flow.to.Addr() == flow.guest.Gateway || t.OffersPortsAt(flow.to.Addr()) {
			published = findPublished(t, flow.protocol, flow.to)
		}
	})
	if published.at.IsValid() {
		return b.dialPublished(ctx, ownClient, published)
	}

	// The flow is listed before the check, so that it misses no change of the rules.
	b.leaving.Store(flow, nil)
	context.AfterFunc(lifetime, func() { b.leaving.Delete(flow) })
	if !b.mayLeave(flow.guest.Network, flow.protocol, flow.to) {
		return nil, errClosed
	}
	return new(net.Dialer).DialContext(ctx, flow.protocol.Network(), flow.to.String())
}

// endForbiddenFlows ends the connections to the outside that a change of the plan no longer allows.
func (b *Backend) endForbiddenFlows(plan *netplan.Plan) {
	rulesChanged := plan.HostPorts.Changed() || plan.BlockLAN != b.blocksLAN
	addressesChanged := plan.Nodes.Changed() || plan.Subnets.Changed() || plan.Bridged.Changed()
	if !rulesChanged && !addressesChanged && !plan.Networks.Changed() {
		return
	}
	b.blocksLAN = plan.BlockLAN

	b.workers.Go(func() { // each check asks the kernel for a route
		for key := range b.leaving.Range {
			if flow := key.(*outboundFlow); !b.mayLeave(flow.guest.Network, flow.protocol, flow.to) {
				flow.end()
			}
		}
	})
}

// findPublished returns the published port at an address, or the zero value.
func findPublished(t *netplan.Table, protocol netplan.Protocol, at netip.AddrPort) publishedPort {
	for f := range t.Plan.Forwards.All() {
		if !f.Contains(protocol, at.Port()) {
			continue
		}
		coversFamily := f.Listen.IsUnspecified() && f.Listen.Is4() == at.Addr().Is4()
		if f.Listen == at.Addr() || coversFamily {
			return portOf(f, at.Port())
		}
	}
	return publishedPort{}
}

// mayLeave reports whether the router may open a socket for a guest. The table lacks an address that the host has
// just got, so the kernel has the last word about its own addresses.
func (b *Backend) mayLeave(network string, protocol netplan.Protocol, to netip.AddrPort) bool {
	var outside, hostPort bool
	b.env.View(func(t *netplan.Table) {
		outside = t.MayLeave(network, protocol, to)
		hostPort = t.AllowsHostPort(network, protocol, to.Port())
	})
	if !outside {
		return false
	}
	if hostPort { // allowed even if the address is the host's own
		return true
	}

	routes, err := netlink.RouteGet(to.Addr().AsSlice())
	return err == nil && len(routes) > 0 && routes[0].Type == unix.RTN_UNICAST
}

// ownClient stands for the daemon or a guest as the client of a connection. Both are private, whatever their addresses are.
var ownClient netip.Addr

// dialGuest is the GuestDialer for a VM on any host. Such a connection survives a live move.
func (b *Backend) dialGuest(ctx context.Context, protocol netplan.Protocol, client netip.Addr, to netip.AddrPort) (net.Conn, error) {
	var from netip.Addr
	var nic netplan.NIC
	b.env.View(func(t *netplan.Table) {
		from = t.SourceFor(client, to.Addr())
		nic, _ = t.NICAt(to.Addr())
	})
	if !from.IsValid() {
		return nil, errors.New("this host has no address in the default network")
	}
	if nic.VM.GetNodeId() == 0 || nic.VM.Stopped {
		return nil, fmt.Errorf("no running VM has the address %s", to.Addr())
	}
	return b.stack.dial(ctx, protocol, from, to)
}
