package userspace

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// udpPort gives each client of a published UDP port its own flow to the guest.
type udpPort struct {
	socket  *net.UDPConn
	connect connectFunc

	mu    sync.Mutex
	flows map[netip.AddrPort]*udpClient
}

// udpClient is the datagrams of one client, as a connected socket.
type udpClient struct {
	socket  *net.UDPConn
	address netip.AddrPort
	// control names the address that the client has sent to. Answers must have it as their source.
	control []byte
	in      chan []byte
	closed  chan struct{}
	close   func()
}

// The queues of a published UDP port.
const (
	udpBufferBytes    = 4 << 20
	clientQueueLength = 64
)

// prepareUDP makes a socket report the destination address of each datagram, and enlarges its buffer.
func prepareUDP(fd uintptr) {
	// One of these two fails in each family.
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
	_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1)

	_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, udpBufferBytes) // the kernel may grant less
}

func listenUDP(ctx context.Context, network string, at netip.AddrPort, connect connectFunc) (io.Closer, error) {
	config := net.ListenConfig{
		Control: func(_, _ string, c syscall.RawConn) error { return c.Control(prepareUDP) },
	}
	socket, err := config.ListenPacket(ctx, network, at.String())
	if err != nil {
		return nil, err
	}

	p := &udpPort{socket: socket.(*net.UDPConn), connect: connect, flows: map[netip.AddrPort]*udpClient{}}
	go p.run(ctx)
	return socket, nil
}

func (p *udpPort) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	datagram := make([]byte, maxDatagram)
	control := make([]byte, unix.CmsgSpace(unix.SizeofInet6Pktinfo))
	for {
		n, controlSize, _, from, err := p.socket.ReadMsgUDPAddrPort(datagram, control)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			continue
		}

		client := p.clientAt(ctx, from, control[:controlSize])
		select {
		case client.in <- bytes.Clone(datagram[:n]):
		default: // the full queue of one client must not block the others
		}
	}
}

// clientAt returns the flow of a client. At the limit, a new flow ends a random other one, so that forged
// sources can't lock all clients out.
func (p *udpPort) clientAt(ctx context.Context, address netip.AddrPort, control []byte) *udpClient {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.flows[address]; c != nil {
		return c
	}

	for _, other := range p.flows {
		if len(p.flows) < maxFlows {
			break
		}
		other.close()
		delete(p.flows, other.address)
	}

	client := &udpClient{
		socket:  p.socket,
		address: address,
		control: bytes.Clone(control),
		in:      make(chan []byte, clientQueueLength),
		closed:  make(chan struct{}),
	}
	client.close = sync.OnceFunc(func() { close(client.closed) })
	p.flows[address] = client
	go p.serve(ctx, client)
	return client
}

// serve relays the datagrams of a client, and forgets the client when its flow ends.
func (p *udpPort) serve(ctx context.Context, client *udpClient) {
	p.connect(client.address.Addr(), func(guest net.Conn) { relayDatagrams(ctx, client, guest) })

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.flows[client.address] == client { // a newer flow may have the address by now
		delete(p.flows, client.address)
	}
}

func (c *udpClient) Read(b []byte) (int, error) {
	select {
	case datagram := <-c.in:
		return copy(b, datagram), nil
	case <-c.closed:
		return 0, net.ErrClosed
	}
}

func (c *udpClient) Write(b []byte) (int, error) {
	n, _, err := c.socket.WriteMsgUDPAddrPort(b, c.control, c.address)
	return n, err
}

func (c *udpClient) Close() error {
	c.close()
	return nil
}
