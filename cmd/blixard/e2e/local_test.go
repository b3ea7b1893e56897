package e2e

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/local"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// The socket of a node serves commands, but not the processes of VMs, even if they run as the
// same user.
func TestVMCannotUseSocket(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	server := c.Node(1).Socket()
	script := fmt.Sprintf("%s --server %s --timeout 5s vm list; echo ended with $?; sleep 1000", filepath.Join(bin, "blixard"), server)
	c.Must("--server", server, "vm", "create", "spy", "--process", "--", "/bin/sh", "-c", script)
	c.Eventually(30*time.Second, "the answer in the VM", func() error {
		out := c.Must("--server", server, "logs", "spy")
		if !strings.Contains(out, "ended with ") {
			return fmt.Errorf("its console says %q", out)
		}
		if strings.Contains(out, "ended with 0") || strings.Contains(out, "Running") {
			t.Errorf("a VM controls the cluster:\n%s", out)
		}
		if !strings.Contains(out, "the process belongs to a VM") || !strings.Contains(out, "ended with 8") {
			t.Errorf("the client does not report the refusal:\n%s", out)
		}
		return nil
	})
	if log := c.Node(1).LogTail(10_000); !strings.Contains(log, "the process belongs to a VM") {
		t.Errorf("the daemon does not report it:\n%s", log)
	}
}

// machine runs commands on a machine whose node starts on demand.
type machine struct {
	*Cluster
	node *local.Node
}

func newLocal(t testing.TB) *machine {
	t.Helper()
	dirs := orPanic(local.NewNode(t.TempDir(), "local"))
	onDemand := local.NewMachine(dirs.DataDir, dirs.RunDir, local.Output{Messages: io.Discard})
	m := &machine{Cluster: &Cluster{t: t}, node: onDemand.Node}
	m.env = []string{"BLIXARD_SERVER=", "BLIXARD_DATA_DIR=" + dirs.DataDir, "BLIXARD_RUN_DIR=" + dirs.RunDir}
	t.Cleanup(func() {
		if onDemand.Exists() {
			if r := m.Run("node", "stop"); r.code != 0 {
				t.Errorf("node stop: %v", r)
			}
		}
		if t.Failed() {
			t.Logf("--- the end of the daemon's log\n%s", m.node.LogTail(6000))
		}
		m.node.Release()
	})
	return m
}

// allowProcesses must be called before the node starts.
func (m *machine) allowProcesses() *machine {
	m.env = append(m.env, "BLIXARD_ALLOW=process")
	return m
}

// daemonPID returns the id of the process that serves the socket.
func (m *machine) daemonPID() int {
	m.t.Helper()
	if err := m.node.Attach(); err != nil {
		m.t.Fatal(err)
	}
	return m.node.PID
}

func TestLocalClusterStartsOnDemand(t *testing.T) {
	t.Parallel()
	l := newLocal(t).allowProcesses()
	l.Fails(failure.ExitError, []string{"no cluster on this machine", "blixard run IMAGE"}, "vm", "list")
	l.Fails(failure.ExitError, []string{"no cluster on this machine"}, "vm", "start", "web")
	l.Fails(failure.ExitConflict, []string{"no local cluster"}, "node", "stop")
	r := l.Run("vm", "create", "web", "--process", "--", "/bin/sleep", "1000")
	if r.code != 0 || !strings.Contains(r.err, "Started a cluster on this machine") {
		t.Fatalf("the first VM: %v", r)
	}
	if out, err := exec.Command("ss", "-ltnp").Output(); err == nil && strings.Contains(string(out), fmt.Sprintf("pid=%d,", l.daemonPID())) {
		t.Errorf("the daemon listens on a port:\n%s", out)
	}
	pid := func() int { // the VM sees another pid, in its PID namespace
		for _, s := range l.node.RunningVMs() {
			return s.VM.PID
		}
		return 0
	}
	first := pid()

	// The VM survives the daemon, which the next command starts again.
	syscall.Kill(l.daemonPID(), syscall.SIGKILL)
	if out := l.Must("vm", "list"); !strings.Contains(out, "Running") {
		t.Errorf("after the end of the daemon:\n%s", out)
	}
	if now := pid(); now != first || now == 0 {
		t.Errorf("the VM was process %d and is %d", first, now)
	}

	l.Must("vm", "create", "off", "--process", "--", "/bin/sleep", "1000")
	l.Must("vm", "stop", "off")
	l.Must("node", "stop")
	l.Must("node", "stop") // nothing is left to do
	if syscall.Kill(first, 0) == nil {
		t.Errorf("after down, the VM still runs as process %d", first)
	}
	l.Fails(failure.ExitError, []string{"is stopped", "blixard start"}, "vm", "list")

	// VMs that ran start again.
	l.Must("vm", "start", "off")
	l.Eventually(30*time.Second, "both VMs run", func() error {
		if out := l.Must("vm", "list"); strings.Count(out, "Running") != 2 {
			return errors.New(out)
		}
		return nil
	})
}

