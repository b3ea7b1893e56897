package qemu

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
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimproc"
)

// testBootTimeout is enough for an emulated boot on a busy machine.
const testBootTimeout = 2 * time.Minute

var ErrBootHangs = fmt.Errorf("the guest did not power off within %s", testBootTimeout)

func (m Machine) BootOnce(ctx context.Context, user *shim.User, kernel, initrd []byte) (string, error) {
	accel := "tcg"
	if m.KVM {
		accel = "kvm"
	}
	cmdline, err := m.kernelCmdline(driver.Boot{Name: "test", Image: &logv1.Image{Cmdline: "blixard.behave=exit"}})
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, testBootTimeout, ErrBootHangs)
	defer cancel()
	cmd := exec.CommandContext(ctx, m.Program, "-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-serial", "stdio",
		"-M", MachineType, "-accel", accel, "-cpu", "max", "-m", "256", "-kernel", "/proc/self/fd/3", "-initrd", "/proc/self/fd/4", "-append", cmdline)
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
	out, err := OutputAs(user, cmd)
	switch {
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case errors.As(err, new(*exec.ExitError)):
		err = fmt.Errorf("QEMU: %w: %s", err, driver.LastLines(string(out), 1, 300))
	}
	return string(out), err
}

// OutputAs runs a command as a user, which may be nil. The command ends with the daemon.
func OutputAs(user *shim.User, cmd *exec.Cmd) (out []byte, err error) {
	cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var done sync.WaitGroup
	done.Go(func() {
		runtime.LockOSThread()              // for Pdeathsig and the mounts; the thread ends with this goroutine
		if unix.Gettid() == unix.Getpid() { // /proc/self must keep its mounts
			defer runtime.UnlockOSThread()
			out, err = OutputAs(user, cmd)
		} else if err = shimproc.PrepareUser(user, cmd.SysProcAttr); err == nil {
			out, err = cmd.CombinedOutput()
		}
	})
	done.Wait()
	return out, err
}
