// Package testtier supports the tests of all packages that need more than a unit test: it selects those that take too
// long for scripts/test, and has a [Disk] whose power can be cut.
package testtier

import (
	"os"
	"testing"
)

// IsSlow reports whether this is a run of scripts/test-slow, which sets BLIXARD_SLOW.
func IsSlow() bool { return os.Getenv("BLIXARD_SLOW") != "" }

// SkipUnlessSlow leaves a test to scripts/test-slow.
func SkipUnlessSlow(t testing.TB) {
	t.Helper()
	if !IsSlow() {
		t.Skip("scripts/test-slow runs this test, with BLIXARD_SLOW=1")
	}
}

// Count returns the number of seeds or rounds that a test runs: usual in scripts/test, and slow in scripts/test-slow.
func Count(usual, slow uint64) uint64 {
	if IsSlow() {
		return slow
	}
	return usual
}
