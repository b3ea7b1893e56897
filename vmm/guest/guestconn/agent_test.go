package guestconn

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// waitTimeout is long enough for a busy machine.
const waitTimeout = 4 * time.Minute

// guestAgent serves a socket as QEMU does: one connection at a time.
type guestAgent struct {
	agent.Server
	at    string
	conns chan net.Conn
	deaf  atomic.Bool // new connections get no answer
}

func newGuestAgent(t *testing.T) *guestAgent {
	g := &guestAgent{at: t.TempDir(), conns: make(chan net.Conn, 64)}
	l, err := net.Listen("unix", filepath.Join(g.at, driver.AgentSocket))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			g.conns <- c
			if g.deaf.Load() {
				io.Copy(io.Discard, c)
			}
			g.Serve(c)
		}
	}()
	return g
}

func TestCallersShareAgentConnection(t *testing.T) {
	t.Parallel()
	g := newGuestAgent(t)
	a := new(Agents)
	defer a.Close()
	err := a.WithConn(t.Context(), g.at, func(c *agent.Client) error {
		// A probe that times out must not end the shell of a user.
		_ = a.WithConn(t.Context(), g.at, func(*agent.Client) error { return context.DeadlineExceeded })
		return errors.Join(a.Ping(probeContext(t, ""), g.at), c.Ping(probeContext(t, "")))
	})
	if err != nil || len(g.conns) != 1 {
		t.Fatalf("%v, %d connections", err, len(g.conns))
	}
	(<-g.conns).Close()
	if err := a.Ping(probeContext(t, ""), g.at); err != nil {
		t.Errorf("after the end of the connection: %v", err)
	}
}

// Concurrent writes are not interleaved. Console output is drained, so that it cannot block the
// guest.
func TestConsoleWritersShareConnection(t *testing.T) {
	at := t.TempDir()
	l, err := net.Listen("unix", filepath.Join(at, driver.ConsoleSocket))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	conns := make(chan net.Conn, 4)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			conns <- c
		}
	}()
	k := new(Consoles)
	defer k.Close()
	var wait sync.WaitGroup
	for i := range 8 {
		wait.Go(func() {
			if err := k.Write(t.Context(), at, bytes.Repeat([]byte{'a' + byte(i)}, 100)); err != nil {
				t.Error(err)
			}
		})
	}
	wait.Wait()
	c := <-conns
	if len(conns) != 0 {
		t.Error("two connections to one console")
	}
	got := make([]byte, 800)
	c.SetDeadline(time.Now().Add(10 * time.Second))
	if _, err := io.ReadFull(c, got); err != nil {
		t.Fatal(err)
	}
	for i := 0; i < 800; i += 100 {
		if len(slices.Compact(slices.Clone(got[i:i+100]))) != 1 {
			t.Errorf("pieces are mixed: %s", got[i:i+100])
		}
	}
	if _, err := c.Write(bytes.Repeat([]byte("said "), 1<<20)); err != nil {
		t.Errorf("nobody takes what the console says: %v", err)
	}
	c.Close()
	for range 2 { // the first write may go to the closed connection
		_ = k.Write(t.Context(), at, []byte("x"))
	}
	select {
	case <-conns:
	case <-time.After(waitTimeout):
		t.Error("no new connection after one had ended")
	}
}

func TestCommandCheckReportsEndOfOutput(t *testing.T) {
	t.Parallel()
	g := newGuestAgent(t)
	a := new(Agents)
	defer a.Close()
	for script, want := range map[string]string{
		"cat":                               "<nil>",
		"exit 2":                            "the command ended with exit code 2",
		"printf '%9999s\\033no' >&2; false": "the command ended with exit code 1:  no",
	} {
		h := &blixardv1.Health{Probe: &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{Argv: []string{"sh", "-c", script}}}}
		if err := a.CheckHealth(t.Context(), h, g.at, "", nil); fmt.Sprint(err) != want {
			t.Errorf("%s: got %v, want %s", script, err, want)
		}
	}
}
