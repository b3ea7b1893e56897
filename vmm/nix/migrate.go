package nix

import (
	"os"
	"path/filepath"
)

// ArgsEnv is the environment variable with extra QEMU arguments. The host appends it to the last command
// of a runner's script.
const ArgsEnv = "BLIXARD_QEMU_ARGS"

// TakesArgs reports whether the last command of a runner is a QEMU that accepts ArgsEnv. The module
// core/runner.nix then puts a comment into the script. Any other package may end with another command.
func TakesArgs(runner string) bool {
	name, err := Hypervisor(runner)
	return err == nil && name == "qemu" && scriptContains(runner, ArgsEnv)
}

// WhyNotMigratable returns why a runner's guest cannot be live migrated, as a clause about the VM. The
// result is "" if the runner shows no obstacle.
func WhyNotMigratable(runner string) string {
	exists := func(name string) bool {
		_, err := os.Stat(filepath.Join(runner, "share", "microvm", name))
		return err == nil
	}
	shares, _ := Shares(runner)
	name, _ := Hypervisor(runner)

	switch {
	case name != "qemu":
		return "only QEMU can send a running guest to another host"
	case !TakesArgs(runner):
		return "the VM's build does not support live migration"
	case len(shares) > 0:
		return "the VM shares directories of its host"
	case exists("pci-devices"), exists("usb-devices"):
		return "the VM uses devices of its host"
	}
	return ""
}
