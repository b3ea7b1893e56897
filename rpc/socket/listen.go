package socket

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable"
)

const (
	// Name is the name of the socket in the run directory.
	Name = "blixard.sock"
	// Group is the group whose members may use the API, if it exists.
	Group = "blixard"
)

// ErrInUse reports that another daemon serves the socket.
var ErrInUse = errors.New("another daemon serves this socket")

// Config holds the options of Listen.
type Config struct {
	// Dir is the directory of the socket.
	Dir string
	// Group is the name of the group that may connect. If the name is empty, or the group does not exist,
	// only the user of the daemon may.
	Group string
	// Refuse returns why a process may not connect. A nil Refuse admits all.
	Refuse func(Peer) error
	Log    *slog.Logger
}

// Listener accepts connections of type *Conn, and of type *RefusedConn from the processes that may not use the API.
type Listener struct {
	*net.UnixListener
	cfg  Config
	path string
	lock *os.File
}

// Conn is a connection of a process on this machine.
type Conn struct {
	*net.UnixConn
	Peer Peer
}

// RefusedConn is the connection of a process that may only read why it is refused. A client would take a connection
// that is just closed for a restart of the daemon, and retry until its timeout.
type RefusedConn struct {
	net.Conn
	Reason error
}

// refusedConnTime is how long a refused process can occupy a connection.
const refusedConnTime = 5 * time.Second

// Listen opens the socket, and replaces that of a killed daemon. The error wraps ErrInUse if another daemon runs.
func Listen(cfg Config) (*Listener, error) {
	if err := CheckDir(cfg.Dir); err != nil {
		return nil, err
	}

	// The kernel releases the lock of a killed daemon, whose socket stays in the directory.
	path := filepath.Join(cfg.Dir, Name)
	lock, err := os.OpenFile(path+".lock", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the lock of the socket: %w", err)
	}
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = lock.Close()
		return nil, fmt.Errorf("%s: %w", path, ErrInUse)
	}

	l := &Listener{cfg: cfg, path: path, lock: lock}
	if err := l.bindSocket(); err != nil {
		_ = lock.Close()
		return nil, err
	}
	return l, nil
}

// CheckDir fails if any user could have created a directory, as in /tmp, and another user did: the
// socket in it may be that user's.
func CheckDir(dir string) error {
	var own, parent unix.Stat_t
	if err := unix.Stat(dir, &own); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	if err := unix.Stat(filepath.Dir(dir), &parent); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}

	belongsToOther := int(own.Uid) != os.Geteuid()
	anyoneCanCreate := parent.Mode&unix.S_IWOTH != 0
	if belongsToOther && anyoneCanCreate {
		return fmt.Errorf("%s belongs to user %d, who can replace what is in it", dir, own.Uid)
	}
	return nil
}

// bindSocket creates the socket under a temporary name, and renames it after its permissions are
// set.
func (l *Listener) bindSocket() error {
	temporary := l.path + ".new"
	if err := os.Remove(temporary); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove an unfinished socket: %w", err)
	}

	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: temporary, Net: "unix"})
	if err != nil {
		return err
	}
	listener.SetUnlinkOnClose(false) // it would remove the temporary name

	if err := l.publish(temporary); err != nil {
		_ = listener.Close()
		_ = os.Remove(temporary)
		return err
	}
	l.UnixListener = listener
	return nil
}

// publish gives a new socket its permissions, and then its final name.
func (l *Listener) publish(temporary string) error {
	if err := l.setPermissions(temporary); err != nil {
		return fmt.Errorf("set the permissions of the socket: %w", err)
	}
	return durable.Rename(temporary, l.path)
}

// setPermissions restricts the socket to the daemon's user and, if possible, the configured group.
func (l *Listener) setPermissions(socket string) error {
	hasGroup, err := l.giveToGroup(socket)
	if err != nil {
		return err
	}
	if !hasGroup {
		return os.Chmod(socket, 0o600)
	}

	if err := makeSearchable(l.cfg.Dir); err != nil {
		return err
	}
	return os.Chmod(socket, 0o660)
}

// giveToGroup changes the group of the socket to the configured one, and reports whether that was possible.
func (l *Listener) giveToGroup(socket string) (bool, error) {
	if l.cfg.Group == "" {
		return false, nil
	}
	group, err := user.LookupGroup(l.cfg.Group)
	if errors.As(err, new(user.UnknownGroupError)) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	gid, err := strconv.Atoi(group.Gid)
	if err != nil {
		return false, err
	}

	const sameOwner = -1
	if err := os.Chown(socket, sameOwner, gid); err != nil {
		l.cfg.Log.Warn("only the user of this daemon can use the socket: the daemon is not a member of the group", "group", l.cfg.Group, "error", err)
		return false, nil
	}
	return true, nil
}

// makeSearchable lets all users pass through a directory, so that the members of the group reach the socket.
// The other files have modes of their own.
func makeSearchable(dir string) error {
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	if info.Mode()&unix.S_IXOTH != 0 {
		return nil
	}
	return os.Chmod(dir, info.Mode().Perm()|unix.S_IXGRP|unix.S_IXOTH)
}

// Accept returns the next connection.
func (l *Listener) Accept() (net.Conn, error) {
	conn, err := l.AcceptUnix()
	if err != nil {
		return nil, err
	}

	peer, err := l.checkPeer(conn)
	if err != nil {
		l.cfg.Log.Warn("a process was refused on the Unix socket", "pid", peer.PID, "uid", peer.UID, "error", err)
		time.AfterFunc(refusedConnTime, func() { _ = conn.Close() }) // an HTTP server would replace a deadline
		return &RefusedConn{Conn: conn, Reason: err}, nil
	}
	return &Conn{UnixConn: conn, Peer: peer}, nil
}

// Addr returns the address of the socket.
func (l *Listener) Addr() net.Addr { return &net.UnixAddr{Name: l.path, Net: "unix"} }

// Close stops listening, removes the socket and releases its lock.
func (l *Listener) Close() error {
	err := l.UnixListener.Close()
	if errors.Is(err, net.ErrClosed) { // a second call must not remove the socket of the next daemon
		return nil
	}
	return errors.Join(err, os.Remove(l.path), l.lock.Close())
}
