package nixflake_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

// The script runs with stand-ins for systemctl and switch-to-configuration. Their lines are those of NixOS.
func TestSwitchFailsUnlessTheReportListsTheFault(t *testing.T) {
	dir := t.TempDir()
	module, err := filepath.Abs("modules/core/switch.nix")
	if err != nil {
		t.Fatal(err)
	}
	var script string
	err = json.Unmarshal(nixEval(t, testtier.Nix(t), fmt.Sprintf(`(import %q {
		options = { };
		pkgs.writeShellScript = _: text: text;
		lib = { mkOption = option: option; makeBinPath = _: "%s/bin:$PATH"; optionalString = _: _: ""; };
		config = { microvm.storeOnDisk = false; system.build.toplevel = %[2]q; systemd.services.blixard-agent.enable = true; };
	}).options.blixard.switchProgram.default`, module, dir)), &script)

	err = errors.Join(err, os.Mkdir(dir+"/bin", 0o755),
		os.WriteFile(dir+"/bin/switch-to-configuration", []byte("#!/bin/sh\necho \"$LINE\" >&2; exit 4\n"), 0o755),
		os.WriteFile(dir+"/bin/systemctl", []byte("#!/bin/sh\n[ \"$3\" != nginx.service ] || echo $STATE\n"), 0o755))
	if err != nil {
		t.Fatal(err)
	}

	for name, test := range map[string]struct {
		line, state string
		fails       bool
	}{
		"the report lists a failed unit": {line: "Failed to start nginx.service", state: "failed"},
		"a dependency has failed":        {line: "Failed to start nginx.service", state: "inactive", fails: true},
		"systemd refuses the restart":    {line: "Failed to restart nginx.service: Unit has a bad unit file setting.", state: "inactive", fails: true},
		"a reload has failed":            {line: "Failed to reload nginx.service", state: "active", fails: true},
		"a line of a unit's journal":     {line: "Jan 01 web systemd[1]: Failed to start nginx.service", state: "inactive"},
	} {
		cmd := exec.Command("bash", "-c", strings.ReplaceAll(script, "/run/blixard-switching", dir+"/log"), "switch", "activate")
		cmd.Env = append(os.Environ(), "LINE="+test.line, "STATE="+test.state)
		if out, err := cmd.CombinedOutput(); (err != nil) != test.fails {
			t.Errorf("%s: %v\n%s", name, err, out)
		}
	}
}
