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
	// Group is the name of the group that may connect; empty, or a group that does not exist: only
	// the user of the daemon may.
	Group string
	// Refuse returns why a process may not connect. A nil Refuse admits all.
	Refuse func(Peer) error
	Log    *slog.Logger
}

// Listener accepts the connections of processes that were not refused. They are of type *Conn.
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

// Listen opens the socket, and replaces that of a killed daemon.
func Listen(cfg Config) (*Listener, error) {
	if err := CheckDir(cfg.Dir); err != nil {
		return nil, err
	}
	l := &Listener{cfg: cfg, path: filepath.Join(cfg.Dir, Name)}
	var err error
	l.lock, err = os.OpenFile(l.path+".lock", os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(l.lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		l.lock.Close()
		return nil, fmt.Errorf("%s: %w", l.path, ErrInUse)
	}
	if err := l.bindSocket(); err != nil {
		l.lock.Close()
		return nil, err
	}
	return l, nil
}

// CheckDir fails if any user could have created a directory, as in /tmp, and another user did: the
// socket in it may be that user's.
func CheckDir(dir string) error {
	var st, above unix.Stat_t
	if err := errors.Join(unix.Stat(dir, &st), unix.Stat(filepath.Dir(dir), &above)); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	if int(st.Uid) != os.Geteuid() && above.Mode&0o002 != 0 {
		return fmt.Errorf("%s belongs to user %d, who can replace what is in it", dir, st.Uid)
	}
	return nil
}

// bindSocket creates the socket under a temporary name, and renames it after its permissions are
// set.
func (l *Listener) bindSocket() error {
	temporary := l.path + ".new"
	if err := os.Remove(temporary); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	var err error
	l.UnixListener, err = net.ListenUnix("unix", &net.UnixAddr{Name: temporary, Net: "unix"})
	if err != nil {
		return err
	}
	l.SetUnlinkOnClose(false)
	if err = l.setPermissions(temporary); err == nil {
		err = durable.Rename(temporary, l.path)
	}
	if err != nil {
		l.UnixListener.Close()
		os.Remove(temporary)
	}
	return err
}

// setPermissions restricts the socket to the daemon's user and, if possible, the configured group.
func (l *Listener) setPermissions(socket string) error {
	if l.cfg.Group == "" {
		return os.Chmod(socket, 0o600)
	}
	group, err := user.LookupGroup(l.cfg.Group)
	if errors.As(err, new(user.UnknownGroupError)) {
		return os.Chmod(socket, 0o600)
	}
	if err != nil {
		return err
	}
	id, err := strconv.Atoi(group.Gid)
	if err != nil {
		return err
	}
	if err := os.Chown(socket, -1, id); err != nil {
		l.cfg.Log.Warn("only the user of this daemon can use the socket: the daemon is not a member of the group", "group", l.cfg.Group, "error", err)
		return os.Chmod(socket, 0o600)
	}
	// The members of the group must reach the socket. The other files have modes of their own.
	st, err := os.Stat(l.cfg.Dir)
	if err == nil && st.Mode()&0o001 == 0 {
		err = os.Chmod(l.cfg.Dir, st.Mode().Perm()|0o011)
	}
	return errors.Join(err, os.Chmod(socket, 0o660))
}

// Accept returns the next connection of a process that may connect. The others are closed.
func (l *Listener) Accept() (net.Conn, error) {
	for {
		c, err := l.AcceptUnix()
		if err != nil {
			return nil, err
		}
		peer, err := l.checkPeer(c)
		if err == nil {
			return &Conn{c, peer}, nil
		}
		l.cfg.Log.Warn("a process was refused on the Unix socket", "pid", peer.PID, "uid", peer.UID, "error", err)
		c.Close()
	}
}

// Addr returns the address of the socket.
func (l *Listener) Addr() net.Addr { return &net.UnixAddr{Name: l.path, Net: "unix"} }

// Close removes the socket.
func (l *Listener) Close() error {
	err := l.UnixListener.Close()
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return errors.Join(err, os.Remove(l.path), l.lock.Close())
}
