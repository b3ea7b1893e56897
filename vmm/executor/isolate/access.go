package isolate

import (
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimproc"
)

// Needs lists what a hypervisor must be able to open.
type Needs struct {
	Dirs    []string // the daemon's directories
	Program string   // the hypervisor, with its firmware and libraries; may be empty
	KVM     bool     // /dev/kvm
	Taps    bool     // /dev/net/tun
}

// WithAccess returns u with the paths and devices that it needs and can't open. The shim makes them
// available in the VM's mount namespace, so permissions on the host stay as they are.
func WithAccess(u shim.User, needs Needs) *shim.User {
	for _, path := range needs.paths() {
		resolved, err := filepath.EvalSymlinks(path)
		if err != nil {
			continue
		}
		if hasClosedParent(path, &u) || hasClosedParent(resolved, &u) {
			u.Paths = append(u.Paths, path)
		}
	}

	if needs.KVM && shimproc.Denies(kvmDevice, &u, unix.R_OK|unix.W_OK) {
		u.Devices = append(u.Devices, kvmDevice)
	}
	if needs.Taps && shimproc.Denies(tunDevice, &u, unix.R_OK|unix.W_OK) {
		u.Devices = append(u.Devices, tunDevice)
	}
	return &u
}

// paths returns the directories, the program, and the firmware and libraries that are installed with the program.
func (n Needs) paths() []string {
	paths := slices.Clone(n.Dirs)
	if n.Program == "" {
		return paths
	}
	resolved, err := filepath.EvalSymlinks(n.Program)
	if err != nil {
		return paths
	}

	prefix := filepath.Join(resolved, "../..") // of PREFIX/bin/PROGRAM
	return append(paths, n.Program, filepath.Join(prefix, "share/qemu"), filepath.Join(prefix, "lib"))
}

// hasClosedParent reports whether a user can't enter one of the directories above a path.
func hasClosedParent(path string, u *shim.User) bool {
	dir := filepath.Dir(path)
	if dir == path {
		return false
	}
	return shimproc.Denies(dir, u, unix.X_OK) || hasClosedParent(dir, u)
}

// OutputAs runs a command as a user, which may be nil. The command ends with the daemon.
func OutputAs(user *shim.User, cmd *exec.Cmd) (out []byte, err error) {
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}

	var done sync.WaitGroup
	done.Go(func() {
		runtime.LockOSThread() // for Pdeathsig and the mounts; the thread ends with this goroutine

		// PrepareUser changes the mounts of its thread, and /proc/self shows those of the main thread. So if this is the
		// main thread, it stays locked while a second call runs, which therefore gets another thread.
		if unix.Gettid() == unix.Getpid() {
			defer runtime.UnlockOSThread()
			out, err = OutputAs(user, cmd)
			return
		}

		err = shimproc.PrepareUser(user, cmd.SysProcAttr)
		if err != nil {
			return
		}
		out, err = cmd.CombinedOutput()
	})
	done.Wait()
	return out, err
}
