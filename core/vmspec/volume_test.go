package vmspec

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestVolumeNeedsSizeAndKnownFormat(t *testing.T) {
	f := newForm(t, "spec", func(s *logv1.VolumeSpec) *logv1.Error { return ValidateVolume("data", s) })
	f.subForm(".size_bytes", "format: VOLUME_FORMAT_RAW size_mib: %d").wantPositive(text.SizeOutOfRange, mibIn64TiB)
	f.atField(".format").wantError("size_mib: 1 format: VOLUME_FORMAT_QCOW2", text.Unknown, "VOLUME_FORMAT_QCOW2", "VOLUME_FORMAT_RAW")
}

func TestVolumesNeedImageThatWaitsForHost(t *testing.T) {
	f := vmForm(t, "", `volumes {volume: "data"} %s`)
	f.wantValid(image, image+"on_host_loss: ON_HOST_LOSS_WAIT")
	f.atField(".volumes").wantError(nixos, text.VolumesOfNix)
	f.atField(".volumes").wantError(process, text.VolumesNeedImage)
	f.atField(".on_host_loss").wantError(image+"on_host_loss: ON_HOST_LOSS_REPLACE", text.VolumesNeedWait)
}

func TestVolumesShareNamesAndLimitWithOwnDisks(t *testing.T) {
	f := vmForm(t, ".volumes", container+"%s") // has two disks
	f.wantValid(repeatItem(126, `volumes {volume: "v#"}`))
	f.wantError(repeatItem(127, `volumes {volume: "v#"}`), text.TooMany, 129, 128)
	vmForm(t, ".volumes", image+"%s").wantAtMost(16, `volumes {volume: "v#"}`)
	f.subForm("[0].subpath", `volumes {volume: "v" mount_point: "/v" subpath: %q}`).wantInvalid(text.SubpathInvalid, "/a", "..", "a/../..", ".")
	f = f.subForm("[1]", `volumes {volume: "first" disk: "taken"} volumes {%s}`)
	f.atField(".volume").wantError(`volume: "_a"`, text.NameInvalid, "_a")
	f.atField(".volume").wantError(`volume: "first"`, text.Duplicate, "first")
	f.subForm(".disk", "volume: %q").wantInvalid(text.Duplicate, "taken", "root")
	f.subForm(".disk", "volume: %q").wantInvalid(text.DiskNameInvalid, textOfSize(21))
	f.subForm(".disk", `volume: "second" disk: %q`).wantSyntax(text.DiskNameInvalid, `[a-z0-9-]*`, 20, "data")
}

func TestCopiesExcludeDevicesAndReplace(t *testing.T) {
	f := vmForm(t, ".copies", image+" copies: 2 %s")
	f.wantValid(`shares {tag: "a" source: "/srv" read_only: true}`)
	f.wantError(`devices {kind: "gpu"}`, text.CopiesWithDevices)
	f.wantError(`on_host_loss: ON_HOST_LOSS_REPLACE`, text.CopiesWithReplace)
}
