package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// closedFirewall is a hand-written firewall that admits only the port of the node.
const closedFirewall = `nft -f - <<END
table inet filter {
	chain input {
		type filter hook input priority 0; policy drop
		ct state established,related accept
		iif lo accept
		meta l4proto ipv6-icmp accept
		th dport 7946 accept
	}
	chain forward { type filter hook forward priority 0; policy drop; }
}
END`

// closedIptables closes input with a rule, and forwarding with a policy.
const closedIptables = `for t in iptables ip6tables; do
	$t -P FORWARD DROP
	for rule in '-m state --state ESTABLISHED' '-i lo' '-i blx+' '-p icmpv6' '-p tcp --dport 7946' '-p udp --dport 7946'; do
		$t -A INPUT $rule -j ACCEPT
	done
	$t -A INPUT -j DROP
done`

// wantClosed checks that the client gets no answer at a port of a node, in both families.
func (o *overlay) wantClosed(n *Node, network, port string) {
	o.t.Helper()
	for _, address := range o.portOf(n, port) {
		if echoFrom(o.client, network, address, time.Second) == nil {
			o.t.Fatalf("%s answers by %s through the firewall of %s", address, network, n.Name)
		}
	}
}

func (o *overlay) awaitOpen(n *Node, network, port string) {
	o.t.Helper()
	for _, address := range o.portOf(n, port) {
		o.awaitEcho(o.client, network, address)
	}
}

func (o *overlay) portOf(n *Node, port string) []string {
	return []string{net.JoinHostPort(netnstest.Address(o.indexOf(n)), port), net.JoinHostPort(netnstest.Address6(o.indexOf(n)), port)}
}

// awaitDoctor runs 'blixard doctor' on the machine of a node until a line matches, and returns the commands in that line.
func (o *overlay) awaitDoctor(n *Node, pattern string) (commands []string) {
	o.t.Helper()
	var line string
	o.Eventually(time.Minute, "doctor prints "+pattern, func() error {
		out := o.machines[n].Run("BLIXARD_NETWORK_MODE=auto BLIXARD_DATA_DIR=%s BLIXARD_RUN_DIR=%s %s/blixard doctor || true", n.DataDir, n.RunDir, bin)
		line = regexp.MustCompile("(?m)^" + pattern + ".*").FindString(out)
		if line == "" {
			return errors.New(out)
		}
		return nil
	})
	return regexp.MustCompile(`sudo [^']*`).FindAllString(line, -1)
}

// openingCommand returns the command that follows a warning.
func openingCommand(t *testing.T, r result, warning string) string {
	t.Helper()
	match := regexp.MustCompile("Warning: " + warning + `\.\n.*run there: (.*)`).FindStringSubmatch(r.err)
	if r.code != 0 || match == nil {
		t.Fatalf("want the warning %q with a command: %v", warning, r)
	}
	return match[1]
}

// withoutSudo runs a printed command on the machine of a node.
func (o *overlay) withoutSudo(n *Node, command string) {
	o.t.Helper()
	o.machines[n].Run("%s", strings.ReplaceAll(command, "sudo ", ""))
}

func TestFirewallOfEachHostDecidesAboutItsClients(t *testing.T) {
	t.Parallel()
	o := startOverlay(t, tolerantLease(), "auto", "auto")
	open := o.Node(1)
	closed := o.Node(2)
	o.machines[closed].Run(closedFirewall)
	o.run(open, "db", "-p", "5432:7", "-p", "5433:7")
	o.awaitOpen(open, "tcp", "5432")
	o.awaitEcho(o.machines[closed], "tcp", "127.0.0.1:5432")
	o.wantClosed(closed, "tcp", "5432")

	openingCommand(t, o.Run("start", "db"), "the firewall of n2 blocks port 5432/tcp; clients are still admitted through n1")
	commands := o.awaitDoctor(closed, "published +warning +the firewall of n2 blocks port 5432/tcp")
	o.awaitDoctor(open, "published +ok +the node has found no port")
	o.withoutSudo(closed, commands[0])
	o.awaitOpen(closed, "tcp", "5432")
	o.wantClosed(closed, "tcp", "5433")
}

