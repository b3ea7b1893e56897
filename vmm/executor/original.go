package executor

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// The host module of microvm.nix may still run the original of a NixOS VM. Both would use the same shares, taps and addresses,
// and a rebuild of the host can enable the service again at any time. So each start checks that, also without a take-over.

// checkNoOriginalIsOn refuses to start a NixOS VM beside a VM of microvm.nix that has one of its names.
func checkNoOriginalIsOn(ctx context.Context, assignment *logv1.Assignment) error {
	for _, dir := range originalsOf(assignment) {
		err := checkOriginalIsOff(ctx, dir)
		if err != nil && assignment.Original == "" {
			return fmt.Errorf("%w; only a VM from a take-over has the disks of the original", err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// originalsOf returns the directories in which microvm.nix would run the same VM. A replica or a clone has another name than
// its configuration.
func originalsOf(assignment *logv1.Assignment) (dirs []string) {
	spec := assignment.Spec
	if !isNixSpec(spec) {
		return nil
	}
	if assignment.Original != "" {
		dirs = append(dirs, assignment.Original)
	}

	names := []string{assignment.Name, configurationName(spec.GetFlake().GetAttribute())}
	if spec.GetNixos() != nil && spec.Service != "" {
		names = append(names, filepath.Base(spec.Service))
	}
	for _, name := range names {
		dir := filepath.Join(bootspec.MicrovmStateDir, name)
		if filepath.Dir(dir) == bootspec.MicrovmStateDir && !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// configurationName returns the name that microvm.nix has for the VM at an attribute of a flake, such as web for
// nixosConfigurations.host.config.microvm.vms.web.
func configurationName(attribute string) string {
	if _, hosted, isHosted := strings.Cut(attribute, ".config.microvm.vms."); isHosted {
		attribute = hosted
	}
	attribute, _, _ = strings.Cut(attribute, ".config.") // the runner of a configuration

	if before, isQuoted := strings.CutSuffix(attribute, `"`); isQuoted {
		return before[strings.LastIndexByte(before, '"')+1:]
	}
	return attribute[strings.LastIndexByte(attribute, '.')+1:]
}

// checkOriginalIsOff fails if the VM of microvm.nix with a directory runs, or starts at the next boot.
func checkOriginalIsOff(ctx context.Context, dir string) error {
	if err := checkServiceIsOff(ctx, serviceOf(filepath.Base(dir))); err != nil {
		return err
	}

	// A user can start the runner without its service, and a VM without images locks no file.
	if pid := findHypervisorIn(dir); pid != "" {
		return advice.ShutDownOriginal.For(fmt.Errorf("the process %s is a hypervisor in %s, so the VM would run twice", pid, dir))
	}
	return nil
}

// originalPrefix begins the names that microvm.nix gives to the service and to the hypervisor of a VM.
const originalPrefix = "microvm@"

// serviceOf returns the service of a VM of microvm.nix. That module puts the name into the unit as it is, with its dashes.
// Only the characters that no unit can have are escaped, as systemctl does, which would otherwise take * for a pattern.
func serviceOf(name string) string {
	const valid = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789:-_.\\@"

	var instance strings.Builder
	for _, b := range []byte(name) {
		if strings.IndexByte(valid, b) >= 0 {
			instance.WriteByte(b)
		} else {
			fmt.Fprintf(&instance, `\x%02x`, b)
		}
	}
	return originalPrefix + instance.String() + ".service"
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
		if cmdline, _ := os.ReadFile(process + "/cmdline"); strings.HasPrefix(string(cmdline), originalPrefix) {
			return filepath.Base(process)
		}
	}
	return ""
}

// checkServiceIsOff fails if a service of systemd runs, or starts at the next boot.
func checkServiceIsOff(ctx context.Context, service string) error {
	out, err := exec.CommandContext(ctx, "systemctl", "show", "--property=ActiveState,UnitFileState,WantedBy,RequiredBy", service).Output()
	hasAnswer := err == nil && len(out) > 0 // in a chroot, systemctl ignores the request
	if hasSystemd, statErr := vfs.Exists(vfs.OS, "/run/systemd/system"); !hasAnswer && !hasSystemd {
		return statErr
	}
	if err != nil {
		return fmt.Errorf("systemctl show %s: %w", service, err)
	}

	property := map[string]string{}
	for line := range strings.Lines(string(out)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		property[name] = value
	}

	if state := property["ActiveState"]; state != "inactive" && state != "failed" {
		return advice.StopService.For(fmt.Errorf("the service %s is %s, so the VM would run twice", service, state), service)
	}

	isEnabled := strings.HasPrefix(property["UnitFileState"], "enabled")
	isWanted := property["WantedBy"] != "" || property["RequiredBy"] != "" // NixOS enables it by Wants=
	if isEnabled || isWanted {
		return advice.DisableAutostart.For(fmt.Errorf("the service %s is enabled, so the VM would run twice after a reboot", service))
	}
	return nil
}
