package host

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/blixard/blixard/nixflake/eval"
)

func readRepositoryFile(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(filepath.Join(repository, path))
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

// nixBlock returns the block of Nix in a page that follows a marker.
func nixBlock(t *testing.T, page, marker string) string {
	t.Helper()
	match := regexp.MustCompile("(?s)" + regexp.QuoteMeta(marker) + "```nix\n(.*?)```").FindStringSubmatch(readRepositoryFile(t, page))
	if match == nil {
		t.Fatalf("%s has no block of Nix after %q", page, marker)
	}
	return match[1]
}

// lockWithMatrix writes the files of a flake unchanged, and locks each of its inputs to the copy of scripts/nix-matrix.
func lockWithMatrix(t *testing.T, files map[string]string) (dir string) {
	t.Helper()
	nixpkgs := matrixInput(t, "nixpkgs")
	dir = t.TempDir()
	for name, content := range files {
		putFile(t, filepath.Join(dir, name), content)
	}

	root, _ := filepath.Abs(repository)
	var blixard struct{ Path string }
	if err := json.Unmarshal(runMatrixNix(t, "flake", "metadata", "--json", "--no-write-lock-file", root,
		"--override-input", "nixpkgs", "path:"+nixpkgs,
		"--override-input", "microvm", "path:"+matrixInput(t, "microvm"),
		"--override-input", "flake-parts", "path:"+matrixInput(t, "flake-parts")), &blixard); err != nil {
		t.Fatal(err)
	}

	// Nix only warns about the override of an input that a flake lacks.
	args := []string{"flake", "lock", "path:" + dir, "--output-lock-file", dir + "/flake.lock", "--override-input", "blixard", "path:" + blixard.Path}
	for _, owner := range []string{"", "blixard/"} {
		for input, path := range map[string]string{
			"microvm": matrixInput(t, "microvm"), "flake-parts": matrixInput(t, "flake-parts"),
			"nixpkgs": nixpkgs, "microvm/nixpkgs": nixpkgs, "microvm/spectrum": nixpkgs, "flake-parts/nixpkgs-lib": nixpkgs,
		} {
			// An input that follows another one must stay so, or the lock would count as outdated.
			parent, rest, _ := strings.Cut(owner+input, "/")
			child, _, _ := strings.Cut(rest, "/")
			if !strings.Contains(files["flake.nix"], parent+".inputs."+child+".follows") {
				args = append(args, "--override-input", owner+input, "path:"+path)
			}
		}
	}
	runMatrixNix(t, args...)
	return dir
}

// The flakes that a newcomer copies evaluate as in a deploy, without a warning of NixOS.
func TestMatrixFlakesOfTheManual(t *testing.T) {
	const tutorial = "docs/start/nixos.md"
	for vm, files := range map[string]map[string]string{
		"pg":  {"flake.nix": nixBlock(t, "README.md", "")},
		"web": {"flake.nix": readRepositoryFile(t, "nixflake/templates/vm/flake.nix")},
		"site": {
			"flake.nix": nixBlock(t, tutorial, "<!-- file: flake.nix -->\n"),
			"site.nix":  nixBlock(t, tutorial, "<!-- file: site.nix -->\n"),
		},
	} {
		t.Run(vm, func(t *testing.T) {
			dir := lockWithMatrix(t, files)
			flake, err := eval.Evaluator{Run: eval.Local(os.Getenv("BLIXARD_NIX")), Jobs: 1}.Open(t.Context(), dir)
			if err != nil {
				t.Fatal(err)
			}

			result, err := flake.Evaluate(t.Context(), eval.Query{System: "x86_64-linux"})
			if err != nil || len(result.VMs) != 1 {
				t.Fatalf("%.2000v: %v", result, err)
			}
			got := result.VMs[0]
			if got.Name != vm || got.Spec.GetFlake().GetDerivation() == "" || len(got.Warnings) > 0 {
				t.Errorf("%s has the derivation %q and the warnings %q", got.Name, got.Spec.GetFlake().GetDerivation(), got.Warnings)
			}
			if !got.WithoutPreStart {
				t.Error("Blixard's own lines count as a preStart, so the VM would get no copies")
			}
		})
	}
}

func TestMatrixTemplateOfAHost(t *testing.T) {
	// The template leaves the disks to its user.
	dir := lockWithMatrix(t, map[string]string{
		"flake.nix": strings.Replace(readRepositoryFile(t, "nixflake/templates/host/flake.nix"), "# ./hardware", "./hardware", 1),
		"hardware-configuration.nix": `{
			boot.loader.grub.device = "/dev/vda";
			fileSystems."/" = { device = "/dev/vda1"; fsType = "ext4"; };
		}`,
	})

	var host struct {
		Derivation string
		Warnings   []string
	}
	evaluateJSON(t, &host, "path:"+dir+"#nixosConfigurations.alpha.config",
		"--apply", "config: { derivation = config.system.build.toplevel.drvPath; inherit (config) warnings; }")
	if !strings.Contains(host.Derivation, "-nixos-system-alpha-") || len(host.Warnings) > 0 {
		t.Errorf("%+v", host)
	}
}
