package userspace

import (
	"bytes"
	"context"
	"crypto/ecdh"
	"crypto/rand"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/network/gateway"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
)

// rig is two hosts with WireGuard between them. Their guests are TCP/IP stacks that speak QEMU's protocol.
type rig struct {
	*testing.T
	rows       *logv1.NetworkTable
	hosts      map[uint64]*host
	guestCount int
}

type host struct {
	*Backend
	mu    sync.RWMutex
	state router.State
}

// guest has an echo server on port 7.
type guest struct {
	*netStack
	row      *logv1.Endpoint
	address  netip.Addr
	address6 netip.Addr
	link     *link
	mac      net.HardwareAddr
	// received has the payloads of the datagrams for port 9.
	received chan string
}

var networkNumbers = map[string]int{"default": 210, "shop": 211, "vault": 212}

func newRig(t *testing.T) *rig {
	r := &rig{T: t, rows: &logv1.NetworkTable{Full: true, Config: &logv1.NetworkConfig{}}, hosts: map[uint64]*host{}}
	for name, n := range networkNumbers {
		r.rows.Networks = append(r.rows.Networks, &logv1.ClusterNetwork{Name: name, Spec: &logv1.NetworkSpec{
			Cidr: fmt.Sprintf("10.%d.0.0/24", n), Gateway: fmt.Sprintf("10.%d.0.1", n), Cidr6: r.address6(n, 0) + "/64", Internal: name == "vault",
			Ipv6: true,
		}})
	}
	for node := uint64(1); node <= 2; node++ {
		key, _ := ecdh.X25519().GenerateKey(rand.Reader)
		r.rows.Peers = append(r.rows.Peers, &logv1.Peer{
			NodeId: node, Address: fmt.Sprintf("127.0.0.1:%d", freePort(t)), PublicKey: key.PublicKey().Bytes(),
			TunnelAddress: fmt.Sprintf("10.210.0.%d", 200+node), TunnelAddress6: r.address6(210, 200+int(node)),
		})
		h := &host{state: router.State{Table: netplan.NewTable(node), Attachments: map[string]router.Attachment{}}}
		env := router.Env{Identity: router.Identity{Node: node, Key: [32]byte(key.Bytes())}, Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)}
		env.View = func(read func(*netplan.Table)) {
			h.mu.RLock()
			defer h.mu.RUnlock()
			read(h.state.Table)
		}
		dial := func(_ context.Context, path string) (*net.UnixConn, error) {
			return net.DialUnix("unix", nil, &net.UnixAddr{Name: path})
		}
		var err error
		h.Backend, err = Open(env, dial, func() []string { return nil })
		r.must(err)
		t.Cleanup(func() { r.must(h.Leave()) })
		r.hosts[node] = h
	}
	return r
}

// address6 depends on the process, because the default network's range names the claim.
func (r *rig) address6(network, host int) string {
	return fmt.Sprintf("fd00:%x:%x:%d::%d", os.Getpid()>>16, os.Getpid()&0xffff, network, host)
}

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

var portCount atomic.Int32

// freePort returns a port below the ephemeral range that is free for TCP and UDP.
func freePort(t *testing.T) uint32 {
	for range 1000 {
		port := 27_000 + (os.Getpid()*32+int(portCount.Add(1)))%2_000
		if l, err := net.Listen("tcp", fmt.Sprint(":", port)); err == nil && l.Close() == nil {
			if c, err := net.ListenPacket("udp", fmt.Sprint(":", port)); err == nil && c.Close() == nil {
				return uint32(port)
			}
		}
	}
	t.Fatal("no port is free")
	return 0
}

// update passes the rows to the hosts with some ids.
func (r *rig) update(nodes ...uint64) {
	r.rows.Revision++
	for _, node := range nodes {
		h := r.hosts[node]
		h.mu.Lock()
		h.state.Table.Apply(proto.CloneOf(r.rows))
		h.mu.Unlock()
		r.must(h.Update(h.state))
		h.mu.Lock()
		h.state.Table.Plan.Settle()
		h.mu.Unlock()
	}
}

func (r *rig) check(node uint64) *logv1.HostNetwork {
	report := new(logv1.HostNetwork)
	r.must(r.hosts[node].Check(r.hosts[node].state, report))
	return report
}

