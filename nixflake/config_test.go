package nixflake_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/nixflake"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// configsOf evaluates modules/guest.nix for each text, which has the attributes of config.microvm. Each guest imports
// /srv/a as a.img if withImport is set. Its extendModules removes all shares, as if the import had replaced them.
func configsOf(t *testing.T, withImport bool, texts ...string) (configs []*nixflake.Config) {
	t.Helper()
	file, _ := filepath.Abs("modules/guest.nix")
	expr := fmt.Sprintf(`map (own:
		let microvm = { hypervisor = "qemu"; vcpu = 1; mem = 512; } // own; in
		(import %s {
			name = "a";
			imports = if %t then [ { path = "/srv/a"; image = "a.img"; } ] else [ ];
			configuration.config = {
				inherit microvm;
				fileSystems = builtins.listToAttrs (map (share: { name = share.mountPoint or "/"; value = { }; }) microvm.shares or [ ]);
			};
			configuration.extendModules = { modules }:
				{ config.microvm = microvm // (if (builtins.head modules).blixard.imports == [ ] then { } else { shares = [ ]; }); };
		}).config) [ { %s } ]`, nixflake.Quote(file), withImport, strings.Join(texts, " } { "))
	if err := json.Unmarshal(nixEval(t, testtier.Nix(t), expr), &configs); err != nil {
		t.Fatal(err)
	}
	return configs
}

// checkRecords compares what describe returns for each guest, which is the key, with the value.
func checkRecords(t *testing.T, cases map[string]string, describe func(*blixardv1.MicrovmConfig) string) {
	t.Helper()
	texts := slices.Sorted(maps.Keys(cases))
	for i, config := range configsOf(t, false, texts...) {
		record, err := config.Record(nil)
		if got := describe(record); err != nil || got != cases[texts[i]] {
			t.Errorf("%s: %s (%v), want %s", texts[i], got, err, cases[texts[i]])
		}
	}
}

func TestConfigCountsTheMemoryThatTheRunnerUses(t *testing.T) {
	checkRecords(t, map[string]string{
		`mem = 4096; hotplugMem = 1024;`:                                  "5120",
		`hypervisor = "cloud-hypervisor"; mem = 4096; hotplugMem = 1024;`: "5120",
		`hypervisor = "cloud-hypervisor"; mem = 512; hotplugMem = 1024;`:  "2048",
		`balloonMem = 100;`: "612",
		`hypervisor = "cloud-hypervisor"; balloonMem = 100;`: "712",
		`balloon = true; balloonMem = throw "removed";`:      "512",
	}, func(c *blixardv1.MicrovmConfig) string { return fmt.Sprint(c.MemoryMiB()) })
}

func TestOnlyQEMUReservesItsVsockAddress(t *testing.T) {
	checkRecords(t, map[string]string{
		`vsock.cid = 7;`: "7",
		`vsock.cid = 7; hypervisor = "cloud-hypervisor";`: "0",
	}, func(c *blixardv1.MicrovmConfig) string { return fmt.Sprint(c.VsockCid) })
}

func TestOnlyGuestWithoutWritableStorageIsStateless(t *testing.T) {
	checkRecords(t, map[string]string{
		`qemu.extraArgs = [ "-name" "a" ];`:                                                         "true",
		`shares = [ { source = builtins.storeDir + "/"; } ];`:                                       "true",
		`shares = [ { source = "/srv"; readOnly = true; } ];`:                                       "true",
		`volumes = [ { image = ".host-key.img"; } ];`:                                               "true",
		`shares = [ { source = "/srv"; } ];`:                                                        "false",
		`volumes = [ { image = "a.img"; size = 1; } ];`:                                             "false",
		`devices = [ { bus = "pci"; path = "0000:65:00.0"; } ];`:                                    "false",
		`extraArgsScript = "./args";`:                                                               "false",
		`qemu.extraArgs = [ "-drive" "file=a" ];`:                                                   "false",
		`hypervisor = "cloud-hypervisor"; cloud-hypervisor.extraArgs = [ "--disk" "path=a" ];`:      "false",
		`hypervisor = "firecracker"; firecracker.extraConfig.drives = [ { path_on_host = "a"; } ];`: "false",
	}, func(c *blixardv1.MicrovmConfig) string { return fmt.Sprint(c.Stateless) })
}

func TestMountsHaveCleanSourcesAndObstacles(t *testing.T) {
	shares := func(sources string) string { return "shares = map (source: { inherit source; }) [ " + sources + " ];" }
	checkRecords(t, map[string]string{
		shares(`"/nix/store" "/nix/store/" "/nix//store/."`):                                                 "",
		shares(`"/nix/a/../var" "/nix/store2" "./a/" "/b//"`):                                                "/nix/var /nix/store2 a /b",
		shares(`"/a" "/a/b" "/ab"`):                                                                          "/a:NESTED /a/b:NESTED /ab",
		shares(`"/a" "/a/"`):                                                                                 "/a:MOUNTED_TWICE /a:MOUNTED_TWICE",
		shares(`"/nix" "/nix/store"`):                                                                        "/nix:NESTED",
		shares(`"."`) + `volumes = [ { image = "a.img"; size = 1; } ];`:                                      ".:NESTED",
		shares(`"/a"`) + `volumes = [ { image = "/a/b.img"; } ];`:                                            "/a/b.img:NESTED /a:NESTED",
		`shares = [ { source = "/a"; readOnly = true; } ];`:                                                  "/a:READ_ONLY",
		`shares = [ { source = "/a"; securityModel = "mapped-file"; } ];`:                                    "/a:MAPPED_OWNERS",
		`shares = [ { source = "/a"; proto = "virtiofs"; securityModel = "mapped"; } ];`:                     "/a",
		`shares = [ { source = "/a"; proto = "virtiofs"; extraArgs = [ "--translate-uid=x" ]; } ];`:          "/a:MAPPED_OWNERS",
		`volumes = [ { image = "/dev/zvol/a"; } { image = "/a"; imageType = "qcow2"; } { image = "/b"; } ];`: "/dev/zvol/a:DEVICE /a:NOT_RAW /b",
	}, func(c *blixardv1.MicrovmConfig) string {
		var mounts []string
		for _, m := range c.Mounts {
			obstacle := strings.Replace(m.Obstacle.String(), "IMPORT_OBSTACLE_", ":", 1)
			mounts = append(mounts, m.Source+strings.TrimSuffix(obstacle, ":UNSPECIFIED"))
		}
		return strings.Join(mounts, " ")
	})
}

