package oldservice

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// unitPrefixes has the units that any version of microvm.nix has for a VM, the service first. The same list is in
// nixflake/modules/host/block.nix.
var unitPrefixes = []string{
	bootspec.OriginalPrefix,
	"microvm-tap-interfaces@",
	"microvm-macvtap-interfaces@",
	"microvm-pci-devices@",
	"microvm-virtiofsd@",
	"microvm-set-booted@",
	"install-microvm-",
}

// unitsOf returns the units of the VM with a directory.
func unitsOf(dir string) (names []string) {
	for _, prefix := range unitPrefixes {
		names = append(names, prefix+bootspec.OriginalInstance(dir)+".service")
	}
	return names
}

// unit is a unit as systemd has loaded it.
type unit struct {
	name       string
	properties map[string]string
}

// showUnits asks systemd about some units. The result is empty on a machine without systemd.
func showUnits(ctx context.Context, names []string) (units []unit, _ error) {
	const properties = "--property=LoadState,ActiveState,UnitFileState,WantedBy,RequiredBy,FragmentPath,DropInPaths"
	out, err := exec.CommandContext(ctx, "systemctl", append([]string{"show", properties}, names...)...).Output()
	hasAnswer := err == nil && len(out) > 0 // in a chroot, systemctl ignores the request
	if hasSystemd, statErr := vfs.Exists(vfs.OS, "/run/systemd/system"); !hasAnswer && !hasSystemd {
		return nil, statErr
	}
	if err != nil {
		return nil, fmt.Errorf("systemctl show %s: %w", names[0], err)
	}

	paragraphs := strings.Split(strings.TrimSpace(string(out)), "\n\n")
	if len(paragraphs) != len(names) {
		return nil, fmt.Errorf("systemctl show %s: the answer has %d units instead of %d", names[0], len(paragraphs), len(names))
	}
	for i, paragraph := range paragraphs {
		shown := unit{name: names[i], properties: map[string]string{}}
		for line := range strings.Lines(paragraph) {
			name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
			shown.properties[name] = value
		}
		units = append(units, shown)
	}
	return units, nil
}

func reloadUnits(ctx context.Context) error {
	if out, err := exec.CommandContext(ctx, "systemctl", "daemon-reload").CombinedOutput(); err != nil {
		return fmt.Errorf("systemctl daemon-reload: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}

func (u unit) state() string { return u.properties["ActiveState"] }

// isActive is also true for a service that waits for its restart. systemd may then not test the conditions again.
func (u unit) isActive() bool { return u.state() != "inactive" && u.state() != "failed" }

func (u unit) exists() bool {
	return !slices.Contains([]string{"", "not-found"}, u.properties["LoadState"])
}

func (u unit) isEnabled() bool {
	isWanted := u.properties["WantedBy"] != "" || u.properties["RequiredBy"] != "" // NixOS enables a service by Wants=
	return isWanted || strings.HasPrefix(u.properties["UnitFileState"], "enabled")
}

// dropIns returns the drop-ins of a unit in the order in which they apply.
func (u unit) dropIns() (paths []string) {
	for path := range strings.FieldsSeq(u.properties["DropInPaths"]) {
		if quoted, isQuoted := strings.CutPrefix(path, `"`); isQuoted { // for the backslash of an escaped name
			path = strings.ReplaceAll(strings.TrimSuffix(quoted, `"`), `\\`, `\`)
		}
		paths = append(paths, path)
	}
	return paths
}

// mayStart reports whether systemd could start the unit, now or after a reboot.
func (u unit) mayStart() bool { return u.exists() && !u.isBlocked() }

// isBlocked reports whether the unit is masked, or has the condition that a file of a block is absent. systemctl does not
// print conditions, so they are read from the unit's files. A file that can't be read might reset them.
func (u unit) isBlocked() bool {
	if u.properties["UnitFileState"] == "masked" { // and not only until the next boot
		return true
	}

	_, instance, _ := strings.Cut(strings.TrimSuffix(u.name, ".service"), "@")
	specifiers := strings.NewReplacer("%%", "%", "%i", instance, "%n", u.name)

	var mustBeAbsent []string
	for _, file := range append([]string{u.properties["FragmentPath"]}, u.dropIns()...) {
		text, err := os.ReadFile(file)
		if err != nil {
			mustBeAbsent = nil
			continue
		}

		for line := range strings.Lines(string(text)) {
			key, value, _ := strings.Cut(line, "=")
			key = strings.TrimSpace(key)
			value = strings.TrimSpace(value)
			if strings.HasPrefix(key, "Condition") && value == "" { // resets the conditions of all kinds
				mustBeAbsent = nil
			}
			if path, isNegated := strings.CutPrefix(value, "!"); isNegated && key == "ConditionPathExists" {
				mustBeAbsent = append(mustBeAbsent, specifiers.Replace(path))
			}
		}
	}

	return slices.ContainsFunc(mustBeAbsent, func(path string) bool {
		_, err := readRecord(path)
		return err == nil
	})
}
