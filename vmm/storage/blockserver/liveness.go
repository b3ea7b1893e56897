package blockserver

import (
	"errors"
	"net"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// IsAnyRunning reports whether a block server has its control socket in dir, or the directory can't be read.
func IsAnyRunning(dir string) bool {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return !errors.Is(err, os.ErrNotExist)
	}

	for _, entry := range entries {
		conn, err := dialControl(filepath.Join(dir, entry.Name()))
		if err == nil {
			conn.Close()
			return true
		}

		// A process that hangs accepts no connections, so they fill its backlog.
		if errors.Is(err, unix.EAGAIN) {
			return true
		}
	}
	return false
}

// Kill ends the block servers with a control socket in dir, as a crash of their host would.
func Kill(dir string) error {
	var errs []error
	entries, _ := os.ReadDir(dir) // the directory may not exist
	for _, entry := range entries {
		conn, err := dialControl(filepath.Join(dir, entry.Name()))
		if err != nil {
			continue // the process has ended
		}
		errs = append(errs, killPeer(conn), conn.Close())
	}
	return errors.Join(errs...)
}

// killPeer kills the process that listens on a control socket, unless the connection has ended.
func killPeer(conn *net.UnixConn) (err error) {
	withFD(conn, func(fd int) { err = killPeerOf(fd) })
	return err
}

func killPeerOf(socket int) error {
	peer, err := unix.GetsockoptUcred(socket, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return err
	}
	if peer.Pid <= 0 { // the process is in another namespace
		return nil
	}

	// A process closes its sockets before its pid is free. So if the connection is still open afterwards, Identify has
	// seen that process, and not a later one with the same pid.
	process := vmdir.Identify(int(peer.Pid))
	hasEnded, err := isHungUp(socket)
	if err != nil || hasEnded {
		return err
	}
	return vmdir.KillProcess(process)
}

// isHungUp reports whether the other side has closed a socket.
func isHungUp(socket int) (bool, error) {
	state := []unix.PollFd{{Fd: int32(socket)}}
	for {
		_, err := unix.Poll(state, 0)
		if err != unix.EINTR {
			return state[0].Revents&unix.POLLHUP != 0, err
		}
	}
}
