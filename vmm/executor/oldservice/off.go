package oldservice

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/vmm/bootspec"
)

// CheckOff fails if the VM of microvm.nix with a directory runs, or starts at the next boot.
func CheckOff(ctx context.Context, dir string) error {
	units, err := showUnits(ctx, unitsOf(dir)[:1])
	if err != nil {
		return err
	}

	for _, service := range units {
		if service.isActive() {
			return advice.StopService.For(fmt.Errorf("the service %s is %s, so the VM would run twice", service.name, service.state()), service.name)
		}
		if service.isEnabled() && !service.isBlocked() {
			return advice.DisableAutostart.For(fmt.Errorf("the service %s is enabled, so the VM would run twice after a reboot", service.name))
		}
	}
	return checkNoHypervisor(dir)
}

// checkAllOff fails if any of the units of the VM with a directory is active, or if the VM runs without them.
func checkAllOff(dir string, units []unit) error {
	for i, u := range units {
		if !u.isActive() {
			continue
		}

		// A helper stays active after a crash of the guest. It is a part of the service, so it stops with that.
		effect := "the VM would run twice"
		if i > 0 {
			effect = "its stop would later take the interfaces or the shares from the new VM"
		}
		return advice.StopService.For(fmt.Errorf("the service %s is %s, so %s", u.name, u.state(), effect), units[0].name)
	}
	return checkNoHypervisor(dir)
}

// checkNoHypervisor finds a runner that a user has started without its service. A VM without images locks no file.
func checkNoHypervisor(dir string) error {
	if pid := findHypervisorIn(dir); pid != "" {
		return advice.ShutDownOriginal.For(fmt.Errorf("the process %s is a hypervisor in %s, so the VM would run twice", pid, dir))
	}
	return nil
}

// findHypervisorIn returns the pid of a hypervisor of microvm.nix whose working directory is dir, or "".
func findHypervisorIn(dir string) string {
	resolved, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return ""
	}

	// The errors below are those of processes that have ended, or that this user may not inspect.
	processes, _ := filepath.Glob("/proc/[0-9]*")
	for _, process := range processes {
		if cwd, _ := os.Readlink(process + "/cwd"); cwd != resolved {
			continue
		}
		if cmdline, _ := os.ReadFile(process + "/cmdline"); strings.HasPrefix(string(cmdline), bootspec.OriginalPrefix) {
			return filepath.Base(process)
		}
	}
	return ""
}
