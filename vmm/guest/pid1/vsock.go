//go:build linux && amd64

package pid1

import (
	"cmp"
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
	if err := cmp.Or(unix.Bind(listener, &unix.SockaddrVM{CID: unix.VMADDR_CID_ANY, Port: agent.Port.Vsock}), unix.Listen(listener, 16)); err != nil {
		return fmt.Errorf("listen on vsock port %d: %w", agent.Port.Vsock, err)
	}

	for {
		fd, peer, err := unix.Accept4(listener, unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
		if err != nil { // such as a lack of memory
			time.Sleep(vsockRetry)
			continue
		}
		conn := os.NewFile(uintptr(fd), "vsock")
		go func() {
			defer conn.Close()
			// Each user of the guest can connect through vsock's loopback, and the agent runs programs as root.
			if from, ok := peer.(*unix.SockaddrVM); ok && from.CID == unix.VMADDR_CID_HOST {
				_ = server.Serve(conn) // the host connects again
			}
		}()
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
		n, err := w.send(p[written:min(len(p), written+maxUnconfirmed)])
		written += n
		if err != nil {
			_ = w.conn.Close()
			w.conn = nil
		}
	}
	return written, nil
}

// send writes p, and returns how many bytes the shim has confirmed.
func (w *confirmedWriter) send(p []byte) (confirmed int, err error) {
	_, err = w.conn.Write(p)
	for err == nil && confirmed < len(p) {
		var n [4]byte
		if _, err = io.ReadFull(w.conn, n[:]); err == nil {
			confirmed += int(binary.BigEndian.Uint32(n[:]))
		}
	}
	return confirmed, err
}
