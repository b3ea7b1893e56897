package guestconn

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// SendIdentity passes driver.IdentityFile to a guest from a template, with the time and a fresh seed, and deletes the file.
// The call may be repeated. commit is called when the agent has responded: after it, the guest may run its program.
func (a *Agents) SendIdentity(ctx context.Context, run string, commit func() error) error {
	file := filepath.Join(run, driver.IdentityFile)
	identity, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("read the identity of the guest: %w", err)
	}

	return a.WithConn(ctx, run, func(c *agent.Client) error {
		// Without an identity, the call only waits for the agent.
		if err := c.SetIdentity(ctx, nil, agent.Restored{}); err != nil {
			return fmt.Errorf("reach the agent of the template: %w", err)
		}
		if err := commit(); err != nil {
			return err
		}

		restored := agent.Restored{Seed: make([]byte, seedSize), UnixNS: time.Now().UnixNano()}
		rand.Read(restored.Seed)
		if err := c.SetIdentity(ctx, identity, restored); err != nil {
			return fmt.Errorf("send the guest its identity: %w", err)
		}
		if err := os.Remove(file); err != nil {
			return fmt.Errorf("remove the identity that was sent: %w", err)
		}
		return nil
	})
}

// ConnectEarly connects to the port of a guest whose memory is not loaded yet. The connection sends nothing
// until loaded is closed.
func (a *Agents) ConnectEarly(ctx context.Context, run string, loaded <-chan struct{}) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	if old := a.conns[run]; old != nil {
		old.Close()
	}
	port, err := dialAgent(ctx, run)
	if err != nil {
		return fmt.Errorf("connect to the agent: %w", err)
	}
	a.addConn(run, delayedPort{ReadWriteCloser: port, begin: loaded})
	return nil
}

// delayedPort delays all writes until begin is closed.
type delayedPort struct {
	io.ReadWriteCloser
	begin <-chan struct{}
}

func (p delayedPort) Write(b []byte) (int, error) {
	<-p.begin
	return p.ReadWriteCloser.Write(b)
}
