package migrate

import (
	"fmt"
	"strconv"
	"strings"
)

// A shape lists the properties that must match for a live migration, one per line, such as smp=2.
// QEMU detects some mismatches only after the whole transfer, and others would crash the guest.

// tscTolerance is the allowed relative difference between the TSC frequencies of two hosts. An
// emulated guest keeps the frequency from its boot, so its clock drifts by that difference.
const tscTolerance = 0.01

// ShapeWith adds the version of the running hypervisor to a shape.
func ShapeWith(version, shape string) string { return "qemu=" + strconv.Quote(version) + "\n" + shape }

// CompareShapes returns an error with the first difference that prevents a migration.
func CompareShapes(from, to string) error {
	a, b := strings.Split(from, "\n"), strings.Split(to, "\n")
	for i := range max(len(a), len(b)) {
		var x, y string
		if i < len(a) {
			x = a[i]
		}
		if i < len(b) {
			y = b[i]
		}
		if x == y || IsSimilarTSC(x, y) {
			continue
		}
		return fmt.Errorf("the machines differ: there %.200q, here %.200q", x, y)
	}
	return nil
}

// IsSimilarTSC reports whether x and y are tsc= entries within tscTolerance of each other.
func IsSimilarTSC(x, y string) bool {
	x, okX := strings.CutPrefix(x, "tsc=")
	y, okY := strings.CutPrefix(y, "tsc=")
	a, errA := strconv.ParseFloat(x, 64)
	b, errB := strconv.ParseFloat(y, 64)
	return okX && okY && errA == nil && errB == nil && a > b*(1-tscTolerance) && a < b*(1+tscTolerance)
}
