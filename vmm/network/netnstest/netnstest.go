// Package netnstest builds networks for tests from network namespaces. The namespaces have no names, and no
// link to the machine's own network. They end with the test and its processes.
package netnstest

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/testtier"
)

// Namespace is a network namespace.
type Namespace struct {
	t    testing.TB
	file *os.File
}

// New returns a namespace that has only its loopback interface. The test is skipped without root or iproute2.
func New(t testing.TB) *Namespace {
	t.Helper()
	testtier.SkipIfQuick(t, "root")
	if _, err := exec.LookPath("ip"); err != nil {
		t.Skip("there is no ip: it is in iproute2")
	}

	n := &Namespace{t: t}
	err := onOwnThread(func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		n.file, err = os.Open("/proc/thread-self/ns/net")
		return err
	})
	if err != nil {
		t.Skipf("only root can create network namespaces: %v", err)
	}
	t.Cleanup(func() { _ = n.file.Close() })

	// A new namespace copies the machine's IPv4 settings. Without duplicate address detection, IPv6 works at once.
	n.Run("cd /proc/sys/net; echo 0 | tee ipv4/ip_forward ipv4/conf/*/forwarding ipv6/conf/*/accept_dad; ip link set lo up")
	return n
}

// onOwnThread calls f on a thread that ends afterwards. The main thread can't end, and must keep its namespace.
func onOwnThread(f func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == os.Getpid() {
			// While this goroutine holds the main thread, the next one gets another.
			defer runtime.UnlockOSThread()
			result <- onOwnThread(f)
			return
		}
		result <- f()
	}()
	return <-result
}

// Path returns a path of the namespace, for nsenter and ip.
func (n *Namespace) Path() string { return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), n.file.Fd()) }

// Do calls f in the namespace. The sockets and processes that f creates stay there, but goroutines don't start there.
func (n *Namespace) Do(f func() error) error {
	return onOwnThread(func() error {
		if err := unix.Setns(int(n.file.Fd()), unix.CLONE_NEWNET); err != nil {
			return err
		}
		return f()
	})
}

// Try runs a shell script in the namespace until a command fails, and returns its output.
func (n *Namespace) Try(format string, args ...any) (output string, err error) {
	script := fmt.Sprintf(format, args...)
	err = n.Do(func() error {
		out, err := exec.Command("sh", "-ec", script).CombinedOutput()
		output = strings.TrimSpace(string(out))
		if err != nil {
			return fmt.Errorf("%s: %w: %s", script, err, output)
		}
		return nil
	})
	return output, err
}

// Run is like Try, and fails the test after an error.
func (n *Namespace) Run(format string, args ...any) string {
	n.t.Helper()
	output, err := n.Try(format, args...)
	if err != nil {
		n.t.Fatal(err)
	}
	return output
}

// The source ports of UDP flows lie below the kernel's ephemeral ports.
const (
	firstSourcePort = 12000
	sourcePorts     = 20000
)

// udpFlows counts the UDP flows of all namespaces.
var udpFlows atomic.Int64

// Dial connects from the namespace to an IP address with a port. from is the local address, and may be nil.
//
// Without from, UDP flows take their source ports in turn. A random port may be that of a closed socket, and
// connection tracking would then continue its flow, with the old verdict and the old destination.
func (n *Namespace) Dial(network string, from net.Addr, to string, timeout time.Duration) (conn net.Conn, err error) {
	if network == "udp" && from == nil {
		from = &net.UDPAddr{Port: firstSourcePort + int(udpFlows.Add(1)%sourcePorts)}
	}

	err = n.Do(func() (err error) {
		conn, err = (&net.Dialer{LocalAddr: from, Timeout: timeout}).DialContext(context.Background(), network, to)
		return err
	})
	return conn, err
}

// Listen opens a TCP port and a UDP port in the namespace, until the end of the test.
func (n *Namespace) Listen(address string) (tcp net.Listener, udp net.PacketConn) {
	n.t.Helper()
	err := n.Do(func() (err error) {
		tcp, err = net.Listen("tcp", address)
		if err != nil {
			return err
		}
		udp, err = net.ListenPacket("udp", address)
		return err
	})
	if err != nil {
		n.t.Fatal(err)
	}

	n.t.Cleanup(func() {
		tcp.Close()
		udp.Close()
	})
	return tcp, udp
}

// LAN is a switch with the ranges 192.0.2.0/24 and 2001:db8::/64.
type LAN struct{ *Namespace }

// NewLAN returns a switch without machines.
func NewLAN(t testing.TB) LAN {
	t.Helper()
	n := New(t)
	n.Run("ip link add switch up type bridge mcast_snooping 0")
	return LAN{n}
}

// Address and Address6 return the addresses of the machine with a number, from 1 to 254.
func Address(number int) string  { return fmt.Sprintf("192.0.2.%d", number) }
func Address6(number int) string { return fmt.Sprintf("2001:db8::%d", number) }

// Add returns a new machine, whose eth0 is attached to the switch. The MAC address depends only on the number,
// so it stays the same if a test replaces the machine for a reboot.
func (l LAN) Add(number int) *Namespace {
	l.t.Helper()
	n := New(l.t)
	l.Run("ip link add port%d up master switch type veth peer name eth0 address 02:00:00:00:01:%02x netns %s", number, number, n.Path())
	n.Run("ip addr add %s/24 dev eth0; ip addr add %s/64 dev eth0 nodad; ip link set eth0 up", Address(number), Address6(number))
	return n
}

// Unplug drops all frames from and to a machine, which does not notice that.
func (l LAN) Unplug(number int) {
	l.t.Helper()
	l.Run("ip link set port%d nomaster", number)
}

// Plug undoes Unplug.
func (l LAN) Plug(number int) {
	l.t.Helper()
	l.Run("ip link set port%d master switch", number)
}

// Narrow makes the switch drop the packets from and to a machine that exceed a size in bytes, without an ICMP error.
func (l LAN) Narrow(number, size int) {
	l.t.Helper()
	const vlanTag = 4 // a port accepts that much more than its MTU
	l.Run("ip link set port%d mtu %d", number, size-vlanTag)
}

// SendSinglePackets turns off the segmentation offload of a machine of a LAN, with which packets pass any MTU.
func (n *Namespace) SendSinglePackets() {
	n.t.Helper()
	n.Run("ip link set eth0 gso_max_segs 1")
}
