package userspace

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/dns"
	"github.com/blixard/blixard/vmm/network/gateway"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/network/tunnel"
)

// Backend is the router.Backend of the mode ROOTLESS.
type Backend struct {
	env            router.Env
	dialHypervisor router.Dialer
	ctx            context.Context
	cancel         context.CancelFunc
	workers        sync.WaitGroup

	stack  *netStack
	tun    *tunDevice
	tunnel *tunnel.Tunnel
	prober tunnel.Prober
	names  *dns.Server
	ports  publisher
	local  atomic.Pointer[localView]

	translations *translations
	leaving      sync.Map // its keys are the *outboundFlow that have a socket of the host
	blocksLAN    bool     // at the last Update
	ipv4Relay    *IPv4Relay

	routeMTU   int       // the ceiling for probes
	routeMTUAt time.Time // when it was measured

	links       map[linkKey]*link
	nameServers map[netip.Addr]context.CancelFunc // by gateway
}

var _ router.Backend = (*Backend)(nil)

// localView is what the path of a packet needs besides the table. Each update replaces it.
type localView struct {
	self   netplan.Peer
	peers  map[netip.Addr]bool // the sources of other hosts
	guests map[netip.Addr]*attachedGuest
	byLink map[*link]*attachedGuest
}

// attachedGuest is an interface that both the table and a hypervisor have on this host.
type attachedGuest struct {
	gateway.Guest
	sender string
	link   *link
	// published are the ports of the guest that hosts forward to.
	published []netplan.Ports
}

// Open returns a backend without guests. resolvers returns the host's name servers: see dns.HostResolvers.
func Open(env router.Env, dialHypervisor router.Dialer, resolvers func() []string) (*Backend, error) {
	b := &Backend{
		env:            env,
		dialHypervisor: dialHypervisor,
		names:          dns.NewServer(env.View, resolvers),
		translations:   newTranslations(),
		links:          map[linkKey]*link{},
		nameServers:    map[netip.Addr]context.CancelFunc{},
	}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.local.Store(&localView{})
	b.ports = publisher{
		dial: b.dialPublished,
		total: map[netplan.Protocol]limit{
			netplan.TCP: make(limit, maxClients),
			netplan.UDP: make(limit, maxClients),
		},
	}

	const maxHandshakes = 16 * maxFlows // so that one VM can't use all
	var err error
	b.stack, err = newNetStack(b.flowFromGuest, maxHandshakes)
	if err != nil {
		return nil, fmt.Errorf("create the network stack: %w", err)
	}
	b.ipv4Relay, err = NewIPv4Relay(b.ctx, b.dialGuest, b.routeFromRelay)
	if err != nil {
		return nil, err
	}

	b.tun = newTunDevice(b.routeFromTunnel)
	device := tunnel.OpenUserspace(b.tun, conn.NewDefaultBind(), env.Log)
	b.tunnel = tunnel.New(device, env.Key)

	b.workers.Go(func() { b.stack.readPackets(b.ctx, b.routeFromStack) })
	if err := b.serveProbes(); err != nil {
		return nil, errors.Join(err, b.Leave())
	}
	return b, nil
}

// Update gives the userspace network stack the guests, peers and published ports of a new state.
func (b *Backend) Update(s router.State) error {
	b.updateLinks(s.Attachments)
	b.local.Store(b.newLocalView(s))
	b.endForbiddenFlows(&s.Table.Plan)
	b.ipv4Relay.Update(s.Table, s.Relayed())

	if s.Table.Plan.Peers.Changed() {
		b.routeMTUAt = time.Time{}
	}
	if s.Table.Plan.Forwards.Changed() {
		b.ports.update(b.ctx, s.Table)
	}
	return errors.Join(b.updateNameServers(), b.tunnel.Update(s.Table))
}

// newLocalView returns the view of a state. b.links must match its attachments.
func (b *Backend) newLocalView(s router.State) *localView {
	view := &localView{
		peers:  map[netip.Addr]bool{},
		guests: map[netip.Addr]*attachedGuest{},
		byLink: map[*link]*attachedGuest{},
	}
	view.self, _ = s.Table.Self()
	for peer := range s.Table.Plan.Peers.All() {
		for _, source := range peer.Sources() {
			view.peers[source] = true
		}
	}

	for guest := range s.Table.Plan.Guests.All() {
		attachment := s.Attachments[guest.MAC]
		network, routed := s.Table.Network(guest.Network)
		if !routed || attachment.UID != guest.UID {
			continue
		}

		attached := &attachedGuest{
			Guest:     gateway.GuestOf(guest, network),
			sender:    guest.Sender(),
			link:      b.links[keyOf(attachment)],
			published: publishedPorts(s.Table, guest.Address),
		}
		view.guests[guest.Address] = attached
		view.guests[guest.Address6] = attached
		view.byLink[attached.link] = attached
	}
	return view
}

