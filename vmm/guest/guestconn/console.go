package guestconn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/driver"
)

// Console output goes to a log, which any number of readers can follow. Input goes to a FIFO, or to
// a socket that accepts one connection at a time. So all writers share a connection, and each write is
// sent as a whole.

// Consoles holds the connections to console sockets. The zero value is ready to use.
type Consoles struct {
	mu     sync.Mutex
	closed bool
	conns  map[string]*consoleConn // by socket
}

type consoleConn struct {
	conn    net.Conn
	idle    *time.Timer
	writeMu sync.Mutex // serializes writes
}

const consoleIdle = 30 * time.Second

// Write types on the console of the VM in a run directory.
func (cs *Consoles) Write(ctx context.Context, run string, data []byte) error {
	pipe, err := os.OpenFile(filepath.Join(run, driver.InputPipe), os.O_WRONLY|unix.O_NONBLOCK|unix.O_NOFOLLOW, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return cs.writeSocket(ctx, filepath.Join(run, driver.ConsoleSocket), data)
	}
	if err != nil {
		return fmt.Errorf("the console does not accept input: %w", err)
	}
	defer pipe.Close() // closing a FIFO loses no data
	stopWatching := context.AfterFunc(ctx, func() { _ = pipe.Close() })
	defer stopWatching()

	_ = pipe.SetWriteDeadline(time.Now().Add(driver.RequestTimeout)) // a FIFO supports deadlines
	if _, err := pipe.Write(data); err != nil {
		return fmt.Errorf("the console does not accept input: %w", err)
	}
	return nil
}

// writeSocket sends data to the console at a socket, and reconnects once if nothing was written.
func (cs *Consoles) writeSocket(ctx context.Context, socket string, data []byte) error {
	mayRetry := true
	for {
		shared, err := cs.getConn(ctx, socket)
		if err != nil {
			return fmt.Errorf("connect to the console: %w", err)
		}

		written, err := shared.write(ctx, data)
		if err == nil {
			shared.idle.Reset(consoleIdle)
			return nil
		}

		// After a partial write, a retry would type some bytes twice.
		cs.closeConn(socket, shared)
		if written > 0 || !mayRetry {
			return fmt.Errorf("the console does not accept input: %w", err)
		}
		mayRetry = false
	}
}

func (c *consoleConn) write(ctx context.Context, data []byte) (int, error) {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()

	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(driver.RequestTimeout)
	}
	_ = c.conn.SetWriteDeadline(deadline)
	return c.conn.Write(data)
}

func (cs *Consoles) getConn(ctx context.Context, socket string) (*consoleConn, error) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if shared := cs.conns[socket]; shared != nil {
		return shared, nil
	}
	if cs.closed {
		return nil, net.ErrClosed
	}

	conn, err := driver.DialHypervisor(ctx, socket)
	if err != nil {
		return nil, err
	}
	shared := &consoleConn{conn: conn}
	shared.idle = time.AfterFunc(consoleIdle, func() { cs.closeConn(socket, shared) })
	if cs.conns == nil {
		cs.conns = map[string]*consoleConn{}
	}
	cs.conns[socket] = shared

	go func() { // the output is also in the log, but would block the guest if not read
		_, _ = io.Copy(io.Discard, conn)
		cs.closeConn(socket, shared)
	}()
	return shared, nil
}

func (cs *Consoles) closeConn(socket string, shared *consoleConn) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	shared.idle.Stop()
	shared.conn.Close()
	if cs.conns[socket] == shared {
		delete(cs.conns, socket)
	}
}

// Close ends all connections.
func (cs *Consoles) Close() {
	cs.mu.Lock()
	cs.closed = true
	conns := cs.conns
	cs.conns = nil
	cs.mu.Unlock()

	for _, shared := range conns {
		shared.idle.Stop()
		shared.conn.Close()
	}
}
