package e2e

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

func healthIs(h logv1.HealthState) func(*logv1.VM, string) bool {
	return func(v *logv1.VM, _ string) bool { return v.GetStatus().GetHealth() == h }
}

// The health of a VM follows a TCP port that opens and closes.
func TestTCPProbeRestartsUnhealthyVM(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	l, err := net.Listen("tcp", "127.0.0.2:0") // freeAddress uses 127.0.0.1
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	spec := func(restart string) string {
		return fmt.Sprintf(`name: web
restart_policy: %s
stop_grace: 1s
process: {argv: [/bin/sleep, "1000"]}
health:
  tcp: {host: 127.0.0.2, port: %d}
  start_period: 1ms
  interval: 1s
  timeout: 500ms
  unhealthy_threshold: 2
`, restart, l.Addr().(*net.TCPAddr).Port)
	}
	if r := c.RunInput(spec("always"), "vm", "create", "-f", "-"); r.code != 0 {
		t.Fatal(r)
	}
	c.Await("web", 20*time.Second, "is well", healthIs(logv1.HealthState_HEALTH_STATE_HEALTHY))
	if out := c.Must("vm", "list"); !strings.Contains(out, "HEALTH") || !strings.Contains(out, "Healthy") {
		t.Errorf("vm list:\n%s", out)
	}
	// The daemon is paused for longer than the timeout of a probe.
	c.Node(1).Signal(syscall.SIGSTOP)
	time.Sleep(3 * time.Second)
	c.Node(1).Signal(syscall.SIGCONT)
	time.Sleep(2 * time.Second)
	if vm, _ := c.VM("web"); vm.GetStatus().GetAttempt() != 1 {
		t.Errorf("restarted, because its host stood still: %v", vm.GetStatus())
	}

	l.Close()
	c.Await("web", 60*time.Second, "is in a crash loop", func(v *logv1.VM, _ string) bool { return v.GetStatus().GetFailures() >= record.CrashLoops })
	if out := c.Must("vm", "get", "web"); !strings.Contains(out, "CrashLoop") || !strings.Contains(out, "logs web") {
		t.Errorf("vm get:\n%s", out)
	}
	if out := c.Must("vm", "explain", "web"); !strings.Contains(out, "crash loop") {
		t.Errorf("vm explain:\n%s", out)
	}
	if out := c.Must("events", "--vm", "web"); !strings.Contains(out, "VMUnhealthy") || !strings.Contains(out, "connection refused") ||
		!strings.Contains(out, "VMFailed") || !strings.Contains(out, "the health check failed 2 times in a row") || !strings.Contains(out, "(Unhealthy, attempt 1)") || strings.Count(out, "VMCrashLoop") != 1 {
		t.Errorf("events:\n%s", out)
	}
	// The reason for the restart stays visible while the VM runs again.
	c.Eventually(60*time.Second, "web runs again", func() error { // only until its next two probes
		if out := c.Must("vm", "get", "web"); !strings.Contains(out, "Restarted ") || !strings.Contains(out, "Unhealthy: the health check failed") {
			return errors.New(out)
		}
		return nil
	})

	// With the policy never, an unhealthy VM is reported but not restarted.
	if r := c.RunInput(spec("never"), "vm", "update", "-f", "-", "--no-wait"); r.code != 0 {
		t.Fatal(r)
	}
	c.Must("vm", "restart", "web")
	c.Await("web", 30*time.Second, "is not well", healthIs(logv1.HealthState_HEALTH_STATE_UNHEALTHY))
	vm, _ := c.VM("web")
	time.Sleep(3 * time.Second)
	if now, _ := c.VM("web"); now.GetStatus().GetAttempt() != vm.GetStatus().GetAttempt() || now.GetStatus().GetPhase() != logv1.Phase_PHASE_RUNNING {
		t.Errorf("it was ended: %v", now.GetStatus())
	}
	c.Fails(failure.ExitUsage, []string{"health.tcp.host"}, createTicker("x", "--liveness", "tcp://web:80")...)
	c.Fails(failure.ExitUsage, []string{"want agent, tcp://"}, createTicker("x", "--liveness", "ftp://127.0.0.1")...)
	c.Fails(failure.ExitUsage, []string{"health.agent", "no support for agent in process"}, createTicker("x", "--liveness", "agent")...)
}

func TestAgentProbeRestartsHungGuest(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 1)
	pushGuest(c)
	r := c.RunInput(`name: web
memory: 192MiB
hypervisor: qemu
stop_grace: 2s
boot: {kernel: kernel, initrd: guest}
health:
  agent: {}
  start_period: 60s
  interval: 2s
  timeout: 2s
  unhealthy_threshold: 2
`, "--timeout", "120s", "vm", "create", "-f", "-")
	if r.code != 0 {
		t.Fatal(r)
	}
	c.Await("web", bootTimeout, "is well", healthIs(logv1.HealthState_HEALTH_STATE_HEALTHY))
	vm, _ := c.VM("web")
	attempt := vm.GetStatus().GetAttempt()
	pid := c.Node(1).PIDOf(vm)
	testtier.StopProcess(t, pid)
	c.Await("web", bootTimeout, "was restarted", func(v *logv1.VM, _ string) bool { return v.GetStatus().GetAttempt() > attempt })
	c.Await("web", 120*time.Second, "is well again", healthIs(logv1.HealthState_HEALTH_STATE_HEALTHY))
	if out := c.Must("events", "--vm", "web"); !strings.Contains(out, "VMUnhealthy") || !strings.Contains(out, "no answer within 2s") {
		t.Errorf("events:\n%s", out)
	}
}
