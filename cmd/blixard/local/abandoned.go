package local

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// A 'blixard cluster dev' that gets SIGKILL cannot clean up. The nodes get SIGTERM from the kernel and, like
// any daemon, leave their VMs running. The end of a lease may only suspend a VM, and a
// single host has no leases. So the next 'blixard cluster dev' looks for abandoned clusters in the temporary
// directory, kills their VMs, and reports that. A cluster with --keep or --dir is left alone, and
// can be started again with its VMs.

// removeAbandoned removes the clusters in tmp whose 'blixard cluster dev' was killed.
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

// isOwnDir reports whether a path is a directory of this user, and not a link to one.
func isOwnDir(path string) bool {
	var stat unix.Stat_t
	if err := unix.Lstat(path, &stat); err != nil {
		return false
	}
	isDir := stat.Mode&unix.S_IFMT == unix.S_IFDIR
	return isDir && int(stat.Uid) == os.Getuid()
}

// removeIfAbandoned kills the VMs of an abandoned cluster and removes its directory.
// removeIfAbandoned returns a message for the user, or "" if dir is not abandoned.
func removeIfAbandoned(dir string) string {
	var state devState
	if err := readJSON(filepath.Join(dir, devStateFile), &state); err != nil || state.Protected {
		return ""
	}
	lock, err := tryLock(filepath.Join(dir, devLockFile))
	if err != nil {
		return "" // still running
	}
	defer lock.Close()

	for _, node := range state.Nodes {
		isRunning := node.PID != 0 && syscall.Kill(node.PID, 0) == nil // signal 0 only tests for the process
		if isRunning {
			return fmt.Sprintf("A 'blixard cluster dev' was killed (%s); its node %s, process %d, has not ended yet: the next 'blixard cluster dev' cleans up.",
				dir, node.Name, node.PID)
		}
	}

	outcome := "No VMs were left"
	for _, node := range state.Nodes {
		if node.hasRunningVMs() {
			outcome = "The remaining VMs were ended"
		}
		if err := node.Release(); err != nil {
			return fmt.Sprintf("A 'blixard cluster dev' was killed (%s), and its processes cannot be ended: %v", dir, err)
		}
	}

	if err := os.RemoveAll(dir); err != nil {
		return fmt.Sprintf("A 'blixard cluster dev' was killed, and its directory cannot be removed: %v", err)
	}
	return fmt.Sprintf("A 'blixard cluster dev' was killed (%s). %s, and its directory was removed.", dir, outcome)
}