func TestOuterShareCanBeImportedIfBindMountsCanReplaceTheInnerOnes(t *testing.T) {
	with := func(inner string) string {
		return `shares = [ ` + inner + ` { source = "/a"; mountPoint = "/var/a"; } ];`
	}
	checkRecords(t, map[string]string{
		with(`{ source = "/a/b"; mountPoint = "/etc/ssh"; }`):                                           "/a",
		with(`{ source = "/a/b"; mountPoint = "/b"; readOnly = true; }`):                                "/a",
		with(`{ source = "/a/b"; mountPoint = "/var/a/b"; } { source = "/a/b/c"; mountPoint = "/c"; }`): "/a",
		with(`{ source = "/a/b"; mountPoint = "/var"; }`):                                               "",
		with(`{ source = "/a/b"; mountPoint = "/b"; securityModel = "mapped"; }`):                       "",
		with(`{ source = "/a/b"; mountPoint = "/b"; } { source = "/a/b"; mountPoint = "/c"; }`):         "",
		with(`{ source = "/a/b"; mountPoint = "/b"; }`) + `volumes = [ { image = "/a/disk.img"; } ];`:   "",
		with(`{ source = "/a/b"; mountPoint = "/b"; } { source = "/other"; mountPoint = "/var/a/b"; }`): "",
	}, func(c *blixardv1.MicrovmConfig) string { return c.OuterShare("/a/b").GetSource() })
}

func TestImportBecomesVolumeOrIsReported(t *testing.T) {
	const share = `shares = [ { source = "/srv/a/"; mountPoint = "/var"; } ];`
	configs := configsOf(t, true, share, "",
		`shares = [ { source = "/srv/a"; } { source = "/srv"; } ];`, share+`volumes = [ { image = "a.img"; size = 1; } ];`)
	imports := []*blixardv1.ImportedPath{{Path: "/srv/a", Image: "a.img", SizeBytes: blixardv1.MiB + 1}}

	t.Run("a share", func(t *testing.T) {
		config, err := configs[0].Record(imports)
		if err != nil || len(config.Volumes) != 1 {
			t.Fatalf("%v: %v", err, config)
		}
		volume := config.Volumes[0]
		if volume.Image != "a.img" || volume.SizeMiB() != 2 || config.DiskMiB() != 2 || volume.Origin.MountPoint != "/var" || config.Stateless {
			t.Errorf("got %v", config)
		}
		if err := nixflake.CheckImport(config, "/srv/a/"); err != nil {
			t.Error(err)
		}
	})
	t.Run("a share that the flake has dropped", func(t *testing.T) {
		config, err := configs[1].Record(imports)
		if err != nil || len(config.Volumes) > 0 {
			t.Errorf("%v: %v", err, config)
		}
		wantError(t, nixflake.CheckImport(config, "/srv/a"), "not a share or an image")
		wantError(t, nixflake.CheckImport(config, "/nix/store/"), "Nix store can't become a volume")
	})
	for want, config := range map[string]*nixflake.Config{
		"inside of another share": configs[2], "has a volume with that name": configs[3], "a package that is a runner": nil,
	} {
		t.Run(want, func(t *testing.T) {
			_, err := config.Record(imports)
			wantError(t, err, want)
		})
	}
}

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestUnsupportedOptionsAreNamed(t *testing.T) {
	cases := [][2]string{
		{`socket = "/run/web.sock"; shares = [ { source = "./a..b"; socket = null; } { source = builtins.storeDir + "/"; } ];`, ""},
		{`graphics.enable = true;`, "microvm.graphics.enable"},
		{`registerWithMachined = true;`, "microvm.registerWithMachined"},
		{`mem = 2048;`, "use 2047 or 2049"},
		{`qemu.extraArgs = [ "-smp" "8" ];`, "microvm.vcpu"},
		{`user = "vm";`, "microvm.user"},
		{`qemu.extraArgs = [ "-m" "8G" ];`, "use microvm.mem"},
		{`hypervisor = "firecracker"; firecracker.extraConfig.machine-config.mem_size_mib = 8192;`, "use microvm.mem"},
		{`hypervisor = "firecracker"; vcpu = 34;`, "at most 32"},
		{`hypervisor = "firecracker"; vcpu = 5;`, "an even number: microvm.nix can turn SMT off"},
		{`storeOnDisk = true; volumes = builtins.genList (i: { image = toString i; }) 26;`, "drive letters for 26"},
		{`hypervisor = "firecracker"; bootDisk = null; storeOnDisk = true;`, "ignore the guest's flushes"},
		{`hypervisor = "firecracker"; bootDisk = null; storeOnDisk = true; vsock.cid = null;`, ""},
		{`bootDisk = null;`, "nix flake update microvm"},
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
