package repository

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// scratch is the private directory of one open repository, with credentials and staged data. Its owner holds a lock on
// it, so a directory without a lock is left over from a crash. No file in it needs to survive a power cut.
type scratch struct {
	path string
	lock *os.File
}

func scratchParent(dir string) string { return filepath.Join(dir, "tmp") }

func newScratch(dir string) (*scratch, error) {
	if err := RemoveLeftovers(dir); err != nil {
		return nil, err
	}
	parent := scratchParent(dir)
	if err := os.MkdirAll(parent, 0o700); err != nil {
		return nil, err
	}

	// This lock keeps RemoveLeftovers away until the new directory has its own.
	parentLock, err := lockDir(parent, unix.LOCK_EX)
	if err != nil {
		return nil, err
	}
	defer parentLock.Close()

	path, err := os.MkdirTemp(parent, "")
	if err != nil {
		return nil, err
	}
	lock, err := lockDir(path, unix.LOCK_EX)
	if err != nil {
		return nil, err
	}
	return &scratch{path: path, lock: lock}, nil
}

func (s *scratch) remove() error {
	defer s.lock.Close()
	return os.RemoveAll(s.path)
}

// RemoveLeftovers removes the temporary files that crashed processes have left in a [Config.Dir].
func RemoveLeftovers(dir string) error {
	parent, err := lockDir(scratchParent(dir), unix.LOCK_EX)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer parent.Close()

	names, err := parent.Readdirnames(0)
	if err != nil {
		return err
	}
	for _, name := range names {
		path := filepath.Join(parent.Name(), name)
		lock, err := lockDir(path, unix.LOCK_EX|unix.LOCK_NB)
		if err != nil {
			continue // the directory is in use, or its owner has just removed it
		}

		leftover := scratch{path: path, lock: lock}
		if err := leftover.remove(); err != nil {
			return err
		}
	}
	return nil
}

// lockDir locks a directory until the returned file is closed.
func lockDir(path string, how int) (*os.File, error) {
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(dir.Fd()), how); err != nil {
		return nil, errors.Join(os.NewSyscallError("flock", err), dir.Close())
	}
	return dir, nil
}
