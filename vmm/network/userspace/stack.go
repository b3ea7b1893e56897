package userspace

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"gvisor.dev/gvisor/pkg/buffer"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/header"
	"gvisor.dev/gvisor/pkg/tcpip/link/channel"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv6"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/tcpip/transport/tcp"
	"gvisor.dev/gvisor/pkg/tcpip/transport/udp"
	"gvisor.dev/gvisor/pkg/waiter"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// netStack is a TCP/IP stack with one interface, on which it has every address.
type netStack struct {
	*stack.Stack
	link *channel.Endpoint
}

const nicID tcpip.NICID = 1

// newNetStack returns a stack that passes new connections to a forwarder, unless it has a listener for them.
func newNetStack(f forwarder, maxHandshakes int) (*netStack, error) {
	s := &netStack{
		link: channel.New(queueLength, boot.RoutedMTU, ""),
		Stack: stack.New(stack.Options{
			NetworkProtocols:   []stack.NetworkProtocolFactory{ipv4.NewProtocol, ipv6.NewProtocol},
			TransportProtocols: []stack.TransportProtocolFactory{tcp.NewProtocol, udp.NewProtocol},
		}),
	}

	const defaultWindow = 0
	tcpForwarder := tcp.NewForwarder(s.Stack, defaultWindow, maxHandshakes, f.forwardTCP)
	udpForwarder := udp.NewForwarder(s.Stack, func(r *udp.ForwarderRequest) (handled bool) {
		f.forwardUDP(r)
		return true // or the stack would answer a refused datagram with an ICMP error
	})
	s.SetTransportProtocolHandler(tcp.ProtocolNumber, tcpForwarder.HandlePacket)
	s.SetTransportProtocolHandler(udp.ProtocolNumber, udpForwarder.HandlePacket)
	s.SetRouteTable([]tcpip.Route{
		{Destination: header.IPv4EmptySubnet, NIC: nicID},
		{Destination: header.IPv6EmptySubnet, NIC: nicID},
	})
	return s, stackError(s.configure())
}

// configure creates the interface, and sets the options of TCP.
func (s *netStack) configure() tcpip.Error {
	if err := s.CreateNIC(nicID, s.link); err != nil {
		return err
	}

	// The stack receives for every address, and may send from every address.
	if err := s.SetPromiscuousMode(nicID, true); err != nil {
		return err
	}
	if err := s.SetSpoofing(nicID, true); err != nil {
		return err
	}

	sack := tcpip.TCPSACKEnabled(true)
	if err := s.SetTransportProtocolOption(tcp.ProtocolNumber, &sack); err != nil {
		return err
	}
	// Published connections share few source addresses, whose ports must become free soon.
	timeWait := tcpip.TCPTimeWaitTimeoutOption(5 * time.Second)
	return s.SetTransportProtocolOption(tcp.ProtocolNumber, &timeWait)
}

// limitBuffers sets the size of the buffers of each TCP connection, in bytes for each direction.
func (s *netStack) limitBuffers(size int) error {
	send := tcpip.TCPSendBufferSizeRangeOption{Min: tcp.MinBufferSize, Default: size, Max: size}
	receive := tcpip.TCPReceiveBufferSizeRangeOption(send)
	return errors.Join(
		stackError(s.SetTransportProtocolOption(tcp.ProtocolNumber, &send)),
		stackError(s.SetTransportProtocolOption(tcp.ProtocolNumber, &receive)),
	)
}

// inject passes a copy of an IP packet to the stack.
func (s *netStack) inject(packet []byte) {
	protocol := ipv6.ProtocolNumber
	if header.IPVersion(packet) == header.IPv4Version {
		protocol = ipv4.ProtocolNumber
	}
	p := stack.NewPacketBuffer(stack.PacketBufferOptions{Payload: buffer.MakeWithData(packet)})
	defer p.DecRef()
	s.link.InjectInbound(protocol, p)
}

// readPackets passes the packets that the stack sends to send, which must not keep them, until ctx ends.
func (s *netStack) readPackets(ctx context.Context, send func([]byte)) {
	for p := s.link.ReadContext(ctx); p != nil; p = s.link.ReadContext(ctx) {
		view := p.ToView()
		send(view.AsSlice())
		view.Release()
		p.DecRef()
	}
}

func (s *netStack) listen(at netip.AddrPort) (net.PacketConn, net.Listener, error) {
	datagrams, err := gonet.DialUDP(s.Stack, new(fullAddress(at)), nil, protocolOf(at.Addr()))
	if err != nil {
		return nil, nil, err
	}
	listener, err := gonet.ListenTCP(s.Stack, fullAddress(at), protocolOf(at.Addr()))
	if err != nil {
		return nil, nil, errors.Join(err, datagrams.Close())
	}
	return datagrams, listener, nil
}

func (s *netStack) dial(ctx context.Context, protocol netplan.Protocol, from netip.Addr, to netip.AddrPort) (net.Conn, error) {
	local := fullAddress(netip.AddrPortFrom(from, 0))
	remote := fullAddress(to)
	if protocol == netplan.UDP {
		return gonet.DialUDP(s.Stack, &local, &remote, protocolOf(from))
	}

	var events waiter.Queue
	endpoint, err := s.NewEndpoint(tcp.ProtocolNumber, protocolOf(from), &events)
	if err != nil {
		return nil, stackError(err)
	}
	entry, writable := waiter.NewChannelEntry(waiter.WritableEvents)
	events.EventRegister(&entry)
	defer events.EventUnregister(&entry)

	if err := connectEndpoint(ctx, endpoint, local, remote, writable); err != nil {
		endpoint.Close()
		return nil, stackError(err)
	}
	return newStackConn(&events, endpoint), nil
}

// connectEndpoint starts a TCP handshake, and waits until writable signals its end.
func connectEndpoint(ctx context.Context, endpoint tcpip.Endpoint, local, remote tcpip.FullAddress, writable <-chan struct{}) tcpip.Error {
	if err := endpoint.Bind(local); err != nil {
		return err
	}
	err := endpoint.Connect(remote)
	if _, inProgress := err.(*tcpip.ErrConnectStarted); !inProgress {
		return err
	}

	select {
	case <-writable:
		return endpoint.LastError()
	case <-ctx.Done():
		return &tcpip.ErrTimeout{}
	}
}

// stackConn is a TCP connection of the stack, with the methods of net.TCPConn that relay needs.
type stackConn struct {
	*gonet.TCPConn
	endpoint tcpip.Endpoint
}

// newStackConn returns a connection that ends when its guest has been gone for some minutes.
func newStackConn(events *waiter.Queue, endpoint tcpip.Endpoint) stackConn {
	endpoint.SocketOptions().SetKeepAlive(true)
	_ = endpoint.SetSockOpt(new(tcpip.KeepaliveIdleOption(time.Minute))) // never fails
	return stackConn{gonet.NewTCPConn(events, endpoint), endpoint}
}

// SetLinger supports only 0 seconds, with which Close resets the connection.
func (c stackConn) SetLinger(int) error {
	c.endpoint.SocketOptions().SetLinger(tcpip.LingerOption{Enabled: true})
	return nil
}

func stackError(err tcpip.Error) error {
	if err == nil {
		return nil
	}
	return errors.New(err.String())
}

func protocolOf(a netip.Addr) tcpip.NetworkProtocolNumber {
	if a.Is4() {
		return ipv4.ProtocolNumber
	}
	return ipv6.ProtocolNumber
}

func fullAddress(a netip.AddrPort) tcpip.FullAddress {
	return tcpip.FullAddress{NIC: nicID, Addr: a.Addr(), Port: a.Port()}
}
