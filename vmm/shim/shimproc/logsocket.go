package shimproc

import (
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// listenForLog serves the socket of a log until the shim exits. Nothing is left to flush then, because
// the writer waits for the confirmation of its data.
func listenForLog(l shim.Log) error {
	var dir unix.Stat_t
	if err := unix.Lstat(filepath.Dir(l.Socket), &dir); err != nil {
		return err
	}

	_ = unix.Unlink(l.Socket) // of an earlier start
	fd, err := listenUnix(l.Socket)
	if err != nil {
		return err
	}
	listener := os.NewFile(uintptr(fd), l.Socket)
	if err := unix.Lchown(l.Socket, int(dir.Uid), -1); err != nil {
		return err
	}

	log, err := appendTo(l)
	if err != nil {
		return err
	}
	go serveLog(listener, l.Token, log)
	return nil
}

// serveLog stores the data of the newest connection with the token. After a snapshot, a hypervisor may
// keep a connection open that the guest has lost.
func serveLog(listener *os.File, token string, log io.Writer) {
	server := &logServer{token: token, log: log}
	for {
		if conn, err := acceptConn(listener); err == nil {
			go server.serveConn(conn)
		}
		time.Sleep(copyPause)
	}
}

// logServer is the state that the connections to one log share.
type logServer struct {
	token   string
	log     io.Writer
	current atomic.Pointer[os.File] // the newest connection with the token
	storing sync.Mutex              // held by the connection that writes to log
}

func (s *logServer) serveConn(conn *os.File) {
	defer conn.Close()
	if !beginsWith(conn, s.token) {
		return
	}

	// Closing the previous connection makes its goroutine release the lock.
	previous := s.current.Swap(conn)
	_ = previous.Close() // nil for the first connection

	s.storing.Lock()
	defer s.storing.Unlock()
	storeAndConfirm(conn, s.log)
}

// tokenTimeout is how long a connection may exist without its token.
const tokenTimeout = 10 * time.Second

func beginsWith(conn *os.File, token string) bool {
	got := make([]byte, len(token))
	_ = conn.SetReadDeadline(time.Now().Add(tokenTimeout)) // a socket supports deadlines
	_, err := io.ReadFull(conn, got)
	_ = conn.SetReadDeadline(time.Time{})
	return err == nil && subtle.ConstantTimeCompare(got, []byte(token)) == 1
}

func acceptConn(listener *os.File) (*os.File, error) {
	raw, err := listener.SyscallConn()
	if err != nil {
		return nil, err
	}

	// Read waits for the listener, and calls the function again, until that returns true.
	var fd int
	var acceptErr error
	waitErr := raw.Read(func(listenerFD uintptr) bool {
		fd, _, acceptErr = unix.Accept4(int(listenerFD), unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
		return acceptErr != unix.EAGAIN
	})
	if err := errors.Join(waitErr, acceptErr); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), listener.Name()), nil
}

// storeAndConfirm confirms data also if the log could not store them. The guest repeats unconfirmed data, and its
// program waits meanwhile, so a full disk would otherwise stop the VM.
func storeAndConfirm(conn *os.File, log io.Writer) {
	buf := make([]byte, copySize)
	for {
		n, err := conn.Read(buf)
		if err != nil {
			return
		}
		_, _ = log.Write(buf[:n])
		if n == len(buf) {
			time.Sleep(copyPause)
		}

		confirmation := binary.BigEndian.AppendUint32(buf[:0], uint32(n))
		if _, err := conn.Write(confirmation); err != nil {
			return
		}
	}
}