func TestFirewallsOfDebian(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	files := orPanic(filepath.Abs("../packaging/network"))
	firewalld := fmt.Sprintf("for kind in zone service; do install -D %s/$kind.xml /etc/firewalld/${kind}s/blixard.xml; done; %s",
		files, netnstest.StartFirewalld)

	for _, c := range []struct {
		name, start string
		// blocks is set if the firewall closes published ports, and onlyInput if it closes only the ports of the host.
		blocks, onlyInput bool
	}{
		{name: "ufw", start: netnstest.StartUfw, blocks: true},
		{name: "ufw and then Docker", start: netnstest.StartUfw + ";" + netnstest.StartDocker, blocks: true},
		{name: "Docker and then ufw", start: netnstest.StartDocker + ";" + netnstest.StartUfw, blocks: true},
		{name: "ufw that routes", start: "ufw default allow routed;" + netnstest.StartUfw, onlyInput: true},
		{name: "Docker", start: netnstest.StartDocker + "; iptables -S | grep -e '-P FORWARD DROP'"},
		{name: "iptables and Docker", start: closedIptables + ";" + netnstest.StartDocker, blocks: true},
		{name: "firewalld", start: firewalld, onlyInput: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			o := startOverlay(t, tolerantLease(), "auto", "auto")
			guarded := o.Node(1)
			system := o.machines[guarded].NewSystem()
			system.Run(c.start)

			// The firewall of the VM's host concerns neither the clients of another host nor the guest's own connections.
			o.run(guarded, "web", "-p", "8080:7", "-p", "8080:7/udp")
			o.awaitOpen(o.Node(2), "tcp", "8080")
			serveEchoAt(o.client, ":7")
			o.guestReaches("web", "tcp", netnstest.Address(overlayClient)+":7")
			o.guestReaches("web", "tcp", "["+netnstest.Address6(overlayClient)+"]:7")

			if !c.blocks {
				o.awaitOpen(guarded, "tcp", "8080")
				o.awaitDoctor(guarded, "published +ok +the node has found no port")
			}
			if c.onlyInput {
				system.Run(o.awaitDoctor(guarded, "firewall +warning .* closes input, but not forwarding")[0])
			}
			if c.blocks || c.onlyInput {
				o.wantClosed(guarded, "tcp", "8080")
				o.wantClosed(guarded, "udp", "8080")
				for _, command := range o.awaitDoctor(guarded, "published +warning +the firewall of n1 blocks port 8080/tcp;") {
					system.Run(command)
				}
			}

			o.awaitOpen(guarded, "tcp", "8080")
			o.awaitOpen(guarded, "udp", "8080")
			o.awaitDoctor(guarded, "published +ok +the node has found no port")
			o.awaitDoctor(guarded, "firewall +ok +no rules")
		})
	}
}

func TestFirewallWithFinalReject(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	for name, start := range map[string]string{
		"iptables": "iptables -A FORWARD -j REJECT; ip6tables -A FORWARD -j REJECT",
		"nftables": "nft 'table inet own { chain out { type filter hook forward priority 0; reject; }; }'",
		"ufw":      "ufw default reject routed;" + netnstest.StartUfw,
	} {
		t.Run(name, func(t *testing.T) {
			o := startOverlay(t, tolerantLease(), "auto")
			host := o.Node(1)
			system := o.machines[host].NewSystem()
			system.Run(start)
			o.run(host, "web", "-p", "8080-8082:6-8")
			system.Run(o.awaitDoctor(host, "published +warning .* blocks ports in 8080-8082/tcp")[0])
			o.awaitOpen(host, "tcp", "8081")

			outside := netnstest.Address(overlayClient) + ":9000"
			serveEchoAt(o.client, outside)
			system.Run(o.awaitDoctor(host, "firewall +warning .* drops the packets of VMs")[0])
			o.guestReaches("web", "tcp", outside)
			o.awaitDoctor(host, "firewall +ok")
		})
	}
}

