package e2e

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/testtier"
)

func withPorts(ports ...string) (flags []string) {
	for _, p := range ports {
		flags = append(flags, "-p", p)
	}
	return flags
}

func TestOverlayNamesAndPublishedPorts(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startOverlay(t, tolerantLease(), threeHosts...)
	o.Must("network", "create", "shop", "--ipv6")
	o.run(o.Node(1), "db", append(withPorts("80:7", "80:7/udp"), "--network", "shop")...)
	o.run(o.Node(2), "web", "--network", "shop")
	db := o.addressesOf("db")
	if got := []string{o.guestReaches("web", "tcp4", "db:7"), o.guestReaches("web", "tcp6", "db.shop.blixard.internal:7")}; !slices.Equal(got, db) {
		t.Errorf("the name db leads to %v, want %v", got, db)
	}
	for i, n := range o.nodes {
		for _, network := range []string{"tcp", "udp"} {
			o.awaitEcho(o.client, network, net.JoinHostPort(netnstest.Address(i+1), "80"))
			o.awaitEcho(o.client, network, net.JoinHostPort(netnstest.Address6(i+1), "80"))
			o.awaitEcho(o.machines[n], network, "127.0.0.1:80")
			o.awaitEcho(o.machines[n], network, "[::1]:80")
		}
	}
	o.echoAtOnce(200, netnstest.Address(1)+":80")
	o.echoAtOnce(200, netnstest.Address(3)+":80")
}

// holds returns how often a guest has had an answer on its one connection. See blixard.hold.
func (o *overlay) holds(name string) int {
	o.t.Helper()
	log := o.Run("logs", "--no-saved", name).out
	if strings.Contains(log, "error: hold") {
		o.t.Fatalf("the connection of %s has ended:\n%s", name, tailOf(log, 500))
	}
	return strings.Count(log, "held ")
}

// upgrade restarts a node with another executable, and waits until a router runs that too.
func (o *overlay) upgrade(n *Node) {
	o.t.Helper()
	n.Stop()
	program := filepath.Join(o.dir, "blixard")
	n.must(os.WriteFile(program, orPanic(os.ReadFile(n.Program)), 0o755))
	n.Program = program
	n.Start().Await()
	o.Eventually(time.Minute, "a router of the new program", func() error {
		for _, p := range orPanic(procfs.AllProcs()) {
			executable, _ := p.Executable()
			if name, _ := p.Comm(); executable == program && name == router.Name {
				return nil
			}
		}
		return errors.New("there is none")
	})
}

func TestOverlayConnectionsSurviveMoveAndRestarts(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startOverlay(t, tolerantLease(), threeHosts...)
	o.run(o.Node(1), "db", withPorts("80:7")...)
	o.run(o.Node(1), "web", "--cmdline", "blixard.tick=200ms blixard.hold=db:7")
	talkers := []*talker{o.talk(netnstest.Address(2) + ":80"), o.talk("[" + netnstest.Address6(3) + "]:80")}
	talkers = append(talkers, o.talk(netnstest.Address(1)+":80")) // the guest sees this client's own address
	survives := func(when string) {
		t.Helper()
		o.stillTalks(when, talkers...)
		before := o.holds("web")
		o.Eventually(bootTimeout, "the connection between the guests "+when, func() error {
			if o.holds("web") < before+2 {
				return fmt.Errorf("no answer: %s", tailOf(o.Run("logs", "--no-saved", "web").out, 300))
			}
			return nil
		})
	}
	survives("at the start")
	for _, target := range []string{"n2", "n3"} {
		o.Must("vm", "migrate", "db", "--to", target)
		survives("after the move to " + target)
	}

	for _, n := range o.nodes {
		n.Kill()
	}
	o.stillTalks("without daemons", talkers...)
	o.Node(1).Start().Await()
	o.stillTalks("without a quorum", talkers...)
	o.Node(2).Start()
	o.Node(3).Start()
	o.AwaitReady()
	survives("after the restart of the daemons")

	o.Node(3).must(o.Node(3).KillRouter())
	survives("after the restart of a router")
	o.upgrade(o.Node(3))
	survives("after an upgrade")

	// Without its table, n1 resets the connection of a client that sends to it (docs/spec/networks.md).
	talkers = talkers[:2]
	o.machines[o.Node(1)].Run("! command -v nft || nft flush ruleset")
	survives("after nft flush ruleset")
	o.guestReaches("web", "tcp6", o.echo6("db"))
	o.guestReaches("web", "tcp4", "db:7")
}

