package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/runner/isolate"
	"github.com/blixard/blixard/vmm/shim"
)

// testBootTimeout is enough for an emulated boot on a busy machine.
const testBootTimeout = 2 * time.Minute

var errBootHangs = fmt.Errorf("the guest did not power off within %s", testBootTimeout)

// TestBoot boots a kernel as user, which may be nil, and returns the output of the console. The initrd
// must power the guest off.
func (m Machine) TestBoot(ctx context.Context, user *shim.User, kernel, initrd []byte) (string, error) {
	console, err := m.bootOnce(ctx, user, kernel, initrd)
	if errors.Is(err, errBootHangs) && !m.KVM { // see bootWatch
		return m.bootOnce(ctx, user, kernel, initrd)
	}
	return console, err
}

func (m Machine) bootOnce(ctx context.Context, user *shim.User, kernel, initrd []byte) (string, error) {
	accel := "tcg"
	if m.KVM {
		accel = "kvm"
	}
	cmdline, err := m.kernelCmdline(driver.Boot{Name: "test"})
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, testBootTimeout, errBootHangs)
	defer cancel()
	cmd := exec.CommandContext(ctx, m.Program, "-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-serial", "stdio",
		"-M", microvmType, "-accel", accel, "-cpu", "max", "-m", "256", "-kernel", "/proc/self/fd/3", "-initrd", "/proc/self/fd/4", "-append", cmdline)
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
	out, err := isolate.OutputAs(user, cmd)
	switch {
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case errors.As(err, new(*exec.ExitError)):
		err = fmt.Errorf("QEMU: %w: %s", err, driver.LastLines(string(out), 1, 300))
	}
	return string(out), err
}