func TestFirewallWarningsOfRunAndDeploy(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := newOverlay(t, "auto")
	system := o.machines[o.Node(1)].NewSystem()
	system.Run(netnstest.StartUfw)
	o.startForImages(tolerantLease(), "nginx")
	connect := func(port string) error {
		conn, err := o.client.Dial("tcp", nil, netnstest.Address(1)+":"+port, time.Second)
		if err == nil {
			conn.Close()
		}
		return err
	}
	followWarning := func(r result, port string) {
		t.Helper()
		command := openingCommand(t, r, "the firewall of n1 blocks port "+port+"/tcp")
		if connect(port) == nil {
			t.Errorf("port %s is open", port)
		}
		system.Run(command)
		o.Eventually(bootTimeout, "port "+port+" opens", func() error { return connect(port) })
	}

	r := o.Run("run", "-d", "--name", "web", "-p", "8080:80", "-p", "127.0.0.1:9090:80", "nginx")
	followWarning(r, "8080")
	if strings.Contains(r.err, "9090") {
		t.Errorf("a port at a loopback address has a warning: %v", r)
	}

	system.Run("ufw --force reset;" + netnstest.StartUfw + "; ufw route deny to any port 1:1023 proto tcp")
	o.awaitDoctor(o.Node(1), "published +warning .* prepend")
	o.Must("rm", "-f", "web")
	file := filepath.Join(t.TempDir(), "compose.yaml")
	orPanic(0, os.WriteFile(file, []byte("name: shop\nservices:\n  web: {image: nginx, ports: ['8081:80']}\n"), 0o600))
	followWarning(o.Run("deploy", "-f", file, "--yes"), "8081")
}

func TestFirewallMovesFloatingAddress(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startOverlay(t, tolerantLease(), threeHosts...)
	address := floatingAddresses[0]
	o.Must("address", "create", address)
	first := o.awaitHolder(address)
	o.run(first, "web", "-p", "443:7")

	others := slices.DeleteFunc(slices.Clone(o.nodes), func(n *Node) bool { return n == first })
	o.machines[first].Run(closedFirewall)
	o.machines[others[0]].Run(closedFirewall)
	open := o.awaitHolder(address, first, others[0])
	o.awaitEcho(o.client, "tcp", address+":443")

	if r := o.Run("cluster", "rehearse", "--lose", "any"); r.code == 0 || !strings.Contains(r.out, "blocks 443/tcp") {
		t.Errorf("the loss of the only host that admits the port: %v", r)
	}
	o.withoutSudo(others[0], o.awaitDoctor(others[0], "published +warning")[0])
	o.awaitDoctor(others[0], "published +ok")
	if out := o.Must("cluster", "rehearse", "--lose", open.Name); !strings.Contains(out, "would move to "+others[0].Name) {
		t.Errorf("the address does not move to the host that admits the port:\n%s", out)
	}
}

// serveEchoAt runs an echo server for TCP on a machine until the test ends.
func serveEchoAt(machine *netnstest.Namespace, address string) {
	listener, _ := machine.Listen(address)
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func() {
				defer conn.Close()
				io.Copy(conn, conn)
			}()
		}
	}()
}

// awaitLogLine waits until the log of a guest has a text.
func (o *overlay) awaitLogLine(name, text string, timeout time.Duration) {
	o.t.Helper()
	o.Eventually(timeout, name+" logs "+text, func() error {
		if log := o.Run("logs", "--no-saved", name).out; !strings.Contains(log, text) {
			return errors.New(tailOf(log, 100))
		}
		return nil
	})
}

