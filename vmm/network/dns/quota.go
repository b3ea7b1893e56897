package dns

import (
	"net"
	"net/netip"
	"sync"
	"time"
)

// quota limits how much each client has at once.
type quota struct {
	limit int
	mu    sync.Mutex
	used  map[netip.Addr]int
}

// acquire reports whether the client is below its limit, and if so counts one more.
func (q *quota) acquire(client netip.Addr) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.used == nil {
		q.used = map[netip.Addr]int{}
	}
	if q.used[client] == q.limit {
		return false
	}
	q.used[client]++
	return true
}

func (q *quota) release(client netip.Addr) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.used[client]--
	if q.used[client] == 0 {
		delete(q.used, client)
	}
}

// limitedListener closes the connections of a client that exceed its quota.
type limitedListener struct {
	net.Listener
	quota *quota
}

func (l limitedListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		remote := c.RemoteAddr()
		if remote == nil || !l.quota.acquire(addressOf(remote)) {
			c.Close()
			continue
		}
		release := sync.OnceFunc(func() { l.quota.release(addressOf(remote)) })
		return &limitedConn{Conn: c, remote: remote, release: release}, nil
	}
}

// writeTimeout ends the connection of a client that does not read its answers.
const writeTimeout = 5 * time.Second

type limitedConn struct {
	net.Conn
	remote  net.Addr // gVisor's connections forget it after a reset
	release func()
}

func (c *limitedConn) RemoteAddr() net.Addr { return c.remote }

func (c *limitedConn) Write(b []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(writeTimeout)) // fails only after Close
	return c.Conn.Write(b)
}

func (c *limitedConn) Close() error {
	c.release()
	return c.Conn.Close()
}
