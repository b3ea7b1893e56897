package vmspec

import (
	"testing"

	"github.com/blixard/blixard/core/text"
)

func TestOnlyVolumesInTheDirectoryOfANixVMCanHaveCopies(t *testing.T) {
	const config = `copies: 2 flake {store_path: "/nix/store/runner" config {` + qemu + `vcpus: 2 memory_bytes: 512MiB %s}}`
	f := vmForm(t, ".copies", config)
	f.wantValid(`disk_bytes: 20MiB volumes {image: "var_lib-1.img" size_bytes: 20MiB} host_credentials: "/run/secrets/token"`)
	f.wantError("", text.CopiesNeedVolume)
	f.wantError("disk_bytes: 20MiB", text.CopiesNeedConfig)
	f.wantError(`other_storage: "mail"`, text.CopiesOfOtherStorage, "mail")
	f.wantError(`disk_bytes: 4194305MiB volumes {image: "a" size_bytes: 4194305MiB}`, text.CopiesTooLarge)
	f.subForm("", `disk_bytes: 2MiB volumes {image: "a" size_bytes: 1MiB} volumes {image: %q size_bytes: 1MiB}`).
		wantInvalid(text.CopiesOfImageName, "", "a", "../b", "b/c", "-b", "b+", Directory, textOfSize(65))

	f = vmForm(t, ".copies", "copies: 2 %s")
	f.wantValid(`nixos {disks {mount_point: '/' size_bytes: 20MiB}} shares {tag: "store" source: "/nix/store" mount_point: "/nix/.ro-store" read_only: true}`)
	f.wantValid(`nixos {disks {mount_point: '/' size_bytes: 20MiB}} shares {tag: "media" source: "/srv/media" mount_point: "/media"}`)
	f.wantError(`nixos {} shares {tag: "var" source: "/srv/var" mount_point: "/var"}`, text.CopiesOfShare, "/srv/var")
	f.wantError(`nixos {disks {path: "/srv/a.img"}}`, text.CopiesOfOtherStorage, "/srv/a.img")
	f.wantError(flake, text.CopiesNeedConfig)
	f.wantError(process, text.CopiesOfProcess)
	wantEqual(t, ValidateTakeOver(parseSpec(t, flake+"copies: 2"), "/srv/web"), text.Invalid("take_over", text.TakeOverWithCopies))
}

func TestCopiesOfAFlakeMustCoverWhatItWrites(t *testing.T) {
	const disk = `disk_bytes: 20MiB volumes {image: "var.img" size_bytes: 20MiB} `
	for mounts, want := range map[string]*text.Template{
		disk + `mounts {source: "/srv/media"}`:                                        nil,
		disk + `mounts {source: "/srv/a.img" kind: MOUNT_KIND_IMAGE read_only: true}`: nil,
		disk + `mounts {source: "/srv/a.img" kind: MOUNT_KIND_IMAGE}`:                 text.CopiesOfHostData,
		disk + `mounts {source: "var"}`:                                               text.CopiesOfHostData,
		disk + `mounts {source: "var" read_only: true}`:                               text.CopiesOfOtherStorage,
		`mounts {source: "/srv/var"}`:                                                 text.CopiesOfHostData,
	} {
		spec := parseSpec(t, `copies: 2 flake {store_path: "/nix/store/runner" config {`+qemu+`vcpus: 2 memory_bytes: 512MiB `+mounts+`}}`)
		if err := ValidateVM("db", spec); (err == nil) != (want == nil) || (err != nil && err.Reason != want.Name) {
			t.Errorf("%s: %v", mounts, err)
		}
	}
}

func TestVMWithItsOwnInterfaceStartsElsewhereOnlyWithALabel(t *testing.T) {
	const config = `flake {store_path: "/nix/store/runner" config {` + qemu + `vcpus: 2 memory_bytes: 512MiB
		disk_bytes: 20MiB volumes {image: "var.img" size_bytes: 20MiB} `
	sources := []string{
		config + `host_interfaces: "vm-db"}}`,
		config + `host_links: "br0" needs_bridge_helper: true}}`,
		`nixos {} interfaces {tap {bridge: "br0"}}`,
	}
	for _, source := range sources {
		for _, policy := range []string{" copies: 2", " on_host_loss: ON_HOST_LOSS_REPLACE"} {
			spec := parseSpec(t, source+policy)
			wantEqual(t, ValidateVM("db", spec).GetReason(), text.InterfaceNeedsLabel.Name)
			spec.Require = map[string]string{"net": "lan"}
			wantEqual(t, ValidateVM("db", spec).GetReason(), "")
		}

		byDefault := parseSpec(t, source)
		CompleteNixos(byDefault)
		wantEqual(t, WaitsForHost(byDefault), true)
	}
}
