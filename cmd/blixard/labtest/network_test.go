package labtest

import (
	"fmt"
	"regexp"
)

// fetch asks a web server for its page. The machines have no program for that.
func fetch(host string, port int) string {
	return fmt.Sprintf(`exec 3<>/dev/tcp/%s/%d; printf 'GET / HTTP/1.0\r\n\r\n' >&3; timeout 20 cat <&3`, host, port)
}

// Two hosts are connected by the kernel's WireGuard.
func testOverlay(m1 machine) {
	m2 := bootMachine(m1.t, 2)
	defer joinHosts(m1, m2)()
	for _, m := range []machine{m1, m2} {
		m.await("^DEVTYPE=wireguard$", "cat /sys/class/net/blx0/uevent")
	}
	checkOverlay(m1, m2)
}

// A host with the kernel's WireGuard is connected to one with wireguard-go.
func testMixedWireGuard(m1 machine) {
	const blocked = "/etc/modprobe.d/no-wireguard.conf"
	m2 := bootMachine(m1.t, 2)
	m2.deleteNode()
	m2.run("echo 'install wireguard /bin/false' >" + blocked + "; modprobe -r wireguard")
	defer m2.run("rm " + blocked)
	defer joinHosts(m1, m2)()
	m1.await("^DEVTYPE=wireguard$", "cat /sys/class/net/blx0/uevent")
	m2.await("", "test -e /sys/class/net/blx0/tun_flags")
	checkOverlay(m1, m2)
}

// The owner's trial of real hardware passes with KVM, and with each hypervisor.
func testClusterCheck(m1 machine) {
	const report = "/var/tmp/check.md"
	defer joinHosts(m1, bootMachine(m1.t, 2))()

	m1.timeout = 2 * commandTimeout // six VMs start and move, one after the other
	m1.run("blixard --timeout 10m cluster check --report " + report)
	m1.forEachHypervisor(func(m machine, hypervisor string) {
		m.expect("^2$", "grep -c '"+hypervisor+" KVM.*the guest has kvm-clock' "+report)
	})
}

// cautiousLease is for clusters of emulated machines, which often stall for longer than three renewals of the default lease.
const cautiousLease = "--lease 15s"

// joinHosts creates a new cluster of two machines. The returned function deletes it, and checks that nothing is left.
func joinHosts(m1, m2 machine) (leave func()) {
	for _, m := range []machine{m1, m2} {
		m.ensurePackage()
		m.deleteNode()
	}
	m1.run("blixard cluster init --advertise 10.9.0.1:7946 " + cautiousLease + "; blixard image load -i /lab/busybox.tar")
	token := regexp.MustCompile(`blx4\.\S+`).FindString(m1.run("blixard node invite --role host"))
	m2.run("blixard cluster join --advertise m2:7946 " + token)
	m1.run("blixard node label m1 name=m1; blixard node label m2 name=m2")
	return func() {
		for _, m := range []machine{m2, m1} {
			m.deleteNode()
			m.expect("^0\n0$", "! ls /sys/class/net | grep blx && ! pgrep -u root,1899999999 blixard-router && cat /proc/sys/net/ipv[46]/conf/all/forwarding")
		}
	}
}

func checkOverlay(m1, m2 machine) {
	const run = "blixard run -d -m 256m --stop-timeout 1s --network dual "
	m1.run("blixard network create dual --ipv6") // in other networks, names have only IPv4 addresses
	m1.run(run + "--name web --require name=m1 -p 8080:80 busybox:1 sh -c 'echo hello >/index.html; exec httpd -f'")
	m1.run(run + "--name client --require name=m2 busybox:1 sleep 1000000")
	m1.await("^hello$", "blixard exec client wget -qO- http://web/")
	m1.await("1 packets received", "blixard exec client ping -6 -c 1 web.dual.blixard.internal")
	m2.await("^hello$", fetch("127.0.0.1", 8080))
	m2.await("^hello$", fetch("::1", 8080))
	m1.await("^hello$", fetch("m2", 8080))

	pings := func() int { // Icmp: InEchos
		return m1.integer(`blixard exec web cat /proc/net/snmp | awk '/^Icmp:/ { if (c) print $c; else while ($c != "InEchos") c++ }'`)
	}
	before := pings()
	m1.run(`blixard exec client sh -c 'a=$(ip -4 -o addr show eth0 | sed "s/.*inet \([0-9.]*\)\.[0-9]*\/.*/\1.250/"); ip addr add $a/32 dev eth0; ` +
		`ping -c 3 -W 3 -I $a web; ping -4 -c 1 -W 60 web'`)
	if got := pings() - before; got != 1 {
		m1.t.Errorf("%d pings have arrived, want only the one from the guest's own address", got)
	}

	m2.run("systemctl restart blixard")
	m1.await("^hello$", "blixard exec client wget -qO- http://web/")
	m1.run("blixard rm -f web client")
}
