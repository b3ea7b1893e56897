package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// A live migration of a Nix VM copies the closure, then the disk and the memory. The guest misses no
// count, and only two hosts keep their GC roots.
func TestFlakeVMMovesLive(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	boot := countingLines(t)
	c := startNixCluster(t, 3)
	c.Must("--timeout", "180s", "vm", "create", "roamer", "--memory", "192", "--flake", c.writeFlake("one", append(boot, "boot=degraded")...))
	r := watchRoamer(c.Cluster)
	one := c.runnerPath("roamer")
	to := c.hostWithout("roamer", one)
	if v, _ := c.VM("roamer"); v.GetRunner() == nil || v.GetRunner().GetStays() != "" {
		t.Fatalf("its runner: %v", v.GetRunner())
	}
	c.takeCalls(to)
	m := r.migrateTo(to.Name)
	if m.GetState() != logv1.MigrationState_MIGRATION_STATE_DONE {
		t.Fatalf("the move: %v", m)
	}
	r.awaitCounting(to.Name)
	t.Logf("moved; no guest for %d ms; counted to %d", m.GetDowntimeMs(), r.lastCount())
	r.checkNoLostWrites()
	c.AwaitOutput("failed units: grafana.service", "vm", "get", "roamer") // only the source has the report in its console
	if calls := c.takeCalls(to); !onlyCopies(calls) || !slices.Contains(calls, "nix-store --import") || !fileExists(c.pathOnHost(to, one)) {
		t.Errorf("the target has run %q", calls)
	}
	c.Eventually(time.Minute, "the target and one standby hold the system", func() error {
		holders := slices.DeleteFunc(slices.Clone(c.nodes), func(n *Node) bool { return len(rootedRunners(n)) == 0 })
		if len(holders) != 2 || !slices.Contains(holders, to) {
			return fmt.Errorf("%v do", holders)
		}
		return nil
	})
	// The runner also shuts the guest down on the new host.
	c.Must("vm", "stop", "roamer")
	if said := r.consoleOutput(); !strings.Contains(said, "power button, shutting down") {
		t.Errorf("it was not asked to power off\n%s", tailOf(said, 500))
	}
	if v, _ := c.VM("roamer"); v.GetStatus().GetFailures() != 0 {
		t.Errorf("it has failures: %v", v.GetStatus())
	}
	c.Must("--timeout", "60s", "vm", "delete", "-y", "roamer")
	c.Eventually(30*time.Second, "nothing is held", func() error {
		for _, n := range c.nodes {
			if left := rootedRunners(n); len(left) > 0 {
				return fmt.Errorf("%s holds %v", n.Name, left)
			}
		}
		return nil
	})
	// A runner that cannot wait for an incoming migration does not move live.
	c.Must("--timeout", "120s", "vm", "create", "old", "--no-wait", "--on-host-loss", "replace", "--memory", "64", "--flake", c.writeFlake("two", sleepingLines...))
	c.Await("old", 60*time.Second, "runs", runsGeneration(1))
	c.Fails(failure.ExitConflict, []string{"build does not support live migration", "--offline"}, "vm", "migrate", "old")
}
