package kernel_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/gateway"
	"github.com/blixard/blixard/vmm/network/listeners"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/testtier"
)

// resolve asks the name server at the guest's gateway.
func (g *guest) resolve(network, name string) ([]string, error) {
	r := net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return g.Dial(network, nil, at(g.host.w.network(g.Network).Gateway, 53), time.Second)
	}}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	found, err := r.LookupHost(ctx, name)
	slices.Sort(found)
	return found, err
}

func (w *world) resolves(from, g *guest) {
	w.t.Helper()
	for _, network := range []string{"udp", "tcp"} {
		w.eventually("the name "+g.row.Name, func() error {
			found, err := from.resolve(network, g.row.Name+"."+g.Network+".blixard.internal.")
			if err == nil && !slices.Equal(found, g.addresses()) {
				return fmt.Errorf("got %v", found)
			}
			return err
		})
	}
}

// talk checks that a guest reaches another one in both families, with its own addresses.
func (w *world) talk(from, to *guest) {
	w.t.Helper()
	for i, a := range to.addresses() {
		w.reaches(from.Namespace, at(a, 7), to.row.Name+" "+from.addresses()[i])
	}
}

func TestGuestsReachOnlyTheirNetwork(t *testing.T) {
	w := newWorld(t, 2)
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	w.serveEcho(h1.Namespace, "dnsmasq", ":53")
	a := h1.addGuest("a", "default")
	near := h1.addGuest("near", "default")
	far := h2.addGuest("far", "default")
	shop1 := h1.addGuest("shop1", "shop")
	shop2 := h2.addGuest("shop2", "shop")
	w.push()
	w.talk(a, near)
	w.talk(a, far)
	w.talk(shop2, shop1)
	w.resolves(a, far)
	w.reachesNone(a.Namespace, "", at(shop1.Address, 7), at(shop1.Address6, 7), at(shop2.Address, 7), at(shop2.Address6, 7))
	w.reachesNone(h1.Namespace, "", at(far.Address, 7), at(far.Address6, 7))

	w.outside.Run("ip route add 10.210.0.0/16 via %s; ip route add fd0b::/64 via %s", h1.address(), h1.address6())
	w.serveEcho(h1.Namespace, "sshd", ":22")
	w.reachesNone(w.outside, "", at(a.Address, 7), at(a.Address6, 7), at(far.Address, 7), at(h1.tunnelAddress(), 22), at(h1.tunnelAddress6(), 22))
}

func TestForgedSourcesAreDropped(t *testing.T) {
	w := newWorld(t, 2)
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	forger := h1.addGuest("forger", "default")
	victim := h1.addGuest("victim", "default")
	near := h1.addGuest("near", "default", publish("", 80)...)
	far := h2.addGuest("far", "default")
	w.serveEcho(w.outside, "outside", ":7")
	w.serveEcho(h1.Namespace, "sshd", ":22")
	w.push()
	w.talk(forger, near)
	w.talk(forger, far)
	to4 := []string{at(near.Address, 7), at(far.Address, 7), at(internet, 7)}
	to6 := []string{at(near.Address6, 7), at(far.Address6, 7), at(internet6, 7)}

	forger.Run("ip addr add %s dev lo; ip addr add %s dev lo nodad; ip addr add %s dev lo", victim.Address, victim.Address6, h2.tunnelAddress())
	w.reachesNone(forger.Namespace, victim.Address, to4...)
	w.reachesNone(forger.Namespace, victim.Address6, to6...)
	w.reachesNone(forger.Namespace, h2.tunnelAddress(), to4...)

	forger.Run("ip link set eth0 address %s; for a in fe80::1 10.210.0.1 %s %s; do ip neigh replace $a dev eth0 lladdr %s; done",
		victim.Mac, near.Address, far.Address, gateway.MAC)
	w.reachesNone(forger.Namespace, forger.Address, to4...)
	w.reachesNone(forger.Namespace, forger.Address6, to6...)
	w.talk(near, victim)

	w.reaches(w.outside, at(h1.address(), 80), "near")
	w.reaches(w.outside, at(h1.address6(), 80), "near")
	w.outside.Run("ip addr add %s dev lo; ip addr add %s dev lo nodad", far.Address, far.Address6)
	w.reachesNone(w.outside, far.Address, at(h1.address(), 80), at(h1.address(), 22))
	w.reachesNone(w.outside, far.Address6, at(h1.address6(), 80), at(h1.address6(), 22))
}

