package vmspec

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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
	f.atField(".size").wantError(fileOfSize(most+1), text.TextTooLong, most+1, most)
}

func TestNixosRespectsLimitsOfQEMU(t *testing.T) {
	devices := func(n int) string {
		return "nixos {" + repeatItem(n-8, `volumes {data {path: "/#"}}`) + repeatItem(8, "networks {tap {}}") + "}"
	}
	f := vmForm(t, "", "%s")
	f.wantValid(nixos+"memory_mib: 2048", qemu+nixos+"memory_mib: 2049", devices(21), qemu+devices(20))
	f.atField(".memory_mib").wantError(qemu+nixos+"memory_mib: 2048", text.QEMUHangsAt2048)
	f.atField(".nixos").wantError(qemu+devices(21), text.QEMUTooManyDevices)
	nixosForm(t, ".vsock_cid", "vsock_cid: %d").wantRange(text.OutOfRange, 3, 4294967294)
}

func TestNixosInterfacesAreUnique(t *testing.T) {
	const mac = "02:00:00:00:00:0a"
	f := nixosForm(t, ".networks", "%s")
	f.wantAtMost(8, `networks {tap {id: "tap#" bridge: "br0" mac: "02:00:00:00:00:0#"}}`)
	f.atField("[1].user").wantError(repeatItem(2, "networks {user {}}"), text.SecondUserNetwork)
	f = f.subForm("[1]", `networks {tap {id: "first" mac: "`+mac+`"}} networks {%s}`)
	f.wantError("", text.NetworkKindMissing)
	f.atField(".tap.id").wantError(`tap {id: "first"}`, text.Duplicate, "first")
	for _, field := range []string{"id", "bridge"} {
		f.subForm(".tap."+field, "tap {"+field+": %q}").wantSyntax(text.InterfaceNameInvalid, `(\w[\w-]*)?`, 15, "tap")
	}
	for _, kind := range []string{"tap", "user"} {
		f := f.subForm("."+kind+".mac", kind+" {mac: %q}")
		f.wantInvalid(text.MACInvalid, "01:00:00:00:00:01")
		f.wantError(strings.ToUpper(mac), text.Duplicate, mac)
	}
}

func TestNixosVolumesHaveOwnImages(t *testing.T) {
	const root = "volumes {root {size_mib: 16}} "
	f := nixosForm(t, ".volumes", "%s")
	f.wantAtMost(16, `volumes {data {path: "/#" read_only: true}}`)
	f.wantError(root+`volumes {data {path: "a.img" size_mib: 67108849}}`, text.DisksTooLarge, mibIn64TiB+1)
	f.atField("[0]").wantError("volumes {}", text.VolumeKindMissing)
	f.atField("[1].root").wantError(root+root, text.SecondRootVolume)
	f.subForm("[0].root.size_mib", "volumes {root {size_mib: %d}}").wantRange(text.SizeOutOfRange, 16, mibIn64TiB)
	f.atField("[0].root.size_mib").wantError("volumes {root {}}", text.SizeOutOfRange, 0, 16, mibIn64TiB)

	f = f.subForm("[1].data", `volumes {data {path: "/first"}} volumes {data {%s}}`)
	f.subForm(".size_mib", `path: "db.img" size_mib: %d`).wantRange(text.SizeOutOfRange, 16, mibIn64TiB)
	f.atField(".size_mib").wantError(`path: "db.img"`, text.VolumeSizeMissing)
	f.atField(".read_only").wantError(`path: "db.img" size_mib: 16 read_only: true`, text.ReadOnlyBlankVolume)
	name := f.subForm(".path", "size_mib: 16 path: %q")
	name.wantSyntax(text.VolumeImageInvalid, `[\w+@/][\w.+@-]*\.img`, 64, "db.img")
	name.wantInvalid(text.PathInvalid, "/a/../b", "/a,readonly=on", "/a'$(x)")
	name.wantInvalid(text.Duplicate, "/first")
	name.wantError("root.img", text.RootImageReserved)
}

