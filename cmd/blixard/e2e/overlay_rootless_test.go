package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// startRootless starts nodes that share this machine and its ports, as those of 'blixard cluster dev' do.
func startRootless(t *testing.T, nodes int) *overlay {
	guestFiles(t)
	c := startCluster(t, nodes)
	return &overlay{Cluster: c, create: pushGuest(c)}
}

// echoTo sends a message from this machine, and checks the answer. The timeout allows for an emulated guest with many clients.
func echoTo(address string) error {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(2 * time.Minute))
	_, _ = io.WriteString(conn, "hello") // the read fails too
	_, err = io.ReadFull(conn, make([]byte, 5))
	return err
}

func TestOverlayWithoutRoot(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startRootless(t, 2)
	port := fmt.Sprint(freePort(t))
	o.run(o.Node(1), "db", "-p", port+":7", "--liveness", "tcp://:7")
	o.run(o.Node(2), "web")
	o.Fails(failure.ExitConflict, []string{port + "/tcp", "db"}, o.create("again", "-p", port+":7")...)
	db := o.addressesOf("db")
	if got := []string{o.guestReaches("web", "tcp4", "db.default.blixard.internal:7"), o.guestReaches("web", "udp6", o.echo6("db"))}; !slices.Equal(got, db) {
		t.Errorf("the name db leads to %v, want %v", got, db)
	}
	o.Await("db", bootTimeout, "is healthy", healthIs(logv1.HealthState_HEALTH_STATE_HEALTHY))

	errs := make([]error, 200)
	var clients sync.WaitGroup
	for i := range errs {
		clients.Go(func() { errs[i] = echoTo("127.0.0.1:" + port) })
	}
	clients.Wait()
	if errors.Join(errs...) != nil {
		t.Errorf("clients have failed:\n%v", errors.Join(errs...))
	}

	program := orPanic(net.Listen("tcp", ":0"))
	defer program.Close()
	datagrams := orPanic(net.ListenPacket("udp", "127.0.0.1:0"))
	defer datagrams.Close()
	serveEcho(program, datagrams)
	gateway := db[0][:strings.LastIndex(db[0], ".")] + ".1"
	o.guestFails("web", "tcp4", fmt.Sprint(gateway, ":", program.Addr().(*net.TCPAddr).Port))

	client := talkOver(t, orPanic(net.Dial("tcp", "127.0.0.1:"+port)))
	o.Must("vm", "migrate", "db", "--to", "n2")
	o.stillTalks("after a live move", client)
	for _, n := range o.nodes {
		n.Kill()
	}
	o.stillTalks("without daemons", client)
}

func TestOverlayJoinsHostsWithAndWithoutRoot(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startOverlay(t, tolerantLease(), "rootless", "auto")
	o.run(o.Node(1), "db", "-p", "8001:7")
	o.run(o.Node(2), "web", "-p", "8002:7")
	serveEcho(o.client.Listen(":7"))
	serveEcho(o.machines[o.Node(1)].Listen(":22"))
	for client, server := range map[string]string{"web": "db", "db": "web"} {
		o.guestReaches(client, "tcp4", server+":7")
		o.guestReaches(client, "udp6", o.echo6(server))
	}
	o.guestReaches("db", "tcp4", netnstest.Address(overlayClient)+":7")
	o.guestFails("db", "tcp4", netnstest.Address(1)+":22")
	for _, address := range []string{netnstest.Address(1), netnstest.Address6(1), netnstest.Address(2)} {
		for _, port := range []string{"8001", "8002"} {
			o.awaitEcho(o.client, "tcp", net.JoinHostPort(address, port))
		}
	}
	o.echoAtOnce(200, netnstest.Address(1)+":8001")
}

func TestOverlayReachesResumedGuests(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	o := startRootless(t, 1)
	o.run(o.Node(1), "db")
	o.guestReaches("db", "tcp4", "db:7")
	o.Must("snapshot", "create", "db", "saved")
	o.Must("vm", "clone", "--with-memory", "saved", "clone")
	for _, again := range [][]string{{"snapshot", "restore", "-y", "saved"}, {"vm", "restart", "db"}} {
		o.Must(again...)
		got := []string{o.guestReaches("db", "tcp4", "clone:7"), o.guestReaches("clone", "tcp6", o.echo6("db"))}
		if want := []string{o.addressesOf("clone")[0], o.addressesOf("db")[1]}; !slices.Equal(got, want) {
			t.Errorf("after %v: the guests have reached %v, want %v", again, got, want)
		}
	}
}