func TestFencedInstanceIsCutOff(t *testing.T) {
	w := newWorld(t, 3)
	lost := w.hosts[0]
	h2 := w.hosts[1]
	h3 := w.hosts[2]
	old := lost.addGuest("db", "default")
	client := h3.addGuest("client", "default")
	w.push()
	w.talk(old, client)
	open := w.connect(old.Namespace, at(client.Address, 7))

	old.row.NodeId = 0
	w.push(h2, h3) // the lost host keeps its table
	w.reachesNone(old.Namespace, "", at(client.Address, 7), at(client.Address6, 7))

	old.row.NodeId = h2.id
	replacement := h2.startInstance(old.row)
	w.push(h2, h3)
	w.talk(replacement, client)
	w.reachesNone(old.Namespace, "", at(client.Address, 7), at(client.Address6, 7))
	open.Write([]byte("?"))
	if line, err := readLine(open, silence); err == nil {
		t.Errorf("the old instance's connection has received %q", line)
	}
}

func TestOtherHostsAndLocalUsersReachNothing(t *testing.T) {
	w := newWorld(t, 2)
	h1 := w.hosts[0]
	liar := w.hosts[1]
	a := h1.addGuest("a", "default")
	b := liar.addGuest("b", "default")
	w.serveEcho(h1.Namespace, "sshd", ":22")
	w.serveEcho(w.outside, "outside", at(internet, 7))
	w.network("default").HostPorts = []*logv1.PortRange{{Port: 22}}
	w.push()
	w.talk(b, a)
	w.table.Endpoints = append(w.table.Endpoints, &logv1.Endpoint{
		Uid: "exit", NodeId: h1.id, Interfaces: []*logv1.EndpointInterface{{Address: internet, Address6: internet6}},
	})
	w.push(liar)
	liar.Run("ip route add %s dev blx0", internet)
	w.reachesNone(liar.Namespace, "", at(internet, 7), at(h1.tunnelAddress(), 22), at(h1.tunnelAddress6(), 22))

	w.reaches(h1.Namespace, at(a.Address, 7), "a") // as root, for health checks
	err := h1.Do(func() error {
		const nobody = 65534
		w.must(unix.Setfsuid(nobody)) // only of this thread
		_, err := net.DialTimeout("tcp", at(a.Address, 7), silence)
		return err
	})
	if err == nil {
		t.Error("an ordinary user of the host has reached a port that is not published")
	}
}

func TestGuestCannotFillTablesOfItsHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	w := newWorld(t, 1)
	h := w.hosts[0]
	greedy := h.addGuest("greedy", "default")
	modest := h.addGuest("modest", "default")
	w.serveEcho(w.outside, "outside", at(internet, 7))
	w.push()
	w.talk(greedy, modest)
	for i := 100; i < 105; i++ {
		greedy.Run("ip neigh flush all; ip addr add 10.210.0.%d/16 dev eth0; ip addr add fe80::%d/64 dev eth0 nodad", i, i)
		for from, to := range map[string]string{fmt.Sprint("10.210.0.", i): modest.Address, fmt.Sprintf("fe80::%d", i): "fe80::1"} {
			conn, err := greedy.Dial("udp", &net.UDPAddr{IP: net.ParseIP(from), Zone: "2"}, at(strings.Replace(to, "::1", "::1%2", 1), 7), testTimeout)
			w.must(err)
			conn.Write([]byte("?"))
			conn.Close()
		}
	}
	w.talk(modest, greedy)
	if learned := h.Run("ip neigh show dev %s | grep -v PERMANENT || true", greedy.tap); learned != "" {
		t.Errorf("the host has stored neighbours:\n%s", learned)
	}

	var socket net.PacketConn
	w.must(greedy.Do(func() (err error) { socket, err = net.ListenPacket("udp4", greedy.Address+":0"); return err }))
	defer socket.Close()
	h.Run("echo 600 > /proc/sys/net/netfilter/nf_conntrack_udp_timeout")
	const (
		limit = 16384
		tried = 18000
	)
	for port := range tried {
		socket.WriteTo([]byte("?"), &net.UDPAddr{IP: net.ParseIP(internet), Port: 1000 + port})
	}
	if count, _ := strconv.Atoi(h.Run("cat /proc/sys/net/netfilter/nf_conntrack_count")); count < 1000 || count > limit+500 {
		t.Errorf("the host tracks %d connections", count)
	}
	w.reaches(modest.Namespace, at(internet, 7), "outside")
}

