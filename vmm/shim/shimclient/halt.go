package shimclient

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// haltTimeout is how long a killed process may take to begin its exit.
const haltTimeout = 5 * time.Second

// Halt kills the shim of a directory and its VM, as the end of a lease does, and keeps a late shim from starting
// the VM. Unlike Sweep and Dead, it does not wait for threads that are stuck in the kernel: they run no more code
// of their program. The caller must not be spawning a shim there.
func Halt(dir string) error {
	// Without start.json, a late shim starts nothing. A shim removes the old shim.json before it reads start.json, so
	// from here on, a shim.json that is missing or old means one of two things: the shim has not published its
	// process yet, or it will find no request.
	err := os.Remove(filepath.Join(dir, vmdir.StartFile))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("withdraw the start request: %w", err)
	}

	state, err := readState(dir)
	if errors.Is(err, os.ErrNotExist) {
		return checkUnlocked(dir)
	}
	if err != nil {
		return err
	}
	if err := haltProcess(state.Shim); err != nil {
		return fmt.Errorf("kill the shim: %w", err)
	}

	// The shim may have forked since the first look.
	state, err = readState(dir)
	if errors.Is(err, os.ErrNotExist) {
		return checkUnlocked(dir)
	}
	if err != nil {
		return err
	}
	if state.Cgroup != "" {
		_ = vmdir.KillCgroup(state.Cgroup, 0) // fails while a thread is stuck, but has sent the signals
	}
	if err := haltProcess(state.VM); err != nil {
		return fmt.Errorf("kill the VM: %w", err)
	}
	return nil
}

// checkUnlocked returns an error if a process holds the lock of a directory that has no shim.json.
func checkUnlocked(dir string) error {
	isHeld, err := vmdir.Held(vfs.OS, dir)
	if err != nil {
		return err
	}
	if isHeld {
		return errors.New("a shim is starting, and has not published its process yet")
	}
	return nil
}

// haltProcess kills a process, and waits until its first thread exits. That thread has forked the children of a shim
// or an init, so its exit kills them.
func haltProcess(p shim.Process) error {
	if !vmdir.Alive(p) {
		return nil
	}
	if err := vmdir.KillProcess(p); err != nil {
		return err
	}

	deadline := time.Now().Add(haltTimeout)
	for !vmdir.IsExiting(p) {
		if time.Now().After(deadline) {
			return fmt.Errorf("the process %d is stuck in the kernel", p.PID)
		}
		time.Sleep(5 * time.Millisecond)
	}
	return nil
}
