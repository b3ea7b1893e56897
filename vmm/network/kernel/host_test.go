package kernel_test

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// These tests show that the host stays as it was, and that other software on it keeps working.

// addBehind gives a host a second interface with a machine, which the outside tries to reach through the host.
func (h *host) addBehind() (destinations []string) {
	behind := netnstest.New(h.w.t)
	h.Run("ip link add eth1 up type veth peer name eth0 netns %s; ip addr add 198.51.100.1/24 dev eth1; ip addr add 2001:db8:1::1/64 dev eth1 nodad", behind.Path())
	behind.Run("ip link set eth0 up; ip addr add 198.51.100.2/24 dev eth0; ip addr add 2001:db8:1::2/64 dev eth0 nodad;" +
		"ip route add default via 198.51.100.1; ip route add default via 2001:db8:1::1")
	h.w.outside.Run("ip route add 198.51.100.0/24 via %s; ip route add 2001:db8:1::/64 via %s", h.address(), h.address6())
	h.w.serveEcho(behind, "behind", ":7")
	return []string{"198.51.100.2:7", "[2001:db8:1::2]:7"}
}

// turnOnForwarding is what Docker does at its start.
const turnOnForwarding = "cd /proc/sys/net; echo 1 | tee ipv4/ip_forward ipv6/conf/default/forwarding ipv6/conf/all/forwarding"

func TestHostForwardsNoOtherTraffic(t *testing.T) {
	w := newWorld(t, 1)
	h := w.hosts[0]
	behind := h.addBehind()
	a := h.addGuest("a", "default")
	w.push()
	for _, address := range behind {
		w.reaches(a.Namespace, address, "behind")
	}
	w.reachesNone(w.outside, "", behind...)

	h.Run(turnOnForwarding)
	for _, address := range behind {
		w.reaches(w.outside, address, "behind")
	}
	w.must(h.client.Leave())
	for _, address := range behind {
		w.reaches(w.outside, address, "behind")
	}
}

// advertiseRouter makes the outside a default router for IPv6.
func (w *world) advertiseRouter() {
	w.must(w.outside.Do(func() error {
		link, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_ICMPV6)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MULTICAST_HOPS, 255); err != nil {
			return err
		}
		message := make([]byte, 16)
		message[0] = 134
		binary.BigEndian.PutUint16(message[6:], 1800) // the lifetime, in seconds
		return unix.Sendto(fd, message, 0, &unix.SockaddrInet6{Addr: netip.IPv6LinkLocalAllNodes().As16(), ZoneId: uint32(link.Attrs().Index)})
	}))
}

func TestHostKeepsItsIPv6Routes(t *testing.T) {
	w := newWorld(t, 1)
	h := w.hosts[0]
	hasRoute := func() error {
		_, err := h.Try("ip -6 route show default | grep 'proto ra'")
		return err
	}
	learn := func() {
		h.Run("ip -6 route flush default")
		w.eventually("the advertised route", func() error { w.advertiseRouter(); return hasRoute() })
	}
	learn()
	a := h.addGuest("a", "default")
	b := h.addGuest("b", "default")
	w.push()
	w.talk(a, b)
	w.must(hasRoute())
	learn()
	w.must(h.client.Leave())
	w.must(hasRoute())
}

func TestHostAnswersARPForGuestsOnlyOnTaps(t *testing.T) {
	w := newWorld(t, 2)
	a := w.hosts[0].addGuest("a", "default")
	b := w.hosts[1].addGuest("b", "default")
	w.push()
	w.talk(a, b)
	w.outside.Run("ip route add 10.210.0.0/16 dev eth0")
	w.reachesNone(w.outside, "", at(a.Address, 7), at(b.Address, 7), "10.210.0.1:53", "10.210.0.99:7")
	if neighbours := w.outside.Run("ip neigh show to 10.210.0.0/16"); neighbours == "" || strings.Contains(neighbours, "lladdr") {
		t.Errorf("the neighbours of the outside are %q, want only unanswered ones", neighbours)
	}
}

// dockerRules are the rules of Docker that matter to guests.
const dockerRules = `for t in iptables-nft ip6tables-nft; do
	$t -P FORWARD DROP; $t -N DOCKER; $t -N DOCKER-USER; $t -A FORWARD -j DOCKER-USER
	$t -A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
	$t -A FORWARD -i docker0 -m comment --comment containers -j ACCEPT
	$t -t nat -N DOCKER; $t -t nat -A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
done`

const closeInput = `for t in iptables-nft ip6tables-nft; do
	$t -P INPUT DROP; $t -A INPUT -p udp --dport 7946 -j ACCEPT; $t -A INPUT -p icmpv6 -j ACCEPT
done`

func TestLeaveRestoresHost(t *testing.T) {
	w := newWorld(t, 1)
	w.needs("nft", "iptables-nft")
	h := w.hosts[0]
	h.Run(dockerRules + ";" + closeInput + "; iptables-nft -A FORWARD -m conntrack --ctstate DNAT -j ACCEPT")
	listing := func() string {
		return h.Run("nft -s list ruleset; ip rule; ip -6 rule; ip route show table all; ip -br addr; grep -rs . /proc/sys/net/ipv?/conf /proc/sys/net/ipv4/ip_forward || true")
	}
	want := listing()
	h.addGuest("a", "default", publish("", 80)...)
	w.push()
	w.reaches(w.outside, at(h.address(), 80), "a")
	h.Run("ip link del blxa")
	w.must(unix.Kill(h.routerPID(), unix.SIGKILL)) // the next router must find the settings to restore
	w.must(h.client.Leave())
	got := listing()
	for line := range strings.Lines(got) {
		if !strings.Contains(want, strings.TrimSpace(line)) {
			t.Errorf("the host has the new line %q", line)
		}
	}
	if len(got) != len(want) {
		t.Errorf("the listing has %d bytes, and had %d", len(got), len(want))
	}
}

