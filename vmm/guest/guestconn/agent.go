package guestconn

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/guest/agent"
)

// Agents are the connections to the agents of guests; the zero value is ready. The socket of an agent
// takes one connection at a time, so all callers share it.
type Agents struct {
	mu     sync.Mutex
	closed bool
	conns  map[string]*agentConn // by run directory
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

// WithConn calls do with the connection to the agent of the VM in a run directory.
func (a *Agents) WithConn(ctx context.Context, run string, do func(*agent.Client) error) error {
	conn, err := a.acquireConn(ctx, run)
	if err != nil {
		return err
	}
	err = do(conn.Client)

	a.mu.Lock()
	defer a.mu.Unlock()
	conn.users--
	if conn.users == 0 && errors.Is(err, context.DeadlineExceeded) {
		conn.Close() // the guest may have lost the handshake
	}
	conn.idle.Reset(agentIdle)
	return err
}

func (a *Agents) acquireConn(ctx context.Context, run string) (*agentConn, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		return nil, agent.ErrClosed
	}

	conn := a.conns[run]
	if conn == nil || conn.Closed() {
		port, err := dialAgent(ctx, run) // a Unix socket connects or fails at once
		if err != nil {
			return nil, err
		}
		conn = a.addConn(run, port)
	}
	conn.users++
	return conn, nil
}

func (a *Agents) addConn(run string, port io.ReadWriteCloser) *agentConn {
	c := &agentConn{Client: agent.NewClient(port)}
	c.idle = time.AfterFunc(agentIdle, func() { a.closeIdle(run, c) })
	if a.conns == nil {
		a.conns = map[string]*agentConn{}
	}
	a.conns[run] = c
	return c
}

func (a *Agents) closeIdle(run string, c *agentConn) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c.users > 0 {
		return
	}
	c.Close()
	if a.conns[run] == c {
		delete(a.conns, run)
	}
}

// Ping returns nil when the agent of the VM in a run directory responds.
func (a *Agents) Ping(ctx context.Context, run string) error {
	ping := func(c *agent.Client) error { return c.Ping(ctx) }
	err := a.WithConn(ctx, run, ping)
	if errors.Is(err, agent.ErrClosed) { // the connection led to an earlier agent
		err = a.WithConn(ctx, run, ping)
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
func (a *Agents) WaitUntilUp(ctx context.Context, run string, alive func() bool) error {
	for {
		callCtx, cancel := context.WithTimeout(ctx, agentCallTimeout)
		err := a.Ping(callCtx, run)
		cancel()
		if err == nil {
			return nil
		}
		if ctx.Err() != nil || !alive() {
			return err
		}
		ctxtime.Sleep(ctx, agentRetry)
	}
}
