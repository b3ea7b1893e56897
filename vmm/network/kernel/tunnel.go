package kernel

import (
	"errors"
	"fmt"
	"net"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/tunnel"
)

// tunnelName is the interface of the tunnel. The alias is the directory of its router, which marks the network
// namespace as taken.
const tunnelName = links.Prefix + "0"

// updateTunnelLink creates the tunnel's interface, and opens WireGuard on it if the node has a port. Without one,
// the interface is a TUN device without a reader, because the kernel's WireGuard would listen on a random port.
func (b *Backend) updateTunnelLink(t *netplan.Table) error {
	link, err := b.ensureTunnelLink(t)
	if err != nil {
		return err
	}

	if link.Attrs().Index != b.tunnelIndex { // an open tunnel belongs to the previous interface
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

	// The kernel's WireGuard turns this setting of the host off when its link comes up, so the value is restored.
	const redirects = sysctl("ipv4/conf/all/send_redirects")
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

// ensureTunnelLink returns the tunnel's interface. It is created if it is missing, or is of the wrong kind.
func (b *Backend) ensureTunnelLink(t *netplan.Table) (netlink.Link, error) {
	link, err := netlink.LinkByName(tunnelName)
	missing := errors.As(err, new(netlink.LinkNotFoundError))
	if err != nil && !missing {
		return nil, err
	}

	wantsKernel := t.Port() != 0 && b.hasModule()
	if missing {
		return replaceTunnelLink(link, wantsKernel)
	}
	inKernel := link.Type() == "wireguard"
	if inKernel != wantsKernel {
		return replaceTunnelLink(link, wantsKernel)
	}
	return link, nil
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
	var link netlink.Link
	if inKernel {
		link = &netlink.Wireguard{LinkAttrs: attrs}
	} else {
		// A TUN device is persistent, so its routes outlive this process.
		link = &netlink.Tuntap{
			LinkAttrs: attrs,
			Mode:      netlink.TUNTAP_MODE_TUN,
			Flags:     netlink.TUNTAP_NO_PI | netlink.TUNTAP_VNET_HDR,
		}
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

// listenForEchoes opens the socket of the prober, and passes the replies to it until the socket is closed.
func (b *Backend) listenForEchoes() (*net.IPConn, error) {
	socket, err := net.ListenIP("ip4:icmp", &net.IPAddr{IP: b.self.Address.AsSlice()})
	if err != nil {
		return nil, fmt.Errorf("open a socket for probes: %w", err)
	}
	if err := ignoreRouteMTU(socket); err != nil {
		return nil, fmt.Errorf("open a socket for probes: %w", errors.Join(err, socket.Close()))
	}
	go b.readEchoes(socket)
	return socket, nil
}

// ignoreRouteMTU lets a socket send whole packets up to the MTU of the interface, so that probes find a path that has widened.
func ignoreRouteMTU(socket *net.IPConn) error {
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}

	var setErr error
	err = raw.Control(func(fd uintptr) {
		setErr = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_PROBE)
	})
	return errors.Join(err, setErr)
}

func (b *Backend) readEchoes(socket *net.IPConn) {
	message := make([]byte, 128)
	for {
		n, from, err := socket.ReadFromIP(message)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err == nil {
			b.prober.Receive(addressOf(from.IP), message[:n])
		}
	}
}
