package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// shutDown runs 'blixard node stop-vms' with the flags of the node's serve.
func (c *Cluster) shutDown(n *Node, flags ...string) {
	c.Must(append(append([]string{"node", "stop-vms"}, flags...), n.Node.Command().Args[2:]...)...)
}

// createSaver creates a VM that never restarts, and takes a while to add a line to a file when it is stopped.
func createSaver(c *Cluster, name, file string) (awaitAttempt func(uint32)) {
	program := fmt.Sprintf("trap 'sleep 0.3; echo saved >>%s; exit 0' TERM; echo up $BLIXARD_ATTEMPT; while :; do sleep 0.1; done", file)
	c.Must("vm", "create", name, "--restart", "never", "--process", "--", "/bin/sh", "-c", program)
	awaitAttempt = func(attempt uint32) {
		c.AwaitOutput(fmt.Sprint("up ", attempt), "logs", "--no-saved", name)
		c.Await(name, time.Minute, "runs without a failure", func(vm *logv1.VM, _ string) bool {
			st := vm.GetStatus()
			return st.GetPhase() == logv1.Phase_PHASE_RUNNING && st.GetAttempt() == attempt && st.GetLastFailure() == nil
		})
	}
	awaitAttempt(1)
	return awaitAttempt
}

func wantSaves(t *testing.T, n *Node, file string, want int) {
	t.Helper()
	saved, _ := os.ReadFile(file)
	if got := strings.Count(string(saved), "saved"); got != want || len(n.RunningVMs()) > 0 {
		t.Fatalf("the program has saved %d times, want %d; these VMs run: %v", got, want, n.RunningVMs())
	}
}

// A shutdown stops the VM cleanly, with or without a daemon, and the VM starts again when it is cancelled.
func TestShutdownStopsVMsUntilItIsCancelled(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.Node(1)
	file := filepath.Join(t.TempDir(), "saved")
	awaitAttempt := createSaver(c, "db", file)

	c.Must("vm", "pause", "db")
	c.shutDown(n)
	wantSaves(t, n, file, 1)
	n.Kill()
	n.Start().Await()
	c.AwaitOutput("the host has shut down", "vm", "explain", "db")
	c.Must("vm", "resume", "db", "--no-wait")
	wantSaves(t, n, file, 1)
	c.shutDown(n, "--cancel")
	awaitAttempt(2)

	n.Kill()
	c.shutDown(n)
	wantSaves(t, n, file, 2)
	c.shutDown(n, "--cancel")
	n.Start().Await()
	awaitAttempt(3)
}

func TestShutdownReplacesHungDaemon(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	n := c.Node(1)
	file := filepath.Join(t.TempDir(), "saved")
	createSaver(c, "db", file)
	n.Signal(syscall.SIGSTOP)
	c.shutDown(n)
	wantSaves(t, n, file, 1)
}

// The VM's lease is so long that only the acknowledged removal lets it start elsewhere.
func TestShutdownMovesVMWithoutData(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3)
	c.Must(pushGuest(c)("web", "--lease", "5m")...)
	n := c.HostOf("web")
	c.shutDown(n)
	if n.awaitStatus().GetStatus().GetLeader() == n.Name {
		t.Errorf("%s still leads", n.Name)
	}
	n.Stop()
	c.Await("web", time.Minute, "runs on another host", func(vm *logv1.VM, node string) bool {
		return vm.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING && node != n.Name
	})
}

// An init system that ends all processes must not end the run of a VM.
func TestVMRestartsAfterSIGTERMToItsShim(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 1)
	awaitAttempt := createSaver(c, "db", os.DevNull)
	for _, state := range c.Node(1).RunningVMs() {
		c.Node(1).must(syscall.Kill(state.Shim.PID, syscall.SIGTERM))
	}
	awaitAttempt(2)
}
