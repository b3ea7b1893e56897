package vmdir

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// CgroupEmpty reports whether a cgroup and its descendants have no processes. A missing cgroup is
// empty.
func CgroupEmpty(dir string) (bool, error) {
	events, err := os.ReadFile(filepath.Join(dir, "cgroup.events"))
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ENODEV) {
		_, err := os.Stat(dir)
		if errors.Is(err, os.ErrNotExist) {
			return true, nil
		}
		return false, fmt.Errorf("%s is not a cgroup of version 2", dir)
	}
	if err != nil {
		return false, fmt.Errorf("check whether the cgroup is empty: %w", err)
	}
	return bytes.Contains(events, []byte("populated 0\n")), nil
}

// IsCgroupFrozen reports whether a shim has frozen a cgroup. A cgroup that can't be read is not frozen.
func IsCgroupFrozen(dir string) bool {
	value, _ := os.ReadFile(filepath.Join(dir, "cgroup.freeze"))
	return string(value) == "1\n"
}

// KillCgroup kills the processes that a shim has left in its cgroup, and removes the cgroup. KillCgroup waits
// at most timeout for them to end.
func KillCgroup(dir string, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	for {
		// CgroupEmpty shows whether the kill has worked, so other errors need no check.
		err := os.WriteFile(filepath.Join(dir, "cgroup.kill"), []byte("1"), 0)
		if errors.Is(err, os.ErrNotExist) {
			return nil
		}

		empty, err := CgroupEmpty(dir)
		if err != nil {
			return err
		}
		if empty {
			break
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("cgroup %s is not empty", dir)
		}
		time.Sleep(2 * time.Millisecond)
	}

	if err := unix.Rmdir(dir); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("remove the cgroup %s: %w", dir, err)
	}
	return nil
}
