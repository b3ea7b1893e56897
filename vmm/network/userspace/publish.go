package userspace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/listeners"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// maxConflicts is the limit of HostNetwork.port_conflicts.
const maxConflicts = 64

// Each client of a published port uses one of the 49,000 ports of one of the host's sources. The limits count for each
// protocol, and leave ports for other VMs and for health probes.
const (
	maxClients      = 32768
	maxClientsPerVM = 8192
)

// publisher listens on the published ports of the cluster.
type publisher struct {
	dial  dialFunc
	claim claim
	ports map[publishedPort]*listener
	total map[netplan.Protocol]limit
}

// dialFunc connects a client to a VM.
type dialFunc func(ctx context.Context, client netip.Addr, port publishedPort) (net.Conn, error)

// connectFunc calls serve with a new connection to the VM of a port, unless that fails or the port has too many clients.
type connectFunc func(client netip.Addr, serve func(guest net.Conn))

// publishedPort is one port in one address family. The port of a service has that in place of a uid, and no target.
type publishedPort struct {
	uid        string
	protocol   netplan.Protocol
	at, target netip.AddrPort
}

func portOf(f netplan.Forward, port uint16) publishedPort {
	at := netip.AddrPortFrom(f.Listen, port)
	if f.Service != "" {
		return publishedPort{uid: "service " + f.Service, protocol: f.Protocol, at: at}
	}
	return publishedPort{uid: f.UID, protocol: f.Protocol, at: at, target: f.Target(port)}
}

// portNumber identifies a published port in all families.
type portNumber struct {
	uid      string
	protocol netplan.Protocol
	port     uint16
}

func (p publishedPort) number() portNumber { return portNumber{p.uid, p.protocol, p.at.Port()} }

// owner identifies the VM and the protocol of a port.
func (p publishedPort) owner() portNumber { return portNumber{uid: p.uid, protocol: p.protocol} }

// listener is an open port, or the reason why it is not open.
type listener struct {
	socket   io.Closer
	clients  limit  // shared by the ports of a VM and a protocol
	conflict string // PortConflict.program
	rival    uint32 // PortConflict.socket_inode
}

// update opens and closes ports. Accepted connections outlive their port, until ctx ends.
func (p *publisher) update(ctx context.Context, t *netplan.Table) {
	wanted := map[publishedPort]bool{}
	if t.Plan.Forwards.Len() == 0 {
		p.claim.release()
	} else if p.claim.take(t) {
		for f := range t.Plan.Forwards.All() {
			for port := range f.All() {
				wanted[portOf(f, port)] = true
			}
		}
	}

	p.closeExcept(wanted)
	p.addListeners(wanted)
	p.openPorts(ctx)
}

// addListeners adds a closed listener for each new port.
func (p *publisher) addListeners(wanted map[publishedPort]bool) {
	if p.ports == nil {
		p.ports = map[publishedPort]*listener{}
	}

	clients := map[portNumber]limit{}
	for port, l := range p.ports {
		clients[port.owner()] = l.clients
	}

	for port := range wanted {
		if clients[port.owner()] == nil {
			clients[port.owner()] = make(limit, maxClientsPerVM)
		}
		if p.ports[port] == nil {
			p.ports[port] = &listener{clients: clients[port.owner()]}
		}
	}
}

// openPorts offers each port in both families or in none. Otherwise a client of localhost could reach the VM
// instead of the program that has the port.
func (p *publisher) openPorts(ctx context.Context) {
	taken := map[portNumber]bool{}
	open := func(port publishedPort, l *listener) {
		l.open(ctx, port, p.dial, p.total[port.protocol])
		if l.conflict != "" {
			taken[port.number()] = true
		}
	}

	// Known conflicts come first, so that the other family is not opened for a moment at each check.
	for port, l := range p.ports {
		if l.socket == nil && l.conflict != "" {
			open(port, l)
		}
	}
	for port, l := range p.ports {
		isUntried := l.socket == nil && l.conflict == ""
		if isUntried && !taken[port.number()] {
			open(port, l)
		}
	}

	// A port may have been opened before the conflict in its other family was found.
	for port, l := range p.ports {
		if l.socket != nil && taken[port.number()] {
			_ = l.socket.Close()
			l.socket = nil
		}
	}
}

// check tries again to open ports, and returns those that other programs use, sorted.
func (p *publisher) check(ctx context.Context, t *netplan.Table) []*logv1.PortConflict {
	if p.claim.isOutdated(t) {
		p.close()
		return nil
	}
	p.update(ctx, t)
	return p.conflicts(t)
}