func TestOverlayIsClosedByDefault(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startOverlay(t, tolerantLease(), threeHosts...)
	o.Must("network", "create", "shop")
	o.run(o.Node(1), "db")
	o.run(o.Node(2), "web")
	o.run(o.Node(1), "other", "--network", "shop")
	for _, n := range o.nodes {
		serveEcho(o.machines[n].Listen("127.0.0.1:25"))
		serveEcho(o.machines[n].Listen(":22"))
	}
	serveEcho(o.client.Listen(":7"))
	o.guestReaches("web", "tcp4", "db:7")
	o.guestReaches("other", "tcp4", netnstest.Address(overlayClient)+":7")
	db := o.addressesOf("db")
	web := o.addressesOf("web")
	other := o.addressesOf("other")
	atDB := o.watchTap("db")

	o.guestFails("other", "tcp4", "db:7")
	o.guestFails("other", "udp4", db[0]+":7")
	o.guestFails("other", "tcp6", net.JoinHostPort(db[1], "7"))
	o.guestFails("other", "tcp4", web[0]+":7")
	forged := netip.MustParseAddr(web[0]).Next().String()
	o.guestFails("other", "udp4", db[0]+":7", web[0])
	o.guestFails("web", "udp4", db[0]+":7", forged)
	for _, source := range []string{other[0], web[0], forged} {
		if n := len(atDB.from(source)); n != 0 {
			t.Errorf("%d packets from %s have reached db", n, source)
		}
	}
	o.guestReaches("web", "udp4", "db:7")
	if len(atDB.from(web[0])) == 0 {
		t.Error("the test does not see the packets of the tap")
	}

	gateway := netip.PrefixFrom(netip.MustParseAddr(web[0]), 16).Masked().Addr().Next().String()
	for _, address := range []string{gateway + ":25", gateway + ":22", netnstest.Address(2) + ":22", netnstest.Address(3) + ":22", netnstest.Address(3) + ":7946"} {
		o.guestFails("web", "tcp4", address)
	}
	o.Must("network", "allow", "default", "22-25")
	o.guestReaches("web", "tcp4", gateway+":22")
	o.guestReaches("web", "tcp4", netnstest.Address(3)+":22")
	o.guestFails("web", "tcp4", gateway+":25")
}

func serveEcho(tcp net.Listener, _ net.PacketConn) {
	go func() {
		for conn, err := tcp.Accept(); err == nil; conn, err = tcp.Accept() {
			b := make([]byte, 100)
			n, _ := conn.Read(b)
			conn.Write(b[:n])
			conn.Close()
		}
	}()
}

