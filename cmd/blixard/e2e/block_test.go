package e2e

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// The page has microvm.nix's units under a real systemd, on a machine of the manual's lab.
func TestOldServiceStaysBlocked(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	r := &pageRun{T: t, path: "testdata/blocked-service.md"}
	r.startLab()
	r.runFrom(1)
}

func TestBlockFollowsTheHostOfTheOriginal(t *testing.T) {
	t.Parallel()
	c := startMicrovmHosts(t, 2)
	c.put("microvms/db/flake", "/etc/nixos")
	flake := c.projectFlake("nixosConfigurations.db = guest { };", "boots=no")
	deploy := []string{"deploy", "-y", flake, "--take-over", "n2:" + c.root + "/microvms"}
	c.mustPrint([]string{"blocks microvm@db on n2", "systemctl stop microvm@db"}, append(deploy, "--dry-run")...)
	c.Must(deploy...)
	c.Must("vm", "migrate", "db", "--offline", "--to", "n1")

	// Release 0.1.0 has left no block, and the user has started the service again.
	orPanic(0, os.RemoveAll(filepath.Join(c.Node(2).DataDir, "blocked")))
	c.put("n2/microvm@db.service", "ActiveState=active\n")
	c.AwaitOutput("the original of the VM db is active on n2", "alert", "list")
	if list := c.Must("node", "blocked"); !strings.Contains(list, "still active") || strings.Contains(list, "n1") {
		t.Errorf("the blocked services are\n%s", list)
	}
	c.put("n2/microvm@db.service", "ActiveState=inactive\n")

	c.Must("vm", "stop", "db")
	c.Fails(failure.ExitConflict, []string{"could run beside the VM db"}, "node", "unblock", "n2", "db")
	c.Must("vm", "delete", "db")
	c.Fails(failure.ExitNotFound, []string{"n1 has not blocked"}, "node", "unblock", "n1", "db")
	c.Must("node", "unblock", "n2", "microvm@db.service")
	if list := c.Must("node", "blocked", "-o", "name"); list != "" {
		t.Errorf("the blocked services are\n%s", list)
	}
}

// A change below /etc/systemd/system would make nixos-rebuild restart the VMs of microvm.nix.
func TestMatrixModuleBlocksWithoutChangingTheUnits(t *testing.T) {
	var host struct {
		DropIns  map[string]string
		Units    []string
		Writable []string
	}
	const read = `{ config, pkgs, ... }: with pkgs.lib; {
		dropIns = mapAttrs (_: file: file.text) (filterAttrs (name: _: hasPrefix "systemd/system.control/" name) config.environment.etc);
		units = mapAttrsToList (_: unit: unit.text) (filterAttrs (name: _: hasSuffix "@.service" name && hasPrefix "microvm" name) config.systemd.units);
		writable = config.systemd.services.blixard.serviceConfig.ReadWritePaths; }`
	orPanic(0, json.Unmarshal(runMatrixNix(t, "eval", "--json", "path:"+writeProjectFlake(t)+"#nixosConfigurations.host", "--apply", read), &host))

	for unit, name := range map[string]string{"microvm@": "%i", "microvm-tap-interfaces@": "%i", "install-microvm-mail": "mail"} {
		text := host.DropIns["systemd/system.control/"+unit+".service.d/zz-blixard-module.conf"]
		if !strings.Contains(text, "ConditionPathExists=!/var/lib/blixard/blocked/"+name+"\n") {
			t.Errorf("%s has the drop-in %q", unit, text)
		}
	}
	if units := strings.Join(host.Units, "\n"); units == "" || strings.Contains(units, "blixard") {
		t.Errorf("the units of microvm.nix are\n%s", units)
	}
	if writable := strings.Join(host.Writable, " "); !strings.Contains(writable, "/etc/systemd/system.control") || !strings.Contains(writable, "/srv/mail") {
		t.Errorf("the daemon can write to %s", writable)
	}
}