func TestAddressesOfAVMShareItsConnections(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	w := newWorld(t, 1)
	h := w.hosts[0]
	greedy := h.addGuest("greedy", "default")
	modest := h.addGuest("modest", "default")
	second := &logv1.EndpointInterface{Network: "default", Mac: "02:00:00:00:01:01", Address: "10.210.0.9", Address6: "fd0b::9"}
	greedy.row.Interfaces = append(greedy.row.Interfaces, second)
	h.Run("ip link add blxgreedy1 type veth peer name eth1 address %s netns %s", second.Mac, greedy.Path())
	greedy.Run("ip link set eth1 up; ip addr add %s/32 dev eth1", second.Address)
	uid := greedy.row.Uid
	w.must(h.client.Attach(uid, []router.Attachment{{UID: uid, MAC: greedy.Mac, Tap: greedy.tap}, {UID: uid, MAC: second.Mac, Tap: "blxgreedy1"}}))
	w.serveEcho(w.outside, "outside", at(internet, 7))
	w.push()
	w.talk(greedy, modest)

	// Only all three addresses together exceed the limit.
	const limit = 16384
	h.Run("echo 600 > /proc/sys/net/netfilter/nf_conntrack_udp_timeout")
	for from, to := range map[string]string{greedy.Address: modest.Address, second.Address: modest.Address, greedy.Address6: modest.Address6} {
		var socket net.PacketConn
		w.must(greedy.Do(func() (err error) { socket, err = net.ListenPacket("udp", at(from, 0)); return err }))
		for port := range 6000 {
			socket.WriteTo([]byte("?"), &net.UDPAddr{IP: net.ParseIP(to), Port: 1000 + port})
		}
		socket.Close()
	}
	if count, _ := strconv.Atoi(h.Run("cat /proc/sys/net/netfilter/nf_conntrack_count")); count < 1000 || count > limit+500 {
		t.Errorf("the host tracks %d connections", count)
	}
	w.reaches(modest.Namespace, at(internet, 7), "outside")
}

func TestReportedAddressesOpenNothing(t *testing.T) {
	w := newWorld(t, 2)
	a := w.hosts[0].addGuest("a", "default")
	w.hosts[1].addGuest("thief", "shop", publish("", 80)...)
	w.serveEcho(w.outside, "outside", at(metadata, 7))
	w.network("default").HostPorts = []*logv1.PortRange{{Port: 7}}
	w.table.Peers[1].Addresses = append(w.table.Peers[1].Addresses, internet+"/32", metadata+"/32")
	w.push()
	w.reaches(a.Namespace, at(w.hosts[1].address6(), 80), "thief")
	w.reachesNone(a.Namespace, "", at(internet, 80), at(metadata, 7))
}

func TestBridgedVMsAndContainersAreClosed(t *testing.T) {
	w := newWorld(t, 1)
	h := w.hosts[0]
	a := h.addGuest("a", "default")
	for i, bridge := range []string{"br-lan", "lab", "br-0123456789ab"} {
		other := netnstest.New(t)
		h.Run("ip link add %s up type bridge; ip addr add 172.20.%d.1/24 dev %[1]s; ip link add port%[2]d up master %[1]s type veth peer name eth0 netns %[3]s",
			bridge, i, other.Path())
		other.Run("ip link set eth0 up; ip addr add 172.20.%d.2/24 dev eth0", i)
		w.serveEcho(other, bridge, ":7")
	}
	w.table.Endpoints = append(w.table.Endpoints, &logv1.Endpoint{Uid: "bridged", Interfaces: []*logv1.EndpointInterface{{Network: "lab", Address: "172.20.1.2"}}})
	w.push()
	w.reaches(a.Namespace, "172.20.0.2:7", "br-lan")
	w.reachesNone(a.Namespace, "", "172.20.1.2:7", "172.20.2.2:7")
}

