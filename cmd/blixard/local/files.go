package local

import (
	"encoding/json"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable"
)

// tryLock locks a file until it is closed. The error is EWOULDBLOCK if another process has the lock.
func tryLock(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		_ = f.Close()
		return nil, err
	}
	return f, nil
}

// probeLock returns the error of tryLock, and releases the lock at once.
func probeLock(path string) error {
	f, err := tryLock(path)
	if err != nil {
		return err
	}
	_ = f.Close() // nothing was written
	return nil
}

func readJSON(path string, v any) error {
	b, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(b, v)
}

// writeJSON replaces a file atomically. Each field has its own line, for scripts.
func writeJSON(path string, v any) error {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	return durable.WriteFile(path, append(b, '\n'), 0o600)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
