package executor

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// ErrTaken means that another daemon is running with this host's identity.
var ErrTaken = errors.New("another daemon on this machine runs as this host")

// hostLock allows only one daemon per host identity, regardless of data directories. The lock file is
// in the run directory, whose name depends only on the identity. The abstract socket covers daemons
// with different run roots. The kernel releases both when the process exits.
type hostLock struct {
	lock   *os.File
	socket net.Listener
}

const hostLockFile = "host.lock"

// hostLockTimeout is how long to wait for the lock of a daemon that has just exited. A child of that
// daemon holds the lock and socket until its exec.
const hostLockTimeout = time.Second

// lockHost takes the lock of a host identity, or returns ErrTaken.
func (l layout) lockHost(clusterID, hostID string) (*hostLock, error) {
	deadline := time.Now().Add(hostLockTimeout)
	for {
		lock, err := l.tryLockHost()
		if !errors.Is(err, ErrTaken) {
			return lock, err
		}
		if time.Now().After(deadline) {
			return nil, fmt.Errorf("%w: cluster %s, host %s. Stop the other daemon, or start this one with an empty data directory and let it join",
				err, clusterID, hostID)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func (l layout) tryLockHost() (*hostLock, error) {
	if err := os.MkdirAll(l.run, 0o700); err != nil {
		return nil, fmt.Errorf("run directory: %w", err)
	}
	if err := checkPrivateDir(filepath.Dir(l.run)); err != nil {
		return nil, err
	}

	file, err := os.OpenFile(filepath.Join(l.run, hostLockFile), os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, fmt.Errorf("run directory: %w", err)
	}
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = file.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, ErrTaken
		}
		return nil, fmt.Errorf("lock %s: %w", file.Name(), err)
	}

	socket, err := net.Listen("unix", "@blixard/"+filepath.Base(l.run))
	if err != nil {
		_ = file.Close()
		if errors.Is(err, unix.EADDRINUSE) {
			return nil, ErrTaken
		}
		return nil, fmt.Errorf("lock of the host: %w", err)
	}
	return &hostLock{lock: file, socket: socket}, nil
}

func (l *hostLock) release() {
	l.socket.Close()
	_ = l.lock.Close() // the file is never written
}

// checkPrivateDir returns an error if another user owns or can write to dir.
func checkPrivateDir(dir string) error {
	var st unix.Stat_t
	if err := unix.Stat(dir, &st); err != nil {
		return fmt.Errorf("run directory %s: %w", dir, err)
	}

	const writableByOthers = unix.S_IWGRP | unix.S_IWOTH
	if int(st.Uid) != os.Geteuid() || st.Mode&writableByOthers != 0 {
		return fmt.Errorf("run directory %s: the directory belongs to user %d and has mode %04o, "+
			"and only the user of the daemon may write to it: use another", dir, st.Uid, st.Mode&0o7777)
	}
	return nil
}
