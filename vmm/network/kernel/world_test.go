package kernel_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/network/router/routerproc"
	"github.com/blixard/blixard/vmm/network/tunnel"
	"github.com/blixard/blixard/vmm/testtier"
)

// TestMain is also the router. The client starts that in the test's namespace, so it first enters that of its host.
func TestMain(m *testing.M) {
	switch {
	case !routerproc.IsReexec():
		m.Run()
	case os.Getenv("ENTERED") != "":
		os.Exit(routerproc.Main())
	default:
		runtime.LockOSThread()
		namespace, err := os.Open(filepath.Join(os.Args[1], "namespace"))
		if err == nil {
			err = unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET)
		}
		if err == nil {
			err = syscall.Exec("/proc/self/exe", os.Args, []string{"ENTERED=1"})
		}
		panic(err)
	}
}

// world is a LAN with hosts that run real routers. Namespaces stand in for guests, and the test for the cluster.
type world struct {
	t     testing.TB
	lan   netnstest.LAN
	hosts []*host
	// outside is the hosts' default gateway, with the addresses of the internet and of a metadata service.
	outside *netnstest.Namespace
	table   *logv1.NetworkTable
	arrived sync.Map // the datagrams that any server has received
}

const (
	outsideNumber = 100
	internet      = "203.0.113.1"
	internet6     = "2001:db8:ffff::1"
	metadata      = "169.254.169.254"
	metadata6     = "fd00:ec2::254"
)

var networkNumbers = map[string]int{"default": 0, "shop": 1, "vault": 2}

type host struct {
	*netnstest.Namespace
	w      *world
	id     uint64
	config router.Config
	client *router.Client
	report atomic.Pointer[logv1.HostNetwork]
}

// newWorld returns hosts whose routers start with the first push.
func newWorld(t testing.TB, hosts int) *world {
	testtier.SkipIfQuick(t, "root")
	if test, ok := t.(*testing.T); ok {
		test.Parallel()
	}
	if testing.Short() {
		t.Skip("starts routers")
	}
	w := &world{t: t, lan: netnstest.NewLAN(t), table: &logv1.NetworkTable{Full: true, Config: &logv1.NetworkConfig{PublicSources: true}}}
	w.outside = w.lan.Add(outsideNumber)
	w.outside.Run("for a in %s %s; do ip addr add $a dev lo; done; for a in %s %s; do ip addr add $a dev lo nodad; done",
		internet, metadata, internet6, metadata6)
	for name, i := range networkNumbers {
		w.table.Networks = append(w.table.Networks, &logv1.ClusterNetwork{Name: name, Spec: &logv1.NetworkSpec{
			Cidr: fmt.Sprintf("10.21%d.0.0/16", i), Gateway: fmt.Sprintf("10.21%d.0.1", i), Cidr6: fmt.Sprintf("fd0b:0:0:%d::/64", i), Internal: name == "vault",
			Ipv6: true,
		}})
	}
	for range hosts {
		w.addHost()
	}
	return w
}

func (w *world) addHost() {
	number := len(w.hosts) + 1
	h := &host{Namespace: w.lan.Add(number), w: w, id: uint64(number)}
	h.Run("ip route add default via %s; ip route add default via %s", netnstest.Address(outsideNumber), netnstest.Address6(outsideNumber))
	dir, err := os.MkdirTemp("", "router") // the path of a socket must be short
	w.must(err)
	w.must(os.Symlink(h.Path(), filepath.Join(dir, "namespace")))
	h.config = router.Config{Dir: dir, Report: h.report.Store, Log: slog.New(slog.DiscardHandler)}
	h.config.Identity = router.Identity{Node: h.id, Mode: logv1.NetworkMode_NETWORK_MODE_ROOT}
	h.config.Key, err = tunnel.LoadKey(filepath.Join(dir, "key"))
	w.must(err)
	h.startDaemon()
	w.t.Cleanup(func() {
		if log, _ := os.ReadFile(filepath.Join(dir, "router.log")); w.t.Failed() {
			w.t.Logf("host %d reports %q, and its router has logged:\n%s", h.id, h.report.Load().GetDetail(), log)
		}
		err := h.client.Leave()
		h.client.Close()
		w.must(errors.Join(err, os.RemoveAll(dir)))
	})
	w.hosts = append(w.hosts, h)
	w.table.Peers = append(w.table.Peers, &logv1.Peer{
		NodeId: h.id, Address: h.address() + ":7946", PublicKey: tunnel.PublicKey(h.config.Key), Port: 7946,
		Mode:          h.config.Mode,
		Addresses:     []string{h.address() + "/24", h.address6() + "/64"},
		TunnelAddress: h.tunnelAddress(), TunnelAddress6: h.tunnelAddress6(),
	})
}

