package userspace

import (
	"context"
	"net"
	"net/netip"

	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// forwarder decides about a new flow that has no listener in a stack. The result is false for a refusal.
type forwarder func(protocol netplan.Protocol, from netip.Addr, to netip.AddrPort) (continuation, bool)

// continuation is the second half of a flow that ends in a stack.
type continuation struct {
	ctx   context.Context // ends the flow
	flows limit
	// dial gets a context that ends with the flow, and a function that ends the flow.
	dial func(lifetime context.Context, end context.CancelFunc) (net.Conn, error)
}

func (f forwarder) decide(protocol netplan.Protocol, id stack.TransportEndpointID) (continuation, bool) {
	return f(protocol, fromStackAddress(id.RemoteAddress), netip.AddrPortFrom(fromStackAddress(id.LocalAddress), id.LocalPort))
}

// forwardTCP handles a new connection. The client's handshake ends only after the router's own, so the client learns of a
// refusal as it would without a router.
func (f forwarder) forwardTCP(r *tcp.ForwarderRequest) {
	const sendReset = true // the argument of Complete

	next, isAllowed := f.decide(netplan.TCP, r.ID())
	if !isAllowed {
		r.Complete(sendReset)
		return
	}

	started := next.flows.start(func() {
		ctx, end := context.WithCancel(next.ctx)
		defer end()
		outer, err := next.dial(ctx, end)
		if err != nil {
			r.Complete(sendReset)
			return
		}

		var events waiter.Queue
		endpoint, handshakeErr := r.CreateEndpoint(&events)
		if handshakeErr != nil {
			r.Complete(sendReset)
			outer.Close()
			return
		}
		r.Complete(!sendReset)
		relay(ctx, newStackConn(&events, endpoint), outer)
	})
	if !started {
		r.Complete(sendReset)
	}
}

// forwardUDP handles the first datagram between two ports. The stack calls it synchronously, and the endpoint
// must exist before the next datagram.
func (f forwarder) forwardUDP(r *udp.ForwarderRequest) {
	next, isAllowed := f.decide(netplan.UDP, r.ID())
	if !isAllowed {
		return
	}

	var events waiter.Queue
	endpoint, err := r.CreateEndpoint(&events)
	if err != nil {
		return
	}
	inner := gonet.NewUDPConn(&events, endpoint)

	started := next.flows.start(func() {
		defer inner.Close()
		ctx, end := context.WithCancel(next.ctx)
		defer end()
		if outer, err := next.dial(ctx, end); err == nil {
			relayDatagrams(ctx, inner, outer)
		}
	})
	if !started {
		_ = inner.Close()
	}
}
