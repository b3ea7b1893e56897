package kernel

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/network/userspace"
)

// The kernel can't translate IPv6 to IPv4. The packets for the ports of router.State.Relayed get a mark, which routes them
// to the interface of a userspace.IPv4Relay in place of the guest's tap. Their addresses don't change, so they pass all
// firewalls as packets for the guest.

const (
	relayName = links.Prefix + "-relay"
	relayMark = routeTable
	// publicClientMark is on the relay's packets to a guest if their client is public. snatChains then replaces their source.
	publicClientMark = relayMark + 1
)

// relayRule comes before the rule for all other packets of guests.
var relayRule = routingRule{table: routeTable + 1, lead: 1, mark: relayMark}

var (
	relayed   = newSet(set{name: "relayed6", family: ip6, key: byAddressAndPort(ip6)})
	fromRelay = iifname.is(nameBytes(relayName)...)

	relaysPublicClient = meta(nftables.TypeMark, expr.MetaKeyMARK).is(native(publicClientMark)...)
)

func setPacketMark(mark uint32) term {
	return term{&expr.Immediate{Register: 1, Data: native(mark)}, &expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1}}
}

// relayChains mark the packets for the relay, after the translation of published ports.
func relayChains() []*chain {
	// The checks of the reverse path in other firewalls must find the relay too, so its packets have the mark while they pass those.
	early := baseChain("relay_replies", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, priorityRaw-late)
	early.add(fromRelay, setPacketMark(relayMark))

	arriving := baseChain("relay_arriving", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, prioritySNAT)
	arriving.add(fromRelay, setPacketMark(0), accept)
	arriving.add(relayed.has(), setPacketMark(relayMark))

	local := baseChain("relay_local", nftables.ChainTypeRoute, nftables.ChainHookOutput, prioritySNAT)
	local.add(relayed.has(), setPacketMark(relayMark))
	return []*chain{early, arriving, local}
}

func relayElements(ports map[router.Target]bool) elements {
	list := elements{}
	for port := range ports {
		list[element(port.At.Addr().AsSlice(), []byte{byte(port.Protocol)}, portBytes(port.At.Port()))] = ""
	}
	return list
}

// relayLink is a relay with its interface. The interface and its route end with the process.
type relayLink struct {
	*userspace.IPv4Relay
	ctx    context.Context // ends when the interface is gone
	cancel context.CancelFunc
}

// updateRelay starts the relay when the first port needs it, passes it the ports, and ends it after the last one.
func (b *Backend) updateRelay(t *netplan.Table, ports map[router.Target]bool, repair bool) (err error) {
	// The end waits for a repair, so that the relay can first reset the connections of its last guest.
	if len(ports) == 0 && repair {
		return b.endRelay()
	}

	isOpen := b.relay != nil && b.relay.ctx.Err() == nil
	if !isOpen {
		if len(ports) == 0 || !hasIPv6() {
			return nil
		}
		b.relay, err = openRelay(b.ctx)
		if err != nil {
			return fmt.Errorf("create the interface %s: %w", relayName, err)
		}
	}

	b.relay.Update(t, ports)
	if isOpen && !repair {
		return nil
	}
	if err := routeToRelay(); err != nil {
		return fmt.Errorf("set up the interface %s: %w", relayName, err)
	}
	return nil
}

// endRelay also removes the rule of an earlier router.
func (b *Backend) endRelay() error {
	if b.relay != nil {
		// The device is closed in the background, and the next relay may need the name before that.
		if err := deleteLink(relayName); err != nil {
			return err
		}
		b.relay.cancel()
		b.relay = nil
	}

	if err := removeRelay(); err != nil {
		return fmt.Errorf("delete the rule for the interface %s: %w", relayName, err)
	}
	return nil
}

func openRelay(ctx context.Context) (*relayLink, error) {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = relayName
	link := &netlink.Tuntap{LinkAttrs: attrs, Mode: netlink.TUNTAP_MODE_TUN, Flags: netlink.TUNTAP_NO_PI, NonPersist: true, Queues: 1}
	if err := netlink.LinkAdd(link); err != nil {
		return nil, err
	}
	device := link.Fds[0]

	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { _ = device.Close() })
	send := func(packet []byte) { _, _ = device.Write(packet) } // a packet may be lost
	relay, err := userspace.NewIPv4Relay(ctx, dialGuest, send)
	if err != nil {
		cancel()
		return nil, err
	}

	go func() {
		defer cancel()
		readPackets(device, relay.Inject)
	}()
	return &relayLink{IPv4Relay: relay, ctx: ctx, cancel: cancel}, nil
}

// dialGuest is the userspace.GuestDialer of the relay. The route to a guest has the tunnel address as its source.
func dialGuest(ctx context.Context, protocol netplan.Protocol, client netip.Addr, to netip.AddrPort) (net.Conn, error) {
	var dialer net.Dialer
	if netplan.IsPublicClient(client) {
		dialer.Control = markPublicClient
	}
	return dialer.DialContext(ctx, protocol.Network(), to.String())
}

func markPublicClient(_, _ string, socket syscall.RawConn) error {
	var setErr error
	err := socket.Control(func(fd uintptr) {
		setErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, publicClientMark)
	})
	return errors.Join(err, setErr)
}

// readPackets returns when the device is closed or deleted.
func readPackets(device *os.File, receive func([]byte)) {
	packet := make([]byte, boot.RoutedMTU)
	for {
		n, err := device.Read(packet)
		if err != nil {
			return
		}
		receive(packet[:n])
	}
}

func routeToRelay() error {
	link, err := netlink.LinkByName(relayName)
	if err != nil {
		return err
	}
	route := &netlink.Route{
		Table:     relayRule.table,
		Dst:       ipNet(netip.PrefixFrom(netip.IPv6Unspecified(), 0)),
		LinkIndex: link.Attrs().Index,
		Protocol:  unix.RTPROT_KERNEL, // see routingRule.at
	}
	return errors.Join(configureLink(link, boot.RoutedMTU), netlink.RouteReplace(route), relayRule.set(netlink.FAMILY_V6, rulesPresent))
}

// removeRelay removes what this or an earlier router has set up for a relay.
func removeRelay() error {
	if !hasIPv6() {
		return nil
	}
	return relayRule.set(netlink.FAMILY_V6, rulesAbsent)
}