func (h *host) address() string        { return netnstest.Address(int(h.id)) }
func (h *host) address6() string       { return netnstest.Address6(int(h.id)) }
func (h *host) tunnelAddress() string  { return fmt.Sprintf("10.210.255.%d", h.id) }
func (h *host) tunnelAddress6() string { return fmt.Sprintf("fd0b::ff:%d", h.id) }

func (h *host) startDaemon() {
	var err error
	h.client, err = router.Open(h.config)
	h.w.must(err)
}

// routerPID returns the process at the router's socket.
func (h *host) routerPID() int {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	h.w.must(err)
	defer unix.Close(fd)
	h.w.must(unix.Connect(fd, &unix.SockaddrUnix{Name: filepath.Join(h.config.Dir, "router.sock")}))
	peer, err := unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	h.w.must(err)
	return int(peer.Pid)
}

func (w *world) must(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) needs(programs ...string) {
	for _, p := range programs {
		if _, err := exec.LookPath(p); err != nil {
			w.t.Skipf("there is no %s: run scripts/setup", p)
		}
	}
}

// push sends the table to some hosts, or to all, and waits until their routers have carried it out.
func (w *world) push(hosts ...*host) {
	w.t.Helper()
	w.table.Revision++
	w.send(proto.CloneOf(w.table), hosts...)
}

func (w *world) send(change *logv1.NetworkTable, hosts ...*host) {
	w.t.Helper()
	if hosts == nil {
		hosts = w.hosts
	}
	for _, h := range hosts {
		h.client.Apply(change)
		w.must(h.client.Attach("", nil))
	}
}

func (w *world) network(name string) *logv1.NetworkSpec {
	for _, n := range w.table.Networks {
		if n.Name == name {
			return n.Spec
		}
	}
	panic(name)
}

// guest is a VM with an echo server on port 7.
type guest struct {
	*netnstest.Namespace
	*logv1.EndpointInterface
	row  *logv1.Endpoint
	host *host
	tap  string
}

// addGuest returns a guest that works after the next push.
func (h *host) addGuest(name, network string, ports ...*blixardv1.PortForward) *guest {
	n := networkNumbers[network]
	number := len(h.w.table.Endpoints) + 2
	i := &logv1.EndpointInterface{
		Network: network, Mac: fmt.Sprintf("02:00:00:00:00:%02x", number), Ports: ports,
		Address: fmt.Sprintf("10.21%d.0.%d", n, number), Address6: netip.MustParseAddr(fmt.Sprintf("fd0b:0:0:%d::%d", n, number)).String(),
	}
	row := &logv1.Endpoint{Uid: name + "-uid", Name: name, NodeId: h.id, Interfaces: []*logv1.EndpointInterface{i}}
	h.w.table.Endpoints = append(h.w.table.Endpoints, row)
	return h.startInstance(row)
}

// startInstance runs an instance of a VM on the host, whatever the table says.
func (h *host) startInstance(row *logv1.Endpoint) *guest {
	g := &guest{Namespace: netnstest.New(h.w.t), EndpointInterface: row.Interfaces[0], row: row, host: h, tap: "blx" + row.Name}
	h.Run("ip link add %s type veth peer name eth0 address %s mtu 1420 netns %s", g.tap, g.Mac, g.Path())
	g.Run("ip link set eth0 up; ip addr add %s/16 dev eth0; ip addr add %s dev eth0 nodad; ip route add default via %s;"+
		" ip route add default via fe80::1 dev eth0",
		g.Address, g.Address6, h.w.network(g.Network).Gateway)
	h.w.serveEcho(g.Namespace, row.Name, ":7")
	h.w.must(h.client.Attach(row.Uid, []router.Attachment{{UID: row.Uid, MAC: g.Mac, Tap: g.tap}}))
	return g
}

// moveTo plugs the guest into another host, as a live move does. The table is changed, but not pushed.
func (g *guest) moveTo(target *host) {
	g.host.Run("ip link set %s netns %s", g.tap, target.Path())
	target.w.must(g.host.client.Detach(func(uid string) bool { return uid == g.row.Uid }))
	target.w.must(target.client.Attach(g.row.Uid, []router.Attachment{{UID: g.row.Uid, MAC: g.Mac, Tap: g.tap}}))
	g.host = target
	g.row.NodeId = target.id
}

func (g *guest) addresses() []string { return []string{g.Address, g.Address6} }

// publish leads a port of the hosts to the echo server, for TCP and UDP.
func publish(address string, port uint32) []*blixardv1.PortForward {
	return []*blixardv1.PortForward{
		{Address: address, HostPort: port, GuestPort: 7, Protocol: blixardv1.Protocol_PROTOCOL_TCP},
		{Address: address, HostPort: port, GuestPort: 7, Protocol: blixardv1.Protocol_PROTOCOL_UDP},
	}
}

