package vmspec

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

func nixosForm(t *testing.T, field, layout string) form {
	return vmForm(t, ".nixos", qemu+"nixos {%s}").subForm(field, layout)
}

// wantPacked checks a gap for an artifact with a size limit.
func (f form) wantPacked(most uint64) {
	f.t.Helper()
	f.wantArtifact()
	f.wantValid(fileOfSize(most))
	f.atField(".size_bytes").wantError(fileOfSize(most+1), text.TextTooLong, most+1, most)
}

func TestNixosRespectsLimitsOfQEMU(t *testing.T) {
	devices := func(n int) string {
		return "nixos {" + repeatItem(n-8, `disks {path: "/#"}`) + "}" + repeatItem(8, "interfaces {tap {}}")
	}
	f := vmForm(t, "", "%s")
	f.wantValid(nixos+"memory_bytes: 2048MiB", qemu+nixos+"memory_bytes: 2049MiB", devices(21), qemu+devices(20))
	f.atField(".memory_bytes").wantError(qemu+nixos+"memory_bytes: 2048MiB", text.QEMUHangsAt2048)
	f.atField(".nixos").wantError(qemu+devices(21), text.QEMUTooManyDevices)
	nixosForm(t, ".vsock_cid", "vsock_cid: %d").wantRange(text.OutOfRange, 3, 4294967294)
}

func TestNixosInterfacesAreUnique(t *testing.T) {
	const mac = "02:00:00:00:00:0a"
	f := vmForm(t, ".interfaces", qemu+nixos+"%s")
	f.wantAtMost(8, `interfaces {tap {name: "tap#" bridge: "br0"} mac: "02:00:00:00:00:0#"}`)
	f.atField("[1].user").wantError(repeatItem(2, "interfaces {user {}}"), text.SecondUserNetwork)
	f = f.subForm("[1]", `interfaces {tap {name: "first"} mac: "`+mac+`"} interfaces {%s}`)
	f.wantError(`tap {} address: "10.0.0.1"`, text.NixosInterfaceHasOnlyMAC)
	f.atField(".tap.name").wantError(`tap {name: "first"}`, text.Duplicate, "first")
	for _, field := range []string{"name", "bridge"} {
		f.subForm(".tap."+field, "tap {"+field+": %q}").wantSyntax(text.InterfaceNameInvalid, `(\w[\w-]*)?`, 15, "tap")
	}
	for _, kind := range []string{"tap", "user"} {
		f := f.subForm(".mac", kind+" {} mac: %q")
		f.wantInvalid(text.MACInvalid, "01:00:00:00:00:01")
		f.wantError(strings.ToUpper(mac), text.Duplicate, mac)
	}
}

func TestNixosVolumesHaveOwnImages(t *testing.T) {
	const root = "disks {mount_point: '/' size_bytes: 16MiB} "
	f := nixosForm(t, ".disks", "%s")
	f.wantAtMost(16, `disks {path: "/#" read_only: true}`)
	f.wantError(root+`disks {path: "a.img" size_bytes: 67108849MiB}`, text.DisksTooLarge, mibIn64TiB+1)
	f.atField("[0]").wantError(`disks {mount_point: "/" path: "a.img"}`, text.RootDiskInvalid)
	f.atField("[0]").wantError(`disks {mount_point: "/" read_only: true}`, text.RootDiskInvalid)
	f.atField("[1]").wantError(root+root, text.SecondRootVolume)
	f.subForm("[0].size_bytes", "disks {mount_point: '/' size_bytes: %dMiB}").wantRange(text.SizeOutOfRange, 16, mibIn64TiB)
	f.atField("[0].size_bytes").wantError("disks {mount_point: '/'}", text.SizeOutOfRange, 0, 16, mibIn64TiB)

	f = f.subForm("[1]", `disks {path: "/first"} disks {%s}`)
	f.subForm(".size_bytes", `path: "db.img" size_bytes: %dMiB`).wantRange(text.SizeOutOfRange, 16, mibIn64TiB)
	f.atField(".size_bytes").wantError(`path: "db.img"`, text.VolumeSizeMissing)
	f.atField(".read_only").wantError(`path: "db.img" size_bytes: 16MiB read_only: true`, text.ReadOnlyBlankVolume)
	name := f.subForm(".path", "size_bytes: 16MiB path: %q")
	name.wantSyntax(text.VolumeImageInvalid, `[\w/][\w.-]*\.img`, 64, "db.img")
	name.wantInvalid(text.PathInvalid, "/a/../b", "/a,readonly=on", "/a'$(x)")
	name.wantInvalid(text.Duplicate, "/first")
	name.wantError("root.img", text.RootImageReserved)
}