// Concurrent commands start only one daemon. If it can't start, they report the cause.
func TestLocalClusterStartsOnce(t *testing.T) {
	t.Parallel()
	l := newLocal(t).allowProcesses()
	var all sync.WaitGroup
	for i := range 3 {
		all.Go(func() {
			name := fmt.Sprintf("vm%d", i)
			if r := l.Run("vm", "create", name, "--process", "--", "/bin/sleep", "1000"); r.code != 0 {
				t.Errorf("%s: %v", name, r)
			}
		})
	}
	all.Wait()
	if log, err := os.ReadFile(l.node.LogFile); err != nil || strings.Count(string(log), "msg=ready") != 1 {
		t.Errorf("%v\n%s", err, log)
	}
	l.Must("node", "stop")
	if err := os.WriteFile(filepath.Join(l.node.DataDir, "artifacts"), nil, 0o600); err == nil {
		t.Fatal("the daemon has no directory for artifacts")
	}
	if err := errors.Join(os.RemoveAll(filepath.Join(l.node.DataDir, "artifacts")), os.WriteFile(filepath.Join(l.node.DataDir, "artifacts"), nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	l.Fails(failure.ExitError, []string{"the local cluster did not start", "the daemon has ended", "artifacts", l.node.LogFile}, "vm", "start", "vm0")
}

// A power cut has emptied local.json, and cron, which runs the commands, has no variable for the run directory.
func TestLocalClusterSurvivesDamagedStateAndCron(t *testing.T) {
	t.Parallel()
	l := newLocal(t).allowProcesses()
	l.Must("vm", "create", "web", "--process", "--", "/bin/sleep", "1000")
	daemon := l.daemonPID()
	vms := l.node.RunningVMs()
	l.Must("node", "restart")
	for uid, now := range l.node.RunningVMs() {
		if now.VM == vms[uid].VM {
			delete(vms, uid)
		}
	}
	if l.daemonPID() == daemon || len(vms) > 0 {
		t.Errorf("the restart has kept the daemon, or has disturbed %v", vms)
	}

	putFile(t, filepath.Join(l.node.DataDir, "local.json"), "")
	login := l.env
	l.env = []string{"BLIXARD_SERVER=", "BLIXARD_DATA_DIR=" + l.node.DataDir}
	r := l.Run("node", "stop")
	l.env = login
	if r.code != 0 || !strings.Contains(r.err, "damaged") || l.node.Attach() == nil || len(l.node.RunningVMs()) > 0 {
		t.Fatalf("down has not stopped the daemon and its VM: %v", r)
	}
	putFile(t, filepath.Join(l.node.DataDir, "local.json"), "")
	l.Must("vm", "start", "web")

	// A command was interrupted before it had started the VMs of 'node stop' again.
	l.Must("vm", "stop", "web")
	putFile(t, filepath.Join(l.node.DataDir, "local.json"), `{"starting": true, "vms": {"web": ""}}`)
	l.Must("vm", "list")
	l.Eventually(30*time.Second, "web runs", func() error {
		if len(l.node.RunningVMs()) == 0 {
			return errors.New("no VM runs")
		}
		return nil
	})
}

func TestDoctorNamesShutdown(t *testing.T) {
	t.Parallel()
	l := newLocal(t).allowProcesses()
	l.Must("vm", "create", "web", "--process", "--", "/bin/sleep", "1000")
	shutdown := []string{"node", "stop-vms", "--data-dir", l.node.DataDir, "--run-dir", l.node.RunDir}
	l.Must(shutdown...)
	if r := l.Run("doctor"); !strings.Contains(r.out, "stop-vms --cancel") {
		t.Errorf("doctor does not name the shutdown: %v", r)
	}
	l.Must(append(shutdown, "--cancel")...)
	if r := l.Run("doctor"); strings.Contains(r.out, "stop-vms --cancel") {
		t.Errorf("doctor names a cancelled shutdown: %v", r)
	}
}
