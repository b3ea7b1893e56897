package socket

import (
	"errors"
	"fmt"
	"net"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ErrOtherPIDNamespace is the reason for refusing a process that the daemon can't see, as when the daemon runs in a container.
var ErrOtherPIDNamespace = errors.New("the process is in another PID namespace, so the node can't check that it is not part of a VM")

// Peer is the process at the other end of a connection, as it was when it connected.
type Peer struct {
	PID      int
	UID, GID uint32
	Groups   []uint32
}

// PeerOf returns the process at the other end of a Unix socket.
func PeerOf(c syscall.Conn) (Peer, error) {
	var cred *unix.Ucred
	var groups []uint32
	err := withFD(c, func(fd int) (err error) {
		cred, err = unix.GetsockoptUcred(fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
		if err != nil {
			return err
		}
		groups, err = peerGroups(fd)
		return err
	})
	if err != nil {
		return Peer{}, err
	}
	return Peer{PID: int(cred.Pid), UID: cred.Uid, GID: cred.Gid, Groups: groups}, nil
}

// peerGroups returns the supplementary groups of the peer. Package unix has no function for SO_PEERGROUPS.
func peerGroups(fd int) ([]uint32, error) {
	const gidBytes = 4
	sizeBytes := uint32(64 * gidBytes)
	for {
		// The kernel sets sizeBytes to the size of the list, also if that does not fit.
		groups := make([]uint32, sizeBytes/gidBytes)
		_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, uintptr(fd), unix.SOL_SOCKET, unix.SO_PEERGROUPS,
			uintptr(unsafe.Pointer(&groups[0])), uintptr(unsafe.Pointer(&sizeBytes)), 0)

		switch errno {
		case 0:
			return groups[:sizeBytes/gidBytes], nil
		case unix.ERANGE:
			continue
		case unix.ENOPROTOOPT: // sandboxes such as gVisor
			return nil, nil
		default:
			return nil, errno
		}
	}
}

// withFD calls do with the descriptor of a connection, which stays open meanwhile.
func withFD(c syscall.Conn, do func(fd int) error) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}

	var doErr error
	if err := raw.Control(func(fd uintptr) { doErr = do(int(fd)) }); err != nil {
		return err
	}
	return doErr
}

// checkPeer returns the peer, and why it may not connect.
func (l *Listener) checkPeer(c *net.UnixConn) (Peer, error) {
	peer, err := PeerOf(c)
	if err != nil {
		return Peer{}, err
	}
	if l.cfg.Refuse == nil {
		return peer, nil
	}

	if peer.PID <= 0 {
		return peer, ErrOtherPIDNamespace
	}
	if err := l.cfg.Refuse(peer); err != nil {
		return peer, err
	}
	return peer, checkPeerRunning(c)
}

// checkPeerRunning fails if the process that has connected has ended: Refuse may have looked at another
// process with the same PID.
func checkPeerRunning(c *net.UnixConn) error {
	var pidfd int
	err := withFD(c, func(fd int) (err error) {
		pidfd, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PEERPIDFD)
		return err
	})
	if errors.Is(err, unix.ENOPROTOOPT) { // before Linux 6.5
		return nil
	}
	if err != nil {
		return fmt.Errorf("the process has ended: %w", err)
	}
	defer unix.Close(pidfd)

	// Signal 0 only tests whether the process exists. EPERM means that it does, and belongs to another user.
	err = unix.PidfdSendSignal(pidfd, 0, nil, 0)
	if err != nil && !errors.Is(err, unix.EPERM) {
		return fmt.Errorf("the process has ended: %w", err)
	}
	return nil
}