// addRow adds the row of a VM to the table, or that of a container to its pod.
func (r *rig) addRow(row *logv1.Endpoint) {
	for _, pod := range r.rows.Endpoints {
		if pod.Uid == row.Uid {
			pod.Containers = append(pod.Containers, row)
			return
		}
	}
	if row.Container != "" {
		row = &logv1.Endpoint{Uid: row.Uid, Containers: []*logv1.Endpoint{row}}
	}
	r.rows.Endpoints = append(r.rows.Endpoints, row)
}

// addGuest adds a VM, or with the name POD/CONTAINER a container.
func (r *rig) addGuest(name, network string, node uint64, ports ...*blixardv1.PortForward) *guest {
	n := networkNumbers[network]
	r.guestCount++
	number := r.guestCount + 1
	g := &guest{
		address: netip.AddrFrom4([4]byte{10, byte(n), 0, byte(number)}), address6: netip.MustParseAddr(r.address6(n, number)),
		mac: net.HardwareAddr{2, 0, 0, 0, 0, byte(number)}, link: newLink(r.Context(), nil), received: make(chan string, 100),
	}
	uid, container, _ := strings.Cut(name, "/")
	g.row = &logv1.Endpoint{Uid: uid, Container: container, Name: name, NodeId: node, Interfaces: []*logv1.EndpointInterface{
		{Network: network, Mac: g.mac.String(), Address: g.address.String(), Address6: g.address6.String(), Ports: ports},
	}}
	r.addRow(g.row)
	var err error
	g.netStack, err = newNetStack(func(netplan.Protocol, netip.Addr, netip.AddrPort) (continuation, bool) { return continuation{}, false }, maxFlows)
	r.must(err)
	r.Cleanup(g.Close)
	for _, a := range []netip.Addr{g.address, g.address6} {
		datagrams, streams, err := g.listen(netip.AddrPortFrom(a, 7))
		r.must(err)
		r.Cleanup(func() { streams.Close() })
		go acceptAll(streams, func(c net.Conn) { _, _ = io.Copy(c, c); c.Close() })
		go readAll(datagrams, func(b []byte, from net.Addr) { _, _ = datagrams.WriteTo(b, from) })
		datagrams9, _, err := g.listen(netip.AddrPortFrom(a, 9))
		r.must(err)
		go readAll(datagrams9, func(b []byte, _ net.Addr) { g.received <- string(b) })
	}
	socket := filepath.Join(r.TempDir(), "s")
	l, err := net.Listen("unix", socket)
	r.must(err)
	defer l.Close()
	r.hosts[node].state.Attachments[g.mac.String()] = router.Attachment{UID: uid, MAC: g.mac.String(), Socket: socket}
	r.update(1, 2)
	c, err := l.Accept()
	r.must(err)
	go g.link.exchange(c, func(_ *link, frame []byte) { g.inject(frame[header.EthernetMinimumSize:]) })
	go g.readPackets(r.Context(), func(packet []byte) {
		frame := gateway.Guest{MAC: gateway.MAC}.Frame(packet)
		copy(frame[6:], g.mac)
		if bytes.HasSuffix(frame, []byte("from another MAC")) {
			frame[11]++
		}
		g.link.send(frame)
	})
	return g
}

func readAll(c net.PacketConn, handle func([]byte, net.Addr)) {
	for b := make([]byte, maxDatagram); ; {
		n, from, err := c.ReadFrom(b)
		if err != nil {
			return
		}
		handle(b[:n], from)
	}
}

// connect opens a connection from the guest.
func (g *guest) connect(ctx context.Context, protocol netplan.Protocol, to netip.AddrPort) (net.Conn, error) {
	if to.Addr().Is4() {
		return g.dial(ctx, protocol, g.address, to)
	}
	return g.dial(ctx, protocol, g.address6, to)
}

// echo checks that a new connection leads to an echo server. A stream must also pass its end on.
func echo(c net.Conn, err error) error {
	if err != nil {
		return err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	sent := []byte(strings.Repeat(rand.Text(), 100)) // more than one packet
	if _, err := c.Write(sent); err != nil {
		return err
	}
	back := make([]byte, len(sent))
	if s, ok := c.(stream); ok {
		if err = s.CloseWrite(); err == nil {
			back, err = io.ReadAll(c)
		}
	} else {
		_, err = c.Read(back)
	}
	if err != nil || !bytes.Equal(back, sent) {
		return fmt.Errorf("received %d of %d bytes: %w", len(back), len(sent), err)
	}
	return nil
}
