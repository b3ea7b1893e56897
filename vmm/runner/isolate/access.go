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
	Dirs      []string // the daemon's directories
	Program   string   // the hypervisor, with its firmware and libraries; may be empty
	KVM, Taps bool
}

// WithAccess returns u with the paths and devices that it needs and can't open. The shim makes them
// available in the VM's mount namespace, so permissions on the host stay as they are.
func WithAccess(u shim.User, needs Needs) *shim.User {
	paths := slices.Clone(needs.Dirs)
	if resolved, err := filepath.EvalSymlinks(needs.Program); err == nil && needs.Program != "" {
		paths = append(paths, needs.Program, filepath.Join(resolved, "../../share/qemu"), filepath.Join(resolved, "../../lib"))
	}

	for _, path := range paths {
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

		// /proc/self must keep its mounts. While the main thread is locked here, the next call gets another.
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
