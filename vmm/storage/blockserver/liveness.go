package blockserver

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// IsAnyRunning reports whether a block server has its control socket in dir.
func IsAnyRunning(dir string) bool {
	entries, _ := os.ReadDir(dir) // the directory may not exist
	for _, e := range entries {
		c, err := dialControl(filepath.Join(dir, e.Name()))
		if err == nil {
			c.Close()
			return true
		}

		// A process that hangs accepts no connections, so they fill its backlog.
		if errors.Is(err, unix.EAGAIN) {
			return true
		}
	}
	return false
}

// releaseLocks lets the next block server have the copy. The disk stays open, because a guest may still read it.
func (f *copyFile) releaseLocks() {
	_ = unix.Flock(f.fd, unix.LOCK_UN) // the exit of the process releases it, too
	f.label.Close()
}

// Supervises reports whether s has a block server for a volume, even one that is closing.
func (s *Supervisor) Supervises(volume string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.workers {
		if w.want.Volume == volume {
			return true
		}
	}
	return false
}
