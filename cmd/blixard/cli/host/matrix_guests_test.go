package host

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/nix"
)

const repository = "../../../.."

// matrixInput returns the store path of an input of scripts/nix-matrix.
func matrixInput(t *testing.T, name string) string {
	t.Helper()
	work := os.Getenv("BLIXARD_NIX_WORK")
	if work == "" {
		t.Skip("scripts/nix-matrix runs this test")
	}
	path, err := os.ReadFile(filepath.Join(work, name+".store-path"))
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(path))
}

func evaluateJSON(t *testing.T, result any, args ...string) {
	t.Helper()
	if err := json.Unmarshal(runMatrixNix(t, append([]string{"eval", "--json"}, args...)...), result); err != nil {
		t.Fatal(err)
	}
}

// evaluatedGuest is the value of testdata/guests.nix.
type evaluatedGuest struct {
	Script, Derivation string
	Problems           []string
	Config             *nixflake.Config
	Imports            []*blixardv1.ImportedPath
}

// evaluateGuest evaluates a guest of testdata/guests.nix with a version of microvm.nix. Each import has 8 MiB.
func evaluateGuest(t *testing.T, pin, name string) (guest evaluatedGuest) {
	t.Helper()
	root, _ := filepath.Abs(repository)
	evaluateJSON(t, &guest, "--impure", "--expr", fmt.Sprintf(
		`import %[1]s/testdata/guests.nix { nixpkgs = builtins.storePath %s; microvm = builtins.storePath %s;
			agenix = builtins.storePath %s; sops-nix = builtins.storePath %s; modules = %[1]s/nixflake/modules; name = %[6]q; }`,
		root, matrixInput(t, "nixpkgs"), matrixInput(t, pin), matrixInput(t, "agenix"), matrixInput(t, "sops-nix"), name))
	for _, imported := range guest.Imports {
		imported.SizeBytes = 8 * blixardv1.MiB
	}
	return guest
}

