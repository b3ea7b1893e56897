package driver

import (
	"os"
	"strings"

	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// CPUModel returns a hash of the host's CPU model and flags, which -cpu max exposes to a guest under
// KVM.
func CPUModel() string {
	b, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return "unknown"
	}
	var fields []string
	for _, line := range strings.SplitN(string(b), "\n\n", 2)[:1] {
		for _, l := range strings.Split(line, "\n") {
			key, value, _ := strings.Cut(l, ":")
			switch strings.TrimSpace(key) {
			case "vendor_id", "cpu family", "model", "stepping", "flags":
				fields = append(fields, strings.TrimSpace(value))
			}
		}
	}
	return hostfs.ShortHash(16, fields...)
}

// KVMMachineName adds the host's CPU model to a machine name, because a guest under KVM depends on
// it.
func KVMMachineName(machine string) string { return machine + ", kvm, processor " + CPUModel() }
