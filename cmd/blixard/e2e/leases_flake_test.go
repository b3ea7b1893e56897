package e2e

import (
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// The runner of a NixOS VM is a script that Blixard has not written. Its guest is suspended like any other: it
// continues with the right time when the quorum returns, and never executes again after a failover.
func TestFlakeVMIsSuspended(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	if os.Geteuid() != 0 {
		t.Skip("the test needs root, for cgroups")
	}
	const (
		vm     = "web"
		outage = 20 * time.Second
	)

	c := startNixCluster(t, 3, func(o *options) { o.settings = &logv1.Settings{} })
	c.requireFreezers()
	c.Must("--timeout", "300s", "vm", "create", vm, "--flake", c.writeFlake("one", bootingLines(t)...), "--liveness", "agent", "--on-host-loss", "replace")
	c.Await(vm, bootTimeout, "is healthy", healthIs(logv1.HealthState_HEALTH_STATE_HEALTHY))
	host := c.HostOf(vm)
	others := c.withoutNode(host)
	first := c.instancesOn(host, vm)[0]

	uptimeBefore := c.uptimeOf(vm)
	others.signalAll(syscall.SIGSTOP)
	first.awaitSuspended(true)
	time.Sleep(outage)
	others.signalAll(syscall.SIGCONT)
	first.awaitSuspended(false)

	c.AwaitReady()
	if passed := c.uptimeOf(vm) - uptimeBefore; passed < outage {
		t.Errorf("the guest's clock has advanced by only %v across a suspension of %v", passed, outage)
	}

	host.Signal(syscall.SIGSTOP)
	frozen := watchFrozen(first)
	others.Await(vm, bootTimeout, "runs elsewhere", func(v *logv1.VM, node string) bool {
		return node != host.Name && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
	})
	frozen.tryToWake()
	frozen.checkPrecedes(others)

	host.Signal(syscall.SIGCONT)
	frozen.awaitEnd()
}

func (c *Cluster) signalAll(signal syscall.Signal) {
	for _, n := range c.nodes {
		n.Signal(signal)
	}
}

// uptimeOf reads the clock of a guest that has an agent.
func (c *Cluster) uptimeOf(vm string) time.Duration {
	c.t.Helper()
	var seconds float64
	c.Eventually(time.Minute, "the uptime of "+vm, func() error {
		_, err := fmt.Sscan(c.Run("exec", vm, "cat", "/proc/uptime").out, &seconds)
		return err
	})
	return time.Duration(seconds * float64(time.Second))
}
