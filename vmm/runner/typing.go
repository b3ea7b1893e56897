package runner

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"sync"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Console output goes to a log, which any number of readers can follow. Input goes to the console
// socket, which accepts one connection at a time. So all writers share a connection, and each write
// is sent as a whole.

// consoleConns holds the connections to console sockets. The zero value is ready to use.
type consoleConns struct {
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

// writeInput sends data to the console at a socket, and reconnects once if nothing was written.
func (t *consoleConns) writeInput(ctx context.Context, at string, data []byte) error {
	for again := false; ; again = true {
		l, err := t.getConn(ctx, at)
		if err != nil {
			return err
		}
		l.writeMu.Lock()
		deadline, ok := ctx.Deadline()
		if !ok {
			deadline = time.Now().Add(requestTimeout)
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

func (t *consoleConns) getConn(ctx context.Context, at string) (*consoleLine, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.conns[at]; l != nil {
		return l, nil
	}
	if t.closed {
		return nil, net.ErrClosed
	}
	c, err := dialHypervisor(ctx, at)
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

func (t *consoleConns) closeConn(at string, l *consoleLine) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l.idle.Stop()
	l.conn.Close()
	if t.conns[at] == l {
		delete(t.conns, at)
	}
}

func (t *consoleConns) close() {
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

// ErrNoConsole means that a VM's console does not accept input.
var ErrNoConsole = errors.New("its console does not support input")

// WriteConsole sends input to the console of a VM on this host.
func (h *Host) WriteConsole(ctx context.Context, uid string, data []byte) error {
	if err := h.checkRunning(uid); err != nil {
		return err
	}
	if rec, _ := readRecord(h.paths.stateOf(uid)); rec != nil && rec.Nix != nil {
		return writeInput(ctx, h.paths.runOf(uid), data)
	}
	if why := h.whyUnsupported(uid, logv1.Capability_CAPABILITY_CONSOLE); why != "" {
		return fmt.Errorf("%w: %s", ErrNoConsole, why)
	}
	return h.typing.writeInput(ctx, filepath.Join(h.paths.runOf(uid), consoleSocket), data)
}
