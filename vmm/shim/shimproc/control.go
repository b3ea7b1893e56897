package shimproc

import (
	"bytes"
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// controlSocket is the socket that daemons connect to. A daemon can't block the shim: it is disconnected if
// it does not read, or sends too long a line.
type controlSocket struct {
	path   string
	fd     int    // -1: not open
	lastID uint64 // of the newest connection
	conns  []*conn
}

type conn struct {
	id   uint64
	fd   int
	buf  []byte // an incomplete line
	gone bool   // closeEnded will close the connection
}

const maxConns = 16

func (d *controlSocket) open(dir string) error {
	path, err := vmdir.SocketPath(dir)
	if err != nil {
		return err
	}
	fd, err := listenUnix(path)
	if err != nil {
		return err
	}
	d.path = path
	d.fd = fd
	return nil
}

// listenUnix returns a listening socket that does not block, with the mode 0600.
func listenUnix(path string) (int, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return -1, err
	}

	if err := bindAndListen(fd, path); err != nil {
		_ = unix.Close(fd)
		return -1, os.NewSyscallError("listen on "+path, err)
	}
	return fd, nil
}

func bindAndListen(fd int, path string) error {
	const backlog = 128

	if err := bindPrivate(fd, path); err != nil {
		return err
	}
	return unix.Listen(fd, backlog)
}

// bindPrivate binds a socket to a new file with the mode 0600.
func bindPrivate(fd int, path string) error {
	oldMask := unix.Umask(0o177)
	defer unix.Umask(oldMask)
	return unix.Bind(fd, &unix.SockaddrUnix{Name: path})
}

func (d *controlSocket) close() {
	if d.fd < 0 {
		return
	}

	_ = unix.Close(d.fd)
	_ = unix.Unlink(d.path) // we hold the lock: it is ours
	for _, c := range d.conns {
		_ = unix.Close(c.fd)
	}
	d.conns = nil
	d.fd = -1
}

// accept accepts a connection, and sends the hello.
func (d *controlSocket) accept(state shim.State) {
	fd, _, err := unix.Accept4(d.fd, unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
	if err != nil {
		return
	}
	if len(d.conns) >= maxConns { // the oldest is most likely abandoned
		d.conns[0].gone = true
		d.closeEnded()
	}

	d.lastID++
	c := &conn{id: d.lastID, fd: fd}
	d.conns = append(d.conns, c)
	c.sendMessage(shim.Message{Type: shim.MsgHello, Min: shim.ProtocolMin, Max: shim.ProtocolMax, State: &state})
}

func (d *controlSocket) sendTo(id uint64, m shim.Message) {
	for _, c := range d.conns {
		if c.id == id {
			c.sendMessage(m)
		}
	}
}

func (d *controlSocket) sendToAll(m shim.Message) {
	for _, c := range d.conns {
		c.sendMessage(m)
	}
}

// closeEnded closes the connections that are gone.
func (d *controlSocket) closeEnded() {
	kept := d.conns[:0]
	for _, c := range d.conns {
		if c.gone {
			_ = unix.Close(c.fd)
		} else {
			kept = append(kept, c)
		}
	}
	d.conns = kept
}

// sendMessage sends one line. An incomplete write ends the connection.
func (c *conn) sendMessage(m shim.Message) {
	if c.gone {
		return
	}

	line := shim.EncodeLine(m)
	for {
		n, err := unix.SendmsgN(c.fd, line, nil, nil, unix.MSG_NOSIGNAL)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		c.gone = n != len(line)
		return
	}
}

// readRequests reads the available data, and queues each complete request.
func (c *conn) readRequests(queue func(shim.Input)) {
	var chunk [1024]byte
	n, err := readRetrying(c.fd, chunk[:])
	if errors.Is(err, unix.EAGAIN) {
		return
	}
	if err != nil || n == 0 {
		c.gone = true
		return
	}

	c.buf = append(c.buf, chunk[:n]...)
	for {
		line, rest, whole := bytes.Cut(c.buf, []byte("\n"))
		if !whole {
			break
		}
		request, err := shim.DecodeRequest(line)
		if err != nil {
			c.gone = true
			return
		}
		queue(shim.Input{Kind: shim.Asked, Conn: c.id, Request: request})
		c.buf = append([]byte(nil), rest...)
	}

	if len(c.buf) > shim.MaxLine {
		c.gone = true
	}
}