func TestGuestGetsItsConfiguration(t *testing.T) {
	w := newWorld(t, 1)
	g := w.hosts[0].addGuest("a", "default")
	w.push()
	var socket net.PacketConn
	w.must(g.Do(func() (err error) { socket, err = net.ListenPacket("udp4", ":68"); return err }))
	defer socket.Close()
	mac, _ := net.ParseMAC(g.Mac)
	discover, err := dhcpv4.NewDiscovery(mac)
	w.must(err)
	w.eventually("an offer", func() error {
		socket.SetDeadline(time.Now().Add(time.Second))
		socket.WriteTo(discover.ToBytes(), &net.UDPAddr{IP: net.IPv4bcast, Port: 67})
		b := make([]byte, 1500)
		n, _, err := socket.ReadFrom(b)
		if offer, _ := dhcpv4.FromBytes(b[:n]); err == nil && offer.YourIPAddr.String() != g.Address {
			return fmt.Errorf("got %v", offer)
		}
		return err
	})
	g.Run("ip link set eth0 down; ip link set eth0 up")
	w.eventually("an advertised route", func() error { _, err := g.Try("ip -6 route | grep 'default via fe80::1 .*proto ra'"); return err })
}

// sendsLoopbackTo makes a machine send its packets for 127.0.0.0/8 to another one.
func sendsLoopbackTo(n *netnstest.Namespace, other string) {
	n.Run("echo 1 > /proc/sys/net/ipv4/conf/all/route_localnet; ip addr del 127.0.0.1/8 dev lo; ip route add 127.0.0.0/8 via %s", other)
}

func TestWayOut(t *testing.T) {
	w := newWorld(t, 2)
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	a := h1.addGuest("a", "default", publish("", 80)...)
	shop := h1.addGuest("shop", "shop")
	vault := h1.addGuest("vault", "vault")
	vault2 := h2.addGuest("vault2", "vault")
	for _, address := range []string{internet, internet6, metadata, metadata6, netnstest.Address(outsideNumber), netnstest.Address6(outsideNumber)} {
		w.serveEcho(w.outside, "outside", at(address, 7))
	}
	w.serveEcho(h1.Namespace, "h1", ":22")
	w.serveEcho(h1.Namespace, "local", "127.0.0.1:25")
	w.serveEcho(h2.Namespace, "h2", ":22")
	w.push()
	lan := []string{at(netnstest.Address(outsideNumber), 7), at(netnstest.Address6(outsideNumber), 7)}
	nodes := []string{at(h1.address(), 22), at(h1.address6(), 22), at(h2.address(), 22), at(h2.address6(), 22), at("10.210.0.1", 22), at(h1.tunnelAddress(), 22)}
	w.reaches(a.Namespace, at(internet, 7), "outside "+h1.address())
	w.reaches(a.Namespace, at(internet6, 7), "outside "+h1.address6())
	w.reaches(a.Namespace, lan[0], "outside")
	w.reaches(a.Namespace, lan[1], "outside")
	w.reachesNone(a.Namespace, "", append(nodes, at(metadata, 7), at(metadata6, 7), at(h2.tunnelAddress(), 22), at(h2.tunnelAddress6(), 22))...)

	w.talk(vault, vault2)
	w.resolves(vault, vault2)
	w.reachesNone(vault.Namespace, "", append(lan, at(internet, 7), at(internet6, 7), at(h1.address(), 80), at(h2.address6(), 80), at("10.212.0.1", 80))...)

	w.network("default").HostPorts = []*logv1.PortRange{{Port: 22, Count: 4}, {Port: 22, Count: 4, Protocol: blixardv1.Protocol_PROTOCOL_UDP}}
	w.table.Config.BlockLan = true
	w.push()
	for _, address := range nodes[:5] {
		w.eventually(address, func() error { _, err := ask(a.Namespace, "tcp", address, time.Second); return err })
	}
	w.reachesNone(shop.Namespace, "", nodes...)
	w.reaches(a.Namespace, at(internet, 7), "outside")
	w.reachesNone(a.Namespace, "", lan...)

	sendsLoopbackTo(a.Namespace, "10.210.0.1")
	sendsLoopbackTo(w.outside, h1.address())
	w.reachesNone(a.Namespace, "", "127.0.0.1:25", "127.0.0.1:22", "10.210.0.1:25")
	w.reachesNone(w.outside, "", "127.0.0.1:25", "127.0.0.1:80")
}

