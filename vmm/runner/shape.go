package runner

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// A shape lists the properties that must match for a live migration, one per line, such as smp=2.
// QEMU detects some mismatches only after the whole transfer, and others would crash the guest.

// tscTolerance is the allowed relative difference between the TSC frequencies of two hosts. An
// emulated guest keeps the frequency from its boot, so its clock drifts by that difference.
const tscTolerance = 0.01

// shapeOf returns the shape of a boot on this host.
func (m machine) shapeOf(b boot) string {
	words := []string{"machine=" + b.machineArg(), "smp=" + fmt.Sprint(b.vcpus), "memory=" + m.memoryArg(b), fmt.Sprintf("balloon=%t", m.balloonMiB(b) > 0)}
	if m.kvm {
		words = append(words, "accel=kvm", "cpu="+strconv.Quote(cpuModel()))
	} else {
		words = append(words, "accel=tcg", "tsc="+fmt.Sprint(m.tscKHz))
	}
	for _, d := range b.disks {
		words = append(words, fmt.Sprintf("disk=%s,ro=%t,bytes=%d", d.name, d.readOnly, d.bytes))
	}
	for _, n := range b.nics {
		words = append(words, fmt.Sprintf("nic=%s,user=%t", n.mac, n.user))
	}
	return strings.Join(words, "\n")
}

// shapeWith adds the version of the running hypervisor to a shape.
func shapeWith(version, shape string) string { return "qemu=" + strconv.Quote(version) + "\n" + shape }

// compareShapes returns an error with the first difference that prevents a migration.
func compareShapes(from, to string) error {
	a, b := strings.Split(from, "\n"), strings.Split(to, "\n")
	for i := range max(len(a), len(b)) {
		var x, y string
		if i < len(a) {
			x = a[i]
		}
		if i < len(b) {
			y = b[i]
		}
		if x == y || isSimilarTSC(x, y) {
			continue
		}
		return fmt.Errorf("the machines differ: there %.200q, here %.200q", x, y)
	}
	return nil
}

// isSimilarTSC reports whether x and y are tsc= entries within tscTolerance of each other.
func isSimilarTSC(x, y string) bool {
	x, okX := strings.CutPrefix(x, "tsc=")
	y, okY := strings.CutPrefix(y, "tsc=")
	a, errA := strconv.ParseFloat(x, 64)
	b, errB := strconv.ParseFloat(y, 64)
	return okX && okY && errA == nil && errB == nil && a > b*(1-tscTolerance) && a < b*(1+tscTolerance)
}

// cpuModel returns a hash of the host's CPU model and flags, which -cpu max exposes to a guest under
// KVM.
func cpuModel() string {
	b, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return "unknown"
	}
	var words []string
	for _, line := range strings.SplitN(string(b), "\n\n", 2)[:1] {
		for _, l := range strings.Split(line, "\n") {
			key, value, _ := strings.Cut(l, ":")
			switch strings.TrimSpace(key) {
			case "vendor_id", "cpu family", "model", "stepping", "flags":
				words = append(words, strings.TrimSpace(value))
			}
		}
	}
	return shortHash(16, words...)
}