func TestBesideDocker(t *testing.T) {
	w := newWorld(t, 2)
	w.needs("iptables-nft")
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	container := h1.addBehind()[0]
	h1.Run(turnOnForwarding + ";" + dockerRules + ";" + closeInput)
	h1.Run("iptables-nft -t nat -A DOCKER -p tcp -m multiport --dports 81,82 -j DNAT --to-destination %s; iptables-nft -A FORWARD -p tcp -o eth1 -j ACCEPT;"+
		"iptables-nft -A FORWARD -p tcp -i eth1 -j ACCEPT", container)
	a := h1.addGuest("a", "default", append(publish("", 80), publish("", 81)...)...)
	b := h2.addGuest("b", "default")
	w.serveEcho(w.outside, "outside", at(internet, 7))
	w.push()
	h2.Run(turnOnForwarding + ";" + dockerRules) // Docker starts after Blixard
	w.talk(a, b)
	w.resolves(b, a)
	w.reaches(a.Namespace, at(internet, 7), "outside")
	w.reaches(w.outside, at(h2.address6(), 80), "a")
	if got, err := ask(w.outside, "tcp", at(h1.address(), 81), testTimeout); !strings.HasPrefix(got, "behind") {
		t.Errorf("the container's port has answered %q: %v", got, err)
	}
	w.reachesNone(a.Namespace, "", at(h1.address(), 82))

	h1.Run("iptables-nft-save | iptables-nft-restore; iptables-nft -A DOCKER-USER -d %s -j DROP", internet)
	w.talk(a, b)
	w.reachesNone(a.Namespace, "", at(internet, 7))
	if rules := h1.Run("iptables-nft -S FORWARD"); strings.Count(rules, "blx+") != 3 {
		t.Errorf("want three rules for Blixard's interfaces:\n%s", rules)
	}
}

func TestVPNThatStartsLaterGetsNoPacketsForGuests(t *testing.T) {
	w := newWorld(t, 1)
	h := w.hosts[0]
	a := h.addGuest("a", "default")
	b := h.addGuest("b", "default")
	w.push()
	h.Run("ip link add vpn up type veth peer name vpn-end; ip link set vpn-end up")

	const wgQuick = "for ip in 'ip -4' 'ip -6'; do $ip route add default dev vpn table 51820;" +
		" $ip rule add not fwmark 51820 table 51820; $ip rule add table main suppress_prefixlength 0; done"
	const strongSwan = "ip route add 10.0.0.0/8 dev vpn table 220; ip rule add priority 220 table 220"
	for _, vpn := range []string{wgQuick, strongSwan} {
		h.Run("%s", vpn)
		w.talk(a, b)
	}

	w.must(h.client.Leave())
	if left := h.Run("ip rule show table 7946"); left != "" {
		t.Errorf("the host still has %s", left)
	}
}

func TestSmallerMTU(t *testing.T) {
	for _, mtu := range []int{1400, 1280} {
		t.Run(fmt.Sprint(mtu), func(t *testing.T) {
			w := newWorld(t, 2)
			for _, h := range w.hosts {
				h.Run("ip link set eth0 mtu %d", mtu)
				w.lan.Run("ip link set port%d mtu %d", h.id, mtu)
			}
			a := w.hosts[0].addGuest("a", "default", publish("", 80)...)
			b := w.hosts[1].addGuest("b", "default")
			w.serveEcho(w.outside, "outside", ":7")
			w.push()
			w.talk(a, b)
			for _, to := range []string{b.Address, b.Address6, internet, internet6} {
				w.echoes(w.connect(a.Namespace, at(to, 7)))
			}
			w.echoes(w.connect(w.outside, at(w.hosts[1].address(), 80)))
			for _, to := range b.addresses() {
				w.eventually("a large datagram", func() error { return sendLarge(a, to) })
			}
		})
	}
}

func TestPathThatSilentlyDropsLargePackets(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	w := newWorld(t, 2)
	for _, h := range w.hosts {
		h.SendSinglePackets()
	}
	awaitReports := func(want ...uint32) {
		t.Helper()
		for _, h := range w.hosts {
			w.eventually("the report of narrow paths", func() error {
				got := h.report.Load().GetNarrowPaths()
				if !slices.EqualFunc(got, want, func(path *logv1.NarrowPath, mtu uint32) bool { return path.Mtu == mtu }) {
					return fmt.Errorf("host %d has %v, want %v", h.id, got, want)
				}
				return nil
			})
		}
	}
	a := w.hosts[0].addGuest("a", "default")
	b := w.hosts[1].addGuest("b", "default")
	w.push()
	open := []net.Conn{w.connect(a.Namespace, at(b.Address, 7)), w.connect(a.Namespace, at(b.Address6, 7))}

	w.lan.Narrow(2, 1400)
	awaitReports(1388)
	w.echoes(open...)
	for _, to := range b.addresses() {
		w.eventually("a large datagram", func() error { return sendLarge(a, to) })
	}

	w.lan.Narrow(2, 1500)
	awaitReports()

	// The advice for a path that is too narrow.
	w.lan.Narrow(2, 1300)
	awaitReports(0)
	for _, h := range w.hosts {
		h.Run("ip link set eth0 mtu 1280")
	}
	awaitReports()
	w.echoes(open...)
}

func sendLarge(from *guest, to string) (err error) {
	var conn net.Conn
	if conn, err = from.Dial("udp", nil, at(to, 7), testTimeout); err == nil {
		defer conn.Close()
		conn.Write(make([]byte, 1900))
		_, err = readLine(conn, silence)
	}
	return err
}
