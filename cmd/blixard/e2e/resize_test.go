package e2e

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// A VM without a balloon is resized at its next start, which 'vm explain' shows. A size that does
// not fit on its host is rejected.
func TestResizeWithoutBalloonNeedsRestart(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.Must(createTicker("web", "--memory", "64")...)
	before, _ := c.VM("web")
	c.Must("vm", "update", "web", "--memory", "96", "--cpus", "2")
	if out := c.Must("vm", "explain", "web"); !strings.Contains(out, "the VM runs with 64 MiB of memory and without a balloon, so the new size of 96 MiB takes effect at the next start;\nthe number of vCPUs changes from 1 to 2 at the next start") {
		t.Errorf("explain: %s", out)
	}
	vm, _ := c.VM("web")
	if vm.GetStatus().GetAttempt() != 1 || vm.GetPlacement().GetMemoryMib() != 96 {
		t.Errorf("%v", vm)
	}
	c.Must("vm", "update", "web", "--memory", "80")
	if vm, _ := c.VM("web"); vm.GetPlacement().GetMemoryMib() != 96 { // the VM may have restarted with the larger size
		t.Errorf("accounted are %d MiB", vm.GetPlacement().GetMemoryMib())
	}
	c.Must("vm", "update", "web", "--memory", "72", "--now")
	vm, _ = c.VM("web")
	if p := vm.GetPlacement(); vm.GetUid() != before.GetUid() || vm.GetStatus().GetAttempt() != 2 || p.GetMemoryMib() != 72 || p.GetVcpus() != 2 {
		t.Errorf("%v", vm)
	}
	if out := c.Must("vm", "explain", "web"); strings.Contains(out, "next start") {
		t.Errorf("explain: %s", out)
	}
	c.Fails(failure.ExitConflict, []string{"can't run the new spec", "memory"}, "vm", "update", "web", "--memory", "4096g")
	c.Fails(failure.ExitUsage, []string{"--memory"}, "vm", "update", "web")
	c.Fails(failure.ExitNotFound, []string{"none"}, "vm", "update", "none", "--cpus", "1")
}
