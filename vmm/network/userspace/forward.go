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
	// mayBeForged is set if the client must complete its handshake before it costs a connection.
	mayBeForged bool
	// dial gets a context that ends with the flow, and a function that ends the flow.
	dial func(lifetime context.Context, end context.CancelFunc) (net.Conn, error)
}

func (f forwarder) decide(protocol netplan.Protocol, id stack.TransportEndpointID) (continuation, bool) {
	return f(protocol, id.Remote.Addr(), id.Local)
}

const sendReset = true // the argument of ForwarderRequest.Complete

// forwardTCP handles a new connection. A guest's handshake ends only after the router's own, so the guest learns of a
// refusal as it would without a router.
func (f forwarder) forwardTCP(r *tcp.ForwarderRequest) {
	next, isAllowed := f.decide(netplan.TCP, r.ID())
	if !isAllowed {
		r.Complete(sendReset)
		return
	}

	if next.mayBeForged {
		next.acceptAndDial(r)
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

		inner, isConnected := accept(r)
		if !isConnected {
			outer.Close()
			return
		}
		relay(ctx, inner, outer)
	})
	if !started {
		r.Complete(sendReset)
	}
}

// acceptAndDial continues a connection after the client's handshake. A failure then resets it.
func (next continuation) acceptAndDial(r *tcp.ForwarderRequest) {
	inner, isConnected := accept(r)
	if !isConnected {
		return
	}
	if !next.flows.acquire() {
		reset(inner)
		return
	}
	defer next.flows.release()

	ctx, end := context.WithCancel(next.ctx)
	defer end()
	outer, err := next.dial(ctx, end)
	if err != nil {
		reset(inner)
		return
	}
	relay(ctx, inner, outer)
}

// accept waits for the client's handshake, and reports whether that has succeeded.
func accept(r *tcp.ForwarderRequest) (net.Conn, bool) {
	var events waiter.Queue
	endpoint, err := r.CreateEndpoint(&events)
	if err != nil {
		r.Complete(sendReset)
		return nil, false
	}
	r.Complete(!sendReset)
	return newStackConn(&events, endpoint), true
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