func TestPublishedPorts(t *testing.T) {
	w := newWorld(t, 2)
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	ranged := []*blixardv1.PortForward{{HostPort: 9000, GuestPort: 5, Count: 3}, {HostPort: 9000, GuestPort: 5, Count: 3, Protocol: blixardv1.Protocol_PROTOCOL_UDP}}
	web := h1.addGuest("web", "default", slices.Concat(publish("", 80), publish("127.0.0.1", 81), publish(h2.address(), 82), ranged)...)
	near := h1.addGuest("near", "shop")
	far := h2.addGuest("far", "shop")
	w.serveEcho(web.Namespace, "private", ":8")
	w.push()
	client := netnstest.Address(outsideNumber)
	client6 := netnstest.Address6(outsideNumber)
	w.reaches(w.outside, at(h1.address(), 80), "web "+client)
	w.reaches(w.outside, at(h1.address6(), 80), "web "+client6)
	w.reaches(w.outside, at(h2.address(), 80), "web "+h2.publicSource())
	w.reaches(w.outside, at(h2.address6(), 80), "web "+h2.publicSource6())
	w.reaches(w.outside, at(h2.address(), 82), "web")
	w.reaches(w.outside, at(h2.address(), 9002), "web")
	for _, h := range w.hosts {
		for _, address := range []string{"127.0.0.1:80", "[::1]:80", "127.0.0.1:81", at(h.address(), 80), at(h.address6(), 80)} {
			w.reaches(h.Namespace, address, "web")
		}
		for _, g := range []*guest{web, near, far} {
			w.reaches(g.Namespace, at(h.address(), 80), "web "+g.host.tunnelAddress())
			w.reaches(g.Namespace, at(h.address6(), 80), "web "+g.host.tunnelAddress6())
		}
	}
	w.reachesNone(w.outside, "", at(h1.address(), 81), at(h1.address(), 82), at(h1.address(), 9003), at(h1.address(), 7))
	w.reachesNone(h2.Namespace, "", at(web.Address, 8))
}

func TestStoppedVMRefusesConnections(t *testing.T) {
	w := newWorld(t, 2)
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	web := h1.addGuest("web", "default", publish("", 80)...)
	near := h1.addGuest("near", "default")
	far := h2.addGuest("far", "default")
	w.push()
	w.talk(far, web)
	w.must(h1.client.Detach(func(uid string) bool { return uid == web.row.Uid }))
	for from, destinations := range map[*netnstest.Namespace][]string{
		w.outside:      {at(h1.address(), 80), at(h1.address6(), 80), at(h2.address(), 80), at(h2.address6(), 80)},
		h1.Namespace:   {"127.0.0.1:80", "[::1]:80"},
		h2.Namespace:   {"127.0.0.1:80", "[::1]:80"},
		near.Namespace: {at(web.Address, 7), at(web.Address6, 7)},
		far.Namespace:  {at(web.Address, 7), at(web.Address6, 7)},
	} {
		for _, to := range destinations {
			if _, err := ask(from, "tcp", to, 10*time.Second); !errors.Is(err, syscall.ECONNREFUSED) {
				t.Errorf("%s: %v, want a refusal", to, err)
			}
		}
	}
}

func TestPublishedPortOfGuestWithTwoNetworks(t *testing.T) {
	w := newWorld(t, 2)
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	h1.Run("echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter")
	web := h1.addGuest("web", "shop", publish("", 80)...)
	second := &logv1.EndpointInterface{Network: "default", Mac: "02:00:00:00:01:01", Address: "10.210.0.9", Address6: "fd0b::9"}
	web.row.Interfaces = append(web.row.Interfaces, second)
	h1.Run("ip link add blxweb1 type veth peer name eth1 address %s netns %s", second.Mac, web.Path())
	web.Run("ip link set eth1 up; ip addr add %s/16 dev eth1; echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter", second.Address)
	uid := web.row.Uid
	w.must(h1.client.Attach(uid, []router.Attachment{{UID: uid, MAC: web.Mac, Tap: web.tap}, {UID: uid, MAC: second.Mac, Tap: "blxweb1"}}))
	w.push()
	w.eventually("the reply by the second interface", func() error {
		_, err := ask(w.outside, "tcp", at(h2.address(), 80), time.Second)
		return err
	})
}