// serveEcho answers each connection and datagram with a line "NAME CLIENT". A connection then echoes.
func (w *world) serveEcho(n *netnstest.Namespace, name, address string) (stop func()) {
	tcp, udp := n.Listen(address)
	greeting := func(client net.Addr) []byte {
		return fmt.Appendln(nil, name, netip.MustParseAddrPort(client.String()).Addr().Unmap())
	}
	go func() {
		for conn, err := tcp.Accept(); err == nil; conn, err = tcp.Accept() {
			go func() {
				defer conn.Close()
				conn.Write(greeting(conn.RemoteAddr()))
				io.Copy(conn, struct{ io.Reader }{conn})
			}()
		}
	}()
	go func() {
		b := make([]byte, 2000)
		for n, from, err := udp.ReadFrom(b); err == nil; n, from, err = udp.ReadFrom(b) {
			w.arrived.Store(string(b[:n]), name)
			udp.WriteTo(greeting(from), from)
		}
	}()
	return func() { tcp.Close(); udp.Close() }
}

const (
	testTimeout = 60 * time.Second
	// silence is how long a packet that must not arrive gets to do so.
	silence = 250 * time.Millisecond
)

func at(address string, port int) string { return net.JoinHostPort(address, fmt.Sprint(port)) }

func readLine(conn net.Conn, timeout time.Duration) (string, error) {
	conn.SetDeadline(time.Now().Add(timeout))
	defer conn.SetDeadline(time.Time{})
	b := make([]byte, 100)
	n, err := conn.Read(b)
	return strings.TrimSpace(string(b[:n])), err
}

// ask returns the greeting of the server at an address.
func ask(from *netnstest.Namespace, network, to string, timeout time.Duration) (string, error) {
	conn, err := from.Dial(network, nil, to, timeout)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	if network == "udp" {
		conn.Write([]byte("?"))
	}
	return readLine(conn, timeout)
}

func (w *world) eventually(what string, check func() error) {
	w.t.Helper()
	for end := time.Now().Add(testTimeout); ; time.Sleep(20 * time.Millisecond) {
		if err := check(); err == nil {
			return
		} else if time.Now().After(end) {
			w.t.Fatalf("%s: %v", what, err)
		}
	}
}

// reaches waits until TCP and UDP get a greeting. want is the server's name, and may continue with the client's address.
func (w *world) reaches(from *netnstest.Namespace, to, want string) {
	w.t.Helper()
	for _, network := range []string{"tcp", "udp"} {
		w.eventually(network+" to "+to, func() error {
			got, err := ask(from, network, to, 2*time.Second)
			if err == nil && !strings.HasPrefix(got+" ", want+" ") {
				return fmt.Errorf("got %q, want %q", got, want)
			}
			return err
		})
	}
}

// reachesNone checks that no connection succeeds, and that no datagram arrives. source may be empty.
func (w *world) reachesNone(from *netnstest.Namespace, source string, destinations ...string) {
	w.t.Helper()
	var tcpSource, udpSource net.Addr
	if source != "" {
		tcpSource = &net.TCPAddr{IP: net.ParseIP(source)}
		udpSource = &net.UDPAddr{IP: net.ParseIP(source)}
	}
	failures := make([]error, len(destinations))
	var all sync.WaitGroup
	for i, to := range destinations {
		all.Go(func() {
			mark := rand.Text()
			udp, err := from.Dial("udp", udpSource, to, testTimeout)
			failures[i] = err
			if err != nil {
				return
			}
			defer udp.Close()
			udp.Write([]byte(mark))
			if conn, err := from.Dial("tcp", tcpSource, to, silence); err == nil {
				conn.Close()
				failures[i] = fmt.Errorf("%s has connected to %s", conn.LocalAddr(), to)
			}
			time.Sleep(silence)
			if server, arrived := w.arrived.Load(mark); arrived {
				failures[i] = fmt.Errorf("a datagram from %s to %s has arrived at %s", udp.LocalAddr(), to, server)
			}
		})
	}
	all.Wait()
	if errors.Join(failures...) != nil {
		w.t.Error(errors.Join(failures...))
	}
}

// connect returns a connection to an echo server, after its greeting.
func (w *world) connect(from *netnstest.Namespace, to string) net.Conn {
	w.t.Helper()
	conn, err := from.Dial("tcp", nil, to, testTimeout)
	w.must(err)
	w.t.Cleanup(func() { conn.Close() })
	_, err = readLine(conn, testTimeout)
	w.must(err)
	return conn
}

// echoes sends more than fits in one packet through each connection, and waits for its return.
func (w *world) echoes(conns ...net.Conn) {
	w.t.Helper()
	for _, conn := range conns {
		conn.SetDeadline(time.Now().Add(testTimeout))
		data := make([]byte, 20_000)
		_, err := conn.Write(data)
		if err == nil {
			_, err = io.ReadFull(conn, data)
		}
		w.must(err)
	}
}
