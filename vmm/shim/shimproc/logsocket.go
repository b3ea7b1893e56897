package shimproc

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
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
	log, err := console.Append(l.File, l.Keep)
	if err != nil {
		return err
	}
	go serveLog(listener, log)
	return nil
}

// serveLog stores the data of the newest connection. After a snapshot, a hypervisor may keep a
// connection open that the guest has lost.
func serveLog(listener *os.File, log io.Writer) {
	var current *os.File
	var copying sync.WaitGroup
	for ; ; time.Sleep(copyPause) {
		next, err := acceptConn(listener)
		if err != nil {
			continue
		}
		current.Close()
		copying.Wait()
		current = next
		copying.Go(func() { storeAndConfirm(next, log) })
	}
}

func acceptConn(listener *os.File) (*os.File, error) {
	raw, err := listener.SyscallConn()
	if err != nil {
		return nil, err
	}
	var fd int
	waitErr := raw.Read(func(listener uintptr) bool {
		fd, _, err = unix.Accept4(int(listener), unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK)
		return err != unix.EAGAIN
	})
	if err := errors.Join(waitErr, err); err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), listener.Name()), nil
}

func storeAndConfirm(conn *os.File, log io.Writer) {
	defer conn.Close()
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
		if _, err := conn.Write(binary.BigEndian.AppendUint32(buf[:0], uint32(n))); err != nil {
			return
		}
	}
}
