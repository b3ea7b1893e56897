package userspace

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/listeners"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/testtier"
)

var protocols = []netplan.Protocol{netplan.TCP, netplan.UDP}

func TestGuestsReachEachOtherByName(t *testing.T) {
	r := newRig(t)
	web := r.addGuest("web", "shop", 1)
	r.addGuest("near", "shop", 1)
	r.addGuest("far", "shop", 2)
	for _, transport := range protocols {
		resolver := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return web.connect(ctx, transport, netip.MustParseAddrPort("10.211.0.1:53"))
		}}
		for _, name := range []string{"near.", "far.shop.blixard.internal."} {
			addresses, err := resolver.LookupNetIP(t.Context(), "ip", name)
			if err != nil || len(addresses) != 2 {
				t.Fatalf("%s: got %v, %v", name, addresses, err)
			}
			for _, a := range addresses {
				r.must(echo(web.connect(t.Context(), transport, netip.AddrPortFrom(a.Unmap(), 7))))
			}
		}
	}
}

func TestForbiddenPacketsAreDropped(t *testing.T) {
	r := newRig(t)
	near := r.addGuest("near", "shop", 1)
	far := r.addGuest("far", "shop", 2)
	friend := r.addGuest("pod/friend", "shop", 1)
	sibling := r.addGuest("pod/sibling", "default", 1)
	stranger := r.addGuest("stranger", "default", 1)
	fenced := r.addGuest("fenced", "shop", 1)
	fenced.row.NodeId = 0
	r.update(2) // the host of a fenced instance has an old table
	send := func(g *guest, from, to netip.Addr, text string) {
		c, err := g.dial(t.Context(), netplan.UDP, from, netip.AddrPortFrom(to, 9))
		r.must(err)
		defer c.Close()
		_, err = io.WriteString(c, text)
		r.must(err)
	}
	// A link keeps its order. So the router has handled a guest's packets when it has answered a later one.
	flush := func(g *guest) {
		_, err := g.connect(t.Context(), netplan.TCP, netip.MustParseAddrPort("169.254.169.254:80"))
		if err == nil {
			t.Fatal("a guest has reached the metadata address")
		}
	}
	for _, to := range []*guest{near, far} {
		send(stranger, stranger.address, to.address, "from another network")
		send(stranger, stranger.address6, to.address6, "from another network over IPv6")
		send(stranger, friend.address, to.address, "from a forged address")
		send(stranger, friend.address6, to.address6, "from a forged IPv6 address")
		send(stranger, netip.MustParseAddr("10.210.0.201"), to.address, "from the host's address")
		send(friend, friend.address, to.address, "from another MAC")
		send(fenced, fenced.address, far.address, "from a fenced instance")
		send(sibling, friend.address, to.address, "from the address of another container")
		flush(sibling)
		flush(stranger)
		flush(fenced)
		send(friend, friend.address, to.address, "allowed")
		if got := <-to.received; got != "allowed" {
			t.Errorf("%s has received a packet %s", to.row.Name, got)
		}
	}
}

// inNamespace reports whether the test runs in a network namespace of its own, and otherwise repeats it there.
func inNamespace(t *testing.T) bool {
	testtier.SkipIfQuick(t, "namespaces")
	const marker = "BLIXARD_TEST_NAMESPACE"
	if os.Getenv(marker) != "" {
		return true
	}
	if out, err := exec.Command("unshare", "-rn", "true").CombinedOutput(); err != nil {
		t.Skipf("a network namespace is not available: %v: %s", err, out)
	}
	cmd := exec.Command("unshare", "-rn", os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), marker+"=1")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
	return false
}