// The plan and the host read from the guests in testdata/guests.nix what their real runners do.
func TestMatrixGuests(t *testing.T) {
	for name, want := range map[string]struct {
		memoryMiB         uint64
		asksForKVM        bool
		bypassesCache     bool
		socket            string
		paths, hostShares []string
		links             []string
		volumes           int
		otherStorage      []string
		hasDirectory      bool
		replaced          []string
	}{
		"forced-volumes":  {memoryMiB: 512, asksForKVM: true, volumes: 1},
		"odd-firecracker": {memoryMiB: 512, socket: "control.socket", volumes: 1},
		"no-erofs":        {memoryMiB: 512, asksForKVM: true},
		"shared-keys":     {memoryMiB: 512, asksForKVM: true, paths: []string{"/srv/etc/ssh"}, hostShares: []string{"/srv/etc/ssh"}},
		"sops":            {memoryMiB: 512, asksForKVM: true},
		"direct-volume":   {memoryMiB: 512, asksForKVM: true, bypassesCache: true, volumes: 1},
		"emulated-cpu":    {memoryMiB: 512},
		"uplinks":         {memoryMiB: 512, asksForKVM: true, links: []string{"eth1", "br0"}},
		"hotplug":         {memoryMiB: 4096},
		"profiles":        {memoryMiB: 512, asksForKVM: true, volumes: 4},
		"own-arguments": {
			memoryMiB: 512, asksForKVM: true,
			paths: []string{"/dev/zvol/tank/demo", "/srv/mail", "/run/secrets/token"}, hostShares: []string{"/srv/mail"},
			otherStorage: []string{"extraArgsScript"}, hasDirectory: true,
		},
		"own-disks":       {memoryMiB: 512, volumes: 1},
		"nested":          {memoryMiB: 512, asksForKVM: true, volumes: 1},
		"named-interface": {memoryMiB: 512, asksForKVM: true},
		"imports":         {memoryMiB: 512, asksForKVM: true, socket: ".7889b9afdff6ad7b.sock", volumes: 5, paths: []string{"/srv/media"}},
		"images": {
			memoryMiB: 512, asksForKVM: true, volumes: 3,
			otherStorage: []string{"given.img"}, hasDirectory: true, replaced: []string{"overlay.img"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			guest := evaluateGuest(t, "microvm", name)
			config, err := guest.Config.Record(guest.Imports)
			spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{Config: config}}}
			if err != nil || len(guest.Problems) > 0 || config.MemoryMiB() != want.memoryMiB || !slices.Equal(bootspec.HostPaths(spec), want.paths) {
				t.Errorf("%v, %q: %v", err, guest.Problems, config)
			}

			store := t.TempDir()
			runner := filepath.Join(store, "runner")
			putFile(t, runner+"/bin/microvm-run", "#!/bin/sh\n"+strings.ReplaceAll(guest.Script, "/nix/store", store))
			putFile(t, runner+"/share/microvm/hypervisor", guest.Config.Hypervisor)
			if !slices.Equal(config.HostLinks, want.links) || config.NeedsBridgeHelper != nix.UsesBridgeHelper(runner) {
				t.Errorf("links %q, bridge helper %t\n%s", config.HostLinks, config.NeedsBridgeHelper, guest.Script)
			}
			// Placement puts QEMU on hosts without KVM, so the host must be able to override -enable-kvm.
			if strings.Contains(guest.Script, " -enable-kvm ") != want.asksForKVM || nix.AsksForKVM(runner) != want.asksForKVM || nix.NeedsKVM(runner) {
				t.Errorf("asks for KVM: %t, needs it: %t\n%s", nix.AsksForKVM(runner), nix.NeedsKVM(runner), guest.Script)
			}
			// A VM with copies can't move live if that is true.
			if nix.BypassesCache(runner) != want.bypassesCache {
				t.Errorf("bypasses the cache: %t\n%s", !want.bypassesCache, guest.Script)
			}
			if args := nix.KernelArgs(runner); guest.Config.Hypervisor == "qemu" && !strings.Contains(args, " init=") {
				t.Errorf("the kernel arguments are %q", args)
			}
			start, end := nix.FindAPISocket(guest.Script)
			if socket := guest.Script[start:end]; socket != cmp.Or(want.socket, "nixos.sock") || !nix.NeedsHostKey(runner) || !nix.StartsAgent(runner) {
				t.Errorf("the socket is %q, or a disk is missing:\n%s", socket, guest.Script)
			}
			if len(config.Volumes) != want.volumes || !slices.Equal(config.OtherStorage, want.otherStorage) {
				t.Errorf("the volumes are %v, and the other storage is %q", config.Volumes, config.OtherStorage)
			}
			for _, v := range config.Volumes {
				if v.Origin == nil {
					checkFormat(t, runner, v.Image, v.SizeMiB())
				}
			}

			if bootspec.HasDirectory(spec) != want.hasDirectory {
				t.Errorf("the disks are %v", bootspec.OwnDisks(spec))
			}
			if len(config.Volumes) > 0 {
				checkLinkedImages(t, guest.Script, spec, want.replaced)
			}

			shares, err := nix.Shares(runner)
			var onHost []string
			for _, s := range shares {
				if s.OnHost {
					onHost = append(onHost, s.Source)
				}
			}
			if err != nil || !slices.Equal(onHost, want.hostShares) {
				t.Errorf("%+v, %v", shares, err)
			}
		})
	}
}