func TestNixosSharesNeedMountPoints(t *testing.T) {
	f := vmForm(t, ".shares", nixos+"%s")
	f.atField("[0].user").wantError(`shares {tag: "t" source: "/srv" mount_point: "/a" user: "1000"}`, text.ShareUserInvalid, "1000")
	f.wantAtMost(16, `shares {tag: "t#" source: "/srv" mount_point: "/#"}`)
	f.atField("[1].tag").wantError(repeatItem(2, `shares {tag: "t" source: "/srv" mount_point: "/#"}`), text.Duplicate, "t")
	f.atField("[0].mount_point").wantError(`shares {tag: "t" source: "/srv"}`, text.PathInvalid, "")
}

func TestMountPointsAreUniqueAndNotReserved(t *testing.T) {
	const (
		data   = `disks {path: "/a" mount_point: "/taken"} `
		volume = container + `volumes {volume: "a" mount_point: "/taken"} `
		share  = `shares {tag: "t" source: "/srv" mount_point: %q}`
	)
	for _, f := range []form{
		nixosForm(t, ".disks[1]", data+`disks {path: "/b" mount_point: %q}`),
		vmForm(t, ".shares[0]", "nixos {"+data+"}"+share),
		vmForm(t, ".volumes[1]", volume+`volumes {volume: "b" mount_point: %q}`),
		vmForm(t, ".shares[0]", volume+share),
	} {
		f = f.atField(".mount_point")
		f.wantValid("/a", "/taken/b", "/devel", "/s")
		if !strings.HasPrefix(f.field, "spec.nixos.disks") { // there, / selects the root disk
			f.wantError("/", text.MountPointIsRoot)
		}
		f.wantInvalid(text.PathInvalid, "data")
		f.wantInvalid(text.MountPointReserved, "/proc", "/sys/fs", "/dev")
		f.wantInvalid(text.MountPointTaken, "/taken")
	}
}

func TestNixosModulesHaveSourceAndLimits(t *testing.T) {
	f := nixosForm(t, ".modules", "%s")
	f.wantAtMost(64, `modules {inline: "{ }"}`)
	f.atField("[0]").wantError("modules {}", text.ModuleSourceMissing)
	f.subForm("[0].file", "modules {file %s}").wantPacked(1 << 20)
	f.subForm("[0].flake_part", "modules {flake_part: %q}").wantSyntax(text.ModuleNameInvalid, `[A-Za-z_][\w-]*`, 64, "web")
	inline := f.subForm("", `modules {inline: "x"} modules {inline: %q}`)
	inline.wantValid(textOfSize(256<<10 - 1))
	inline.wantError(textOfSize(256<<10), text.InlineModulesTooLarge)
	inline.atField("[1].inline").wantError(" \n", text.ModuleEmpty)
	inline.atField("[1].inline").wantError("{ }\x00", text.NULByte)

	f = nixosForm(t, ".flake_modules", "%s")
	f.wantAtMost(16, `flake_modules: "m#"`)
	f.atField("[1]").wantError(`flake_modules: ["a", "a"]`, text.Duplicate, "a")
	f.atField("[1]").wantError(`flake_modules: ["a", "1"]`, text.ModuleNameInvalid, "1")
}