func TestWayOut(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	// The host has 192.0.2.1. Another namespace, behind a veth, has 192.0.2.2 and the metadata address.
	r := newRig(t)
	outside := r.newNeighbour()
	web := r.addGuest("web", "shop", 1)
	safe := r.addGuest("safe", "vault", 1)
	port := freePort(t)
	r.addGuest("db", "default", 2, &blixardv1.PortForward{HostPort: port, GuestPort: 7})
	r.rows.Peers[0].Addresses = []string{"192.0.2.1/24"}
	r.update(1, 2)
	r.serveEcho()
	reaches := func(g *guest, address string) bool {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second) // a stack repeats a dropped SYN for two minutes
		defer cancel()
		return echo(g.connect(ctx, netplan.TCP, netip.MustParseAddrPort(address))) == nil
	}
	for _, to := range outside {
		for _, protocol := range protocols {
			r.must(echo(web.connect(t.Context(), protocol, to)))
		}
	}
	published := fmt.Sprint("192.0.2.1:", port)
	if !reaches(web, published) || reaches(safe, published) || reaches(safe, "192.0.2.2:7") {
		t.Error("only a guest of a network that is not internal must reach published ports and the outside")
	}
	for _, address := range []string{"192.0.2.1:7", "192.0.2.3:7", "[2001:db8::1]:7", "10.211.0.1:7", "10.210.0.201:7", "10.210.0.202:7", "169.254.169.254:7"} {
		if reaches(web, address) {
			t.Errorf("a guest has reached %s", address)
		}
	}
	for _, address := range []string{"127.0.0.1:7", "0.0.0.0:7", "[::1]:7", "[::]:7", "[::ffff:127.0.0.1]:7", "[::ffff:192.0.2.1]:7"} { // which a stack does not send
		to := netip.MustParseAddrPort(address)
		h := r.hosts[1]
		if c, err := h.dialFor(t.Context(), &outboundFlow{h.local.Load().guests[web.address], netplan.TCP, to, func() {}}); err == nil {
			t.Errorf("a guest has reached %s", c.RemoteAddr())
		}
	}
	for _, n := range r.rows.Networks {
		n.Spec.HostPorts = []*logv1.PortRange{{Port: 7}}
	}
	r.update(1, 2)
	if !reaches(web, "192.0.2.1:7") || reaches(safe, "192.0.2.1:7") {
		t.Error("only a guest of a network that is not internal must reach an allowed port of its host")
	}
}

// serveEcho runs an echo server on port 7 of all addresses of the current thread's namespace.
func (r *rig) serveEcho() {
	streams, err := net.Listen("tcp", ":7")
	r.must(err)
	datagrams, err := net.ListenPacket("udp", ":7")
	r.must(err)
	go acceptAll(streams, func(c net.Conn) { _, _ = io.Copy(c, c); c.Close() })
	go readAll(datagrams, func(b []byte, from net.Addr) { _, _ = datagrams.WriteTo(b, from) })
}

// newNeighbour connects another namespace to that of the process, and returns the addresses of its echo server.
func (r *rig) newNeighbour() []netip.AddrPort {
	configure := func(name string, addresses ...string) {
		link, err := netlink.LinkByName(name)
		r.must(err)
		for _, text := range addresses {
			a, _ := netlink.ParseAddr(text)
			a.Flags = unix.IFA_F_NODAD
			r.must(netlink.AddrAdd(link, a))
		}
		r.must(netlink.LinkSetUp(link))
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	own, err := os.Open("/proc/thread-self/ns/net")
	r.must(err)
	defer own.Close()
	configure("lo")
	r.must(unix.Unshare(unix.CLONE_NEWNET))
	r.must(netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "far", TxQLen: -1}, PeerName: "near", PeerTxQLen: -1, PeerNamespace: netlink.NsFd(own.Fd())}))
	configure("lo")
	configure("far", "192.0.2.2/24", "2001:db8::2/64", "169.254.169.254/16")
	r.serveEcho()
	r.must(unix.Setns(int(own.Fd()), unix.CLONE_NEWNET))
	configure("near", "192.0.2.1/24", "192.0.2.3/24", "2001:db8::1/64", "169.254.0.1/16")
	return []netip.AddrPort{netip.MustParseAddrPort("192.0.2.2:7"), netip.MustParseAddrPort("[2001:db8::2]:7")}
}

func TestPublishedPortsServeManyClients(t *testing.T) {
	r := newRig(t)
	port := freePort(t)
	r.addGuest("web", "shop", 2, &blixardv1.PortForward{HostPort: port, GuestPort: 7},
		&blixardv1.PortForward{HostPort: port, GuestPort: 7, Protocol: blixardv1.Protocol_PROTOCOL_UDP})
	var clients sync.WaitGroup
	for range 200 {
		clients.Go(func() {
			if err := echo(net.Dial("tcp", fmt.Sprint("127.0.0.1:", port))); err != nil {
				t.Error(err)
			}
		})
	}
	clients.Wait()
	r.must(echo(net.Dial("udp", fmt.Sprint("127.0.0.2:", port)))) // the answer must come from this address
	if l, err := net.Listen("tcp6", "[::1]:0"); err == nil && l.Close() == nil {
		r.must(echo(net.Dial("tcp", fmt.Sprint("[::1]:", port))))
		r.must(echo(net.Dial("udp", fmt.Sprint("[::1]:", port))))
	}
	if conflicts := slices.Concat(r.check(1).PortConflicts, r.check(2).PortConflicts); len(conflicts) > 0 {
		t.Errorf("the routers of one machine report %v", conflicts)
	}
}

