package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/network/netnstest"
)

// startOverlay starts a node for each network mode, and waits until all can run VMs.
func startOverlay(t testing.TB, settings *logv1.Settings, modes ...string) *overlay {
	t.Helper()
	o := newOverlay(t, modes...)
	o.start(settings)
	o.create = pushGuest(o.Cluster)
	return o
}

// threeHosts are the modes of most tests. With auto, each node finds out that it is root.
var threeHosts = []string{"auto", "auto", "auto"}

// tolerantLease survives a restart of a daemon while guests boot on a busy machine.
func tolerantLease() *logv1.Settings { return &logv1.Settings{LeaseMs: 30_000, RenewMs: 1000} }

// run creates a test guest on a node, without waiting for its boot. The guest may move later.
func (o *overlay) run(n *Node, name string, flags ...string) {
	o.t.Helper()
	for _, other := range o.nodes {
		if other != n {
			o.Must("node", "cordon", other.Name)
		}
	}
	o.Must(o.create(name, append([]string{"--no-wait", "--hypervisor", "qemu"}, flags...)...)...)
	o.Await(name, time.Minute, "is placed", func(_ *logv1.VM, node string) bool { return node == n.Name })
	for _, other := range o.nodes {
		o.Must("node", "uncordon", other.Name)
	}
}

// unplug makes a node's machine disappear, as a loss of power does.
func (o *overlay) unplug(n *Node) {
	o.lan.Unplug(o.indexOf(n))
	n.Lose()
}

// addressesOf returns the IPv4 and the IPv6 address of a VM's first interface.
func (o *overlay) addressesOf(name string) []string {
	o.t.Helper()
	vm, _ := o.VM(name)
	return []string{vm.Attachments[0].Address, vm.Attachments[0].Address6}
}

// echo6 returns the echo server of a test guest at its IPv6 address, which has no name in the network default.
func (o *overlay) echo6(name string) string { return net.JoinHostPort(o.addressesOf(name)[1], "7") }

// guestReaches waits until a guest gets an answer from an echo server, and returns the server's address.
func (o *overlay) guestReaches(name, network, address string) (server string) {
	o.t.Helper()
	o.Eventually(bootTimeout, fmt.Sprintf("%s reaches %s by %s", name, address, network), func() error {
		r := o.Run("exec", name, "--", "dial", network, address)
		if server, _, _ = net.SplitHostPort(strings.TrimSpace(strings.TrimPrefix(r.out, "reached "))); r.code != 0 {
			return errors.New(r.String())
		}
		return nil
	})
	return server
}

// guestFails checks that a running guest gets no answer. args are those of the applet dial.
func (o *overlay) guestFails(name string, args ...string) {
	o.t.Helper()
	if r := o.Run(append([]string{"exec", name, "--", "dial"}, args...)...); r.code != 1 || !strings.Contains(r.err, "dial: ") {
		o.t.Errorf("%s: dial %v: %v", name, args, r)
	}
}

// echoFrom sends a message from a machine to an echo server, and checks the answer.
func echoFrom(from *netnstest.Namespace, network, address string, timeout time.Duration) error {
	conn, err := from.Dial(network, nil, address, timeout)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(timeout))
	if _, err := io.WriteString(conn, "hello"); err != nil {
		return err
	}
	answer := make([]byte, 5)
	if _, err := io.ReadFull(conn, answer); err != nil || string(answer) != "hello" {
		return fmt.Errorf("received %q: %w", answer, err)
	}
	return nil
}

// awaitEcho waits until a machine gets an answer from an echo server.
func (o *overlay) awaitEcho(from *netnstest.Namespace, network, address string) {
	o.t.Helper()
	o.Eventually(bootTimeout, network+" to "+address, func() error { return echoFrom(from, network, address, time.Second) })
}

// echoAtOnce checks that many clients who connect at the same time all get their answer.
func (o *overlay) echoAtOnce(clients int, address string) {
	o.t.Helper()
	errs := make([]error, clients)
	var all sync.WaitGroup
	for i := range errs {
		all.Go(func() { errs[i] = echoFrom(o.client, "tcp", address, 2*time.Minute) })
	}
	all.Wait()
	if errors.Join(errs...) != nil {
		o.t.Errorf("clients of %s have failed:\n%v", address, errors.Join(errs...))
	}
}

// talk opens one connection from the client, which then exchanges a counter until the test ends.
func (o *overlay) talk(address string) *talker {
	o.t.Helper()
	o.awaitEcho(o.client, "tcp", address)
	conn, err := o.client.Dial("tcp", nil, address, time.Minute)
	if err != nil {
		o.t.Fatal(err)
	}
	return talkOver(o.t, conn)
}

// stillTalks waits until each connection has had more answers.
func (o *overlay) stillTalks(when string, talkers ...*talker) {
	o.t.Helper()
	for _, k := range talkers {
		before := k.echoed.Load()
		o.Eventually(time.Minute, "answers "+when, func() error {
			select {
			case err := <-k.err:
				o.t.Fatalf("the connection to %s has ended %s: %v", k.conn.RemoteAddr(), when, err)
			default:
			}
			if k.echoed.Load() < before+3 {
				return fmt.Errorf("%s does not answer", k.conn.RemoteAddr())
			}
			return nil
		})
	}
}

// tapCounter records the IPv4 packets that a host passes to a guest, by their source.
type tapCounter struct {
	mu      sync.Mutex
	sources map[string][][]byte // the first 40 bytes of each IPv4 packet
}

func (c *tapCounter) from(address string) [][]byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.sources[address])
}

// isTCPReset reports whether an IPv4 packet without options is a TCP segment with the flag RST (RFC 9293, section 3.1).
func isTCPReset(packet []byte) bool {
	const (
		protocolOffset = 9
		flagsOffset    = 33
		rst            = 0x04
	)
	return len(packet) > flagsOffset && packet[protocolOffset] == unix.IPPROTO_TCP && packet[flagsOffset]&rst != 0
}

// watchTap counts the packets for a running VM until the test ends.
func (o *overlay) watchTap(name string) *tapCounter {
	o.t.Helper()
	vm, node := o.VM(name)
	host := o.Named(node)
	fd := -1
	tap := links.New("", host.Identity()).Tap(vm.GetUid(), 0)
	err := o.machines[host].Do(func() error {
		link, err := netlink.LinkByName(tap)
		if err == nil {
			fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		}
		if err != nil {
			return err
		}
		return errors.Join(unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 100_000}),
			unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: unix.ETH_P_ALL << 8, Ifindex: link.Attrs().Index}))
	})
	if err != nil {
		o.t.Fatal(err)
	}
	c := &tapCounter{sources: map[string][][]byte{}}
	go func(ctx context.Context) {
		defer unix.Close(fd)
		for packet := make([]byte, 40); ctx.Err() == nil; {
			length, from, err := unix.Recvfrom(fd, packet, 0)
			if err == nil && from.(*unix.SockaddrLinklayer).Pkttype == unix.PACKET_OUTGOING && packet[0]>>4 == 4 {
				source := netip.AddrFrom4([4]byte(packet[12:])).String()
				c.mu.Lock()
				c.sources[source] = append(c.sources[source], slices.Clone(packet[:length]))
				c.mu.Unlock()
			}
		}
	}(o.t.Context())
	return c
}
