package e2e

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A VM stays paused across a restart of its daemon, and resumes as the same process.
func TestPauseSurvivesDaemonCrash(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.Node(1)
	c.Must(createTicker("web")...)
	vm, _ := c.VM("web")
	pid := n.PIDOf(vm)
	length := func() int { return len(c.Must("logs", "web")) }

	if out := c.Must("vm", "pause", "web"); !strings.Contains(out, "Paused by its user (blixard vm resume web)") {
		t.Errorf("pause says:\n%s", out)
	}
	c.Must("vm", "pause", "web") // idempotent
	for _, args := range [][]string{{"exec", "web", "--", "true"}, {"cp", "web:/x", filepath.Join(t.TempDir(), "x")}} {
		c.Fails(failure.ExitError, []string{"the VM web is paused", "blixard vm resume web"}, args...)
	}
	if out := c.Must("vm", "explain", "web"); !strings.Contains(out, "paused until 'blixard vm resume web'") {
		t.Errorf("explain: %s", out)
	}
	said := length()
	n.Kill()
	n.Start()
	c.Await("web", 30*time.Second, "is paused", phaseIs(logv1.Phase_PHASE_PAUSED))
	time.Sleep(300 * time.Millisecond)
	if now := length(); now != said {
		t.Errorf("paused, it said %d bytes", now-said)
	}
	if out := c.Must("vm", "resume", "web"); !strings.Contains(out, "Running") {
		t.Errorf("resume says:\n%s", out)
	}
	if vm, _ := c.VM("web"); n.PIDOf(vm) != pid || vm.GetStatus().GetAttempt() != 1 {
		t.Errorf("another one continues: %v", vm)
	}
	for end := time.Now().Add(20 * time.Second); length() == said; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("it did not go on")
		}
	}

	// A restart or a stop ends the pause. A stopped VM cannot be paused.
	c.Must("vm", "pause", "web")
	c.Must("vm", "restart", "web")
	c.Must("vm", "pause", "web")
	c.Must("vm", "stop", "web")
	if _, ok := n.RunningVMs()[vm.GetUid()]; ok {
		t.Error("stop returned while the VM runs")
	}
	c.Fails(failure.ExitConflict, []string{"web", "is stopped", "vm start web"}, "vm", "pause", "web")
	c.Fails(failure.ExitConflict, []string{"web", "is stopped", "nothing to resume", "vm start web"}, "vm", "resume", "web")
	for _, kind := range []string{"VMPauseRequested", "VMResumeRequested", "VMRestartRequested", "VMStopRequested"} {
		if out := c.Must("events", "--vm", "web"); !strings.Contains(out, kind) {
			t.Errorf("no %s among the events:\n%s", kind, out)
		}
	}
	c.Fails(failure.ExitNotFound, []string{"none"}, "vm", "pause", "none")
	if vm, _ := c.VM("web"); vm.GetPaused() {
		t.Error("a stopped VM is paused")
	}
}
