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
	run, name := filepath.Split(path)
	dirFD, err := openSockets(run)
	if errors.Is(err, fs.ErrNotExist) {
		return dialUnix(ctx, path, path)
	}
	if err != nil {
		return nil, err
	}
	defer unix.Close(dirFD)
	var owner, st unix.Stat_t
	if err := unix.Fstat(dirFD, &owner); err != nil {
		return nil, err
	}
	if int(owner.Uid) == os.Geteuid() {
		return dialUnix(ctx, path, path)
	}
	if to, err := os.Readlink(path); err == nil { // a Nix runner chooses its own names
		name = filepath.Base(to)
	}
	socket, err := unix.Openat(dirFD, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(socket)
	if err := unix.Fstat(socket, &st); err != nil {
		return nil, err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFSOCK {
		return nil, fmt.Errorf("%s: %w: the file is not a socket", path, ErrWrongPeer)
	}
	c, err := dialUnix(ctx, "/proc/self/fd/"+strconv.Itoa(socket), path)
	if err != nil {
		return nil, err
	}
	if err := verifyPeer(c, filepath.Clean(run), owner.Uid); err != nil {
		c.Close()
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return c, nil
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
	c, err := (&net.Dialer{}).DialContext(ctx, "unix", path)
	if op := (*net.OpError)(nil); errors.As(err, &op) {
		err = fmt.Errorf("connect to %s: %w", name, op.Err)
	}
	if err != nil {
		return nil, err
	}
	return c.(*net.UnixConn), nil
}

// verifyPeer returns an error unless c's peer runs as user, and belongs to the VM in the run
// directory.
func verifyPeer(c *net.UnixConn, run string, user uint32) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var peer *unix.Ucred
	var peerErr error
	if err := raw.Control(func(fd uintptr) { peer, peerErr = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) }); err != nil {
		return err
	}
	if peerErr != nil {
		return peerErr
	}
	if peer.Uid != user {
		return fmt.Errorf("%w: process %d of user %d listens there, and the VM has user %d", ErrWrongPeer, peer.Pid, peer.Uid, user)
	}
	st, err := vmdir.ReadState(run)
	if err != nil {
		return err
	}
	pid := int(peer.Pid)
	for range 8 { // the peer may be a descendant of the VM's init
		if pid == st.VM.PID && vmdir.Alive(st.VM) {
			return nil
		}
		if pid, err = vmdir.Parent(pid); err != nil || pid <= 1 {
			break
		}
	}
	return fmt.Errorf("%w: process %d listens there, which is not a child of the VM's process %d", ErrWrongPeer, peer.Pid, st.VM.PID)
}
