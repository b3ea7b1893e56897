package driver

import (
	"os"
	"slices"
	"strings"

	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// CPUModel returns a hash of the host's CPU model and flags, which -cpu max exposes to a guest under
// KVM.
func CPUModel() string {
	const hexDigits = 16
	return hostfs.ShortHash(hexDigits, readCPUInfo("vendor_id", "cpu family", "model", "stepping", "flags")...)
}

// CPUVendor returns the vendor of the host's CPU, such as GenuineIntel, or "".
func CPUVendor() string { return strings.Join(readCPUInfo("vendor_id"), "") }

// readCPUInfo returns the values that some keys have for the first CPU in /proc/cpuinfo.
func readCPUInfo(keys ...string) (values []string) {
	cpuinfo, _ := os.ReadFile("/proc/cpuinfo") // two unknown CPUs count as equal
	firstCPU, _, _ := strings.Cut(string(cpuinfo), "\n\n")
	for line := range strings.SplitSeq(firstCPU, "\n") {
		key, value, _ := strings.Cut(line, ":")
		if slices.Contains(keys, strings.TrimSpace(key)) {
			values = append(values, strings.TrimSpace(value))
		}
	}
	return values
}

// KVMMachineName adds the host's CPU model to a machine name, because a guest under KVM depends on
// it.
func KVMMachineName(machine string) string { return machine + ", kvm, processor " + CPUModel() }
