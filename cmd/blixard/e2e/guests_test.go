package e2e

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// pushGuest uploads a real kernel and the test guest. create returns the command for a VM that boots
// them.
func pushGuest(c *Cluster) (create func(name string, more ...string) []string) {
	kernel, initrd := guestFiles(c.t)
	c.Must("image", "upload", kernel, "kernel")
	c.Must("image", "upload", initrd, "guest")
	return func(name string, more ...string) []string {
		return append([]string{"--timeout", "120s", "vm", "create", name, "--memory", "192", "--kernel", "kernel", "--initrd", "guest"}, more...)
	}
}

// awaitTick waits until the log of a guest has n ticks.
func (c *Cluster) awaitTick(name string, n int) {
	c.t.Helper()
	c.Eventually(bootTimeout, fmt.Sprintf("tick %d of %s", n, name), func() error {
		r := c.Run("logs", "--no-saved", name)
		if got := strings.Count(r.out, "blixard-guest: tick"); got < n {
			return fmt.Errorf("%d ticks: %s", got, tailOf(r.String(), 300))
		}
		return nil
	})
}

func (c *Cluster) tickCount(name string) int {
	return strings.Count(c.Run("logs", "--no-saved", name).out, "blixard-guest: tick")
}

// A real microVM recovers from a restart, a killed daemon, a killed hypervisor and a stopped shim.
func TestRealVMRecoversFromKills(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 3, restartLease)
	create := pushGuest(c)
	host := c.Node(c.otherIndex(c.Leader()))
	for _, n := range c.nodes {
		if n != host {
			c.Must("node", "cordon", n.Name)
		}
	}
	c.Must(create("web")...)
	c.awaitTick("web", 1)
	vm, _ := c.VM("web")
	first := host.PIDOf(vm)

	begin := time.Now()
	c.Must("--timeout", "120s", "vm", "restart", "web")
	second := host.PIDOf(vm)
	t.Logf("restarted in %s", time.Since(begin))
	if second == first {
		t.Error("restart returned before it was another process")
	}
	c.awaitTick("web", c.tickCount("web")+1)

	host.Kill()
	host.Start().Await()
	c.AwaitReady()
	c.samePID(host, vm, second, 2*restartLeaseTime)
	c.awaitTick("web", c.tickCount("web")+2)

	if err := syscall.Kill(second, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	begin = time.Now()
	c.Await("web", 60*time.Second, "runs again", func(v *logv1.VM, _ string) bool {
		return v.GetStatus().GetAttempt() == 3 && isRunning(v, "")
	})
	t.Logf("it runs again %s after its kill", time.Since(begin))
	c.awaitTick("web", c.tickCount("web")+1)

	for _, n := range c.nodes {
		c.Must("node", "uncordon", n.Name)
	}
	state := host.RunningVMs()[vm.GetUid()]
	testtier.StopProcess(t, state.Shim.PID)
	host.Kill()
	killed := sinceBoot()
	atTheLatest(t, leaseOf(vm)+killSlack, "the end of QEMU", func() error {
		if _, err := os.Stat(fmt.Sprintf("/proc/%d", state.VM.PID)); err == nil {
			return fmt.Errorf("process %d is there", state.VM.PID)
		}
		return nil
	})
	t.Logf("QEMU ended %s after the kill of the daemon", sinceBoot()-killed)
	c.Await("web", bootTimeout, "runs elsewhere", runsElsewhereThan(host))
	c.awaitTick("web", 1)
	host.Start().Await()
	c.AwaitReady()
	c.Must("vm", "delete", "-y", "web")
	for _, n := range c.nodes {
		c.Eventually(10*time.Second, "nothing is left on "+n.Name, func() error { return checkNoVMFiles(n) })
	}
}

func TestBadGuestsReportTheirFailure(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 1)
	create := pushGuest(c)
	junk := filepath.Join(t.TempDir(), "junk")
	noise := make([]byte, 1<<20)
	rand.Read(noise)
	if err := os.WriteFile(junk, noise, 0o600); err != nil {
		t.Fatal(err)
	}
	says := func(name string, phase logv1.Phase, words ...string) {
		t.Helper()
		c.Eventually(bootTimeout, fmt.Sprintf("%s is %s and says %q", name, phase, words), func() error {
			v, _ := c.VM(name)
			get := c.Run("vm", "get", name)
			if v.GetStatus().GetPhase() != phase {
				return fmt.Errorf("it is:\n%s\n%s", get.out, tailOf(c.Run("logs", "--no-saved", name).out, 500))
			}
			for _, w := range words {
				if !strings.Contains(get.out, w) {
					return fmt.Errorf("it says:\n%s", get.out)
				}
			}
			return nil
		})
	}
	c.Fails(failure.ExitUsage, []string{"--kernel", "is not a Linux kernel"}, "vm", "create", "junk", "--kernel", junk)
	spec := filepath.Join(t.TempDir(), "junk.yaml")
	if err := os.WriteFile(spec, []byte("name: junk\nboot:\n  kernel: "+junk+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Fails(failure.ExitUsage, []string{"junk.yaml:3", "is not a Linux kernel"}, "vm", "create", "-f", spec)
	// An uploaded kernel is checked by the host that boots it.
	c.Must("image", "upload", junk, "junk")
	r := c.Run("--timeout", "20s", "vm", "create", "junk", "--kernel", "junk")
	if r.code == 0 || !strings.Contains(r.err, "is not a Linux kernel") {
		t.Errorf("create with what is no kernel: %v", r)
	}
	says("junk", logv1.Phase_PHASE_FAILED, "BuildFailed", "is not a Linux kernel")
	if v, _ := c.VM("junk"); v.GetStatus().GetFailures() > 6 {
		t.Errorf("it was tried %d times", v.GetStatus().GetFailures())
	}
	if out := c.Must("vm", "explain", "junk"); !strings.Contains(out, "is not a Linux kernel") {
		t.Errorf("explain says\n%s", out)
	}
	c.Must("vm", "delete", "-y", "junk")

	bad := []string{"hang", "deaf", "exit", "exit=3", "panic"}
	for _, b := range bad {
		c.Must(create(strings.ReplaceAll(b, "=", "-"), "--cmdline", "blixard.behave="+b, "--restart", "on-failure", "--stop-timeout", "2s", "--no-wait")...)
	}
	says("exit", logv1.Phase_PHASE_STOPPED, "Exited")
	says("exit-3", logv1.Phase_PHASE_FAILED, "exit code 3")
	says("panic", logv1.Phase_PHASE_FAILED, "kernel panicked")
	c.awaitTick("deaf", 1)
	for _, name := range []string{"deaf", "hang"} {
		says(name, logv1.Phase_PHASE_RUNNING)
		begin := time.Now()
		c.Must("vm", "stop", name)
		if took := time.Since(begin); took < 2*time.Second {
			t.Errorf("the stop of %s took %s, and its grace is 2 s", name, took)
		}
		says(name, logv1.Phase_PHASE_STOPPED, "did not power off within its grace time")
	}
	c.Must(append([]string{"vm", "delete", "-y"}, "hang", "deaf", "exit", "exit-3", "panic")...)
	if err := checkNoVMFiles(c.Node(1)); err != nil {
		t.Error(err)
	}
}
