package guestconn

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/blixard/blixard/vmm/driver"
)

// Console output goes to a log, which any number of readers can follow. Input goes to the console
// socket, which accepts one connection at a time. So all writers share a connection, and each write
// is sent as a whole.

// Consoles holds the connections to console sockets. The zero value is ready to use.
type Consoles struct {
	mu     sync.Mutex
	closed bool
	conns  map[string]*consoleLine // by socket
}

type consoleLine struct {
	conn    net.Conn
	idle    *time.Timer
	writeMu sync.Mutex // serializes writes
}

const typingIdle = 30 * time.Second

// WriteInput sends data to the console at a socket, and reconnects once if nothing was written.
func (t *Consoles) WriteInput(ctx context.Context, at string, data []byte) error {
	for again := false; ; again = true {
		l, err := t.getConn(ctx, at)
		if err != nil {
			return err
		}
		l.writeMu.Lock()
		deadline, ok := ctx.Deadline()
		if !ok {
			deadline = time.Now().Add(driver.RequestTimeout)
		}
		_ = l.conn.SetWriteDeadline(deadline)
		n, err := l.conn.Write(data)
		l.writeMu.Unlock()
		if err == nil {
			l.idle.Reset(typingIdle)
			return nil
		}
		t.closeConn(at, l)
		if n > 0 || again {
			return fmt.Errorf("the console does not accept input: %w", err)
		}
	}
}

func (t *Consoles) getConn(ctx context.Context, at string) (*consoleLine, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.conns[at]; l != nil {
		return l, nil
	}
	if t.closed {
		return nil, net.ErrClosed
	}
	c, err := driver.DialHypervisor(ctx, at)
	if err != nil {
		return nil, err
	}
	l := &consoleLine{conn: c}
	l.idle = time.AfterFunc(typingIdle, func() { t.closeConn(at, l) })
	if t.conns == nil {
		t.conns = map[string]*consoleLine{}
	}
	t.conns[at] = l
	go func() { // the output is also in the log, but would block the guest if not read
		_, _ = io.Copy(io.Discard, c)
		t.closeConn(at, l)
	}()
	return l, nil
}

func (t *Consoles) closeConn(at string, l *consoleLine) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l.idle.Stop()
	l.conn.Close()
	if t.conns[at] == l {
		delete(t.conns, at)
	}
}

func (t *Consoles) Close() {
	t.mu.Lock()
	t.closed = true
	lines := t.conns
	t.conns = nil
	t.mu.Unlock()
	for _, l := range lines {
		l.idle.Stop()
		l.conn.Close()
	}
}
