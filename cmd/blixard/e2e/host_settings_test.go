package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	toml "github.com/pelletier/go-toml/v2"
)

// The matrix builds nothing of nixpkgs, so the test runs the script of the derivation itself, with the real program.
func TestMatrixHostSettingsAreCheckedByTheBuild(t *testing.T) {
	const evaluate = `host: let
		with' = settings: (host.extendModules { modules = [ { services.blixard = { inherit settings; }; } ]; }).config;
		build = settings: let c = with' settings; in {
			Script = c.environment.etc."blixard/blixard.toml".source.buildCommand;
			Settings = host.pkgs.lib.filterAttrs (_: value: value != null) c.services.blixard.settings;
		};
		accepts = invitation_file: (builtins.tryEval (with' { inherit invitation_file; }).services.blixard.settings.invitation_file).success;
	in {
		Builds = map build [
			{ invitation_file = "/run/secrets/invitation"; nix.path = "/run/current-system/sw/bin/nix"; }
			{ advertize = "n1:7946"; }
			{ log.level = "loud"; }
		];
		AcceptsStore = accepts host.pkgs.path || accepts "${host.pkgs.hello}/invitation" || accepts "blx4.e30";
	}`
	var result struct {
		Builds []struct {
			Script   string
			Settings map[string]any
		}
		AcceptsStore bool
	}
	orPanic(0, json.Unmarshal(runMatrixNix(t, "eval", "--json", "path:"+writeProjectFlake(t)+"#nixosConfigurations.host", "--apply", evaluate), &result))
	if result.AcceptsStore {
		t.Error("invitation_file accepts a value that puts the invitation into the Nix store")
	}

	for i, wantError := range []string{"", "unknown key advertize", `log level "loud"`} {
		dir := t.TempDir()
		putFile(t, dir+"/unchecked", string(orPanic(toml.Marshal(result.Builds[i].Settings))))
		script := regexp.MustCompile(`/nix/store/\S+\.toml`).ReplaceAllLiteralString(result.Builds[i].Script, dir+"/unchecked")
		script = regexp.MustCompile(`/nix/store/\S+/bin/blixard`).ReplaceAllLiteralString(script, filepath.Join(bin, "blixard"))

		build := exec.Command("bash", "-e", "-c", script)
		build.Env = []string{"HOME=/homeless-shelter", "PATH=" + os.Getenv("PATH"), fmt.Sprint("out=", dir, "/out")}
		log, err := build.CombinedOutput()
		isBuilt := err == nil && fileExists(dir+"/out")
		if isBuilt != (wantError == "") || !strings.Contains(string(log), wantError) {
			t.Errorf("%v: want the error %q, and got %v:\n%s", result.Builds[i].Settings, wantError, err, log)
		}
	}
}
