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
	machine := Machine{Program: program, KVM: kvm}

	err := checkSandbox(ctx, program)
	if errors.Is(err, driver.ErrNoAnswer) {
		return machine, fmt.Errorf("%s -sandbox: %w", program, err)
	}
	if err != nil {
		machine.noSandbox = true
		log.Warn("QEMU can't limit its system calls on this host: a guest that escapes from QEMU has the rights of this daemon", "err", err)
	}

	if !kvm {
		machine.TSCKHz, err = tsc.KHz()
		if err != nil {
			log.Warn("guests may hang at boot on a busy host", "err", err)
		}
	}
	return machine, nil
}

// sandbox limits a guest that escapes into QEMU. The filter denies obsolete system calls, privilege
// changes, new processes and resource control.
const sandbox = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"

// checkSandbox returns an error if QEMU cannot run under seccomp. The test starts a QEMU that quits
// at once.
func checkSandbox(ctx context.Context, program string) error {
	cmd := exec.CommandContext(ctx, program,
		"-M", "none",
		"-nodefaults", "-no-user-config", "-display", "none",
		"-sandbox", sandbox,
		"-qmp", "stdio")
	cmd.Stdin = strings.NewReader(`{"execute":"qmp_capabilities"}{"execute":"quit"}`)
	_, err := driver.RunTest(ctx, cmd)
	return err
}

// shapeOf returns the shape of a boot on this host: all that must be equal on both sides of a migration, with
// one entry a line.
func (m Machine) shapeOf(b driver.Boot) string {
	entries := []string{
		"machine=" + machineArg(b),
		"smp=" + fmt.Sprint(b.VCPUs),
		"memory=" + m.memoryArg(b),
		fmt.Sprintf("balloon=%t", m.balloonMiB(b) > 0),
		"accel=" + m.accelerator(),
		"cpu=" + strconv.Quote(GuestCPU(b.CPUModel, m.KVM)),
	}
	if blocks := m.memoryBlocks(b); blocks != nil {
		entries = append(entries, fmt.Sprintf("blocks=%v", blocks))
	}
	if !m.KVM {
		entries = append(entries, "tsc="+fmt.Sprint(m.TSCKHz))
	}

	for _, disk := range b.Disks {
		entries = append(entries, fmt.Sprintf("disk=%s,ro=%t,bytes=%d", disk.Name, disk.ReadOnly, disk.Bytes))
	}
	entries = append(entries, InterfaceShapes(b.NICs)...)
	return strings.Join(entries, "\n")
}
