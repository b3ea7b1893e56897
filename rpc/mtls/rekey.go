package mtls

import (
	"fmt"
	"net"
	"os"
)

// Rekey replaces the credentials of Open with a new key, and a self-signed certificate. Rekey closes the
// connections that were dialed with the old key, because transports would reuse them.
func (t *TLS) Rekey() error {
	if err := os.RemoveAll(t.dir); err != nil {
		return fmt.Errorf("delete the old key: %w", err)
	}
	fresh, err := Open(t.dir)
	if err != nil {
		return fmt.Errorf("create a new key: %w", err)
	}

	t.pair.Store(fresh.pair.Load())
	t.endorsements.Store(fresh.endorsements.Load())
	for conn := range t.dialed.Range {
		_ = conn.(*dialedConn).Close() // its user may have closed it meanwhile
	}
	return nil
}

// dialedConn is a connection that Rekey closes.
type dialedConn struct {
	net.Conn
	owner *TLS
}

// track returns a connection that is in t.dialed until it is closed.
func (t *TLS) track(conn net.Conn) net.Conn {
	tracked := &dialedConn{Conn: conn, owner: t}
	t.dialed.Store(tracked, nil)
	return tracked
}

func (c *dialedConn) Close() error {
	c.owner.dialed.Delete(c)
	return c.Conn.Close()
}