func TestInitScriptIsShortText(t *testing.T) {
	f := nixosForm(t, ".init", "init: %q")
	f.wantValid("echo 'ä'\n", textOfSize(64<<10))
	f.wantError(textOfSize(64<<10+1), text.TextTooLong, 64<<10+1, 64<<10)
	f.wantError("\x00", text.NULByte)
	spec := parseSpec(t, nixos)
	spec.GetNixos().Init = "\xff"
	wantEqual(t, ValidateVM("web", spec), text.Invalid("spec.nixos.init", text.NotUTF8))
}

func TestKernelParametersAreSingleWords(t *testing.T) {
	f := nixosForm(t, ".kernel.params", "kernel {%s}")
	f.wantAtMost(64, `params: "quiet"`)
	f = f.subForm("", `params: ["a", %q]`)
	f.wantValid("!a=${b}~", textOfSize(997)) // a space follows each parameter
	f.wantError(textOfSize(998), text.TextTooLong, 1001, 1000)
	f.atField("[1]").wantInvalid(text.KernelArgumentInvalid, "", "a b", `"`, "'", "\x7f")
}

func TestAttributesAreDottedNames(t *testing.T) {
	kernel := nixosForm(t, ".kernel.package", "kernel {package: %q}")
	flake := vmForm(t, ".flake.attribute", `flake {store_path: "/nix/store/runner" attribute: %q}`)
	for _, f := range []form{kernel, flake} {
		f.wantSyntax(text.AttributeInvalid, `([\w+][\w+-]*(\.[\w+][\w+-]*)*)?`, 256, "vm.a")
	}

	flake.wantValid(`"db.example.org"`, `nixosConfigurations."me@host".config`)
	flake.wantInvalid(text.AttributeInvalid, `a."b`, `a.""`, `"a b"`)
	kernel.wantInvalid(text.AttributeInvalid, `"a.b"`)
}

func TestFlakeMustBeEvaluated(t *testing.T) {
	f := vmForm(t, ".flake", "flake {%s}")
	f.wantError(`ref: "github:me/infra"`, text.FlakeMissing)
	f.subForm(".store_path", "store_path: %q").wantInvalid(text.PathInvalid, "nix")

	f = f.subForm("", `store_path: "/nix/store/runner" %s`)
	f.wantValid("", `ref: "/home/me/my infra?submodules=1" derivation: "/nix/store/runner.drv" source_node: "n1"`)
	f.subForm(".derivation", "derivation: %q").wantInvalid(text.PathInvalid, "--help")
	f.subForm(".source_node", "source_node: %q").wantInvalid(text.FlakeSourceInvalid, "a b")
	f.subForm(".ref", "ref: %q").wantInvalid(text.FlakeRefInvalid, "a\x1b[2J")
}

func TestHostsEvaluateOnlyRemoteFlakes(t *testing.T) {
	wantEqual(t, ValidateRemoteFlake("github:me/infra?dir=a", []string{"", "web"}), nil)
	for _, ref := range []string{"path:/etc", "/etc", ".", "file:///etc", "flake:nixpkgs", "nixpkgs", "git+file:///etc", "--impure", "github:a/b#c"} {
		if ValidateRemoteFlake(ref, nil) == nil {
			t.Errorf("%s is accepted", ref)
		}
	}
}

func TestFlakeReferenceHasNoSecret(t *testing.T) {
	for ref, isRefused := range map[string]bool{
		"git+https://me:hunter2@example.org/a":                  true,
		"git+https://hunter2@example.org/a":                     true,
		"git+ssh://me:hunter2@example.org/a":                    true,
		"https://example.org/a.tar.gz?private_token=hunter2":    true,
		"https://example.org/{a}?dir=b&X-Amz-Signature=hunter2": true,
		"git+ssh://git@example.org/a?ref=token":                 false,
		"git+https://example.org/@me/a?keytype=a&publicKey=b":   false,
	} {
		spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{Ref: ref, StorePath: "/nix/store/runner"}}}
		for _, err := range []*logv1.Error{ValidateRemoteFlake(ref, nil), ValidateVM("web", spec)} {
			if (err != nil) != isRefused || strings.Contains(err.String(), "hunter2") {
				t.Errorf("%s has the error %v", ref, err)
			}
		}
	}
}

