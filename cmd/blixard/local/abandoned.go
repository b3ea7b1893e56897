package local

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// A 'blixard up' that gets SIGKILL cannot clean up. The nodes get SIGTERM from the kernel and, like
// any daemon, leave their VMs running. With several nodes the VMs end with their leases, but a
// single host has no leases. So the next 'blixard up' looks for abandoned clusters in the temporary
// directory, kills their VMs, and reports that. A cluster with --keep or --dir is left alone, and
// can be started again with its VMs.

// removeAbandoned removes the clusters in tmp whose 'blixard up' was killed.
func removeAbandoned(tmp string, messages io.Writer) {
	dirs, _ := filepath.Glob(filepath.Join(tmp, devDirPrefix+"*"))
	for _, dir := range dirs {
		if !isOwnDir(dir) {
			continue
		}
		if message := removeIfAbandoned(dir); message != "" {
			fmt.Fprintln(messages, message)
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
	var state devState
	if readJSON(filepath.Join(dir, devStateFile), &state) != nil || state.Protected {
		return ""
	}
	lock, err := tryLock(filepath.Join(dir, devLockFile))
	if err != nil {
		return "" // still running
	}
	defer lock.Close()
	for _, n := range state.Nodes {
		if n.PID != 0 && syscall.Kill(n.PID, 0) == nil {
			return fmt.Sprintf("A 'blixard up' was killed (%s); its node %s, process %d, has not ended yet: the next 'blixard up' cleans up.",
				dir, n.Name, n.PID)
		}
	}
	vms := 0
	for _, n := range state.Nodes {
		vms += len(n.RunningVMs())
		if err := n.Release(); err != nil {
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
