package e2e

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/blixard/blixard/vmm/network/netnstest"
)

// errPostgres marks the errors that the server has sent.
var errPostgres = errors.New("PostgreSQL")

// postgresConn is a client of a PostgreSQL server that requires no password.
type postgresConn struct {
	net.Conn
	in      *bufio.Reader
	timeout time.Duration // of each query
}

// dialPostgres connects to the published port 5432 of a host, from that host.
func dialPostgres(host *netnstest.Namespace, timeout time.Duration) (*postgresConn, error) {
	conn, err := host.Dial("tcp", nil, "127.0.0.1:5432", time.Second)
	if err != nil {
		return nil, err
	}
	return logInToPostgres(conn, timeout)
}

// logInToPostgres begins a session on a new connection, and closes the connection if that fails.
func logInToPostgres(conn net.Conn, timeout time.Duration) (*postgresConn, error) {
	c := &postgresConn{conn, bufio.NewReader(conn), timeout}
	if _, err := c.exchange("", "\x00\x03\x00\x00user\x00postgres\x00\x00"); err != nil {
		conn.Close()
		return nil, err
	}
	return c, nil
}

// query runs statements, and returns the first column of their rows. Without an error, the server has confirmed the commit.
func (c *postgresConn) query(sql string) ([]string, error) { return c.exchange("Q", sql+"\x00") }

func (c *postgresConn) exchange(kind, body string) (column []string, err error) {
	_ = c.SetDeadline(time.Now().Add(c.timeout))
	if _, err := c.Write(append(binary.BigEndian.AppendUint32([]byte(kind), uint32(4+len(body))), body...)); err != nil {
		return nil, err
	}
	for header := make([]byte, 5); ; {
		if _, err := io.ReadFull(c.in, header); err != nil {
			return nil, err
		}
		message := make([]byte, binary.BigEndian.Uint32(header[1:])-4)
		if _, err := io.ReadFull(c.in, message); err != nil {
			return nil, err
		}
		switch header[0] {
		case 'D':
			column = append(column, string(message[6:][:binary.BigEndian.Uint32(message[2:])]))
		case 'E':
			return nil, fmt.Errorf("%w: %q", errPostgres, message)
		case 'Z':
			return column, nil
		}
	}
}

func insertRecord(id string) string {
	return fmt.Sprintf("insert into records values (%s, repeat(md5('%[1]s'), 8))", id)
}