func TestPinsMayBeLocalDirectories(t *testing.T) {
	wantEqual(t, ValidatePins(nil), nil)
	pins := newForm(t, "pins", ValidatePins)
	pins.subForm(".lock", "lock %s").wantPacked(1 << 20)
	for _, input := range []string{"nixpkgs", "flake_parts", "microvm", "modules"} {
		f := pins.subForm("."+input, input+": %q")
		f.wantValid("github:NixOS/nixpkgs/nixos-25.11", "/srv/a", "path:/srv/a", "git+file:///srv/a?rev=abc")
		f.wantInvalid(text.FlakeRefInvalid, "nixpkgs", "path:./a", "flake:nixpkgs")
		f.wantInvalid(text.PathInvalid, "/etc/${x}")
		f.wantError("path:/a/../b", text.PathInvalid, "/a/../b")
	}
}

func TestCompleteNixosAddsDefaults(t *testing.T) {
	const grace = " stop_grace: 150000ms"
	for spec, added := range map[string]string{
		image: "", flake: grace, nixos + qemu: grace, flake + " stop_grace: 7ms": "",
		nixos:           "hypervisor: HYPERVISOR_CLOUD_HYPERVISOR" + grace,
		configuredFlake: qemu + "vcpus: 2 memory_bytes: 512MiB" + grace,
	} {
		got := parseSpec(t, spec)
		CompleteNixos(got)
		wantEqual(t, got, parseSpec(t, spec+added))
	}
}

func TestNixosDiskIsSumOfVolumes(t *testing.T) {
	wantEqual(t, NixosDiskMiB(parseText[*blixardv1.Nixos](t, "disks: [{size_bytes: 100MiB}, {size_bytes: 20MiB}]")), 120)
}

func TestNixArtifactsAreUploadedFiles(t *testing.T) {
	for spec, want := range map[string][]uint64{
		flake: nil,
		`nixos {modules: [{file {size_bytes: 5}}, {inline: "{ }"}, {file {size_bytes: 6}}]}`: {5, 6},
	} {
		var sizes []uint64
		for _, a := range bootspec.NixArtifacts(parseSpec(t, spec)) {
			sizes = append(sizes, a.SizeBytes)
		}
		wantEqual(t, sizes, want)
	}
}

func TestOnlyNixosHasTapAndUserInterfaces(t *testing.T) {
	for _, source := range []string{image, container, process, flake} {
		f := vmForm(t, ".interfaces[0]", source+"interfaces {%s}")
		f.atField(".tap").wantError("tap {}", text.TapNeedsNixos)
		f.atField(".user").wantError("user {}", text.UserNetworkNeedsNixos)
	}
}

func TestBuiltInInterfacesAreKeptAndComeFirst(t *testing.T) {
	for written, effective := range map[string]string{
		`interfaces: [{}, {tap {}}]`:                `interfaces: [{tap {}}, {network: "default"}]`,
		`interfaces: [{network: "none"}, {tap {}}]`: `interfaces {tap {}}`,
	} {
		spec := parseSpec(t, nixos+written)
		CompleteInterfaces(spec, nil)
		wantEqual(t, spec, parseSpec(t, nixos+effective))
	}
}

func TestOnlyBuiltInDevicesNeedAnotherBuild(t *testing.T) {
	for _, c := range []struct {
		name, source, added string
		isSame              bool
	}{
		{"tap", nixos, "interfaces {tap {}}", false},
		{"share of NixOS", nixos, "shares {}", false},
		{"interface on a network", nixos, "interfaces {}", true},
		{"share of an image", image, "shares {}", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			wantEqual(t, SameBuild(parseSpec(t, c.source), parseSpec(t, c.source+c.added)), c.isSame)
		})
	}
}
