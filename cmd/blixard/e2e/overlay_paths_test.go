package e2e

import (
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// whoAmI is a compose service that listens only at 0.0.0.0:7. It answers each message with the address of its client.
const whoAmI = `
    image: python
    stop_signal: SIGKILL
    command:
      - python3
      - -c
      - |
        import socket, _thread
        def answer(conn, client):
            while conn.recv(100):
                conn.send(client[0].encode())
        def accept(server):
            while True:
                _thread.start_new_thread(answer, server.accept())
        udp = socket.socket(type=socket.SOCK_DGRAM)
        udp.bind(("0.0.0.0", 7))
        _thread.start_new_thread(accept, (socket.create_server(("0.0.0.0", 7)),))
        while True:
            client = udp.recvfrom(9000)[1]
            udp.sendto(client[0].encode(), client)
`

// deployWhoAmI deploys whoAmI as shop/web, and returns the output. more continues the compose file.
func (o *overlay) deployWhoAmI(more string) string {
	o.t.Helper()
	dir := o.t.TempDir()
	putFile(o.t, dir+"/compose.yaml", "name: shop\nservices:\n  web:"+whoAmI+more)
	r := o.Run("deploy", "-y", dir)
	if r.code != 0 {
		o.t.Fatal(r)
	}
	return r.out + r.err
}

func askWhoAmI(conn net.Conn, timeout time.Duration) (string, error) {
	_ = conn.SetDeadline(time.Now().Add(timeout))
	if _, err := io.WriteString(conn, "?"); err != nil {
		return "", err
	}
	answer := make([]byte, 100)
	n, err := conn.Read(answer)
	return string(answer[:n]), err
}

// seenAs waits for an answer of whoAmI to a machine, and returns it.
func (o *overlay) seenAs(from *netnstest.Namespace, network, host, port string) (client string) {
	o.t.Helper()
	address := net.JoinHostPort(host, port)
	o.Eventually(time.Minute, network+" to "+address, func() error {
		conn, err := from.Dial(network, nil, address, 5*time.Second)
		if err != nil {
			return err
		}
		defer conn.Close()
		client, err = askWhoAmI(conn, 5*time.Second)
		return err
	})
	return client
}

func TestOverlayServiceSeesItsClients(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := newOverlay(t, "root", "root")
	o.startForImages(tolerantLease(), "python")
	plan := o.deployWhoAmI("    container_name: web\n    ports: [8080:7, 8080:7/udp, {published: 8081, target: 7, mode: host}]\n")
	first := o.HostOf("web")
	second := o.Node(o.otherIndex(first))
	addressOf := func(n *Node) string { return netnstest.Address(o.indexOf(n)) }
	seesClient := func(network, host, port string) {
		t.Helper()
		want := netnstest.Address(overlayClient)
		if got := o.seenAs(o.client, network, host, port); got != want {
			t.Fatalf("%s to %s:%s: the service sees the client %s as %s", network, host, port, want, got)
		}
	}

	seesClient("tcp", addressOf(first), "8080")
	seesClient("udp", addressOf(first), "8080")
	seesClient("tcp", addressOf(first), "8081")
	if !strings.Contains(plan, "web sees the addresses of the clients that connect to a host where it runs") {
		t.Errorf("the plan does not say what the service sees:\n%s", plan)
	}

	o.seenAs(o.client, "tcp", addressOf(second), "8080")
	if _, err := o.client.Dial("tcp", nil, addressOf(second)+":8081", time.Minute); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("in host mode, the connection to the other host ended with %v, want a refusal", err)
	}

	const floating = "192.0.2.50"
	o.Must("address", "create", floating, "--service", "shop/typo")
	o.AwaitOutput("no VM has the service shop/typo", "address", "list")
	o.Must("address", "update", floating, "--service", "shop/web")
	seesClient("tcp", floating, "8081")

	open := orPanic(o.client.Dial("tcp", nil, floating+":8081", time.Minute))
	defer open.Close()
	for _, target := range []*Node{second, first} {
		o.Must("vm", "migrate", "web", "--to", target.Name)
		seesClient("tcp", floating, "8081")
		if _, err := askWhoAmI(open, time.Minute); err != nil {
			t.Fatalf("the connection has ended with the move to %s: %v", target.Name, err)
		}
	}
}

// Each move finds connections in their handshake and at their end.
func TestOverlayMovesFailNoClientOfOwnHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startOverlay(t, tolerantLease(), "root", "root")
	o.run(o.Node(1), "web", "--set", "service=web", "-p", "8080:7")
	o.Await("web", bootTimeout, "is in service", isInService)
	const floating = "192.0.2.50"
	o.Must("address", "create", floating, "--service", "web")

	for _, address := range []string{netnstest.Address(1) + ":8080", floating + ":8080"} {
		o.awaitEcho(o.client, "tcp", address)
		ask := func() error { return echoFrom(o.client, "tcp", address, time.Minute) }
		o.servesDuring("moves with clients of "+address, ask, func() {
			for _, target := range []string{"n2", "n1", "n2", "n1"} {
				o.Must("vm", "migrate", "web", "--to", target)
			}
		})
	}
}

