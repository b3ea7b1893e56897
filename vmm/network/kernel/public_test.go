package kernel_test

import (
	"fmt"
	"testing"

	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
)

func (h *host) publicSource() string  { return fmt.Sprintf("247.210.255.%d", h.id) }
func (h *host) publicSource6() string { return fmt.Sprintf("2001:2:0:247::f7d2:ff%02x", h.id) }

// addClient returns a machine of the LAN that connects from two further addresses.
func (w *world) addClient(number int, address, address6 string) *netnstest.Namespace {
	client := w.lan.Add(number)
	client.Run("ip addr add %s dev eth0; ip addr add %s dev eth0 nodad", address, address6)
	for _, h := range w.hosts {
		client.Run("ip route add %s dev eth0 src %s; ip route add %s dev eth0 src %s", h.address(), address, h.address6(), address6)
		h.Run("ip route add %s dev eth0; ip route add %s dev eth0", address, address6)
	}
	return client
}

func TestOnlyPrivateClientsGetPrivateSources(t *testing.T) {
	w := newWorld(t, 2)
	own := w.hosts[0]
	other := w.hosts[1]
	web := own.addGuest("web", "shop", publish("", 80)...)
	only4 := publish("", 81)
	for _, port := range only4 {
		port.GuestPort = 8
	}
	web.Ports = append(web.Ports, only4...)
	w.serveEcho(web.Namespace, "web", at(web.Address, 8))
	w.push()
	w.must(own.client.SetListeners(web.row.Uid, "", router.Listeners{netplan.TCP: {8: false}, netplan.UDP: {8: false}}))

	public := w.addClient(101, "198.51.100.9", "2001:db8:9::9")
	w.reaches(public, at(own.address(), 80), "web 198.51.100.9")
	w.reaches(public, at(other.address(), 80), "web "+other.publicSource())
	w.reaches(public, at(other.address6(), 80), "web "+other.publicSource6())
	for _, h := range w.hosts {
		w.reaches(public, at(h.address6(), 81), "web "+own.publicSource())
		w.reaches(h.Namespace, "127.0.0.1:80", "web "+h.tunnelAddress())
		w.reaches(h.Namespace, "[::1]:81", "web "+own.tunnelAddress())
	}

	for i, address := range []string{"10.9.0.9", "172.31.0.9", "192.168.9.9", "100.64.0.9"} {
		private := w.addClient(102+i, address, fmt.Sprintf("fd09::%d", i+1))
		w.reaches(private, at(other.address(), 80), "web "+other.tunnelAddress())
		w.reaches(private, at(other.address6(), 80), "web "+other.tunnelAddress6())
		for _, h := range w.hosts {
			w.reaches(private, at(h.address6(), 81), "web "+own.tunnelAddress())
		}
	}

	// The relayed connection of a public client survives a live move.
	open := w.connect(public, at(other.address(), 80))
	web.moveTo(other)
	w.push()
	w.echoes(open)
}

func TestOtherHostsGetNoPublicSourcesWhileOneMayBeOld(t *testing.T) {
	w := newWorld(t, 2)
	w.table.Config.PublicSources = false
	other := w.hosts[1]
	w.hosts[0].addGuest("web", "shop", publish("", 80)...)
	w.push()
	w.reaches(w.outside, at(other.address(), 80), "web "+other.tunnelAddress())

	w.table.Config.PublicSources = true
	w.push(other) // the guest's host accepts the source before it has this table
	w.reaches(w.outside, at(other.address(), 80), "web "+other.publicSource())
}