func TestProgramKeepsItsPort(t *testing.T) {
	r := newRig(t)
	port := freePort(t)
	program, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
	r.must(err)
	r.addGuest("web", "shop", 1, &blixardv1.PortForward{HostPort: port, GuestPort: 7})
	if c := r.check(1).PortConflicts; len(c) != 1 || c[0].VmUid != "web" || !strings.HasSuffix(listeners.Owner(c[0].SocketInode), fmt.Sprintf("(pid %d)", os.Getpid())) {
		t.Errorf("got %v", c)
	}
	if c, err := net.Dial("tcp", fmt.Sprint("[::1]:", port)); err == nil {
		t.Errorf("the VM has the port at %s", c.RemoteAddr())
	}
	program.Close()
	if c := r.check(1).PortConflicts; len(c) > 0 {
		t.Errorf("after the program's end: got %v", c)
	}
	r.must(echo(net.Dial("tcp", fmt.Sprint("127.0.0.1:", port))))
}

func TestRouterWithOldTableGivesUpPorts(t *testing.T) {
	r := newRig(t)
	port := &blixardv1.PortForward{HostPort: freePort(t), GuestPort: 7}
	lost := r.addGuest("lost", "shop", 1, port)
	replacement := r.addGuest("replacement", "shop", 2)
	lost.link.close()
	lost.row.Interfaces[0].Ports = nil
	replacement.row.Interfaces[0].Ports = []*blixardv1.PortForward{port}
	r.update(2)
	for range 3 {
		r.check(1)
		r.check(2)
	}
	r.must(echo(net.Dial("tcp", fmt.Sprint("127.0.0.1:", port.HostPort))))
}

func TestDial(t *testing.T) {
	r := newRig(t)
	web := r.addGuest("web", "vault", 1)
	dir := r.hosts[1].env.Dir
	r.must(echo(Dial(t.Context(), dir, netip.AddrPortFrom(web.address, 7))))
	if _, err := Dial(t.Context(), dir, netip.AddrPortFrom(web.address, 8)); err == nil || !strings.Contains(err.Error(), "refused") {
		t.Errorf("a closed port: got %v", err)
	}
	if _, err := Dial(t.Context(), t.TempDir(), netip.AddrPortFrom(web.address, 7)); !errors.Is(err, ErrNoRouter) {
		t.Errorf("without a router: got %v", err)
	}
}

func TestHostsProbeEachOther(t *testing.T) {
	r := newRig(t)
	r.update(1)
	for len(r.check(1).UnreachablePeers) == 0 {
	}
	r.update(2)
	for r.check(2); len(r.check(1).UnreachablePeers) > 0; {
		time.Sleep(10 * time.Millisecond)
	}
}

func TestOtherHostsReachOnlyPublishedPorts(t *testing.T) {
	r := newRig(t)
	closed := r.addGuest("closed", "vault", 1)
	open := r.addGuest("open", "shop", 1, &blixardv1.PortForward{HostPort: freePort(t), GuestPort: 7})
	for _, g := range []*guest{closed, open} {
		c, err := r.hosts[2].dialGuest(t.Context(), netplan.UDP, ownClient, netip.AddrPortFrom(g.address, 9))
		r.must(err)
		defer c.Close()
		_, _ = io.WriteString(c, "from another host")
	}
	r.must(echo(r.hosts[2].dialGuest(t.Context(), netplan.TCP, ownClient, netip.AddrPortFrom(open.address, 7)))) // the tunnel keeps the order
	for _, g := range []*guest{closed, open} {
		c, err := r.hosts[1].dialGuest(t.Context(), netplan.UDP, ownClient, netip.AddrPortFrom(g.address, 9))
		r.must(err)
		defer c.Close()
		if _, _ = io.WriteString(c, "from its own host"); <-g.received != "from its own host" {
			t.Errorf("another host has reached a port of %s that is not published", g.row.Name)
		}
	}
}

func TestClientsOfOneVMLeaveRoomForOthers(t *testing.T) {
	r := newRig(t)
	busy := freePort(t)
	other := freePort(t)
	g := r.addGuest("busy", "shop", 1, &blixardv1.PortForward{HostPort: busy, GuestPort: 7})
	r.addGuest("other", "shop", 1, &blixardv1.PortForward{HostPort: other, GuestPort: 7})
	for port, l := range r.hosts[1].ports.ports {
		for port.uid == "busy" && l.clients.acquire() {
		}
	}
	if echo(net.Dial("tcp", fmt.Sprint("127.0.0.1:", busy))) == nil {
		t.Error("a client beyond the limit has got an answer")
	}
	r.must(echo(net.Dial("tcp", fmt.Sprint("127.0.0.1:", other))))
	r.must(echo(Dial(t.Context(), r.hosts[1].env.Dir, netip.AddrPortFrom(g.address, 7))))
}
