package e2e

import (
	"debug/elf"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/testtier"
)

// mustRunInRoot runs a command in the root of the repository, and returns its output.
func mustRunInRoot(t *testing.T, args ...string) string {
	t.Helper()
	cmd := exec.Command("env", args...)
	cmd.Dir = "../../.."
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", args, err, out)
	}
	return string(out)
}

func TestGoInstallBuildsStaticAgent(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := t.TempDir()
	mustRunInRoot(t, "-u", "CGO_ENABLED", "GOBIN="+dir, "go", "install", "./cmd/blixard-guest")
	agent := orPanic(elf.Open(filepath.Join(dir, "blixard-guest")))
	defer agent.Close()
	if agent.Section(".interp") != nil {
		t.Error("the agent needs a dynamic loader")
	}
}

func TestPackagesAreReproducible(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	build := func() (dir, sums string) {
		dir = t.TempDir()
		mustRunInRoot(t, "scripts/package", "--linux", "--version", "1.2.3", dir)
		return dir, string(orPanic(os.ReadFile(filepath.Join(dir, "SHA256SUMS"))))
	}
	dir, first := build()
	if _, second := build(); first != second {
		t.Errorf("two builds differ:\n%s%s", first, second)
	}
	mustRunInRoot(t, "tar", "-C", dir, "-xf", filepath.Join(dir, "blixard_linux_amd64.tar.gz"))
	program := filepath.Join(dir, "bin", "blixard")
	commit := strings.TrimSpace(mustRunInRoot(t, "git", "rev-parse", "--short=12", "HEAD"))
	if out := mustRunInRoot(t, program, "version"); !strings.HasPrefix(out, "blixard 1.2.3 (commit "+commit) {
		t.Errorf("the version is %q", out)
	}
	out := mustRunInRoot(t, "BLIXARD_KVM=no", "sh", "-c", program+" doctor || true")
	if !strings.Contains(out, filepath.Join(dir, "libexec", "blixard", "blixard-guest")) {
		t.Errorf("the program does not find its agent:\n%s", out)
	}
}
