package nixflake_test

import (
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/vmm/testtier"
)

// nixpkgs may remove any option, and a direct read of it would then stop each deploy.
func TestAddedModulesReadFewOptions(t *testing.T) {
	allowed := []string{
		// microvm.nix reads these too, so without them no guest evaluates.
		"networking.hostName", "nix.enable", "nix.package", "system.build.toplevel",
		// The modules define these, and a guest may override them.
		"systemd.services.blixard-agent", `systemd.units."blixard-`, `environment.etc."blixard/`,
		"microvm", "blixard", "_module",
	}
	// Only VMs of blixard.vms and of spec files have these modules.
	notAdded := []string{"core/microvm.nix", "core/networking.nix", "core/state.nix", "core/storage.nix"}

	comment := regexp.MustCompile(`(?m)^\s*#.*`)
	read := regexp.MustCompile(`\b(?:config|original)\.([\w."/-]+)(\s+=\s)?|inherit \((?:config|original)\) ([\w ]+);`)
	reads := 0
	for _, file := range nixflake.Modules {
		isAdded := strings.HasPrefix(file.Path, "core/") && !slices.Contains(notAdded, file.Path)
		if !isAdded && file.Path != "activation.nix" {
			continue
		}

		for _, match := range read.FindAllStringSubmatch(comment.ReplaceAllString(file.Text, ""), -1) {
			if isDefinition := match[2] != ""; isDefinition {
				continue
			}
			for option := range strings.FieldsSeq(match[1] + match[3]) {
				reads++
				if !slices.ContainsFunc(allowed, func(prefix string) bool { return strings.HasPrefix(option, prefix) }) {
					t.Errorf("%s reads %s: use core/read-option.nix", file.Path, option)
				}
			}
		}
	}
	if reads < 20 {
		t.Errorf("found only %d reads", reads)
	}
}

func TestRemovedOptionReadsAsItsFallback(t *testing.T) {
	file, err := filepath.Abs("modules/core/read-option.nix")
	if err != nil {
		t.Fatal(err)
	}

	got := nixEval(t, testtier.Nix(t), fmt.Sprintf(`
		let read = path: import %q { boot = { present = false; removed = throw "can no longer be used"; }; } path "fallback";
		in map read [ "boot.present" "boot.removed" "boot.removed.enable" "boot.absent" "absent.enable" ]`, file))

	if want := `[false,"fallback","fallback","fallback","fallback"]`; strings.TrimSpace(string(got)) != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