// routerPID returns the process at the socket of the node's router.
func (n *Node) routerPID() int {
	sockets := orPanic(filepath.Glob(filepath.Join(n.RunDir, "*", "router", "router.sock")))
	fd := orPanic(syscall.Socket(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0))
	defer syscall.Close(fd)
	n.must(syscall.Connect(fd, &syscall.SockaddrUnix{Name: sockets[0]}))
	return int(orPanic(syscall.GetsockoptUcred(fd, syscall.SOL_SOCKET, syscall.SO_PEERCRED)).Pid)
}

func TestFirewallReloadLeavesGuestNoConnection(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startOverlay(t, tolerantLease(), "auto")
	host := o.Node(1)
	closedPort := netnstest.Address(1) + ":22"
	serveEchoAt(o.machines[host], closedPort)
	serveEchoAt(o.client, ":7")
	o.run(host, "intruder", "--cmdline", "blixard.tick=200ms blixard.hold="+closedPort)
	o.guestReaches("intruder", "tcp", netnstest.Address(overlayClient)+":7")

	// A paused router prolongs the moment before its repair.
	router := host.routerPID()
	testtier.StopProcess(t, router)
	defer syscall.Kill(router, syscall.SIGCONT)
	o.machines[host].Run("nft 'flush ruleset; table inet filter { chain input { type filter hook input priority 0; ct state invalid drop; }; }'")
	o.awaitLogLine("intruder", "held "+closedPort, time.Minute)
	_ = syscall.Kill(router, syscall.SIGCONT) // the daemon may have replaced it
	o.awaitLogLine("intruder", "error: hold", time.Minute)
}

func TestFirewallEndsConnectionToPortThatIsClosedAgain(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	for _, mode := range []string{"root", "rootless"} {
		t.Run(mode, func(t *testing.T) {
			o := startOverlay(t, tolerantLease(), mode)
			port := netnstest.Address(1) + ":9100"
			serveEchoAt(o.machines[o.Node(1)], port)
			o.Must("network", "allow", "default", "9100")
			o.run(o.Node(1), "scraper", "--cmdline", "blixard.tick=200ms blixard.hold="+port)
			o.awaitLogLine("scraper", "held "+port, bootTimeout)

			o.Must("network", "allow", "default", "9100", "--remove")
			o.awaitLogLine("scraper", "error: hold", time.Minute)
		})
	}
}

func TestFirewallClosesNewAddressOnlyAfterItIsAccepted(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	const foreign = "198.51.100.10"
	inSubnet := netnstest.Address(77)
	o := startOverlay(t, tolerantLease(), "auto", "auto")
	o.client.Run("ip addr add %s/32 dev lo; ip addr add %s/32 dev lo", foreign, inSubnet)
	serveEchoAt(o.client, ":7")
	o.machines[o.Node(1)].Run("for a in %s %s; do ip route add $a via %s; done", foreign, inSubnet, netnstest.Address(overlayClient))
	o.run(o.Node(1), "web")
	o.guestReaches("web", "tcp", foreign+":7")
	o.guestReaches("web", "tcp", inSubnet+":7")
	awaitClosed := func(address string) {
		o.Eventually(time.Minute, address+" is closed", func() error {
			if r := o.Run("exec", "web", "--", "dial", "tcp", address+":7"); !strings.Contains(r.err, "dial: ") {
				return errors.New(r.String())
			}
			return nil
		})
	}

	// The second address counts at once, which shows that the report with the first one has arrived.
	o.machines[o.Node(2)].Run("ip addr add %s/32 dev lo; ip addr add %s/32 dev lo", foreign, inSubnet)
	awaitClosed(inSubnet)
	o.Must("exec", "web", "--", "dial", "tcp", foreign+":7")

	command := "node accept-address n2 " + foreign + "/32"
	for _, listing := range []string{o.Must("events"), o.Must("node", "list")} {
		if !strings.Contains(listing, "'blixard "+command+"'") {
			t.Errorf("the command is missing in:\n%s", listing)
		}
	}
	o.Must(strings.Fields(command)...)
	awaitClosed(foreign)
}
