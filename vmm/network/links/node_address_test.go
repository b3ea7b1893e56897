package links

import (
	"net/netip"
	"testing"

	"github.com/blixard/blixard/vmm/network/netnstest"
)

// newMachine returns a namespace with the interfaces eth0 and docker0, after a script has run there.
func newMachine(t *testing.T, script string) *netnstest.Namespace {
	machine := netnstest.New(t)
	machine.Run(`
		echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad
		echo 2 >/proc/sys/net/ipv6/conf/default/use_tempaddr
		ip link add docker0 up type bridge
		ip addr add 172.17.0.1/16 dev docker0
		ip link add eth0 type veth peer name cable
		ip link set cable up
		ip link set eth0 up
		%s`, script)
	return machine
}

// inspect calls f in a namespace, with its addresses.
func inspect(t *testing.T, machine *netnstest.Namespace, f func(NodeAddresses)) {
	t.Helper()
	err := machine.Do(func() error {
		list, err := ListNodeAddresses()
		f(list)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestDetectedAddressLasts(t *testing.T) {
	const (
		lan = "ip addr add 10.0.0.5/24 dev eth0 valid_lft 600 preferred_lft 600\n"
		vpn = "ip tuntap add vpn0 mode tun; ip link set vpn0 up; ip addr add 100.64.0.5/10 dev vpn0\n"
		// The kernel adds a temporary address, and prefers it as a source.
		slaac = "ip addr add 2001:db8:1::5/64 dev eth0 mngtmpaddr valid_lft 6000 preferred_lft 6000\n"
	)
	for _, test := range []struct{ name, script, server, want string }{
		{"the default route", lan + "ip route add default via 10.0.0.1", "", "10.0.0.5"},
		{"a LAN without a router, beside Docker", lan, "", "10.0.0.5"},
		{"only Docker", "", "", ""},
		{"a server in a local guest", lan, "172.17.0.2:7946", "172.17.0.1"},
		{"a temporary address", slaac + "ip addr add fd00::5/64 dev eth0", "[2001:db8:1::1]:7946", "2001:db8:1::5"},
		{"a deprecated address", lan + "ip addr add 2001:db8:1::5/64 dev eth0 preferred_lft 0; ip -6 route add default dev eth0", "", "10.0.0.5"},
		{"DHCP has failed", "ip addr add 169.254.3.4/16 dev eth0; ip route add default dev eth0", "", ""},
		{"a VPN has the default route", vpn + lan + "ip route add default dev vpn0", "", "10.0.0.5"},
		{"a server in a VPN", vpn + lan + "ip route add default via 10.0.0.1", "100.64.0.1:7946", "100.64.0.5"},
		{"only a VPN", vpn, "", "100.64.0.5"},
		{"an interface of Blixard", "ip tuntap add blx0 mode tap; ip addr add 10.88.0.1/16 dev blx0\n" + lan, "", "10.0.0.5"},
	} {
		t.Run(test.name, func(t *testing.T) {
			inspect(t, newMachine(t, test.script), func(list NodeAddresses) {
				want, _ := netip.ParseAddr(test.want) // invalid for none
				if got, _ := list.Detect(test.server); got.IP != want {
					t.Errorf("got %v, want %v; the machine has %v", got.IP, want, list)
				}
			})
		})
	}
}

func TestFlawsOfAddresses(t *testing.T) {
	machine := newMachine(t, `
		ip addr add 10.0.0.5/24 dev eth0
		ip addr add 10.0.0.6/24 dev eth0
		ip addr add 10.1.0.5/24 dev eth0 valid_lft 600 preferred_lft 600
		ip addr add 2001:db8:1::5/64 dev eth0 mngtmpaddr
		ip addr add 2001:db8:2::5/64 dev eth0 preferred_lft 0
		ip link add br0 type bridge
		ip link add uplink master br0 type vxlan id 1 dstport 4789
		ip addr add 10.2.0.5/24 dev br0`)

	inspect(t, machine, func(list NodeAddresses) {
		for ip, want := range map[string]Flaw{
			"10.0.0.5":      NoFlaw,
			"10.0.0.6":      NoFlaw, // secondary
			"10.1.0.5":      Leased,
			"10.2.0.5":      NoFlaw, // on a bridge with an uplink
			"172.17.0.1":    OnLocalBridge,
			"2001:db8:1::5": NoFlaw,
			"2001:db8:2::5": Deprecated,
			"fe80::1%eth0":  LinkLocal,
			"203.0.113.9":   NoFlaw, // of a NAT
		} {
			if got := list.FlawOf(netip.MustParseAddr(ip)); got != want {
				t.Errorf("%s has the flaw %d, want %d", ip, got, want)
			}
		}
	})
}
