package kernel_test

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// awaitVerdict waits until the host reports an access for its first published range.
func (h *host) awaitVerdict(access logv1.PortAccess, ipVersion uint32) {
	h.w.t.Helper()
	h.w.eventually(access.String(), func() error {
		firewall := h.report.Load().GetFirewall()
		if ports := firewall.GetPorts(); len(ports) == 0 || ports[0].Access != access || ports[0].IpVersion != ipVersion {
			return fmt.Errorf("the host reports {%v}", firewall)
		}
		return nil
	})
}

func TestHostReportsWhatItsFirewallAdmits(t *testing.T) {
	const closed = "nft 'table inet own { chain forward { type filter hook forward priority 0; policy drop; %s; }; }'"
	for _, c := range []struct {
		name, script string
		access       logv1.PortAccess
		ipVersion    uint32
		passes       bool
	}{
		{"the host's port", fmt.Sprintf(closed, "th dport 80 accept"), logv1.PortAccess_PORT_ACCESS_BLOCKED, 0, false},
		{"the guest's port", fmt.Sprintf(closed, "th dport 7 accept"), logv1.PortAccess_PORT_ACCESS_OPEN, 0, true},
		{"some clients", "iptables-nft -A FORWARD -i eth0 ! -s 192.0.2.0/24 -j DROP", logv1.PortAccess_PORT_ACCESS_LIMITED, 4, true},
		{"a rare condition", fmt.Sprintf(closed, "meta length > 1 accept"), logv1.PortAccess_PORT_ACCESS_UNKNOWN, 0, true},
		{"Docker with closed input", dockerRules + ";" + closeInput, logv1.PortAccess_PORT_ACCESS_BLOCKED, 0, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld(t, 1)
			w.needs("nft", "iptables-nft")
			h := w.hosts[0]
			h.Run("%s", c.script)
			a := h.addGuest("a", "default", publish("", 80)...)
			w.serveEcho(w.outside, "outside", ":7")
			w.push()

			w.reaches(a.Namespace, at(netnstest.Address(outsideNumber), 7), "outside")
			h.awaitVerdict(c.access, c.ipVersion)
			if c.passes {
				w.reaches(w.outside, at(h.address(), 80), "a")
			} else {
				w.reachesNone(w.outside, "", at(h.address(), 80), at(h.address6(), 80))
			}
		})
	}
}

func TestLaterRuleOfOwnerPrecedesExceptionForDocker(t *testing.T) {
	w := newWorld(t, 1)
	w.needs("iptables-nft")
	h := w.hosts[0]
	h.Run(dockerRules)
	h.addGuest("a", "default", publish("", 80)...)
	w.push()
	w.reaches(w.outside, at(h.address(), 80), "a")

	h.Run("iptables-nft-save | iptables-nft-restore; iptables-nft -A FORWARD -i eth0 -m conntrack --ctstate NEW -j DROP")
	h.awaitVerdict(logv1.PortAccess_PORT_ACCESS_BLOCKED, 4)
	w.reachesNone(w.outside, "", at(h.address(), 80))
}

// withoutTable runs a script that removes the host's table, and calls during before the router can repair it.
func (h *host) withoutTable(script string, during func()) {
	router := h.routerPID()
	func() {
		testtier.StopProcess(h.w.t, router)
		defer unix.Kill(router, unix.SIGCONT)
		h.Run("%s", script)
		during()
	}()
	h.w.eventually("the repair", func() error {
		_, err := h.Try("nft list table inet blixard")
		return err
	})
}

// awaitEnd waits until a connection to an echo server gets no more answers.
func (w *world) awaitEnd(conn net.Conn) {
	w.t.Helper()
	w.eventually("the end of a connection", func() error {
		conn.Write([]byte("?"))
		if _, err := readLine(conn, silence); err == nil {
			return fmt.Errorf("%s still reaches %s by %s", conn.LocalAddr(), conn.RemoteAddr(), conn.LocalAddr().Network())
		}
		return nil
	})
}

// trackConnections is a firewall that keeps conntrack at work.
const trackConnections = "nft 'table inet own { chain input { type filter hook input priority 0; ct state invalid drop; }; }'"

func TestRepairEndsOnlyForbiddenConnections(t *testing.T) {
	w := newWorld(t, 1)
	w.needs("nft")
	h := w.hosts[0]
	a := h.addGuest("a", "default", publish("", 80)...)
	b := h.addGuest("b", "shop")
	w.serveEcho(h.Namespace, "host", at(h.address(), 22))
	w.serveEcho(h.Namespace, "host", at(h.address6(), 22))
	w.serveEcho(w.outside, "outside", ":7")
	w.outside.Run("ip route add 10.210.0.0/16 via %s", h.address())
	w.push()
	allowed := []net.Conn{
		w.connect(a.Namespace, at(internet, 7)), w.connect(a.Namespace, at(internet6, 7)),
		w.connect(w.outside, at(h.address(), 80)), w.connect(h.Namespace, at(b.Address, 7)),
	}

	var forbidden []net.Conn
	h.withoutTable("nft flush ruleset;"+trackConnections, func() {
		forbidden = append(forbidden, w.connect(w.outside, at(a.Address, 7)))
		for _, to := range []string{at(h.address(), 22), at(h.address6(), 22), at(b.Address, 7)} {
			udp, err := a.Dial("udp", nil, to, testTimeout)
			w.must(err)
			t.Cleanup(func() { udp.Close() })
			udp.Write([]byte("?"))
			_, err = readLine(udp, testTimeout)
			w.must(err)
			forbidden = append(forbidden, udp, w.connect(a.Namespace, to))
		}
	})

	for _, conn := range forbidden {
		w.awaitEnd(conn)
	}
	w.echoes(allowed...)
}

// Conntrack takes the sender of the first packet that it sees for the client.
func TestRepairEndsConnectionInWhichHostSpeaksFirst(t *testing.T) {
	for _, when := range []string{"before the repair", "after the repair"} {
		t.Run(when, func(t *testing.T) {
			w := newWorld(t, 1)
			w.needs("nft")
			h := w.hosts[0]
			a := h.addGuest("a", "default")
			listener, _ := h.Listen(":22")
			w.push()
			w.connect(h.Namespace, at(a.Address, 7)) // a paused router answers no ARP

			var client, server net.Conn
			h.withoutTable("nft flush ruleset", func() {
				var err error
				client, err = a.Dial("tcp", nil, at(h.tunnelAddress(), 22), testTimeout)
				w.must(err)
				server, err = listener.Accept()
				w.must(err)
				if strings.HasPrefix(when, "before") {
					h.Run(trackConnections)
					server.Write([]byte("banner"))
					_, err = readLine(client, testTimeout)
					w.must(err)
				}
			})
			defer client.Close()
			defer server.Close()

			w.eventually("the reset", func() error {
				if _, err := server.Write([]byte("secret")); err == nil {
					return fmt.Errorf("the host still writes to %s", server.RemoteAddr())
				}
				return nil
			})
		})
	}
}
