package nixflake_test

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

func userFlake(t *testing.T, f *blixardv1.Flake) []nixflake.File {
	t.Helper()
	files, err := nixflake.Render("c", nixflake.VM{Name: "web", UID: "1-7",
		Spec: &blixardv1.VMSpec{MemoryBytes: 512 << 20, Source: &blixardv1.VMSpec_Flake{Flake: f}}}, nixflake.Pins{})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// The wrapper finds the runner in the usual outputs of a flake. The user's flakes are minimal stubs.
func TestRunnerIsFound(t *testing.T) {
	nix := testtier.Nix(t)
	const system = `{ config.microvm.hypervisor = "qemu"; config.microvm.vcpu = 1; config.microvm.mem = 512; config.microvm.declaredRunner = { type = "derivation"; name = "system"; }; }`
	const runner = `{ type = "derivation"; name = "package"; }`
	dir := t.TempDir()
	if err := os.CopyFS(filepath.Join(dir, nixflake.ModulesDir), os.DirFS("modules")); err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	b.WriteString("[\n")
	cases := []struct{ attribute, source, want string }{
		{"", `{ nixosConfigurations.web = ` + system + `; }`, "system"},
		{"", `{ packages.x86_64-linux.web = ` + runner + `; }`, "package"},
		{"", `{ packages.x86_64-linux.web = ` + runner + `; nixosConfigurations.web = ` + system + `; }`, "system"},
		{"", `{ packages.x86_64-linux.web = ` + runner + `; nixosConfigurations.web = ` + system + ` // { pkgs.stdenv.hostPlatform.system = "aarch64-linux"; }; }`, "package"},
		{"", `{ blixard.vms.web.systems.x86_64-linux = ` + system + `; }`, "system"},
		{"", `{ nixosConfigurations.host.config.microvm.vms.web = { evaluatedConfig = null; config = ` + system + `; }; }`, "system"},
		{"", `{ nixosConfigurations.host.config.microvm.vms.web = { config = null; flake.nixosConfigurations.web = ` + system + `; }; }`, "system"},
		{"", `{ nixosConfigurations.web = ` + strings.Replace(system, "512", "1024", 1) + `; }`, ""}, // more than the spec reserves
		{"", `{ packages.x86_64-linux.web = "no package"; nixosConfigurations.web = ` + system + `; }`, "system"},
		{"api", `{ nixosConfigurations.api = ` + system + `; }`, "system"},
		{"packages.x86_64-linux.a-b", `{ packages.x86_64-linux.a-b = ` + runner + `; }`, "package"},
		{"deep.er.still", `{ deep.er.still = ` + system + `; }`, "system"},
		{"", `{ }`, ""},
		{"", `{ nixosConfigurations.web = { config = { }; }; }`, ""},
		{"a.b", `{ a = 1; }`, ""},
	}
	for i, c := range cases {
		files := userFlake(t, &blixardv1.Flake{From: &blixardv1.Flake_Ref{Ref: "github:me/infra"}, Attribute: c.attribute})
		path := filepath.Join(dir, fmt.Sprintf("%d.nix", i))
		if err := os.WriteFile(path, []byte(files[0].Text), 0o644); err != nil {
			t.Fatal(err)
		}
		fmt.Fprintf(&b, "(let r = builtins.tryEval ((import %s).outputs { source = %s; }).packages.x86_64-linux.web; in if r.success then r.value.name else \"\")\n",
			nixflake.Quote(path), c.source)
	}
	b.WriteString("]")
	var got []string
	if err := json.Unmarshal(nixEval(t, nix, b.String()), &got); err != nil {
		t.Fatal(err)
	}
	for i, c := range cases {
		if got[i] != c.want {
			t.Errorf("%q in %s: %q, want %q", c.attribute, c.source, got[i], c.want)
		}
	}
}

// Nix locks the wrapper of a packed flake, and then finds the runner with that lock.
func TestPackedFlakeIsFound(t *testing.T) {
	nix := testtier.Nix(t)
	packed, err := nixflake.Pack(os.DirFS("../testdata/runner-flake"))
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	put := func(name string, text []byte) {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, text, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for _, f := range userFlake(t, &blixardv1.Flake{From: &blixardv1.Flake_Packed{Packed: &blixardv1.ImageRef{Digest: "d", SizeBytes: 1}},
		Attribute: "packed"}) {
		if !f.Unpack {
			put(f.Path, []byte(f.Text))
			continue
		}
		err := nixflake.Unpack(strings.NewReader(string(packed)), func(name string, _ bool, content []byte) error {
			put(filepath.Join(f.Path, name), content)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	home := t.TempDir()
	t.Cleanup(func() { exec.Command("chmod", "-R", "u+w", home).Run() }) // stores are read-only
	for _, args := range [][]string{
		{"flake", "lock", "path:" + dir},
		{"eval", "--raw", "path:" + dir + "#packages.x86_64-linux.web.drvPath"},
	} {
		cmd := exec.Command(nix, append([]string{"--offline"}, args...)...)
		cmd.Env = append(os.Environ(), "HOME="+home, "NIX_CONF_DIR="+home, "NIX_USER_CONF_FILES=",
			"NIX_CONFIG=experimental-features = nix-command flakes\nstore = local?root="+home+"/store\nsubstituters =\nbuild-users-group =\nflake-registry =\n")
		out, err := cmd.CombinedOutput()
		if err != nil || (args[0] == "eval" && !strings.Contains(string(out), "-runner.drv")) {
			t.Fatalf("nix %v: %v\n%s", args, err, out)
		}
	}
}

func TestOnlyPathsOutsideOfStoreAndDirectoryBelongToHost(t *testing.T) {
	config, err := (&nixflake.Config{Hypervisor: "qemu", Store: "/nix/store", Paths: []string{
		"/nix/store", "/nix/store/", "/nix//store/abc-site/", "./site", "data", "/srv/a/", "/nix/store/../var", "/nix/store2",
	}}).Record()
	if want := []string{"/srv/a", "/nix/var", "/nix/store2"}; err != nil || !slices.Equal(config.HostPaths, want) {
		t.Errorf("%q, %v; want %q", config.HostPaths, err, want)
	}
}

func TestUnsupportedOptionsAreNamed(t *testing.T) {
	cases := [][2]string{
		{`socket = "control.socket"; shares = [ { source = "./a..b"; socket = null; } { source = builtins.storeDir + "/"; } ];`, ""},
		{`graphics.enable = true;`, "microvm.graphics.enable"},
		{`registerWithMachined = true;`, "microvm.registerWithMachined"},
		{`mem = 2048;`, "use 2047 or 2049"},
		{`qemu.extraArgs = [ "-smp" "8" ];`, "microvm.vcpu"},
		{`user = "vm";`, "microvm.user"},
		{`qemu.extraArgs = [ "-m" "8G" ];`, "use microvm.mem"},
		{`hypervisor = "firecracker"; firecracker.extraConfig.machine-config.mem_size_mib = 8192;`, "use microvm.mem"},
		{`hypervisor = "firecracker"; vcpu = 34;`, "at most 32"},
		{`hypervisor = "firecracker"; vcpu = 5;`, "an even number"},
		{`socket = "/run/web.sock";`, "/run/web.sock is not in the VM's directory"},
		{`volumes = [ { image = "a/../../db.img"; } ];`, "may leave the VM's directory"},
		{`shares = [ { source = builtins.storeDir + "/abc-source/site"; } ];`, "is not a dependency"},
	}
	file, _ := filepath.Abs("modules/unsupported.nix")
	expr := ""
	for _, c := range cases {
		expr += fmt.Sprintf(`(toString (import %s ({ hypervisor = "qemu"; vcpu = 1; } // { %s })))`, nixflake.Quote(file), c[0])
	}
	var got []string
	if err := json.Unmarshal(nixEval(t, testtier.Nix(t), "["+expr+"]"), &got); err != nil {
		t.Fatal(err)
	}
	for i, c := range cases {
		if !strings.Contains(got[i], c[1]) || (c[1] == "" && got[i] != "") {
			t.Errorf("%s: %q, want %q", c[0], got[i], c[1])
		}
	}
}

func TestOnlyGuestWithoutWritableStorageIsStateless(t *testing.T) {
	for writable, want := range map[string]bool{"": true, "/nix/store/ /nix/store/x-site": true, "data.img": false, "/nix/store /srv": false, "0000:65:00.0": false} {
		m, err := (&nixflake.Config{Hypervisor: "qemu", Store: "/nix/store", Writable: strings.Fields(writable)}).Record()
		if m.GetStateless() != want || err != nil {
			t.Errorf("with %q: stateless is %t (%v)", writable, m.GetStateless(), err)
		}
	}
}

func TestConfigCountsWhatTheRunnerUses(t *testing.T) {
	cases := [][2]string{
		{`extraArgsScript = ''printf %s "''${BLIXARD_QEMU_ARGS:-}"''; qemu.extraArgs = [ "-name" "a" ];`, "512 MiB, stateless true, []"},
		{`extraArgsScript = "./args";`, "512 MiB, stateless false, []"},
		{`qemu.extraArgs = [ "-drive" "file=a" ]; vsock.cid = 7;`, "512 MiB, stateless false, [vsock7]"},
		{`hypervisor = "cloud-hypervisor"; cloud-hypervisor.extraArgs = [ "--disk" "path=a" ]; vsock.cid = 7;`, "512 MiB, stateless false, []"},
		{`hypervisor = "firecracker"; firecracker.extraConfig.drives = [ { path_on_host = "a"; } ];`, "512 MiB, stateless false, []"},
		{`hypervisor = "cloud-hypervisor"; mem = 4096; hotplugMem = 1024;`, "2048 MiB, stateless true, []"},
		{`mem = 4096; hotplugMem = 1024;`, "5120 MiB, stateless true, []"},
	}
	file, _ := filepath.Abs("modules/user-flake.nix")
	expr := ""
	for _, c := range cases {
		expr += fmt.Sprintf(`((import %s { nixosConfigurations.a.config.microvm = { hypervisor = "qemu"; vcpu = 1; mem = 512; declaredRunner = null; } // { %s }; }
			"x86_64-linux").describe "a" "a").config `, nixflake.Quote(file), c[0])
	}
	var configs []*nixflake.Config
	if err := json.Unmarshal(nixEval(t, testtier.Nix(t), "["+expr+"]"), &configs); err != nil {
		t.Fatal(err)
	}
	for i, c := range cases {
		m, err := configs[i].Record()
		if got := fmt.Sprintf("%d MiB, stateless %t, %v", m.MemoryMiB(), m.GetStateless(), m.GetHostInterfaces()); err != nil || got != c[1] {
			t.Errorf("%s: %s, %v; want %s", c[0], got, err, c[1])
		}
	}
}
