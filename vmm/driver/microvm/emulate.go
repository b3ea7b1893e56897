package microvm

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// emulationConfig is a file in the VM's directory that gives QEMU the kernel command line.
// nix.ArgsEnv can't contain an argument with spaces.
const emulationConfig = ".emulation.cfg"

// emulationArgs returns the arguments that make QEMU emulate the guest, if this host has no usable KVM.
// They follow the runner's own arguments, and override them.
func (d *Driver) emulationArgs(p driver.Dir, runner string) ([]string, error) {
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
	khz, _ := tsc.KHz() // 0 if unknown
	own := nix.KernelArgs(runner)
	config, fits := qemu.KernelArgsConfig(qemu.TimerArgs(khz) + " " + own)
	if khz == 0 || own == "" || !fits {
		return args, nil
	}
	if err := hostfs.RemoveStale(p.WorkDir(), emulationConfig); err != nil {
		return nil, err
	}
	// O_EXCL follows no link that the hypervisor has left.
	f, err := os.OpenFile(filepath.Join(p.WorkDir(), emulationConfig), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o400)
	if err != nil {
		return nil, err
	}
	_, err = f.Write(config)
	return append(args, "-readconfig", emulationConfig), errors.Join(err, f.Chmod(0o444), f.Close())
}
