package e2e

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/local"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/network/router"
)

// testbed is a LAN of machines that a test sets up with the commands of a user.
type testbed struct {
	*testing.T
	lan      netnstest.LAN
	machines map[string]*testbedMachine
}

func newTestbed(t *testing.T) *testbed {
	return &testbed{T: t, machines: map[string]*testbedMachine{}}
}

// testbedMachine has its own network, programs and directories. The node starts on demand.
type testbedMachine struct {
	*Cluster
	node      *local.Node
	namespace *netnstest.Namespace
	address   string // HOST:PORT
	home      string // the working directory
}

// On returns the machine n1, n2 and so on, or one with any other name. The first call creates the machine.
func (bed *testbed) On(name string) *testbedMachine {
	bed.Helper()
	if m := bed.machines[name]; m != nil {
		return m
	}
	if bed.lan.Namespace == nil {
		bed.lan = netnstest.NewLAN(bed.T)
	}
	number, err := strconv.Atoi(strings.TrimPrefix(name, "n"))
	if err != nil {
		number = 100 + len(bed.machines)
	}
	dir := bed.TempDir()
	dirs := orPanic(local.NewNode(dir, name))
	m := &testbedMachine{
		Cluster: &Cluster{t: bed.T, programs: filepath.Join(dir, "bin")}, namespace: bed.lan.Add(number), home: dir,
		node:    local.NewMachine(dirs.DataDir, dirs.RunDir, local.Output{Messages: io.Discard}).Node,
		address: netnstest.Address(number) + ":" + client.DefaultPort,
	}
	m.wrapper = []string{"nsenter", "--net=" + m.namespace.Path(), "--wd=" + dir, "--"}
	m.env = []string{
		"BLIXARD_DATA_DIR=" + dirs.DataDir, "BLIXARD_RUN_DIR=" + dirs.RunDir, "BLIXARD_CONTEXT_DIR=" + filepath.Join(dir, "contexts"),
		"BLIXARD_NAME=" + name, "BLIXARD_ALLOW=process", "BLIXARD_VCPUS=8", "BLIXARD_MEMORY=4096", "BLIXARD_DISK=8192",
		"PATH=" + m.programs + ":" + os.Getenv("PATH"),
	}
	m.Install(bin)
	bed.machines[name] = m
	bed.Cleanup(func() {
		m.PowerOff()
		if bed.Failed() {
			bed.Logf("--- the end of %s's log\n%s", name, m.node.LogTail(3000))
		}
		if err := m.node.Release(); err != nil {
			bed.Error(err)
		}
	})
	return m
}

// Install replaces the programs of the machine with those in a directory. A running daemon is not affected.
func (m *testbedMachine) Install(from string) {
	orPanic(0, os.MkdirAll(m.programs, 0o755))
	for _, program := range orPanic(filepath.Glob(from + "/blixard*")) {
		to := filepath.Join(m.programs, filepath.Base(program))
		_ = os.Remove(to) // Link reports a file that remains
		orPanic(0, os.Link(program, to))
	}
}

// PowerOff kills the daemon, the VMs and the router.
func (m *testbedMachine) PowerOff() {
	if m.node.Attach() == nil {
		m.node.Kill()
	}
	orPanic(0, m.node.KillVMs())
	orPanic(0, daemon.EndRouters(context.Background(), m.node.RunDir, router.Kill))
}

// PowerOn starts the node as its service would.
func (m *testbedMachine) PowerOn() {
	m.t.Helper()
	m.Must("node", "restart")
}

// Shell returns a command that runs a script on the machine.
func (m *testbedMachine) Shell(script string) *exec.Cmd {
	args := append(slices.Clone(m.wrapper), "bash", "-e", "-o", "pipefail", "-c", script)
	cmd := exec.CommandContext(m.t.Context(), args[0], args[1:]...)
	cmd.Env = m.Command(m.t.Context()).Env
	return cmd
}

// MustShell runs a script that has to succeed, and returns its output.
func (m *testbedMachine) MustShell(script string) string {
	m.t.Helper()
	r := runAndCapture(m.t, m.Shell(script), "")
	if r.code != 0 {
		m.t.Fatalf("%s: %v", script, r)
	}
	return r.out
}

// CopyTo copies a file from the working directory to that of another machine.
func (m *testbedMachine) CopyTo(other *testbedMachine, file string) {
	m.MustShell("cp " + file + " " + other.home)
}

// AwaitReady waits until the machine's cluster has exactly count nodes that are ready.
func (m *testbedMachine) AwaitReady(count int) {
	m.t.Helper()
	m.Eventually(2*time.Minute, fmt.Sprint(count, " nodes are ready"), func() error {
		if r := m.Run("node", "list"); len(regexp.MustCompile(`\sReady\s`).FindAllString(r.out, -1)) != count {
			time.Sleep(200 * time.Millisecond)
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

// startCluster makes n1 to nN a cluster, in which the users of n1 are admins, and returns n1.
func (bed *testbed) startCluster(n int, inviteFlags ...string) *testbedMachine {
	bed.Helper()
	first := bed.On("n1")
	first.Must("cluster", "init")
	for i := 2; i <= n; i++ {
		bed.On(fmt.Sprint("n", i)).Must("cluster", "join", first.invite(inviteFlags...))
	}
	first.AwaitReady(n)
	if n >= 3 && len(inviteFlags) == 0 {
		first.AwaitOutput("quorum of 3 servers", "cluster", "status")
	}
	return first
}

// Type runs a line on a terminal, and answers its questions with yes. The result has all output in out.
func (m *testbedMachine) Type(line string) result {
	m.t.Helper()
	s := m.openScreenOf(m.Shell(line))
	orPanic(s.master.WriteString("y\ny\n"))
	defer time.AfterFunc(bootTimeout, func() { syscall.Kill(-s.cmd.Process.Pid, syscall.SIGKILL) }).Stop()
	_ = s.cmd.Wait() // the result has the exit code
	<-s.ended
	r := result{code: s.cmd.ProcessState.ExitCode(), out: strings.TrimPrefix(strings.ReplaceAll(s.text, "\r\n", "\n"), "y\ny\n")}
	m.t.Logf("$ %s\n%v", line, r)
	checkAdvice(m.t, strings.Fields(line), r.out)
	return r
}

// MustType is like Type for a line that has to succeed and print all of words. MustType returns the output.
func (m *testbedMachine) MustType(line string, words ...string) string {
	m.t.Helper()
	r := m.Type(line)
	if r.code != 0 {
		m.t.FailNow()
	}
	for _, w := range words {
		if !strings.Contains(r.out, w) {
			m.t.Errorf("the output lacks %q", w)
		}
	}
	return r.out
}
