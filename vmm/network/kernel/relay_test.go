package kernel_test

import (
	"errors"
	"net"
	"syscall"
	"testing"

	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
)

func TestIPv6ClientsReachProgramWithOnlyIPv4(t *testing.T) {
	w := newWorld(t, 2)
	w.needs("nft")
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	web := h1.addGuest("web", "shop", publish("", 80)...)
	stranger := h1.addGuest("stranger", "default")
	for _, port := range web.Ports {
		port.GuestPort = 8
	}
	reportListener := func(hasIPv6 bool) {
		w.must(h1.client.SetListeners(web.row.Uid, "", router.Listeners{netplan.TCP: {8: hasIPv6}, netplan.UDP: {8: hasIPv6}}))
	}

	// firewalld checks the reverse path in this way.
	h1.Run(`nft 'table ip6 other { chain c { type filter hook prerouting priority 10; iifname "blx*" fib saddr . mark . iif oif missing drop; }; }'`)
	stop := w.serveEcho(web.Namespace, "web", at(web.Address, 8))
	w.push()
	reportListener(false)

	var open []net.Conn
	for _, h := range w.hosts {
		w.reaches(w.outside, at(h.address6(), 80), "web "+h1.publicSource())
		w.reaches(h.Namespace, "[::1]:80", "web")
		open = append(open, w.connect(w.outside, at(h.address6(), 80)))
	}
	w.reaches(stranger.Namespace, at(h2.address6(), 80), "web")
	w.reachesNone(stranger.Namespace, "", at(web.Address6, 8))
	h1.Run("nft list ruleset")

	// A client that never completes its handshake costs the program no connection.
	w.outside.Run("nft 'table ip6 deaf { chain c { type filter hook input priority 0; tcp flags & syn == syn drop; }; }'")
	const countAccepted = "awk '/^Tcp: [0-9]/ { print $7 }' /proc/net/snmp"
	before := web.Run(countAccepted)
	if _, err := ask(w.outside, "tcp", at(h1.address6(), 80), silence); err == nil || web.Run(countAccepted) != before {
		t.Errorf("a bare SYN has reached the program (%v)", err)
	}
	w.outside.Run("nft delete table ip6 deaf")

	// A program that shuts down finishes its connections, and new ones are reset.
	stop()
	w.must(h1.client.SetListeners(web.row.Uid, "", nil))
	w.echoes(open...)
	if _, err := ask(w.outside, "tcp", at(h1.address6(), 80), testTimeout); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("without a listener, the connection ended with %v", err)
	}

	// The relay returns with its interface.
	stop = w.serveEcho(web.Namespace, "web", at(web.Address, 8))
	h1.Run("ip link delete blx-relay")
	w.reaches(w.outside, at(h1.address6(), 80), "web")

	// A program with IPv6 sees its clients.
	stop()
	w.serveEcho(web.Namespace, "web", ":8")
	reportListener(true)
	w.reaches(w.outside, at(h1.address6(), 80), "web "+netnstest.Address6(outsideNumber))

	w.must(h1.client.Leave())
	if left := h1.Run("ip -6 rule show table 7947"); left != "" {
		t.Errorf("the host still has %s", left)
	}
}

func TestRelayEndsWithItsLastGuest(t *testing.T) {
	w := newWorld(t, 2)
	web := w.hosts[0].addGuest("web", "shop", publish("", 80)...)
	for _, port := range web.Ports {
		port.GuestPort = 8
	}
	w.serveEcho(web.Namespace, "web", at(web.Address, 8))
	useRelay := func() {
		w.push()
		w.must(web.host.client.SetListeners(web.row.Uid, "", router.Listeners{netplan.TCP: {8: false}, netplan.UDP: {8: false}}))
		w.reaches(w.outside, at(web.host.address6(), 80), "web")
	}
	useRelay()

	web.moveTo(w.hosts[1])
	w.push()
	w.eventually("the end of the relay", func() error {
		const listRelay = "(ip -o link; ip -6 route show table all) | grep blx-relay || true; ip -6 rule show table 7947"
		if left := w.hosts[0].Run(listRelay); left != "" {
			return errors.New(left)
		}
		return nil
	})

	// The next guest gets a new relay.
	web.moveTo(w.hosts[0])
	useRelay()
}
