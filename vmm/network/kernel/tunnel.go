package kernel

import (
	"cmp"
	"errors"
	"fmt"
	"net"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/tunnel"
)

// tunnelName is the interface of the tunnel. The alias is the directory of its router, which marks the network
// namespace as taken.
const tunnelName = links.Prefix + "0"

// minMTU is the least that IPv6 requires. On a smaller path, WireGuard's packets are fragmented.
const minMTU = 1280

// updateTunnelLink creates the tunnel's interface, and opens WireGuard on it if the node has a port. Without one,
// the interface is a TUN device without a reader, because the kernel's WireGuard would listen on a random port.
func (b *Backend) updateTunnelLink(t *netplan.Table) error {
	link, err := netlink.LinkByName(tunnelName)
	missing := errors.As(err, new(netlink.LinkNotFoundError))
	if err != nil && !missing {
		return err
	}
	wantsKernel := t.Port() != 0 && b.hasModule()
	if missing || (link.Type() == "wireguard") != wantsKernel {
		link, err = replaceTunnelLink(link, wantsKernel)
		if err != nil {
			return err
		}
	}

	if link.Attrs().Index != b.tunnelIndex {
		b.closeTunnel()
		b.tunnelIndex = link.Attrs().Index
	}
	if link.Attrs().Alias != b.env.Dir {
		if err := netlink.LinkSetAlias(link, b.env.Dir); err != nil {
			return err
		}
	}
	if err := b.deleteOldAddresses(link); err != nil {
		return err
	}

	const redirects = sysctl("ipv4/conf/all/send_redirects") // the kernel's WireGuard turns this off when its link comes up
	before := redirects.get()
	configureErr := configureLink(link, b.mtu, only(b.self.Address), only(b.self.Address6))
	if err := errors.Join(configureErr, redirects.set(before)); err != nil {
		return err
	}

	if b.tunnel != nil || t.Port() == 0 {
		return nil
	}
	return b.openTunnel(link)
}

// HasWireGuardModule reports whether the kernel has WireGuard. The question loads the module.
func HasWireGuardModule() bool {
	_, err := netlink.GenlFamilyGet(unix.WG_GENL_NAME)
	return err == nil
}

// replaceTunnelLink creates the interface, after deleting old unless that is nil.
func replaceTunnelLink(old netlink.Link, inKernel bool) (netlink.Link, error) {
	if old != nil {
		if err := netlink.LinkDel(old); err != nil {
			return nil, err
		}
	}

	attrs := netlink.NewLinkAttrs()
	attrs.Name = tunnelName
	// A TUN device is persistent, so its routes outlive this process.
	var link netlink.Link = &netlink.Tuntap{LinkAttrs: attrs, Mode: netlink.TUNTAP_MODE_TUN, Flags: netlink.TUNTAP_NO_PI | netlink.TUNTAP_VNET_HDR}
	if inKernel {
		link = &netlink.Wireguard{LinkAttrs: attrs}
	}
	if err := netlink.LinkAdd(link); err != nil {
		return nil, err
	}
	return netlink.LinkByName(tunnelName)
}

func (b *Backend) openTunnel(link netlink.Link) error {
	device, err := b.openDevice(link)
	if err != nil {
		return err
	}
	b.tunnel = tunnel.New(device, b.env.Key)
	return nil
}

// openDevice opens the WireGuard that suits the link, and names it in b.detail.
func (b *Backend) openDevice(link netlink.Link) (tunnel.Device, error) {
	if link.Type() == "wireguard" {
		b.detail = "the kernel's WireGuard"
		return tunnel.OpenKernel(tunnelName)
	}

	b.detail = "wireguard-go, because the kernel has no module wireguard"
	packets, err := tun.CreateTUN(tunnelName, b.mtu)
	if err != nil {
		return nil, err
	}
	return tunnel.OpenUserspace(packets, conn.NewDefaultBind(), b.env.Log), nil
}

func (b *Backend) closeTunnel() {
	if b.tunnel != nil {
		_ = b.tunnel.Close()
		b.tunnel = nil
	}
}

// deleteOldAddresses deletes the tunnel addresses that the host had in another cluster.
func (b *Backend) deleteOldAddresses(link netlink.Link) error {
	all, err := links.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(link, netlink.FAMILY_ALL) })
	for _, a := range all {
		if own := addressOf(a.IP); own != b.self.Address && own != b.self.Address6 {
			err = errors.Join(err, netlink.AddrDel(link, &a))
		}
	}
	return err
}

// tunnelMTU returns the largest packet that reaches each peer without fragments, as far as the host's routes show.
func tunnelMTU(plan *netplan.Plan) int {
	mtu := boot.RoutedMTU
	linkMTUs := map[int]int{}
	for p := range plan.Peers.All() {
		if !p.Endpoint.IsValid() {
			continue
		}
		found, err := netlink.RouteGet(p.Endpoint.Addr().AsSlice())
		if err != nil || len(found) == 0 {
			continue
		}

		index := found[0].LinkIndex
		if linkMTUs[index] == 0 {
			link, err := netlink.LinkByIndex(index)
			if err != nil {
				continue
			}
			linkMTUs[index] = link.Attrs().MTU
		}

		overhead := 20 + 8 + 32 // the headers of IPv4, UDP and WireGuard
		if p.Endpoint.Addr().Is6() {
			overhead += 20
		}
		mtu = min(mtu, cmp.Or(found[0].MTU, linkMTUs[index])-overhead)
	}
	return max(mtu, minMTU)
}

// echoRequest is an ICMP message with its checksum.
var echoRequest = []byte{8, 0, 0xf7, 0xff, 0, 0, 0, 0}

// listenForEchoes opens the socket of the prober, and passes the replies to it until the socket is closed.
func (b *Backend) listenForEchoes() (*net.IPConn, error) {
	socket, err := net.ListenIP("ip4:icmp", &net.IPAddr{IP: b.self.Address.AsSlice()})
	if err != nil {
		return nil, fmt.Errorf("open a socket for probes: %w", err)
	}
	go func() {
		const typeEchoReply = 0
		message := make([]byte, 128)
		for {
			n, from, err := socket.ReadFromIP(message)
			if errors.Is(err, net.ErrClosed) {
				return
			}
			if err == nil && n > 0 && message[0] == typeEchoReply {
				b.prober.Answered(addressOf(from.IP))
			}
		}
	}()
	return socket, nil
}
