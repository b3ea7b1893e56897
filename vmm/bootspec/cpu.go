package bootspec

import (
	"regexp"
	"slices"
	"strings"
)

// Mitigations are QEMU's names of the CPU flags with which a guest defends itself against side channels. They depend
// on the microcode of a host, so most models lack them. QEMU does not tell them from its other flags.
var Mitigations = []string{
	// Intel
	"pcid", "spec-ctrl", "stibp", "ssbd", "md-clear", "flush-l1d", "arch-capabilities", "ibrs-all", "fb-clear", "rfds-clear", "bhi-ctrl",
	// AMD
	"ibpb", "ibrs", "amd-stibp", "amd-ssbd", "virt-ssbd", "auto-ibrs", "sbpb", "ibpb-brtype", "verw-clear",
}

// CPU is the value of VMSpec.cpu_model. The zero value stands for the CPU of the host.
type CPU struct {
	Model       string
	Mitigations []string
}

// ParseCPU splits a value such as Skylake-Server-v4,+ssbd into its parts, without checking them.
func ParseCPU(value string) CPU {
	if value == "" {
		return CPU{}
	}
	parts := strings.Split(value, ",+")
	return CPU{Model: parts[0], Mitigations: parts[1:]}
}

// String is the inverse of ParseCPU. The result is also the syntax of QEMU's -cpu.
func (c CPU) String() string {
	return strings.Join(slices.Concat([]string{c.Model}, c.Mitigations), ",+")
}

var versionedModel = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]{0,40}-v[0-9]{1,3}$`)

// IsVersionedCPUModel reports whether a name has the form of a QEMU model with its version. A name without one is an
// alias, whose features depend on the machine type and on the release of QEMU.
func IsVersionedCPUModel(name string) bool { return versionedModel.MatchString(name) }
