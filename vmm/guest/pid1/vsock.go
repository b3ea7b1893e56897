//go:build linux && amd64

package pid1

import (
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/agent"
)

// serveVsock serves each connection of the host, and returns only after an error.
func serveVsock(server *agent.Server) error {
	listener, err := unix.Socket(unix.AF_VSOCK, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("vsock: %w", err)
	}
	defer unix.Close(listener)
	if err := listenForHost(listener); err != nil {
		return fmt.Errorf("listen on vsock port %d: %w", agent.Port.Vsock, err)
	}

	for {
		fd, peer, err := unix.Accept4(listener, unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
		if err != nil { // such as a lack of memory
			time.Sleep(vsockRetry)
			continue
		}
		go serveIfFromHost(server, os.NewFile(uintptr(fd), "vsock"), peer)
	}
}

func listenForHost(fd int) error {
	const backlog = 16

	address := &unix.SockaddrVM{CID: unix.VMADDR_CID_ANY, Port: agent.Port.Vsock}
	if err := unix.Bind(fd, address); err != nil {
		return err
	}
	return unix.Listen(fd, backlog)
}

// serveIfFromHost serves a connection of the host, and closes any other. Each user of the guest can connect through
// vsock's loopback, and the agent runs programs as root.
func serveIfFromHost(server *agent.Server, conn *os.File, peer unix.Sockaddr) {
	defer conn.Close()
	if from, ok := peer.(*unix.SockaddrVM); ok && from.CID == unix.VMADDR_CID_HOST {
		_ = server.Serve(conn) // the host connects again
	}
}

const vsockRetry = 100 * time.Millisecond

// dialHost connects to a vsock port of the host, and sends a token.
func dialHost(port uint32, token string) (io.ReadWriteCloser, error) {
	fd, err := unix.Socket(unix.AF_VSOCK, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.Connect(fd, &unix.SockaddrVM{CID: unix.VMADDR_CID_HOST, Port: port}); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}

	conn := os.NewFile(uintptr(fd), "vsock")
	if _, err := conn.WriteString(token); err != nil {
		_ = conn.Close()
		return nil, err
	}
	return conn, nil
}

// confirmedWriter writes to the socket of a shim.Log. Each write waits for the shim's confirmation,
// because a hypervisor drops the data in its buffers when the guest powers off. A snapshot ends the
// connection: the writer then connects again, and repeats the unconfirmed data.
type confirmedWriter struct {
	dial func() (io.ReadWriteCloser, error)

	mu   sync.Mutex
	conn io.ReadWriteCloser // nil after a failure
}

// maxUnconfirmed is in bytes, and fits into the buffers between the guest and the shim.
const maxUnconfirmed = 32 << 10

// connect tries for some seconds, because a connection times out on a busy host.
func (w *confirmedWriter) connect() (err error) {
	for range 50 {
		w.conn, err = w.dial()
		if err == nil {
			break
		}
		time.Sleep(vsockRetry)
	}
	return err
}

func (w *confirmedWriter) Write(p []byte) (written int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()

	for written < len(p) {
		if w.conn == nil {
			if err := w.connect(); err != nil {
				return written, err
			}
		}

		end := min(len(p), written+maxUnconfirmed)
		confirmed, err := w.send(p[written:end])
		written += confirmed
		if err != nil { // the next round connects again
			_ = w.conn.Close()
			w.conn = nil
		}
	}
	return written, nil
}

// send writes p, and returns how many bytes the shim has confirmed.
func (w *confirmedWriter) send(p []byte) (confirmed int, err error) {
	if _, err := w.conn.Write(p); err != nil {
		return 0, err
	}

	for confirmed < len(p) {
		var length [4]byte
		if _, err := io.ReadFull(w.conn, length[:]); err != nil {
			return confirmed, err
		}
		confirmed += int(binary.BigEndian.Uint32(length[:]))
	}
	return confirmed, nil
}