func TestOverlayProgramWithoutIPv6(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	const asPod = "  sidecar: {image: python, command: [sleep, infinity], stop_signal: SIGKILL, network_mode: 'service:web'}\n"
	for _, c := range []struct{ name, host, more string }{
		{"VM with root", "n1", ""},
		{"pod without root", "n2", asPod},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			o := newOverlay(t, "root", "rootless")
			o.startForImages(tolerantLease(), "python")
			o.Must("node", "cordon", o.Node(o.otherIndex(o.Named(c.host))).Name)
			o.deployWhoAmI("    ports: [8080:7, 8080:7/udp]\n    networks: {default: {aliases: [www]}}\n" + c.more)

			// The guest has its own name in /etc/hosts, so it asks for an alias.
			const lookUp = "import socket; print(*[a[4][0] for a in socket.getaddrinfo('www', 7, type=socket.SOCK_STREAM)])"
			if addresses := o.Must("compose", "-p", "shop", "exec", "-T", "web", "python3", "-c", lookUp); strings.Contains(addresses, ":") {
				t.Errorf("the name has an address at which the program does not listen: %s", addresses)
			}

			isPrivate := func(address string) bool { return net.ParseIP(address).IsPrivate() }
			for i, n := range o.nodes {
				for _, network := range []string{"tcp", "udp"} {
					for _, address := range []string{netnstest.Address(i + 1), netnstest.Address6(i + 1)} {
						if seen := o.seenAs(o.client, network, address, "8080"); isPrivate(seen) {
							t.Errorf("by %s to %s, the program sees a public client as %s", network, address, seen)
						}
					}
					if seen := o.seenAs(o.machines[n], network, "::1", "8080"); !isPrivate(seen) {
						t.Errorf("by %s, the program sees %s itself as %s", network, n.Name, seen)
					}
				}
			}

			o.Named(c.host).must(o.Named(c.host).KillRouter())
			o.seenAs(o.client, "tcp", netnstest.Address6(1), "8080")
		})
	}
}

// echoLarge sends one message of a size in bytes to an echo server, and waits for its return.
func echoLarge(from *netnstest.Namespace, network, address string, size int) error {
	const timeout = 5 * time.Second
	conn, err := from.Dial(network, nil, address, timeout)
	if err != nil {
		return err
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(timeout))
	message := make([]byte, size)
	if _, err := conn.Write(message); err != nil {
		return err
	}
	_, err = io.ReadFull(conn, message)
	return err
}

func TestOverlayPathThatDropsLargePackets(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	for _, mode := range []string{"root", "rootless"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			o := startOverlay(t, tolerantLease(), mode, mode)
			for _, machine := range o.machines {
				machine.SendSinglePackets()
			}
			o.run(o.Node(2), "db", withPorts("8080:7", "8080:7/udp")...)
			o.awaitEcho(o.client, "tcp", netnstest.Address(1)+":8080")
			carriesLargeMessages := func() {
				t.Helper()
				for _, address := range []string{"127.0.0.1:8080", "[::1]:8080"} {
					o.Eventually(time.Minute, "a large answer from "+address, func() error {
						from := o.machines[o.Node(1)]
						return errors.Join(echoLarge(from, "tcp", address, 20_000), echoLarge(from, "udp", address, 1370))
					})
				}
			}

			o.lan.Narrow(2, 1400)
			carriesLargeMessages()
			o.AwaitOutput("set the MTU of both hosts to 1388", "node", "list")

			for _, machine := range o.machines {
				machine.Run("ip link set eth0 mtu 1388")
			}
			o.Eventually(2*time.Minute, "the warning ends", func() error {
				if list := o.Must("node", "list"); strings.Contains(list, "MTU") {
					return errors.New(list)
				}
				return nil
			})
			carriesLargeMessages()
		})
	}
}

// The handshake of TLS already has large packets. The second host also fetches the guest's files through the path.
func TestOverlayHostJoinsThroughNarrowPath(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := newOverlay(t, "root", "root")
	for _, machine := range o.machines {
		machine.SendSinglePackets()
	}
	o.lan.Narrow(2, 1400)

	o.start(tolerantLease())
	o.create = pushGuest(o.Cluster)
	o.run(o.Node(2), "db", withPorts("8080:7")...)
	o.awaitEcho(o.client, "tcp", netnstest.Address(1)+":8080")
	o.AwaitOutput("large packets between n1 and n2 are lost", "node", "list")
}