func TestNixosSharesNeedMountPoints(t *testing.T) {
	f := nixosForm(t, ".shares", "%s")
	f.wantAtMost(16, `shares {tag: "t#" source: "/srv" mount_point: "/#"}`)
	f.atField("[1].tag").wantError(repeatItem(2, `shares {tag: "t" source: "/srv" mount_point: "/#"}`), text.Duplicate, "t")
	f.atField("[0].mount_point").wantError(`shares {tag: "t" source: "/srv"}`, text.PathInvalid, "")
}

func TestMountPointsAreUniqueAndNotReserved(t *testing.T) {
	const (
		data   = `volumes {data {path: "/a" mount_point: "/taken"}} `
		volume = container + `volumes {volume: "a" mount_point: "/taken"} `
		share  = `shares {tag: "t" source: "/srv" mount_point: %q}`
	)
	for _, f := range []form{
		nixosForm(t, ".volumes[1].data", data+`volumes {data {path: "/b" mount_point: %q}}`),
		nixosForm(t, ".shares[0]", data+share),
		vmForm(t, ".volumes[1]", volume+`volumes {volume: "b" mount_point: %q}`),
		vmForm(t, ".shares[0]", volume+share),
	} {
		f = f.atField(".mount_point")
		f.wantValid("/a", "/taken/b", "/devel", "/s")
		f.wantError("/", text.MountPointIsRoot)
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
	wantEqual(t, ValidateVM("web", spec), invalidField("spec.nixos.init", text.NotUTF8))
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
	for _, f := range []form{
		nixosForm(t, ".kernel.package", "kernel {package: %q}"),
		vmForm(t, ".flake.attribute", `flake {ref: "github:me/infra" attribute: %q}`),
	} {
		f.wantSyntax(text.AttributeInvalid, `([\w+][\w+-]*(\.[\w+][\w+-]*)*)?`, 256, "vm.a")
	}
}

func TestFlakeMustBeReachableFromEveryHost(t *testing.T) {
	f := vmForm(t, ".flake", "flake {%s}")
	f.wantError("", text.FlakeMissing)
	ref := f.subForm(".ref", "ref: %q")
	const plain = `[\w!%&()*+,./:;=?@\[\]^|~-]`
	ref.wantSyntax(text.FlakeRefInvalid, `[a-z]`+plain+`*:`+plain+`+`, 2048, "github:me/infra")
	ref.wantInvalid(text.FlakeRefInvalid, "path:/etc", "file:///etc", "flake:nixpkgs", "git+file:///etc")
	f.subForm(".packed", "packed %s").wantPacked(64 << 20)
	f.subForm(".closure", `store_path: "/nix/store/a" closure %s`).wantArtifact()
	f.subForm(".store_path", "closure "+fileOfSize(1<<40)+"store_path: %q").wantSyntax(text.PathInvalid, `/.*`, 1024, "/nix")
	f.subForm(".store_path", "packed "+file+"store_path: %q").wantInvalid(text.PathInvalid, "nix")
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
	const grace = " stop_grace_ms: 150000"
	for spec, added := range map[string]string{
		image: "", flake: grace, nixos + qemu: grace, flake + " stop_grace_ms: 7": "",
		nixos:           "hypervisor: HYPERVISOR_CLOUD_HYPERVISOR" + grace,
		configuredFlake: qemu + "vcpus: 2 memory_mib: 512" + grace,
	} {
		got := parseSpec(t, spec)
		CompleteNixos(got)
		wantEqual(t, got, parseSpec(t, spec+added))
	}
}

func TestNixosDiskIsSumOfVolumes(t *testing.T) {
	wantEqual(t, NixosDiskMiB(parseText[*logv1.Nixos](t, "volumes: [{root {size_mib: 100}}, {data {size_mib: 20}}]")), 120)
}

func TestNixArtifactsAreUploadedFiles(t *testing.T) {
	for spec, want := range map[string][]uint64{
		flake: nil, "flake {packed {size: 3}}": {3}, "flake {closure {size: 4}}": {4},
		`nixos {modules: [{file {size: 5}}, {inline: "{ }"}, {file {size: 6}}]}`: {5, 6},
	} {
		var sizes []uint64
		for _, a := range bootspec.NixArtifacts(parseSpec(t, spec)) {
			sizes = append(sizes, a.Size)
		}
		wantEqual(t, sizes, want)
	}
}
