package vmspec

import (
	"testing"

	"github.com/blixard/blixard/core/text"
)

func TestOnlyVolumesInTheDirectoryOfANixVMCanHaveCopies(t *testing.T) {
	const config = `copies: 2 flake {ref: "github:me/infra" config {` + qemu + `vcpus: 2 memory_bytes: 512MiB %s}}`
	f := vmForm(t, ".copies", config)
	f.wantValid(`disk_bytes: 20MiB volumes {image: "var_lib-1.img" size_bytes: 20MiB} host_paths: "/run/secrets/token"`)
	f.wantError("", text.CopiesNeedVolume)
	f.wantError("disk_bytes: 20MiB", text.CopiesNeedConfig)
	f.wantError(`other_storage: "mail"`, text.CopiesOfOtherStorage, "mail")
	f.wantError(`disk_bytes: 4194305MiB volumes {image: "a" size_bytes: 4194305MiB}`, text.CopiesTooLarge)
	f.subForm("", `disk_bytes: 2MiB volumes {image: "a" size_bytes: 1MiB} volumes {image: %q size_bytes: 1MiB}`).
		wantInvalid(text.CopiesOfImageName, "", "a", "../b", "b/c", "-b", "b+", Directory, textOfSize(65))

	f = vmForm(t, ".copies", "copies: 2 %s")
	f.wantValid(`nixos {disks {mount_point: '/' size_bytes: 20MiB}} shares {tag: "store" source: "/nix/store" mount_point: "/nix/.ro-store" read_only: true}`)
	f.wantError(`nixos {} shares {tag: "store" source: "/nix/store" mount_point: "/nix/.ro-store"}`, text.CopiesWithShares)
	f.wantError(`nixos {disks {path: "/srv/a.img"}}`, text.CopiesOfOtherStorage, "/srv/a.img")
	f.wantError(flake, text.CopiesNeedConfig)
	f.wantError(process, text.CopiesOfProcess)
	wantEqual(t, ValidateTakeOver(parseSpec(t, flake+"copies: 2"), "/srv/web"), text.Invalid("take_over", text.TakeOverWithCopies))
}
