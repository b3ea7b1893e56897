package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/bolt"
	"github.com/blixard/blixard/core/loop"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// startServer runs a cluster of one server in this process.
func startServer(t *testing.T) (*daemon, *client.Client) {
	dir := t.TempDir()
	cfg := &Config{Name: "n1", DataDir: dir, RunDir: t.TempDir(), Roles: []string{"server"}, Init: true}
	if err := cfg.Defaults(); err != nil {
		t.Fatal(err)
	}
	d, err := newDaemon(cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	listeners, err := d.startUp()
	if err != nil {
		t.Fatal(err)
	}
	go d.server.Serve(listeners[0])
	c := client.Dial([]string{"unix://" + listeners[0].Addr().String()}, nil)
	t.Cleanup(func() { c.Close(); d.close(0) })
	return d, c
}

// createVM creates a VM with 600 bytes of text.
func createVM(t *testing.T, c *client.Client, name string) {
	process := &blixardv1.Process{Argv: []string{"/bin/echo", strings.Repeat("x", 600)}}
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Process{Process: process}}
	if _, err := c.API.VM.CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: name, Spec: spec}); err != nil {
		t.Fatal(err)
	}
}

// The limits are a tenth above the measured sizes, which decide how many VMs fit into the quota of the state.
func TestCreateStaysCheap(t *testing.T) {
	const runs = 500
	d, c := startServer(t)
	for n := range runs {
		createVM(t, c, fmt.Sprint("vm", n))
	}
	if err := d.close(0); err != nil {
		t.Fatal(err)
	}
	disk, image, err := bolt.Open(filepath.Join(d.cfg.DataDir, DatabaseFile), bolt.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer disk.Close()
	size := func(table core.Table, prefix string) (mean float64) {
		count := 0.0
		for _, kv := range image[table] {
			if strings.HasPrefix(string(kv.Key), prefix) {
				count++
				mean += (float64(len(kv.Key)+len(kv.Value)) - mean) / count
			}
		}
		return mean
	}
	for _, cost := range []struct {
		name       string
		got, limit float64
	}{
		{"bytes of the log entry", size(core.Log, ""), 2380},
		{"bytes of the VM's record", size(core.State, "v/"), 860},
		{"bytes of the remembered answer", size(core.State, "d/"), 355},
	} {
		t.Logf("%s: %.0f", cost.name, cost.got)
		if cost.got == 0 || cost.got > cost.limit {
			t.Errorf("%s: got %.0f, want at most %.0f", cost.name, cost.got, cost.limit)
		}
	}
}

func TestLocalReadSeesTheLastChange(t *testing.T) {
	d, c := startServer(t)
	for i := range 20 {
		name := fmt.Sprint("vm", i)
		createVM(t, c, name)
		if view, err := d.Read(t.Context(), true); err != nil || view.VM(name) == nil {
			t.Fatalf("the local state lacks %s: %v", name, err)
		}
	}
	d.live.Load().stopNode()
	if _, err := d.Read(context.Background(), true); err == nil {
		t.Error("a stopped node has answered")
	}
}

func TestRecentStateLacksDeletedToken(t *testing.T) {
	// A token opens the node's port, by default at an address that a machine without a network lacks.
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	free.Close()

	d, c := startServer(t)
	for range 20 {
		request := &blixardv1.CreateTokenRequest{Kind: blixardv1.TokenKind_TOKEN_KIND_API, Name: "ci", Role: blixardv1.Role_ROLE_VIEWER}
		request.Advertise = free.Addr().String()
		if _, err := c.API.Access.CreateToken(t.Context(), request); err != nil {
			t.Fatal(err)
		}
		view, err := d.Read(t.Context(), true)
		if err == nil {
			_, err = c.API.Access.DeleteToken(t.Context(), &blixardv1.DeleteTokenRequest{Id: view.Tokens()[0].Id})
		}
		if err != nil {
			t.Fatal(err)
		}
		if view := d.Recent(); view != nil && len(view.Tokens()) > 0 {
			t.Fatal("the access checks still accept the token")
		}
	}
}

// inboxClock counts the inputs that wait in an inbox while the time is read, and then ends the loop.
type inboxClock struct {
	bootClock
	in      *loop.Inbox
	waiting int
}

func (c *inboxClock) Now() int64 {
	c.waiting += c.in.Len()
	c.in.Close()
	return 0
}

func TestLoopReadsTheClockAfterTheInbox(t *testing.T) {
	d, _ := startServer(t)
	live := d.live.Load()
	live.stopNode()
	clock := &inboxClock{in: loop.NewInbox()}
	clock.in.Put(core.PeerLost{Peer: 99})
	env := core.Env{Clock: clock, Disk: d.disk, Network: d.peers, Clients: &live.clients}
	newLoop(live.loop.node, env, clock.in).run()
	if clock.waiting > 0 {
		t.Error("an input has left the inbox after its time was read")
	}
}
