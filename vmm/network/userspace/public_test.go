package userspace

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
)

// addMirror adds a guest that answers each client of a published port with the source that it sees.
func (r *rig) addMirror(node uint64, port uint32) *guest {
	const guestPort = 8
	g := r.addGuest(fmt.Sprint("mirror", port), "shop", node,
		&blixardv1.PortForward{HostPort: port, GuestPort: guestPort},
		&blixardv1.PortForward{HostPort: port, GuestPort: guestPort, Protocol: blixardv1.Protocol_PROTOCOL_UDP})

	sourceOf := func(client net.Addr) string { return netip.MustParseAddrPort(client.String()).Addr().String() }
	for _, address := range []netip.Addr{g.address, g.address6} {
		datagrams, streams, err := g.listen(netip.AddrPortFrom(address, guestPort))
		r.must(err)
		r.Cleanup(func() { streams.Close() })
		go acceptAll(streams, func(c net.Conn) {
			_, _ = io.WriteString(c, sourceOf(c.RemoteAddr()))
			_, _ = io.Copy(io.Discard, c)
			c.Close()
		})
		go readAll(datagrams, func(_ []byte, from net.Addr) { _, _ = datagrams.WriteTo([]byte(sourceOf(from)), from) })
	}
	return g
}

// wantSource gives the namespace an address, and connects from it to a mirror, by TCP and by UDP.
func (r *rig) wantSource(client string, port uint32, want string) {
	r.Helper()
	loopback, err := netlink.LinkByName("lo")
	r.must(err)
	r.must(netlink.AddrReplace(loopback, &netlink.Addr{IPNet: netlink.NewIPNet(net.ParseIP(client)), Flags: unix.IFA_F_NODAD}))

	for _, protocol := range protocols {
		c, err := net.Dial(protocol.Network(), net.JoinHostPort(client, fmt.Sprint(port)))
		r.must(err)
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(time.Minute))
		_, _ = io.WriteString(c, "?")
		answer := make([]byte, 100)
		n, err := c.Read(answer)
		if got := string(answer[:n]); got != want {
			r.Errorf("by %s to port %d, the guest sees %s as %q (%v), want %s", protocol.Network(), port, client, got, err, want)
		}
	}
}

func TestOnlyPrivateClientsGetPrivateSources(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	r := newRig(t)
	loopback, err := netlink.LinkByName("lo")
	r.must(err)
	r.must(netlink.LinkSetUp(loopback))

	// Host 1 gets each table first, and so opens the ports.
	const (
		near    = 8001
		far     = 8002
		only4   = 8003
		service = 8004
	)
	r.addMirror(1, near)
	r.addMirror(2, far)

	withoutIPv6 := r.addMirror(2, only4)
	attachment := r.hosts[2].state.Attachments[withoutIPv6.mac.String()]
	attachment.Listeners = router.Listeners{netplan.TCP: {8: false}, netplan.UDP: {8: false}}
	r.hosts[2].state.Attachments[attachment.MAC] = attachment

	replica := r.addMirror(2, service)
	replica.row.Service = "web"
	replica.row.Replica = logv1.ReplicaState_REPLICA_STATE_SERVING
	replica.row.Interfaces[0].ServiceAddress = "10.211.0.100"
	replica.row.Interfaces[0].ServiceAddress6 = r.address6(211, 100)
	r.update(1, 2)

	// While a host may have release 0.1.0, only the guests of the same host see a public source.
	r.wantSource("203.0.113.9", near, "247.210.0.201")
	r.wantSource("203.0.113.9", far, "10.210.0.201")

	r.rows.Config.PublicSources = true
	r.update(1, 2)
	for _, port := range []uint32{near, far, service} {
		r.wantSource("203.0.113.9", port, "247.210.0.201")
		r.wantSource("2001:db8::9", port, "2001:2:0:247::f7d2:c9")
		for _, private := range []string{"10.9.0.9", "172.31.0.9", "192.168.9.9", "100.64.0.9", "127.0.0.9"} {
			r.wantSource(private, port, "10.210.0.201")
		}
		r.wantSource("fd09::9", port, netip.MustParseAddr(r.address6(210, 201)).String())
	}

	// These clients pass two relays.
	r.wantSource("2001:db8::9", only4, "247.210.0.202")
	r.wantSource("fd09::9", only4, "10.210.0.202")
}