// cloud-hypervisor can't bring up its tap as an ordinary user, and the target of a move starts it before the VM is there.
func TestTapIsUpBeforeItsVMArrives(t *testing.T) {
	w := newWorld(t, 2)
	db := w.hosts[0].addGuest("db", "default")
	w.serveEcho(w.outside, "outside", ":7")
	w.push()
	early := w.hosts[1].startInstance(db.row)
	w.hosts[1].Run("ip link show up | grep %s", early.tap)
	w.reachesNone(early.Namespace, "", at(internet, 7), at(internet6, 7))
}

func TestUDPClientFollowsPublishedPort(t *testing.T) {
	w := newWorld(t, 2)
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	first := h1.addGuest("first", "default")
	second := h1.addGuest("second", "default")
	w.push()
	conn, err := w.outside.Dial("udp", nil, at(h1.address(), 53), testTimeout)
	w.must(err)
	defer conn.Close()
	answers := func(want string) {
		t.Helper()
		w.push()
		w.eventually("the answer of "+want, func() error {
			conn.Write([]byte("?"))
			if got, err := readLine(conn, silence); !strings.HasPrefix(got, want) {
				return fmt.Errorf("got %q: %v", got, err)
			}
			return nil
		})
	}
	stop := w.serveEcho(h1.Namespace, "program", ":53")
	answers("program")
	stop()
	first.Ports = publish("", 53)
	answers("first")
	second.Ports = first.Ports
	first.Ports = nil
	answers("second")
	second.moveTo(h2)
	answers("second " + h1.publicSource())
}

func (h *host) reports(what string, matches func(*logv1.HostNetwork) bool) {
	h.w.t.Helper()
	h.w.eventually(what, func() error {
		if r := h.report.Load(); !matches(r) {
			return fmt.Errorf("the report is %v", r)
		}
		return nil
	})
}

func TestProgramKeepsItsPort(t *testing.T) {
	w := newWorld(t, 2)
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	stop := w.serveEcho(h2.Namespace, "sshd", ":22")
	web := h1.addGuest("web", "default", slices.Concat(publish("", 22), publish("", 80), publish(h1.address(), 81))...)
	w.serveEcho(h2.Namespace, "elsewhere", ":81")
	w.push()
	w.reaches(w.outside, at(h1.address(), 22), "web")
	w.reaches(w.outside, at(h2.address(), 22), "sshd")
	w.reaches(h2.Namespace, "[::1]:22", "sshd")
	w.reaches(web.Namespace, at(h2.address(), 22), "web")
	h2.reports("the conflict", func(r *logv1.HostNetwork) bool {
		c := r.PortConflicts
		return len(c) == 2 && c[0].Port == 22 && c[0].VmUid == web.row.Uid && strings.HasSuffix(c[0].Program, fmt.Sprintf("(pid %d)", os.Getpid()))
	})

	stop()
	w.reaches(w.outside, at(h2.address(), 22), "web")
	w.serveEcho(h2.Namespace, "nginx", ":80")
	if got, err := ask(w.outside, "tcp", at(h2.address(), 80), testTimeout); !strings.HasPrefix(got, "nginx") {
		t.Errorf("the first client of a new program got %q: %v", got, err)
	}
	w.reaches(h2.Namespace, "127.0.0.1:80", "nginx")
}

func TestConnectionsSurviveMove(t *testing.T) {
	w := newWorld(t, 3)
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	h3 := w.hosts[2]
	db := h1.addGuest("db", "default", publish("", 80)...)
	client := h1.addGuest("client", "default")
	w.push()
	w.reaches(w.outside, at(h2.address(), 80), "db")
	w.reaches(w.outside, at(h3.address(), 80), "db")
	conns := []net.Conn{
		w.connect(client.Namespace, at(db.Address, 7)), w.connect(db.Namespace, at(client.Address6, 7)),
		w.connect(w.outside, at(h2.address(), 80)), w.connect(w.outside, at(h3.address6(), 80)), w.connect(h1.Namespace, "127.0.0.1:80"),
	}
	direct := w.connect(w.outside, at(h1.address(), 80))
	for _, target := range []*host{h2, h3, h1} {
		db.moveTo(target)
		w.push()
		w.echoes(conns...)
		if target == h2 { // without SendFlows, the connection has no detour
			direct.Write([]byte("?"))
			if _, err := readLine(direct, testTimeout); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("the connection that has entered at the VM's host ended with %v, want a reset", err)
			}
		}
	}
}

