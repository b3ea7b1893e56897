// Package testtier supports the tests of all packages that need more than a unit test: it selects those that take too
// long for 'scripts/test --all', and has a [Disk] whose power can be cut.
package testtier

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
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

// SkipIfQuick keeps a test out of the unit tests, which need no root, network or QEMU, and don't wait.
// Call it in the helper that provides such a thing, so that new tests follow the rule too.
func SkipIfQuick(t testing.TB, needs string) {
	t.Helper()
	if testing.Short() {
		t.Skip("-short: the test needs " + needs)
	}
}

// Program returns the path of a program that scripts/setup installs, such as QEMU. The test is skipped if the program
// is missing, and in a quick run.
func Program(t testing.TB, name string) string {
	t.Helper()
	SkipIfQuick(t, name)
	path, err := exec.LookPath(name)
	if err != nil {
		t.Skipf("%s is not installed: scripts/test --all installs it", name)
	}
	return path
}

// Count returns the number of seeds or rounds that a test runs: usual by default, and slow in scripts/test-slow.
func Count(usual, slow uint64) uint64 {
	if IsSlow() {
		return slow
	}
	return usual
}

// CacheDir returns the directory in which scripts/setup keeps kernels, images and programs.
func CacheDir() string {
	userCache, _ := os.UserCacheDir() // without one, a test finds no file and is skipped
	return cmp.Or(os.Getenv("BLIXARD_CACHE"), filepath.Join(userCache, "blixard"))
}

// Nix returns the path of a Nix with nix-store beside it: BLIXARD_NIX, the one that scripts/nix has unpacked, or the one
// in PATH. The test is skipped without any, and in a quick run.
func Nix(t testing.TB) string {
	t.Helper()
	SkipIfQuick(t, "Nix")
	for _, candidate := range []string{os.Getenv("BLIXARD_NIX"), filepath.Join(CacheDir(), "nix/bin/nix"), "nix"} {
		path, err := exec.LookPath(candidate)
		if err != nil {
			continue
		}
		if _, err := exec.LookPath(filepath.Join(filepath.Dir(path), "nix-store")); err == nil {
			return path
		}
	}

	t.Skip("Nix is not installed: scripts/nix --setup installs it")
	return ""
}
