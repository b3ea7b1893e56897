package e2e

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// A directory that no host allows is reported at once, with the flag that would allow it.
func TestForbiddenShareIsReportedAtOnce(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	kernel, initrd := guestFiles(t)
	folder := t.TempDir()
	r := c.Fails(failure.ExitConflict, []string{"no host can run it: n1 ", "--allow-path " + folder, "blixard vm delete web"},
		"vm", "create", "web", "--kernel", kernel, "--initrd", initrd, "--share", "data="+folder)
	if strings.Contains(r.err, "did not end within") {
		t.Error("it waits for its time to be up:", r.err)
	}
	if out := c.Must("vm", "explain", "web"); !strings.Contains(out, "0 of 1 are suitable") || !strings.Contains(out, "--allow-path "+folder) {
		t.Error(out)
	}
	for _, command := range []string{"up", "serve"} {
		if out := c.Must(command, "--help"); !strings.Contains(out, "--allow-path") {
			t.Error(out)
		}
	}
}
