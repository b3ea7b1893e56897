package e2e

import (
	"strings"
	"testing"
)

func TestPlanReadsTheHostOfANewVM(t *testing.T) {
	t.Parallel()
	c := startMicrovmHosts(t, 1)
	c.put("microvms/app/flake", "/etc/nixos")
	flake := c.projectFlake(`
		nixosConfigurations.app = guest { microvm.interfaces = [ { type = "tap"; id = "vm-app"; } ]; };
		nixosConfigurations.db = guest { };
		nixosConfigurations.rack = {
			config.microvm = { vms = { }; autostart = [ "app" ]; };
			config.networking.bridges.inner.interfaces = [ "vm-app" ];
			config.networking.interfaces.inner.ipv4.addresses = [ { address = "10.9.0.1"; prefixLength = 24; } ];
			options.systemd.services.definitionsWithLocations = [ { file = "rack.nix"; value."microvm@app".serviceConfig.CPUQuota = "50%"; } ];
		};
		nixosConfigurations.attic = {
			config.microvm = { vms = { }; autostart = [ "db" ]; };
			options.systemd.services.definitionsWithLocations = abort "a typo";
		};`, "boots=no")

	takeOver := "--take-over=n1:" + c.root + "/microvms"
	ofRack := []string{"what rack sets for microvm@app.service: serviceConfig.CPUQuota", "inner 10.9.0.0/24 --gateway 10.9.0.1", "--move-tap vm-app=inner"}
	c.mustPrint(ofRack, "deploy", "--dry-run", flake+"#rack", takeOver)
	created := c.Run("vm", "create", "app", "--dry-run", "--flake", flake+"#app", takeOver)
	for _, phrase := range ofRack {
		if created.code != 0 || !strings.Contains(created.err, phrase) {
			t.Errorf("vm create does not print %q: %v", phrase, created)
		}
	}

	c.mustPrint([]string{"The configuration attic can't be evaluated", "a typo"}, "deploy", "-y", flake+"#attic")
	if routine := c.Must("deploy", "--dry-run", flake+"#attic"); strings.Contains(routine, "can't be evaluated") {
		t.Errorf("the deploy of an existing VM has read its host:\n%s", routine)
	}
}
