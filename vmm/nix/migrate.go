package nix

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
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
	case name != "qemu" && name != "cloud-hypervisor":
		return "only QEMU and cloud-hypervisor can send a running guest to another host"
	case name == "qemu" && !TakesArgs(runner):
		return "the VM's build does not support live migration"
	case len(shares) > 0:
		return "the VM shares directories of its host"
	case exists("pci-devices"), exists("usb-devices"):
		return "the VM uses devices of its host"
	case name == "cloud-hypervisor":
		return whyCloudHypervisorStays(Script(runner))
	}
	return ""
}

// cloudHypervisorVersion matches the end of the program's store path. A runner without a version there is checked at its move.
var cloudHypervisorVersion = regexp.MustCompile(`-(\d[\d.]*)/bin/cloud-hypervisor'?$`)

// movableOptions are the options of cloud-hypervisor for which the target of a live migration can provide what the
// source has. The others, such as --pmem, are for devices that use the host.
var movableOptions = []string{
	"--api-socket", "--balloon", "--cmdline", "--console", "--cpus", "--disk", "--initramfs", "--kernel", "--log-file", "--memory",
	"--net", "--platform", "--pvpanic", "--rate-limit-group", "--rng", "--seccomp", "--serial", "--vsock", "--watchdog",
}

func whyCloudHypervisorStays(script string) string {
	const migrates = logv1.Capability_CAPABILITY_MIGRATE
	kind := hypervisor.Get(blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR)
	program, found := CutArguments(script)
	if !found {
		return "the VM's build does not support live migration"
	}
	if match := cloudHypervisorVersion.FindStringSubmatch(program); match != nil && kind.IsTooOld(match[1], migrates) {
		return fmt.Sprintf("the VM's nixpkgs has cloud-hypervisor %s, and a live move needs version %s", match[1], kind.Since(migrates))
	}

	option := ""
	for _, arg := range Arguments(script) {
		switch {
		case strings.HasPrefix(arg, "--"):
			option = arg
			if !slices.Contains(movableOptions, option) {
				return fmt.Sprintf("a live move does not support the option %.40s of cloud-hypervisor", option)
			}
		case option == "--net" && !strings.Contains(arg, "tap="):
			return "under cloud-hypervisor, a live move supports no other interfaces than taps"
		case (option == "--serial" || option == "--console") && strings.Contains(arg, "="):
			return "under cloud-hypervisor, a live move does not support a console in a file or a socket"
		}
	}
	return ""
}
