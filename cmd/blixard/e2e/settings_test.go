package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// Changing the lease does not disturb a running VM. When its host is lost, the VM moves after the
// new window, and not before.
func TestLeaseChangeAppliesToRunningVM(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	skipUnlessSuspends(t) // other VMs have at least 15 s
	t.Parallel()
	c := startCluster(t, 3, func(o *options) { o.settings = &logv1.Settings{LeaseMs: 60_000, RenewMs: 600} })
	host := c.Node(c.otherIndex(c.Node(1)))
	vm := c.createOnNode(c.indexOf(host), "keep")
	pid := host.PIDOf(vm)

	if out := c.Must("cluster", "settings", "get"); !strings.Contains(out, "1m0s") || !strings.Contains(out, "1m18.8s") {
		t.Errorf("show says:\n%s", out)
	}
	c.Fails(failure.ExitUsage, []string{"nothing to change"}, "cluster", "settings", "update")
	c.Fails(failure.ExitUsage, []string{"too short for --renew", "blixard cluster settings update --lease"}, "cluster", "settings", "update", "--renew", "40s")
	c.Fails(failure.ExitUsage, []string{"overcommit is 0.5, and must be 1 to 100"}, "cluster", "settings", "update", "--vcpu-overcommit", "0.5")
	c.Fails(failure.ExitUsage, []string{"long lease (30s) must be longer than the lease (1m)"}, "cluster", "settings", "update", "--long-lease", "30s")

	c.Fails(failure.ExitUsage, []string{"--lease 0 is out of range: want 1s to 1h"}, "cluster", "settings", "update", "--lease", "0s")
	c.Fails(failure.ExitUsage, []string{"--vcpu-overcommit 0 is out of range"}, "cluster", "settings", "update", "--vcpu-overcommit", "0")
	for _, alone := range []string{"settings", "pins"} {
		one := c.Must("cluster", alone)
		other := c.Must("cluster", alone, "get")
		if one != other {
			t.Errorf("cluster %s says\n%s, and with show\n%s", alone, one, other)
		}
	}

	out := c.Must("cluster", "settings", "update", "--lease", "3s")
	if !strings.Contains(out, "3s") || !strings.Contains(out, "4.8s") {
		t.Errorf("set says:\n%s", out)
	}
	c.Await("keep", 30*time.Second, "lives under the shorter lease", func(vm *logv1.VM, _ string) bool {
		return vm.GetPlacement().GetLeaseMs() == 3000
	})
	if out := c.Must("events"); !strings.Contains(out, "lease 3s, was 1m") {
		t.Errorf("the events do not say it:\n%s", out)
	}
	if now := host.PIDOf(vm); now != pid {
		t.Fatalf("its pid was %d and is %d", pid, now)
	}
	loseHost(t, c, host, 3*time.Second, 4766*time.Millisecond)
	c.Await("keep", 30*time.Second, "is there again", phaseIs(logv1.Phase_PHASE_RUNNING))

	// A VM's own lease limits the renewal interval.
	c.Must(createTicker("own", "--lease", "4s")...)
	c.Fails(failure.ExitConflict, []string{"the leases of own are shorter"}, "cluster", "settings", "update", "--lease", "9s", "--renew", "2s")
}
