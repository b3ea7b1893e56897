package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// 'blixard sim' passes its arguments to the blixard-sim next to it, and returns its exit code. If
// that program is missing, the error gives advice.
func TestSimExecutesSimulator(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := t.TempDir()
	program := filepath.Join(dir, "blixard")
	if err := os.Link(filepath.Join(bin, "blixard"), program); err != nil {
		t.Fatal(err)
	}
	run := func(args ...string) (string, int) {
		cmd := exec.CommandContext(t.Context(), program, append([]string{"sim"}, args...)...)
		cmd.Env = []string{"PATH=/nowhere", "HOME=" + dir}
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		if err != nil && cmd.ProcessState == nil {
			t.Fatal(err)
		}
		return string(out), cmd.ProcessState.ExitCode()
	}
	if out, code := run("run", "-seed", "1"); code != failure.ExitError || !strings.Contains(out, "blixard-sim is neither next to this program nor in PATH: scripts/build builds both") {
		t.Fatalf("%d: %s", code, out)
	}
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", filepath.Join(dir, "blixard-sim"), "github.com/blixard/blixard/cmd/blixard-sim").CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	out, code := run("run", "-seed", "1", "-until", "2s")
	_, hash, told := strings.Cut(out, "trace hash: ")
	if code != 0 || !strings.Contains(out, "seed 1: 2s simulated") || !told {
		t.Fatalf("%d: %s", code, out)
	}
	if again, _ := run("run", "-seed", "1", "-until", "2s"); !strings.HasSuffix(again, hash) {
		t.Errorf("a seed tells two stories:\n%s\n%s", out, again)
	}
	if out, code := run("run", "-seed", "nonsense"); code == 0 || !strings.Contains(out, "nonsense") {
		t.Fatalf("%d: %s", code, out)
	}
}
