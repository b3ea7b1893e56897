package local

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// startScript starts a node whose daemon is a shell script, and waits for its first output.
func startScript(t *testing.T, script string) *Node {
	t.Helper()
	n, err := NewNode(t.TempDir(), "n1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		n.Kill()
		if err := n.Release(); err != nil || exists(n.RunDir) {
			t.Errorf("the run directory remains: %v", err)
		}
	})
	n.Program = "blixard"
	n.Wrapper = []string{"/bin/sh", "-c", script, "sh"}
	n.Flags = []string{"--role", "host"}
	if err := n.Start(); err != nil {
		t.Fatal(err)
	}
	for n.Alive() && n.LogTail(1000) == "" {
		time.Sleep(time.Millisecond)
	}
	return n
}

func TestNodeStopsAndStartsAgain(t *testing.T) {
	t.Parallel()
	n := startScript(t, `echo "$@"; exec sleep 100`)
	want := "blixard serve --data-dir " + n.DataDir + " --run-dir " + n.RunDir + " --listen " + n.Address + " --name n1 --role host"
	if got := n.LogTail(1000); got != want || n.LogTail(5) != "host" {
		t.Errorf("the command is %q, want %q", got, want)
	}
	first := n.PID
	if err := n.Stop(t.Context()); err != nil || n.Alive() || n.ExitState().String() != "signal: terminated" {
		t.Fatalf("Stop: %v, state %v", err, n.ExitState())
	}
	if err := n.Start(); err != nil || !n.Alive() || n.PID == first || n.ExitState() != nil {
		t.Errorf("the second Start: %v, process %d", err, n.PID)
	}
}

func TestStopGivesUpAtDeadline(t *testing.T) {
	t.Parallel()
	n := startScript(t, `trap '' TERM; echo ready; exec sleep 100`)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := n.Stop(ctx); !errors.Is(err, context.DeadlineExceeded) || !n.Alive() {
		t.Errorf("Stop: %v", err)
	}
	n.Kill()
	if n.Alive() {
		t.Error("the daemon has survived Kill")
	}
}

func TestAwaitReportsExit(t *testing.T) {
	t.Parallel()
	if _, err := startScript(t, "exit 3").Await(t.Context()); err == nil || err.Error() != "node n1 has ended: exit status 3" {
		t.Errorf("Await: %v", err)
	}
}

func TestReleaseKeepsOtherDirectories(t *testing.T) {
	t.Parallel()
	n := &Node{RunDir: filepath.Join(t.TempDir(), "home")}
	if err := os.Mkdir(n.RunDir, 0o700); err != nil {
		t.Fatal(err)
	}
	if n.Release() == nil || !exists(n.RunDir) {
		t.Error("Release has accepted a directory that NewNode did not create")
	}
}

func TestDaemonEnvironmentOmitsClientVariables(t *testing.T) {
	t.Parallel()
	got := daemonEnvironment(strings.Fields("PATH=/bin BLIXARD_TOKEN=t NOTIFY_SOCKET=s BLIXARD_KVM=no BLIXARD_CACHE_DIR=d BLIXARD_LOG_LEVEL=debug"))
	if want := strings.Fields("PATH=/bin BLIXARD_KVM=no BLIXARD_LOG_LEVEL=debug"); !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestDaemonsShareTheDirectoryOfTemplates(t *testing.T) {
	t.Parallel()
	if isOmittedVariable("BLIXARD_TEMPLATE_DIR=d") {
		t.Error("a daemon does not get BLIXARD_TEMPLATE_DIR")
	}
}

func TestCheckReady(t *testing.T) {
	t.Parallel()
	const ready = blixardv1.NodePhase_NODE_PHASE_READY
	members := []*blixardv1.Node{
		{Name: "voter", Status: &blixardv1.NodeStatus{Phase: ready, Server: true, Voter: true}},
		{Name: "host", Status: &blixardv1.NodeStatus{Phase: ready}},
		{Name: "learner", Status: &blixardv1.NodeStatus{Phase: ready, Server: true}},
		{Name: "full", Status: &blixardv1.NodeStatus{Phase: ready, Reason: "DiskFull"}},
		{Name: "joining", Status: &blixardv1.NodeStatus{Phase: blixardv1.NodePhase_NODE_PHASE_JOINING}},
	}
	for needVote, want := range map[bool]string{false: "voter host learner", true: "voter host"} {
		got := slices.DeleteFunc(strings.Fields("voter host learner full joining unknown"), func(name string) bool {
			return (&Node{Name: name}).checkReady(members, needVote) != nil
		})
		if strings.Join(got, " ") != want {
			t.Errorf("needVote %t: %q are ready, want %q", needVote, got, want)
		}
	}
}
