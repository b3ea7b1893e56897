package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/shim"
)

// testBootTimeout is enough for an emulated boot on a busy machine.
const testBootTimeout = 2 * time.Minute

var errBootHangs = fmt.Errorf("the guest did not power off within %s", testBootTimeout)

// TestBoot boots a kernel as user, which may be nil, and returns the output of the console. The initrd
// must power the guest off, and the user must have the permission to read both files.
func (m Machine) TestBoot(ctx context.Context, user *shim.User, kernel, initrd *os.File) (string, error) {
	console, err := m.bootOnce(ctx, user, kernel, initrd)
	if errors.Is(err, errBootHangs) && !m.KVM { // see bootWatch
		return m.bootOnce(ctx, user, kernel, initrd)
	}
	return console, err
}

func (m Machine) bootOnce(ctx context.Context, user *shim.User, kernel, initrd *os.File) (string, error) {
	cmdline, err := m.kernelCmdline(driver.Boot{Name: "test"})
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, testBootTimeout, errBootHangs)
	defer cancel()

	cmd := exec.CommandContext(ctx, m.Program,
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-serial", "stdio",
		"-M", microvmType,
		"-accel", m.accelerator(),
		"-cpu", m.cpuArg(driver.Boot{}),
		"-m", "256",
		"-kernel", pathOfFD(firstExtraFD),
		"-initrd", pathOfFD(firstExtraFD+1),
		"-append", cmdline)
	cmd.ExtraFiles = []*os.File{kernel, initrd}

	out, err := isolate.OutputAs(user, cmd)
	console := string(out)
	if ctx.Err() != nil {
		return console, context.Cause(ctx)
	}
	if _, exited := errors.AsType[*exec.ExitError](err); exited {
		return console, fmt.Errorf("QEMU: %w: %s", err, driver.LastLines(console, 1, 300))
	}
	return console, err
}
