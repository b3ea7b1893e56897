package qemu

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"strconv"
	"strings"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/tsc"
)

// Machine holds the QEMU settings that all VMs of a host share.
type Machine struct {
	Program   string
	Version   string
	KVM       bool
	TSCKHz    int  // under emulation; 0: not known
	noSandbox bool // QEMU was built without seccomp
}

// Detect returns the settings for an installed QEMU. The function finds out whether QEMU can use
// seccomp, and measures the TSC frequency for emulated guests. The error is driver.ErrNoAnswer: a busy
// host must not run QEMU without seccomp.
func Detect(ctx context.Context, program string, kvm bool, log *slog.Logger) (Machine, error) {
	m := Machine{Program: program, KVM: kvm}
	if err := checkSandbox(ctx, program); errors.Is(err, driver.ErrNoAnswer) {
		return m, fmt.Errorf("%s -sandbox: %w", program, err)
	} else if err != nil {
		m.noSandbox = true
		log.Warn("QEMU can't limit its system calls on this host: a guest that escapes from QEMU has the rights of this daemon", "err", err)
	}
	if !kvm {
		var err error
		m.TSCKHz, err = tsc.KHz()
		if err != nil {
			log.Warn("guests may hang at boot on a busy host", "err", err)
		}
	}
	return m, nil
}

// sandbox limits a guest that escapes into QEMU. The filter denies obsolete system calls, privilege
// changes, new processes and resource control.
const sandbox = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"

// checkSandbox returns an error if QEMU cannot run under seccomp. The test starts a QEMU that quits
// at once.
func checkSandbox(ctx context.Context, program string) error {
	cmd := exec.CommandContext(ctx, program, "-M", "none", "-nodefaults", "-no-user-config", "-display", "none", "-sandbox", sandbox, "-qmp", "stdio")
	cmd.Stdin = strings.NewReader(`{"execute":"qmp_capabilities"}{"execute":"quit"}`)
	_, err := driver.RunTest(ctx, cmd)
	return err
}

// shapeOf returns the shape of a boot on this host.
func (m Machine) shapeOf(b driver.Boot) string {
	words := []string{"machine=" + machineArg(b), "smp=" + fmt.Sprint(b.VCPUs), "memory=" + m.memoryArg(b), fmt.Sprintf("balloon=%t", m.balloonMiB(b) > 0)}
	if m.KVM {
		words = append(words, "accel=kvm", "cpu="+strconv.Quote(driver.CPUModel()))
	} else {
		words = append(words, "accel=tcg", "tsc="+fmt.Sprint(m.TSCKHz))
	}
	for _, d := range b.Disks {
		words = append(words, fmt.Sprintf("disk=%s,ro=%t,bytes=%d", d.Name, d.ReadOnly, d.Bytes))
	}
	return strings.Join(append(words, InterfaceShapes(b.NICs)...), "\n")
}
