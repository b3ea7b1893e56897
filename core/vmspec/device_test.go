package vmspec

import (
	"testing"

	"github.com/blixard/blixard/core/text"
)

func TestDeviceRequestsHaveUniqueKinds(t *testing.T) {
	vmForm(t, ".devices", `devices {kind: "gpu"} %s`).wantError(nixos, text.DevicesNeedImage)
	f := vmForm(t, ".devices", image+"%s")
	f.wantAtMost(8, `devices {kind: "k#" count: 16}`)
	f = f.subForm("[1]", `devices {kind: "gpu"} devices {%s}`)
	f.atField(".kind").wantError(`kind: "GPU"`, text.DNSLabelInvalid, "GPU")
	f.atField(".kind").wantError(`kind: "gpu"`, text.Duplicate, "gpu")
	f.atField(".count").wantError(`kind: "nic" count: 17`, text.TooMany, 17, 16)
}
