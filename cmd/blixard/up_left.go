package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim/shims"
)

// A 'blixard up' that gets SIGKILL cannot clean up. The nodes get SIGTERM from the kernel and, like
// any daemon, leave their VMs running. With several nodes the VMs end with their leases, but a
// single host has no leases. So the next 'blixard up' looks for abandoned clusters in the temporary
// directory, kills their VMs, and reports that. A cluster with --keep or --dir is left alone, and
// can be started again with its VMs.

// upLock is the file that a running 'blixard up' locks in its directory.
const upLock = "up.lock"

// lockDir locks the directory until this process exits.
func (u *upCluster) lockDir() error {
	lock, err := lockUp(u.dir)
	if err != nil {
		u.Keep = true // the directory belongs to another process
		return fmt.Errorf("%s: another 'blixard up' runs that cluster: %w", u.dir, err)
	}
	u.lock = lock
	return nil
}

func lockUp(dir string) (*os.File, error) {
	f, err := os.OpenFile(filepath.Join(dir, upLock), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// sweepAbandoned removes the clusters of earlier 'blixard up' processes that were killed.
func (u *upCluster) sweepAbandoned() {
	dirs, _ := filepath.Glob(filepath.Join(os.TempDir(), upPrefix+"*"))
	for _, dir := range dirs {
		if dir == u.dir || !isOwnDir(dir) {
			continue
		}
		if said := removeIfAbandoned(dir); said != "" {
			fmt.Fprintln(u.t.err, said)
		}
	}
}

func isOwnDir(dir string) bool {
	var st unix.Stat_t
	return unix.Lstat(dir, &st) == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR && int(st.Uid) == os.Getuid()
}

// removeIfAbandoned kills the VMs of an abandoned cluster and removes its directory.
// removeIfAbandoned returns a message for the user, or "" if dir is not abandoned.
func removeIfAbandoned(dir string) string {
	var state upState
	b, err := os.ReadFile(filepath.Join(dir, upFile))
	if err != nil || json.Unmarshal(b, &state) != nil || state.Keep {
		return ""
	}
	lock, err := lockUp(dir)
	if err != nil {
		return "" // still running
	}
	defer lock.Close()
	for _, n := range state.Nodes {
		if n.PID != 0 && syscall.Kill(n.PID, 0) == nil {
			return fmt.Sprintf("A 'blixard up' was killed (%s); its node %s, process %d, has not ended yet: the next 'blixard up' cleans up.", dir, n.Name, n.PID)
		}
	}
	vms := 0
	for _, n := range state.Nodes {
		k, err := n.killVMs()
		vms += k
		if err != nil {
			return fmt.Sprintf("A 'blixard up' was killed (%s), and its processes cannot be ended: %v", dir, err)
		}
	}
	if err := os.RemoveAll(dir); err != nil {
		return fmt.Sprintf("A 'blixard up' was killed, and its directory cannot be removed: %v", err)
	}
	ended := "No VMs were left"
	if vms > 0 {
		ended = "The remaining VMs were ended"
	}
	return fmt.Sprintf("A 'blixard up' was killed (%s). %s, and its directory was removed.", dir, ended)
}

// killVMs kills the VMs of a stopped node, removes its run directory, and returns how many VMs were
// running.
func (n upNode) killVMs() (ran int, err error) {
	if !strings.HasPrefix(filepath.Base(n.Run), runPrefix) {
		return 0, fmt.Errorf("%s is not a run directory of 'blixard up'", n.Run)
	}
	dirs, _ := filepath.Glob(filepath.Join(n.Run, "*", "v", "*"))
	for _, d := range dirs {
		if !shims.Dead(d) {
			ran++
		}
		if err := shims.Sweep(d); err != nil {
			return ran, err
		}
	}
	return ran, os.RemoveAll(n.Run)
}
