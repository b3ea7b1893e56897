package runner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimproc"
)

// testBootTimeout is enough for an emulated boot on a busy machine.
const testBootTimeout = 2 * time.Minute

var errBootHangs = fmt.Errorf("the guest did not power off within %s", testBootTimeout)

// BootKernel boots a kernel under QEMU, with an initrd whose agent powers off at once, and returns the
// output of the console. The host is nil on a node that runs no VMs: the guest is then emulated.
func BootKernel(ctx context.Context, h *Host, kernel, initrd []byte) (string, error) {
	m := testMachine(h)
	user := testUser(h, m.program)
	console, err := m.bootOnce(ctx, user, kernel, initrd)
	if errors.Is(err, errBootHangs) && !m.kvm { // see bootWatch
		return m.bootOnce(ctx, user, kernel, initrd)
	}
	return console, err
}

func (m machine) bootOnce(ctx context.Context, user *shim.User, kernel, initrd []byte) (string, error) {
	accel := "tcg"
	if m.kvm {
		accel = "kvm"
	}
	cmdline, err := m.kernelCmdline(boot{name: "test", image: &logv1.Image{Cmdline: "blixard.behave=exit"}})
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, testBootTimeout, errBootHangs)
	defer cancel()
	cmd := exec.CommandContext(ctx, m.program, "-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-serial", "stdio",
		"-M", machineType, "-accel", accel, "-cpu", "max", "-m", "256", "-kernel", "/proc/self/fd/3", "-initrd", "/proc/self/fd/4", "-append", cmdline)
	for _, data := range [][]byte{kernel, initrd} {
		fd, err := unix.MemfdCreate("test-boot", unix.MFD_CLOEXEC)
		if err != nil {
			return "", err
		}
		f := os.NewFile(uintptr(fd), "test-boot")
		defer f.Close()
		if _, err := f.Write(data); err != nil {
			return "", err
		}
		cmd.ExtraFiles = append(cmd.ExtraFiles, f)
	}
	out, err := outputAs(user, cmd)
	switch {
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case errors.As(err, new(*exec.ExitError)):
		err = fmt.Errorf("QEMU: %w: %s", err, lastLines(string(out), 1, 300))
	}
	return string(out), err
}

// outputAs runs a command as a user, which may be nil. The command ends with the daemon.
func outputAs(user *shim.User, cmd *exec.Cmd) (out []byte, err error) {
	cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var done sync.WaitGroup
	done.Go(func() {
		runtime.LockOSThread()              // for Pdeathsig and the mounts; the thread ends with this goroutine
		if unix.Gettid() == unix.Getpid() { // /proc/self must keep its mounts
			defer runtime.UnlockOSThread()
			out, err = outputAs(user, cmd)
		} else if err = shimproc.PrepareUser(user, cmd.SysProcAttr); err == nil {
			out, err = cmd.CombinedOutput()
		}
	})
	done.Wait()
	return out, err
}

func testUser(h *Host, program string) *shim.User {
	if h == nil || h.users == nil {
		return nil
	}
	return h.withAccess(h.users.lastUser(), program, false)
}

func testMachine(h *Host) machine {
	if h != nil {
		if q, ok := h.drivers[logv1.Hypervisor_HYPERVISOR_QEMU].(*qemu); ok {
			return q.machine
		}
	}
	khz, _ := tsc.KHz() // without it, the guest measures the frequency
	return machine{program: "qemu-system-x86_64", tscKHz: khz}
}
