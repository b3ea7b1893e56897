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
func ShapeWith(version, shape string) string {
	return "version=" + strconv.Quote(version) + "\n" + shape
}

// CompareShapes returns an error with the first difference that prevents a migration.
func CompareShapes(from, to string) error {
	sourceLines := strings.Split(from, "\n")
	targetLines := strings.Split(to, "\n")
	for i := range max(len(sourceLines), len(targetLines)) {
		var source, target string
		if i < len(sourceLines) {
			source = sourceLines[i]
		}
		if i < len(targetLines) {
			target = targetLines[i]
		}

		if source == target || IsSimilarTSC(source, target) {
			continue
		}
		return fmt.Errorf("the machines differ: there %.200q, here %.200q", source, target)
	}
	return nil
}

// IsSimilarTSC reports whether x and y are tsc= entries within tscTolerance of each other.
func IsSimilarTSC(x, y string) bool {
	first, isFirstTSC := parseTSC(x)
	second, isSecondTSC := parseTSC(y)
	if !isFirstTSC || !isSecondTSC {
		return false
	}
	return second*(1-tscTolerance) < first && first < second*(1+tscTolerance)
}

// parseTSC returns the frequency in a tsc= entry, and reports whether the line is one.
func parseTSC(line string) (frequency float64, ok bool) {
	value, ok := strings.CutPrefix(line, "tsc=")
	if !ok {
		return 0, false
	}
	frequency, err := strconv.ParseFloat(value, 64)
	return frequency, err == nil
}