func TestRouterOutlivesDaemonAndIsRestarted(t *testing.T) {
	w := newWorld(t, 2)
	h1 := w.hosts[0]
	a := h1.addGuest("a", "default")
	b := w.hosts[1].addGuest("b", "default")
	w.push()
	w.talk(a, b)
	conn := w.connect(a.Namespace, at(b.Address, 7))
	pid := h1.routerPID()
	h1.client.Close()
	w.echoes(conn)
	w.resolves(a, b)
	h1.startDaemon() // no table arrives, as without a quorum
	w.must(h1.client.Attach("", nil))
	if h1.routerPID() != pid {
		t.Error("the new daemon has replaced the router")
	}
	w.must(syscall.Kill(pid, syscall.SIGKILL))
	w.resolves(a, b)
	w.echoes(conn)
}

func TestDamageIsRepaired(t *testing.T) {
	w := newWorld(t, 2)
	w.needs("nft")
	h1 := w.hosts[0]
	a := h1.addGuest("a", "default")
	b := w.hosts[1].addGuest("b", "default", publish("", 80)...)
	w.push()
	w.talk(a, b)
	listing := func() string {
		return sortedWords(h1.Run("nft list ruleset | grep -v 'ct count'; ip rule; ip -6 rule; ip route show table 7946"))
	}
	want := listing()
	for _, damage := range []string{
		"nft flush ruleset",
		"nft flush set inet blixard sources4; nft insert rule inet blixard input accept",
		`saved=$(nft list ruleset); printf 'flush ruleset\n%s\n' "$saved" | nft -f -`,
		"ip route flush table 7946; ip rule del table 7946; ip -6 rule del table 7946; ip link set blxa down; echo 0 | tee /proc/sys/net/ipv4/conf/*/forwarding",
		"ip link del blx0",
	} {
		h1.Run("%s", damage)
		w.eventually(damage, func() error {
			if got, _ := h1.Try("nft list ruleset | grep -v 'ct count'; ip rule; ip -6 rule; ip route show table 7946"); sortedWords(got) != want {
				return fmt.Errorf("the tables are:\n%s", got)
			}
			return nil
		})
		w.talk(a, b)
		w.resolves(a, b)
		w.reaches(w.outside, at(h1.address6(), 80), "b")
	}
}

// sortedWords makes a listing independent of the order in which the kernel keeps elements.
func sortedWords(text string) string {
	return strings.Join(slices.Sorted(strings.FieldsSeq(strings.ReplaceAll(text, ",", " "))), " ")
}

func TestLoneHostOpensNoPortUntilItHasOne(t *testing.T) {
	w := newWorld(t, 2)
	h1 := w.hosts[0]
	row := w.table.Peers[0]
	a := h1.addGuest("a", "default")
	near := h1.addGuest("near", "default")
	far := w.hosts[1].addGuest("far", "default")
	row.Address = ""
	row.Port = 0
	w.push()
	w.talk(a, near)
	w.resolves(a, near)
	var open []listeners.Listener
	w.must(h1.Do(func() (err error) { open, err = listeners.List(); return err }))
	for _, l := range open {
		if l.Address.Addr().String() != h1.tunnelAddress() {
			t.Errorf("the host listens at %v", l.Address)
		}
	}
	row.Address = at(h1.address6(), 7946)
	row.Port = 7946
	w.push()
	w.talk(a, far)
	w.resolves(a, far)
}

func TestUnreachablePeerIsReported(t *testing.T) {
	w := newWorld(t, 3)
	w.lan.Unplug(3)
	w.push()
	w.hosts[0].reports("host 3", func(r *logv1.HostNetwork) bool { return slices.Equal(r.UnreachablePeers, []uint64{3}) })
	w.lan.Plug(3)
	w.hosts[0].reports("no host", func(r *logv1.HostNetwork) bool { return r.UnreachablePeers == nil })
}
