package driver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// ErrWrongPeer means that the process on a hypervisor's socket is not that hypervisor.
var ErrWrongPeer = errors.New("the socket does not belong to the VM's hypervisor")

// DialHypervisor connects to a socket in a VM's run directory.
//
// A hypervisor with its own user controls the directory with its sockets. A symlink there could make
// the daemon, as root, send this VM's commands to another VM or to itself. So DialHypervisor follows
// no such symlink, and connects through the descriptor that it has checked. The peer must be a
// process of this VM, with the VM's user.
func DialHypervisor(ctx context.Context, path string) (*net.UnixConn, error) {
	run := filepath.Dir(path)
	dirFD, err := openSockets(run)
	if errors.Is(err, fs.ErrNotExist) {
		return dialUnix(ctx, path, path)
	}
	if err != nil {
		return nil, fmt.Errorf("find the sockets of the hypervisor: %w", err)
	}
	defer unix.Close(dirFD)

	// The owner of the directory is the hypervisor's user. The daemon's own user needs no checks.
	var dirStat unix.Stat_t
	if err := unix.Fstat(dirFD, &dirStat); err != nil {
		return nil, fmt.Errorf("find the owner of the directory of %s: %w", path, err)
	}
	if int(dirStat.Uid) == os.Geteuid() {
		return dialUnix(ctx, path, path)
	}

	conn, err := dialWithoutFollowing(ctx, dirFD, path)
	if err != nil {
		return nil, err
	}
	if err := verifyPeer(conn, run, dirStat.Uid); err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return conn, nil
}

// dialWithoutFollowing connects to the socket in the directory dirFD that path stands for. The function
// follows no symlink in that directory.
func dialWithoutFollowing(ctx context.Context, dirFD int, path string) (*net.UnixConn, error) {
	name := filepath.Base(path)
	if target, err := os.Readlink(path); err == nil { // a Nix runner chooses its own names
		name = filepath.Base(target)
	}

	socketFD, err := unix.Openat(dirFD, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(socketFD)

	var stat unix.Stat_t
	if err := unix.Fstat(socketFD, &stat); err != nil {
		return nil, fmt.Errorf("check the file type of %s: %w", path, err)
	}
	if stat.Mode&unix.S_IFMT != unix.S_IFSOCK {
		return nil, fmt.Errorf("%s: %w: the file is not a socket", path, ErrWrongPeer)
	}

	return dialUnix(ctx, "/proc/self/fd/"+strconv.Itoa(socketFD), path)
}

// openSockets opens the hypervisor's socket directory: HypervisorDir, or the target of WorkLink for
// a Nix VM. The error is fs.ErrNotExist if the sockets are directly in the run directory.
func openSockets(run string) (int, error) {
	dir := filepath.Join(run, HypervisorDir)
	if to, err := os.Readlink(filepath.Join(run, WorkLink)); err == nil {
		dir = to
	}

	fd, err := unix.Open(dir, unix.O_PATH|unix.O_DIRECTORY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, &fs.PathError{Op: "open", Path: dir, Err: err}
	}
	return fd, nil
}

// dialUnix connects to path, and uses name in errors.
func dialUnix(ctx context.Context, path, name string) (*net.UnixConn, error) {
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, "unix", path)
	if opErr, ok := errors.AsType[*net.OpError](err); ok {
		return nil, fmt.Errorf("connect to %s: %w", name, opErr.Err)
	}
	if err != nil {
		return nil, err
	}
	return conn.(*net.UnixConn), nil
}

// verifyPeer returns an error unless the peer of conn runs as user, and belongs to the VM in the run
// directory.
func verifyPeer(conn *net.UnixConn, run string, user uint32) error {
	peer, err := peerCredentials(conn)
	if err != nil {
		return err
	}
	if peer.Uid != user {
		return fmt.Errorf("%w: process %d of user %d listens there, and the VM has user %d",
			ErrWrongPeer, peer.Pid, peer.Uid, user)
	}

	state, err := vmdir.ReadState(run)
	if err != nil {
		return err
	}
	if !descendsFrom(int(peer.Pid), state.VM) {
		return fmt.Errorf("%w: process %d listens there, which is not a child of the VM's process %d",
			ErrWrongPeer, peer.Pid, state.VM.PID)
	}
	return nil
}

func peerCredentials(conn *net.UnixConn) (*unix.Ucred, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}

	var peer *unix.Ucred
	var peerErr error
	err = raw.Control(func(fd uintptr) {
		peer, peerErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	if err != nil {
		return nil, err
	}
	return peer, peerErr
}

// descendsFrom reports whether pid is the live process ancestor, or one of its near descendants.
func descendsFrom(pid int, ancestor shim.Process) bool {
	const maxGenerations = 8
	for range maxGenerations {
		if pid == ancestor.PID && vmdir.Alive(ancestor) {
			return true
		}

		parent, err := vmdir.Parent(pid)
		if err != nil || parent <= 1 {
			return false
		}
		pid = parent
	}
	return false
}
