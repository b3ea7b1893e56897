package driver

import (
	"os"
	"strings"

	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// CPUModel returns a hash of the host's CPU model and flags, which -cpu max exposes to a guest under
// KVM.
func CPUModel() string {
	cpuinfo, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return "unknown"
	}

	firstCPU, _, _ := strings.Cut(string(cpuinfo), "\n\n")
	var values []string
	for line := range strings.SplitSeq(firstCPU, "\n") {
		key, value, _ := strings.Cut(line, ":")
		switch strings.TrimSpace(key) {
		case "vendor_id", "cpu family", "model", "stepping", "flags":
			values = append(values, strings.TrimSpace(value))
		}
	}

	const hexDigits = 16
	return hostfs.ShortHash(hexDigits, values...)
}

// KVMMachineName adds the host's CPU model to a machine name, because a guest under KVM depends on
// it.
func KVMMachineName(machine string) string { return machine + ", kvm, processor " + CPUModel() }
