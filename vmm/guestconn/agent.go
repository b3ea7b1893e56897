package guestconn

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// Agents are the connections to the agents of guests; the zero value is ready. The socket of an agent
// takes one connection at a time, so all callers share it.
type Agents struct {
	mu     sync.Mutex
	closed bool
	conns  map[string]*agentConn // by socket
}

const (
	agentIdle  = 15 * time.Second       // how long an unused connection is kept
	agentRetry = 200 * time.Millisecond // delay before a request is repeated
)

// agentCallTimeout limits one request to the agent.
var agentCallTimeout = 5 * time.Second

type agentConn struct {
	*agent.Client
	users int
	idle  *time.Timer
}

// WithConn calls do with the connection to the agent at a socket.
func (a *Agents) WithConn(ctx context.Context, socket string, do func(*agent.Client) error) error {
	c, err := a.acquireConn(ctx, socket)
	if err != nil {
		return err
	}
	err = do(c.Client)
	a.mu.Lock()
	defer a.mu.Unlock()
	if c.users--; c.users == 0 && errors.Is(err, context.DeadlineExceeded) {
		c.Close() // the guest may have lost the handshake
	}
	c.idle.Reset(agentIdle)
	return err
}

func (a *Agents) acquireConn(ctx context.Context, socket string) (*agentConn, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return nil, agent.ErrClosed
	}
	c := a.conns[socket]
	if c == nil || c.Closed() {
		port, err := driver.DialHypervisor(ctx, socket) // a Unix socket connects or fails at once
		if err != nil {
			return nil, err
		}
		c = &agentConn{Client: agent.NewClient(port)}
		c.idle = time.AfterFunc(agentIdle, func() { a.closeIdle(socket, c) })
		if a.conns == nil {
			a.conns = map[string]*agentConn{}
		}
		a.conns[socket] = c
	}
	c.users++
	return c, nil
}

func (a *Agents) closeIdle(socket string, c *agentConn) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c.users > 0 {
		return
	}
	c.Close()
	if a.conns[socket] == c {
		delete(a.conns, socket)
	}
}

// Ping returns nil when the agent at a socket responds.
func (a *Agents) Ping(ctx context.Context, socket string) error {
	ping := func(c *agent.Client) error { return c.Ping(ctx) }
	err := a.WithConn(ctx, socket, ping)
	if errors.Is(err, agent.ErrClosed) { // the connection led to an earlier agent
		err = a.WithConn(ctx, socket, ping)
	}
	return err
}

// Close ends all connections.
func (a *Agents) Close() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.closed = true
	for _, c := range a.conns {
		c.idle.Stop()
		c.Close()
	}
}

// WaitUntilUp returns nil when the agent of a booting guest responds. The wait ends with the last error
// when ctx ends, or alive returns false.
func (a *Agents) WaitUntilUp(ctx context.Context, socket string, alive func() bool) error {
	for {
		callCtx, cancel := context.WithTimeout(ctx, agentCallTimeout)
		err := a.Ping(callCtx, socket)
		cancel()
		if err == nil || ctx.Err() != nil || !alive() {
			return err
		}
		select {
		case <-ctx.Done():
		case <-time.After(agentRetry):
		}
	}
}