// checkLinkedImages runs microvm-run up to its hypervisor, in a directory with links to volumes as a host makes them.
// The script must leave each volume as it is, and may put a new file only in the place of the replaced images.
func checkLinkedImages(t *testing.T, script string, spec *blixardv1.VMSpec, replaced []string) {
	t.Helper()
	volumes := t.TempDir() + "/"
	work := t.TempDir() + "/"
	putFile(t, work+nix.HostKeyImage, "key")
	putFile(t, work+nix.AgentImage, "agent")
	images := slices.DeleteFunc(bootspec.OwnDisks(spec), bootspec.OwnDisk.IsDirectory)
	for _, image := range images {
		putFile(t, volumes+image.Name, "data")
		if err := os.Link(volumes+image.Name, work+image.Name); err != nil {
			t.Fatal(err)
		}
	}

	parts := regexp.MustCompile(`(?ms)^(set -e.*?)^exec -a (.*)`).FindStringSubmatch(script)
	if parts == nil {
		t.Fatalf("the script has an unknown form:\n%s", script)
	}
	cmd := exec.Command("bash", "-c", regexp.MustCompile(`/nix/store/[^/ ]+/bin/`).ReplaceAllString(parts[1], ""))
	cmd.Dir = work
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin"}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s\n%s", err, out, parts[1])
	}

	for _, image := range images {
		content, _ := os.ReadFile(volumes + image.Name)
		volume, _ := os.Stat(volumes + image.Name)
		file, err := os.Stat(work + image.Name)
		isLinked := os.SameFile(volume, file)
		if err != nil || string(content) != "data" || isLinked == slices.Contains(replaced, image.Name) {
			t.Errorf("%s: the volume has %.20q, still linked: %t (%v)", image.Name, content, isLinked, err)
		}
		if !regexp.MustCompile(`[="]` + regexp.QuoteMeta(image.Name)).MatchString(parts[2]) {
			t.Errorf("the hypervisor does not open %s by that name:\n%s", image.Name, parts[2])
		}
	}
}

// checkFormat runs the commands with which a host creates a volume, with the programs of this machine.
func checkFormat(t *testing.T, runner, image string, mib uint64) {
	t.Helper()
	argv, err := nix.FormatCommand(runner, image)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(argv[0], argv[1], argv[2]+"\ne2fsck -fn "+image)
	cmd.Dir = t.TempDir()
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin"}
	out, err := cmd.CombinedOutput()
	st, _ := os.Stat(filepath.Join(cmd.Dir, image))
	files, _ := os.ReadDir(cmd.Dir)
	if err != nil || len(files) != 1 || st.Size() != int64(mib)<<20 || !strings.Contains(argv[2], "-e2fsprogs-") {
		t.Errorf("%v: %s\n%s", err, out, argv[2])
	}
}

// TestMatrixOwnFlake evaluates Blixard's flake.nix.
func TestMatrixOwnFlake(t *testing.T) {
	args := []string{"--no-write-lock-file"}
	for _, name := range []string{"nixpkgs", "microvm", "flake-parts"} {
		args = append(args, "--override-input", name, "path:"+matrixInput(t, name))
	}
	root, _ := filepath.Abs(repository)
	var checks map[string]string
	evaluateJSON(t, &checks, append(args, root+"#checks.x86_64-linux", "--apply", "builtins.mapAttrs (_: check: check.drvPath)")...)
	for check, want := range map[string]string{"package": "-blixard-", "template": "-microvm-qemu-web", "two-hosts": "-vm-test-run-blixard-two-hosts"} {
		if !strings.Contains(checks[check], want) {
			t.Errorf("the check %s is %q", check, checks[check])
		}
	}

	// The sandbox of a build has only /bin/sh, and no QEMU or Nix.
	var phases struct {
		DoCheck, DoInstallCheck bool
		InstallCheckPhase       string
	}
	evaluateJSON(t, &phases, append(args, root+"#packages.x86_64-linux.default", "--apply", "p: { inherit (p) doCheck doInstallCheck installCheckPhase; }")...)
	if phases.DoCheck || !phases.DoInstallCheck || !strings.Contains(phases.InstallCheckPhase, "blixard version") {
		t.Errorf("%+v", phases)
	}
}
