package e2e

import (
	"net"
	"strings"
	"testing"
	"time"
)

// realRoutes are the addresses, routes and rules that VPNs and providers set, as scripts for an interface named other.
var realRoutes = []struct{ name, script string }{
	{"OpenVPN", "ip addr add 10.8.0.6/24 dev other; ip route add 0.0.0.0/1 via 10.8.0.1; ip route add 128.0.0.0/1 via 10.8.0.1"},
	{"wg-quick", "ip addr add 10.66.66.2/32 dev other; ip route add default dev other table 51820;" +
		" ip rule add not fwmark 51820 table 51820; ip rule add table main suppress_prefixlength 0"},
	{"Tailscale", "ip addr add 100.80.0.7/32 dev other; ip rule add priority 5270 table 52;" +
		" for to in 100.100.100.100 100.80.0.9 192.168.178.0/24; do ip route add $to dev other table 52; done"},
	{"company", "ip addr add 10.44.3.9/32 dev other;" +
		" for to in 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 198.18.0.0/15; do ip route add $to dev other; done"},
	{"Hetzner", "ip addr add 10.0.0.2/32 dev other; ip route add 10.0.0.1 dev other; ip route add 10.0.0.0/8 via 10.0.0.1;" +
		" ip route add 172.31.1.1 dev other; ip route add default via 172.31.1.1 metric 2000"},
	{"AWS", "ip addr add 172.31.20.5/20 dev other; ip route add 172.31.0.2 via 172.31.16.1; ip route add default via 172.31.16.1 metric 2000"},
	{"GCP", "ip addr add 10.128.0.2/32 dev other; ip route add 10.128.0.1 dev other; ip route add default via 10.128.0.1 metric 2000"},
	{"Docker", "for i in $(seq 17 31); do ip addr add 172.$i.0.1/16 dev other; done; ip addr add 192.168.0.1/20 dev other"},
}

// setRoutes creates the interface other, and runs a script.
func (m *lanMachine) setRoutes(script string) {
	m.t.Helper()
	m.namespace.Run("set -e; ip link add other up type veth peer name other-end; ip link set other-end up; %s", script)
}

// A join waits until the hosts reach each other through the tunnel.
func TestMachineWithRealRoutesJoinsAndFounds(t *testing.T) {
	for _, routes := range realRoutes {
		for position, role := range []string{"founds", "joins"} {
			t.Run(routes.name+" "+role, func(t *testing.T) {
				ms := newMachines(t, 2)
				ms[position].setRoutes(routes.script)
				ms[0].paste("blixard cluster init --advertise " + ms[0].address)
				ms[1].paste(ms[0].invitation())
				ms[0].paste("blixard network create shop")
			})
		}
	}
}

func TestAdviceForRouteInNetwork(t *testing.T) {
	ms := newMachines(t, 2)
	n1 := ms[0]
	n2 := ms[1]
	n1.paste("blixard cluster init")
	n1.paste("blixard network create shop")
	join := n1.invitation()

	// Tailscale has the subnets of its peers in a table of its own.
	n2.setRoutes("ip route add 10.0.0.0/8 dev other; for to in 10.210.7.0/24 10.211.0.0/24; do ip route add $to dev other table 52; done")
	n2.refused(join, "10.210.7.0/24", "network default", "remove that route")
	n2.namespace.Run("ip route delete 10.210.7.0/24 table 52")

	n1.follow(n2.refused(join, "10.211.0.0/24", "network shop").next(1))
	n2.paste(join)
	if out := n1.paste("blixard network create shop").out; !strings.Contains(out, "172.16.0.0/22") {
		t.Errorf("the new network does not avoid the routes of n2:\n%s", out)
	}
	if out := n1.Must("node", "get", "n2"); !strings.Contains(out, "10.0.0.0/8 overlaps the network default") {
		t.Errorf("nothing shows that the network hides a part of the route:\n%s", out)
	}

	n1.refused("blixard network create lab 10.211.0.0/24", "n2 has a route", "use another range")
	n1.paste("blixard network create lab 10.1.0.0/24") // the example of other errors
}

func TestAdviceForMachineInRangeOfDefaultNetwork(t *testing.T) {
	ms := newMachines(t, 2)
	n1 := ms[0]
	n2 := ms[1]
	n2.setRoutes("ip addr add 10.210.0.2/32 dev other; ip route add 10.210.0.1 dev other")
	n1.paste("blixard cluster init")

	n2.follow(n2.refused(n1.invitation(), "overlaps the network default").next(1))
	n1.paste(n2.invitation())
}

func TestNetworkHidesNoSSHClientBehindWideRoute(t *testing.T) {
	ms := newMachines(t, 3)
	n1 := ms[0]
	n2 := ms[1]
	laptop := ms[2].namespace
	laptop.Run("ip addr add 10.210.3.4/32 dev lo")
	n2.namespace.Run("ip route add 10.0.0.0/8 via 192.0.2.3")
	sshd, _ := n2.namespace.Listen(":22")
	defer orPanic(laptop.Dial("tcp", &net.TCPAddr{IP: net.IPv4(10, 210, 3, 4)}, "192.0.2.2:22", time.Minute)).Close()
	defer orPanic(sshd.Accept()).Close()

	n1.paste("blixard cluster init")
	n2.refused(n1.invitation(), "10.210.3.4/32", "--network-cidr 172.16.0.0/16")
}