// Reached returns the ids of the hosts that answer the userspace backend's probes through the tunnel.
func (b *Backend) Reached() []uint64 { return b.prober.Reached() }

// Check does the periodic work of the userspace network: it updates the name servers and the tunnel, probes
// peers and expires flows. It adds port conflicts and unreachable peers to report.
func (b *Backend) Check(s router.State, report *logv1.HostNetwork) error {
	err := errors.Join(b.updateNameServers(), b.tunnel.Update(s.Table))

	b.probePeers(&s.Table.Plan, report)
	b.translations.expire(s.Table, b.local.Load())
	report.PortConflicts = b.ports.check(b.ctx, s.Table)
	return err
}

// Leave closes the published ports, the tunnel and the userspace network stack.
func (b *Backend) Leave() error {
	b.cancel()
	b.ports.close()
	err := b.tunnel.Close()
	b.workers.Wait()
	b.stack.Close()
	return err
}

// publishedPorts returns the guest's side of the ports that it publishes.
func publishedPorts(t *netplan.Table, guest netip.Addr) (list []netplan.Ports) {
	nic, _ := t.NICAt(guest)
	for _, p := range nic.Interface.GetPorts() {
		count := max(p.Count, 1)
		ports := netplan.Ports{Protocol: netplan.TCP, First: uint16(p.GuestPort), Last: uint16(p.GuestPort + count - 1)}
		if p.Protocol == blixardv1.Protocol_PROTOCOL_UDP {
			ports.Protocol = netplan.UDP
		}
		list = append(list, ports)
	}
	return list
}

// linkKey is the part of an attachment whose change needs a new link.
type linkKey struct{ uid, mac, socket string }

func keyOf(a router.Attachment) linkKey { return linkKey{uid: a.UID, mac: a.MAC, socket: a.Socket} }

// updateLinks closes the links of attachments that are gone, and starts those of new ones.
func (b *Backend) updateLinks(attachments map[string]router.Attachment) {
	flowLimits := map[string]limit{} // by VM, because its links share one
	for key, link := range b.links {
		if keyOf(attachments[key.mac]) == key {
			flowLimits[key.uid] = link.flows
		} else {
			link.close()
			delete(b.links, key)
		}
	}

	for _, attachment := range attachments {
		if b.links[keyOf(attachment)] != nil {
			continue
		}
		if flowLimits[attachment.UID] == nil {
			flowLimits[attachment.UID] = make(limit, maxFlows)
		}

		link := newLink(b.ctx, flowLimits[attachment.UID])
		b.links[keyOf(attachment)] = link
		b.workers.Go(func() { link.run(b.dialHypervisor, attachment.Socket, b.routeFromGuest) })
	}
}

// updateNameServers listens at the gateway of each network that has a guest on this host.
func (b *Backend) updateNameServers() error {
	wanted := map[netip.Addr]bool{}
	for _, g := range b.local.Load().byLink {
		wanted[g.Gateway] = true
	}

	for address, stop := range b.nameServers {
		if !wanted[address] {
			stop()
			delete(b.nameServers, address)
		}
	}

	for address := range wanted {
		if b.nameServers[address] != nil {
			continue
		}
		if err := b.startNameServer(address); err != nil {
			return err
		}
	}
	return nil
}

func (b *Backend) startNameServer(address netip.Addr) error {
	const dnsPort = 53
	udp, tcp, err := b.stack.listen(netip.AddrPortFrom(address, dnsPort))
	if err != nil {
		return fmt.Errorf("start the name server at %s: %w", address, err)
	}

	ctx, cancel := context.WithCancel(b.ctx)
	b.nameServers[address] = func() {
		cancel()
		// Serve closes the sockets too, but the address must be free at once.
		udp.Close()
		tcp.Close()
	}
	b.workers.Go(func() {
		if err := b.names.Serve(ctx, udp, tcp); err != nil {
			b.env.Log.Error("the name server has failed", "address", address, "error", err)
		}
	})
	return nil
}