// conflicts returns one entry for each port of a VM that could not be opened, sorted.
func (p *publisher) conflicts(t *netplan.Table) (list []*logv1.PortConflict) {
	for forward := range t.Plan.Forwards.All() {
		protocol := blixardv1.Protocol_PROTOCOL_TCP
		if forward.Protocol == netplan.UDP {
			protocol = blixardv1.Protocol_PROTOCOL_UDP
		}
		for port := range forward.All() {
			l := p.ports[portOf(forward, port)]
			if l == nil || l.conflict == "" {
				continue
			}
			list = append(list, &logv1.PortConflict{
				VmUid:       forward.UID,
				Port:        uint32(port),
				Protocol:    protocol,
				Program:     l.conflict,
				SocketInode: l.rival,
			})
		}
	}

	// A port can have a conflict in both families, and is listed once.
	slices.SortFunc(list, func(a, b *logv1.PortConflict) int {
		return cmp.Or(comparePorts(a, b), cmp.Compare(a.Program, b.Program))
	})
	list = slices.CompactFunc(list, func(a, b *logv1.PortConflict) bool { return comparePorts(a, b) == 0 })
	return list[:min(len(list), maxConflicts)]
}

func comparePorts(a, b *logv1.PortConflict) int {
	return cmp.Or(cmp.Compare(a.VmUid, b.VmUid), cmp.Compare(a.Port, b.Port), cmp.Compare(a.Protocol, b.Protocol))
}

func (p *publisher) close() {
	p.closeExcept(nil)
	p.claim.release()
}

func (p *publisher) closeExcept(wanted map[publishedPort]bool) {
	for port, l := range p.ports {
		if !wanted[port] {
			delete(p.ports, port)
			if l.socket != nil {
				_ = l.socket.Close()
			}
		}
	}
}

// open tries to listen on a port. total limits the clients of all VMs.
func (l *listener) open(ctx context.Context, port publishedPort, dial dialFunc, total limit) {
	network := port.protocol.Network() + "6"
	if port.at.Addr().Is4() {
		network = port.protocol.Network() + "4"
	}

	connect := func(client netip.Addr, serve func(guest net.Conn)) {
		if !l.clients.acquire() {
			return
		}
		defer l.clients.release()
		if !total.acquire() {
			return
		}
		defer total.release()

		ctx, cancel := context.WithTimeout(ctx, dialTimeout)
		defer cancel()
		if guest, err := dial(ctx, client, port); err == nil {
			serve(guest)
		}
	}

	listen := listenTCP
	if port.protocol == netplan.UDP {
		listen = listenUDP
	}
	socket, err := listen(ctx, network, port.at, connect)
	l.socket = socket
	l.updateConflict(port, err)
}

// updateConflict records who keeps a port from being opened. err is the result of the attempt, and may be nil.
func (l *listener) updateConflict(port publishedPort, err error) {
	isOtherHost := errors.Is(err, unix.EADDRNOTAVAIL) || errors.Is(err, unix.EAFNOSUPPORT) // this host lacks the address
	if err == nil || isOtherHost {
		l.conflict = ""
		l.rival = 0
		return
	}
	if l.conflict != "" { // the search for a socket is slow, so the first result stays
		return
	}

	var errno unix.Errno
	switch {
	case errors.Is(err, unix.EADDRINUSE):
		l.conflict = listeners.Unknown
		l.rival = listeners.InodeAt(port.protocol, port.at)
	case errors.Is(err, unix.EACCES):
		l.conflict = "the kernel, which reserves it for root"
	case errors.As(err, &errno):
		l.conflict = fmt.Sprintf("the kernel (%v)", errno)
	}
}

// listenTCP relays each connection to a new one from connect. Go listens with the longest queue that the kernel allows.
func listenTCP(ctx context.Context, network string, at netip.AddrPort, connect connectFunc) (io.Closer, error) {
	l, err := net.ListenTCP(network, net.TCPAddrFromAddrPort(at))
	if err != nil {
		return nil, err
	}
	go acceptAll(l, func(client net.Conn) {
		from := client.RemoteAddr().(*net.TCPAddr).AddrPort()
		connect(from.Addr(), func(guest net.Conn) { relay(ctx, client, guest) })
		reset(client) // no effect after a relay
	})
	return l, nil
}

// acceptAll handles each connection in a goroutine of its own, until the listener is closed.
func acceptAll(l net.Listener, handle func(net.Conn)) {
	for {
		c, err := l.Accept()
		switch {
		case err == nil:
			go handle(c)
		case errors.Is(err, net.ErrClosed):
			return
		default:
			time.Sleep(100 * time.Millisecond) // too many open files
		}
	}
}
