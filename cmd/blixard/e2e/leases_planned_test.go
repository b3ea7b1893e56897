package e2e

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// beyondDefaultLease is a time without a quorum that would suspend a VM with the default lease.
const beyondDefaultLease = 6 * time.Second

// startWithOneProgram starts three servers with the default lease, and a VM with a shell script. It returns the VM's
// host and the two other nodes.
func startWithOneProgram(t *testing.T, name, script string) (c *Cluster, host *Node, others []*Node) {
	c = startCluster(t, 3, func(o *options) { o.settings = &logv1.Settings{} })
	c.Must("vm", "create", name, "--on-host-loss", "replace", "--process", "--", "/bin/sh", "-c", script+"; echo up; while :; do sleep 0.1; done")
	c.AwaitOutput("up", "logs", name)

	if vm, _ := c.VM(name); vm.Placement.LeaseMs != record.DefaultLeaseMs {
		t.Skipf("the VM has a lease of %d ms, so this machine can't suspend it", vm.Placement.LeaseMs)
	}

	host = c.HostOf(name)
	for _, n := range c.nodes {
		if n != host {
			others = append(others, n)
		}
	}
	return c, host, others
}

// One of three servers is down, and another one is restarted.
func TestRestartThatEndsTheQuorumSuspendsNoVM(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	c, host, others := startWithOneProgram(t, "web", "true")
	web := c.instancesOn(host, "web")[0]

	others[0].Stop()
	others[1].Stop()
	time.Sleep(beyondDefaultLease)
	others[1].Start().Await()

	c.Await("web", time.Minute, "has its usual lease again", func(vm *logv1.VM, _ string) bool {
		return vm.GetPlacement().GetLeaseMs() == record.DefaultLeaseMs
	})
	if now := web.suspension(); now != web.shim.Suspension {
		t.Errorf("web was suspended: its shim had %+v, and has %+v", web.shim.Suspension, now)
	}
}

// The machines are switched off one after another, so the last one has no quorum.
func TestLastMachineStopsItsGuestCleanly(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	file := filepath.Join(t.TempDir(), "saved")
	c, host, others := startWithOneProgram(t, "db", fmt.Sprintf("trap 'sleep 1; echo saved >>%s; exit 0' TERM", file))

	for _, n := range others {
		c.shutDown(n)
		n.Lose()
	}
	time.Sleep(beyondDefaultLease)

	c.shutDown(host)
	wantSaves(t, host, file, 1)
}
