package microvm

import (
	"errors"
	"fmt"
	"os"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/nix"
)

// emulationConfig is a file in the VM's directory that gives QEMU the kernel command line.
// nix.ArgsEnv can't contain an argument with spaces.
const emulationConfig = ".emulation.cfg"

// emulationArgs returns the arguments that make QEMU emulate the guest, if this host has no usable KVM.
// They follow the runner's own arguments, and override them.
func (d *Driver) emulationArgs(dir driver.Dir, runner string) ([]string, error) {
	switch {
	case d.HasKVM():
		return nil, nil
	case nix.NeedsKVM(runner):
		return nil, errors.New("this host has no usable KVM, which the runner requires: " +
			"set microvm.cpu, or use the VM's NixOS configuration instead of its runner")
	case !nix.TakesArgs(runner):
		return nil, nil
	}

	var args []string
	if nix.TriesKVM(runner) { // the device may exist, and hang
		args = append(args, "-machine", "accel=tcg")
	}
	if nix.AsksForKVM(runner) {
		args = append(args, "-cpu", "max")
	}

	wroteConfig, err := writeTimerConfig(dir, runner)
	if err != nil {
		return nil, fmt.Errorf("write the kernel arguments for an emulated guest: %w", err)
	}
	if wroteConfig {
		args = append(args, "-readconfig", emulationConfig)
	}
	return args, nil
}

// cpuArgs returns the arguments for a VMSpec.cpu_model. QEMU uses the last -cpu, so they must follow emulationArgs.
func cpuArgs(runner, model string) ([]string, error) {
	switch {
	case model == "":
		return nil, nil
	case !nix.TakesArgs(runner):
		return nil, errors.New("the runner accepts no QEMU arguments, which cpu_model requires: " +
			"remove cpu_model, or use the VM's NixOS configuration with QEMU instead of its runner")
	}
	return []string{"-cpu", qemu.CPUArg(model)}, nil
}

// writeTimerConfig writes emulationConfig, with qemu.TimerArgs before the runner's own kernel arguments. The result
// is false if either part is unknown, or if the file's syntax does not allow the arguments.
func writeTimerConfig(dir driver.Dir, runner string) (bool, error) {
	khz, _ := tsc.KHz() // 0 if unknown
	runnerArgs := nix.KernelArgs(runner)
	if khz == 0 || runnerArgs == "" {
		return false, nil
	}
	config, fits := qemu.KernelArgsConfig(qemu.TimerArgs(khz) + " " + runnerArgs)
	if !fits {
		return false, nil
	}

	err := writeReadOnlyFile(dir, emulationConfig, func(f *os.File) error {
		_, err := f.Write(config)
		return err
	})
	return err == nil, err
}