// An operator confirms by mistake that a host is off. The host's guest and router continue, with the old table.
func TestOverlayCutsOffFencedInstance(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startOverlay(t, &logv1.Settings{LeaseMs: 120_000, RenewMs: 1000}, threeHosts...)
	lost := o.Node(3)
	o.run(o.Node(1), "db")
	o.run(lost, "web", "--cmdline", "blixard.tick=200ms blixard.dial=db:7")
	o.guestReaches("web", "tcp4", "db:7")
	vm, _ := o.VM("web")
	addresses := o.addressesOf("web")
	count := func(line string) int {
		console, _ := os.ReadFile(filepath.Join(lost.DataDir, "host", "vms", vm.GetUid(), "console.log"))
		return strings.Count(string(console), line)
	}
	lost.Kill()
	o.Eventually(2*time.Minute, "the fence", func() error {
		if r := o.Run("node", "confirm-off", "-y", lost.Name); r.code != 0 {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	o.Await("web", bootTimeout, "runs elsewhere", runsElsewhereThan(lost))
	o.guestReaches("web", "tcp4", "db:7")
	if got := o.addressesOf("web"); !slices.Equal(got, addresses) {
		t.Errorf("the new instance has %v, and the old one %v", got, addresses)
	}

	o.Must("vm", "stop", "web") // only the old instance sends from now on
	atDB := o.watchTap("db")
	reached := count("reached")
	ticks := count("tick")
	o.Eventually(time.Minute, "the old instance runs", func() error {
		if now := count("tick"); now < ticks+25 {
			return fmt.Errorf("%d more ticks", now-ticks)
		}
		return nil
	})

	// The hosts answer db with resets in the name of the stopped VM. The old instance sends SYNs.
	packets := slices.DeleteFunc(atDB.from(addresses[0]), isTCPReset)
	if reached == 0 || count("reached") != reached || len(packets) != 0 {
		t.Errorf("the old instance has reached db %d times before, and %d times after the fence, with the packets %x", reached, count("reached")-reached, packets)
	}
}

func TestOverlayReportsProblemsAndCleansUp(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startOverlay(t, tolerantLease(), threeHosts...)
	n2 := o.Node(2)
	n3 := o.Node(3)
	if _, err := o.machines[n3].Try("nft --version"); err != nil {
		t.Skip("there is no nft: run scripts/setup")
	}
	o.machines[n2].Listen(":80")
	o.run(o.Node(1), "web", withPorts("80:7")...)
	o.awaitEcho(o.client, "tcp", netnstest.Address(3)+":80")
	program := fmt.Sprintf("(pid %d)", os.Getpid())
	o.AwaitOutput(program, "ps")
	o.AwaitOutput(program, "vm", "explain", "web")

	o.machines[n3].Run("nft 'table ip other { chain input { type filter hook input priority 0; ip saddr %s udp dport 7946 drop; }; }'", netnstest.Address(1))
	o.AwaitOutput("UDP", "node", "list")
	t.Log(o.Must("node", "list"), o.Must("ps"))
	o.machines[n3].Run("nft delete table ip other")

	isClean := func(n *Node) error {
		left := o.machines[n].Run("nft list tables; ip rule show table 7946; ip -br link | grep blx || true; grep -l 1 /proc/sys/net/ipv?/conf/*/forwarding || true")
		if left != "" {
			return fmt.Errorf("%s still has:\n%s", n.Name, left)
		}
		return nil
	}
	o.Must("node", "remove", "-y", n3.Name)
	o.Eventually(time.Minute, "the removed node is clean", func() error { return isClean(n3) })
	shutdown := o.Command(testContext(t), "node", "stop-vms", "--data-dir", n2.DataDir, "--run-dir", n2.RunDir)
	n2.must(shutdown.Run())
	n2.Stop()
	n2.must(isClean(n2))

	// A node whose data are deleted leaves its router behind, which must not keep the next node from routing.
	n1 := o.Node(1)
	n1.Kill()
	n1.must(errors.Join(n1.KillVMs(), os.RemoveAll(n1.DataDir)))
	n1.must(n1.Start().Await().Init(testContext(t), nil))
	o.Eventually(time.Minute, "the old router has left", func() error { return isClean(n1) })
}

// BenchmarkOverlayMove measures how long a guest does not answer during a live move. The client sends a datagram to a
// published port of the third host every 2 ms.
func BenchmarkOverlayMove(b *testing.B) {
	o := startOverlay(b, tolerantLease(), threeHosts...)
	o.run(o.Node(1), "db", withPorts("80:7/udp")...)
	address := netnstest.Address(3) + ":80"
	o.awaitEcho(o.client, "udp", address)
	conn := orPanic(o.client.Dial("udp", nil, address, time.Second))
	defer conn.Close()
	go func() {
		for ; b.Context().Err() == nil; time.Sleep(2 * time.Millisecond) {
			conn.Write([]byte("?"))
		}
	}()
	k := &talker{conn: conn}
	go func() {
		for last := time.Now(); b.Context().Err() == nil; {
			if _, err := conn.Read(make([]byte, 1)); err == nil {
				k.gap.Store(max(k.gap.Load(), int64(time.Since(last))))
				k.echoed.Add(1)
				last = time.Now()
			}
		}
	}()
	var silences []time.Duration
	for b.Loop() {
		k.gap.Store(0)
		o.Must("vm", "migrate", "db", "--to", o.nodes[(len(silences)+1)%2].Name)
		o.stillTalks("after the move", k)
		silences = append(silences, time.Duration(k.gap.Load()))
	}
	slices.Sort(silences)
	b.ReportMetric(silences[len(silences)/2].Seconds()*1000, "median-silence-ms")
	b.ReportMetric(silences[len(silences)-1].Seconds()*1000, "max-silence-ms")
}
