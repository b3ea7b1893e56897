package e2e

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/testtier"
)

// ticker holds the flags for a process VM that prints a line every 50 ms.
var ticker = []string{"--process", "--memory", "64", "--", "/bin/sh", "-c", `i=0; while :; do i=$((i+1)); echo "tick $i"; sleep 0.05; done`}

// createTicker returns the command that creates a ticker VM, which is replaced if its host is lost.
func createTicker(name string, more ...string) []string {
	return slices.Concat([]string{"vm", "create", name, "--on-host-loss", "replace"}, more, ticker)
}

func phaseIs(p logv1.Phase) func(*logv1.VM, string) bool {
	return func(v *logv1.VM, _ string) bool { return v.GetStatus().GetPhase() == p }
}

func TestVMLifecycleCommandsWork(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n := c.Node(1)

	out := c.Must(createTicker("web", "--label", "app=web")...)
	if !strings.Contains(out, "Running") || !strings.Contains(out, "process (no isolation)") {
		t.Errorf("create says:\n%s", out)
	}
	vm, node := c.VM("web")
	if node != "n1" || vm.GetStatus().GetAttempt() != 1 {
		t.Errorf("it is on %q: %v", node, vm)
	}
	first := n.PIDOf(vm)

	if out := c.Must("vm", "get", "web", "-o", "json"); !strings.Contains(out, `"name": "web"`) {
		t.Errorf("get -o json: %s", out)
	}
	if out := c.Must("vm", "get", "web", "-o", "yaml"); !strings.Contains(out, "\nuid: "+vm.GetUid()) && !strings.Contains(out, "uid: \""+vm.GetUid()) {
		t.Errorf("get -o yaml: %s", out)
	}
	if out := c.Must("vm", "ls", "-o", "name"); out != "web\n" {
		t.Errorf("ls -o name: %q", out)
	}
	if out := c.Must("vm", "list", "-l", "app=other", "-o", "name"); out != "" {
		t.Errorf("list of another label: %q", out)
	}
	if out := c.Must("vm", "explain", "web"); !strings.Contains(out, "n1") {
		t.Errorf("explain: %s", out)
	}
	c.AwaitOutput("tick 1\n", "logs", "web")

	c.Must("vm", "stop", "web")
	if _, ok := n.RunningVMs()[vm.GetUid()]; ok {
		t.Error("stop returned while the VM runs")
	}
	time.Sleep(time.Second)
	c.Await("web", 10*time.Second, "stays stopped", phaseIs(logv1.Phase_PHASE_STOPPED))

	c.Must("vm", "start", "web")
	vm, _ = c.VM("web")
	second := n.PIDOf(vm)
	if second == first {
		t.Error("the process of the second attempt is the first's")
	}
	c.Must("vm", "restart", "web")
	vm, _ = c.VM("web")
	if third := n.PIDOf(vm); third == second {
		t.Error("restart returned before the VM was another process")
	}

	c.Must("vm", "delete", "web")
	if vm, _ := c.VM("web"); vm != nil {
		t.Errorf("delete returned while the VM is there: %v", vm)
	}
	if left := n.RunningVMs(); len(left) != 0 {
		t.Errorf("something runs on: %v", left)
	}
	c.Fails(failure.ExitNotFound, []string{"web"}, "vm", "get", "web")
}

// A followed log continues, without a gap or a repetition, while the daemon of the VM's host
// restarts. When the VM moves, the log continues with the console on the next host. The log ends
// when the VM is deleted.
func TestFollowedLogOutlivesDaemonAndMove(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.Must(createTicker("web", "--on-host-loss", "replace")...)
	cmd := c.Command(testContext(t), "logs", "-f", "web")
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	var errs bytes.Buffer
	cmd.Stderr = &errs
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewScanner(pipe)
	last := 0
	until := func(n int) {
		t.Helper()
		for last != n {
			if !lines.Scan() {
				t.Fatalf("the log ended after tick %d, before tick %d: %v %s", last, n, cmd.Wait(), &errs)
			}
			next := 0
			if _, err := fmt.Sscanf(lines.Text(), "tick %d", &next); err != nil {
				continue
			}
			if next != last+1 {
				t.Errorf("after tick %d comes %d", last, next)
			}
			last = next
		}
	}
	until(5)
	host := c.HostOf("web")
	host.Kill()
	host.Start().Await()
	until(last + 30)
	c.Must("node", "drain", "--yes", host.Name)
	for lines.Scan() && lines.Text() != "tick 1" {
	}
	last = 1
	until(5)
	if c.HostOf("web") == host {
		t.Error("the VM has not moved")
	}
	c.Must("vm", "delete", "-y", "web")
	for lines.Scan() {
	}
	if err := cmd.Wait(); err != nil {
		t.Errorf("after the VM was deleted: %v %s", err, &errs)
	}
}

func TestLogsFollowWorksThroughAnyNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.Must(createTicker("web")...)
	// Follow the log through every node, not only the VM's host.
	for i := 1; i <= 3; i++ {
		cancelled, cancel := context.WithCancel(testContext(t))
		cmd := c.Command(cancelled, "--server", c.Node(i).Address, "logs", "-f", "web")
		pipe, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		lines := 0
		deadline := time.AfterFunc(20*time.Second, cancel)
		last := 0
		for s := bufio.NewScanner(pipe); lines < 40 && s.Scan(); lines++ {
			n := 0
			if _, err := fmt.Sscanf(s.Text(), "tick %d", &n); err == nil {
				if n != last+1 {
					t.Errorf("node %d: after tick %d comes %d", i, last, n)
				}
				last = n
			}
		}
		deadline.Stop()
		cancel()
		cmd.Wait()
		if lines < 40 {
			t.Errorf("node %d showed %d lines", i, lines)
		}
	}
}

func TestRequestIDMakesRetryIdempotent(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	id := client.NewRequestID(1)
	c.Must(createTicker("web", "--request-id", id)...)
	first, _ := c.VM("web")
	c.Must(createTicker("web", "--request-id", id)...) // a retry gets the first answer
	if again, _ := c.VM("web"); again.GetUid() != first.GetUid() {
		t.Errorf("a retry made %s of %s", again.GetUid(), first.GetUid())
	}
	r := c.Fails(failure.ExitConflict, nil, createTicker("other", "--request-id", id)...)
	if !strings.Contains(r.err, id) {
		t.Errorf("the request id is not in: %s", r.err)
	}
	c.Fails(failure.ExitConflict, []string{"web", "next:", "request:"}, createTicker("web")...)
	c.Eventually(10*time.Second, "its node's log tells of all three by that id", func() error {
		log, err := os.ReadFile(c.Node(1).LogFile)
		var codes []string
		for line := range strings.Lines(string(log)) {
			if _, rest, ok := strings.Cut(line, "INFO msg=request procedure=CreateVM principal=token/test code="); ok && strings.Contains(line, "request_id="+id) {
				code, _, _ := strings.Cut(rest, " ")
				codes = append(codes, code)
			}
		}
		if got := strings.Join(codes, " "); err != nil || got != "ok ok aborted" {
			return fmt.Errorf("%q, %v", got, err)
		}
		return nil
	})
}

func TestCreateSurvivesClientDisconnect(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	cancelled, cancel := context.WithCancel(testContext(t))
	cmd := c.Command(cancelled, createTicker("web")...)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	c.Eventually(20*time.Second, "web is there", func() error {
		if vm, _ := c.VM("web"); vm == nil {
			return fmt.Errorf("not yet")
		}
		return nil
	})
	cancel()
	cmd.Wait()
	c.Await("web", 20*time.Second, "runs", phaseIs(logv1.Phase_PHASE_RUNNING))
}

func TestThreeNodesShareVMsAndRequests(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	for i := range 3 {
		c.Must(createTicker(fmt.Sprintf("vm%d", i))...)
	}
	on := map[string]bool{}
	for i := range 3 {
		on[c.HostOf(fmt.Sprintf("vm%d", i)).Name] = true
	}
	if len(on) != 3 {
		t.Errorf("three VMs are on %v", on)
	}
	out := c.Must("cluster", "status")
	if !strings.Contains(out, "Leader:") || strings.Count(out, "voter") != 3 {
		t.Errorf("status:\n%s", out)
	}
	// Every server accepts changes.
	for i := 1; i <= 3; i++ {
		c.Must("--server", c.Node(i).Address, "vm", "restart", fmt.Sprintf("vm%d", i-1))
	}
	c.Must("node", "cordon", "n2")
	if out := c.Must("node", "get", "n2"); !strings.Contains(out, "Cordoned") {
		t.Errorf("node get: %s", out)
	}
	c.Must(createTicker("more", "--require", "none=such", "--no-wait")...)
	c.Must("node", "uncordon", "n2")
	if out := c.Must("vm", "explain", "more"); !strings.Contains(out, "none") {
		t.Errorf("explain: %s", out)
	}
	c.Must("vm", "delete", "more", "vm0", "vm1", "vm2")
	c.Fails(failure.ExitNotFound, nil, "vm", "stop", "nobody", "nothing")
	c.Must(createTicker("last")...)
	c.Fails(failure.ExitPartial, []string{"1 of 2"}, "vm", "delete", "last", "nobody")
}

func TestKilledLeaderDisturbsNoVM(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.Must(createTicker("web")...)
	vm, _ := c.VM("web")
	pid := c.HostOf("web").PIDOf(vm)
	host := c.HostOf("web")

	leader := c.Leader()
	leader.Kill()
	begin := time.Now()
	c.Must(createTicker("second", "--no-wait")...)
	t.Logf("first write %s after the kill of the leader", time.Since(begin))
	leader.Start().Await()
	c.AwaitReady()
	if now := host.PIDOf(vm); now != pid {
		t.Errorf("web was process %d and is %d", pid, now)
	}
	c.Await("second", 30*time.Second, "runs", phaseIs(logv1.Phase_PHASE_RUNNING))
}

// The daemon of a VM's host is restarted and killed; the VM does not notice.
func TestVMSurvivesDaemonRestart(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.Must(createTicker("web")...)
	vm, _ := c.VM("web")
	n := c.Node(1)
	pid := n.PIDOf(vm)
	for i := range 3 {
		if i%2 == 0 {
			n.Stop()
		} else {
			n.Kill()
		}
		if now := n.PIDOf(vm); now != pid {
			t.Fatalf("round %d: the VM died with its daemon", i)
		}
		n.Start().Await()
		c.AwaitReady()
		c.Await("web", 20*time.Second, "runs", phaseIs(logv1.Phase_PHASE_RUNNING))
		if now := n.PIDOf(vm); now != pid {
			t.Fatalf("round %d: the VM was process %d and is %d", i, pid, now)
		}
	}
	if v, _ := c.VM("web"); v.GetStatus().GetAttempt() != 1 {
		t.Errorf("the VM was restarted: %v", v.GetStatus())
	}
	if out := c.Must("logs", "--no-saved", "web"); !strings.Contains(out, "tick 1\n") {
		t.Error("the console lost its beginning")
	}
	c.Must("vm", "stop", "web") // an adopted VM can be stopped
}

func TestLoseHostMovesVM(t *testing.T) {
	testtier.SkipWithoutNamespaces(t)
	t.Parallel()
	c := startCluster(t, 3, shortLease)
	c.Must(createTicker("web", "--on-host-loss", "replace")...)
	vm, _ := c.VM("web")
	lost := c.HostOf("web")
	lost.Lose()
	begin := time.Now()
	c.Await("web", 60*time.Second, "runs elsewhere", func(v *logv1.VM, node string) bool {
		return node != lost.Name && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
	})
	t.Logf("it moved in %s", time.Since(begin))
	if v, _ := c.VM("web"); v.GetUid() != vm.GetUid() {
		t.Errorf("its uid was %s and is %s", vm.GetUid(), v.GetUid())
	}
	for _, args := range [][]string{{"vm", "explain", "web"}, {"events", "--vm", "web"}} {
		if out := c.Must(args...); !strings.Contains(out, lost.Name) || !strings.Contains(out, "was lost") {
			t.Errorf("%v does not name the lost host:\n%s", args, out)
		}
	}
	lost.Start().Await()
	c.AwaitReady()
	if _, ok := lost.RunningVMs()[vm.GetUid()]; ok {
		t.Error("the host that came back runs it again")
	}
}

// A real microVM has a console, reacts to the power button, and survives the loss of its host. The
// client's files are deleted once create has returned.
func TestRealVMStopsAndFailsOver(t *testing.T) {
	kernel, initrd := guestFiles(t)
	t.Parallel()
	c := startCluster(t, 3)
	client := t.TempDir()
	for _, f := range []string{kernel, initrd} {
		b, err := os.ReadFile(f)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(client, filepath.Base(f)), b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	spec := "name: web\nmemory: 192MiB\nboot:\n  kernel: ./vmlinuz\n  initrd: initrd\n"
	file := filepath.Join(client, "web.yaml")
	if err := os.WriteFile(file, []byte(spec), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Must("--timeout", "120s", "vm", "create", "-f", file)
	os.RemoveAll(client)
	c.Eventually(bootTimeout, "the guest is up", func() error {
		if out := c.Must("logs", "--no-saved", "web"); !strings.Contains(out, "blixard-guest: tick") {
			return fmt.Errorf("its console says %q", out)
		}
		return nil
	})
	begin := time.Now()
	c.Must("vm", "stop", "web")
	if out := c.Must("logs", "--no-saved", "web"); !strings.Contains(out, "power button") {
		t.Errorf("it was not asked to stop (%s): %s", time.Since(begin), out)
	}
	c.Must("--timeout", "120s", "vm", "start", "web")
	lost := c.HostOf("web")
	lost.Lose()
	c.Await("web", 90*time.Second, "runs elsewhere", func(v *logv1.VM, node string) bool {
		return node != lost.Name && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
	})
	c.Eventually(bootTimeout, "the guest is up again", func() error {
		if out := c.Must("logs", "--no-saved", "web"); !strings.Contains(out, "blixard-guest: tick") {
			return fmt.Errorf("its console says %q", out)
		}
		return nil
	})
	c.Must("vm", "delete", "web")
}

func TestAPIAcceptsPlainJSON(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	r, err := c.Client().API.VM.ListVMs(testContext(t), &blixardv1.ListVMsRequest{})
	if err != nil || len(r.GetVms()) != 0 {
		t.Fatal(r, err)
	}
	body := postJSON(t, c.Node(1), "/blixard.v1.VMService/ListVMs", `{}`)
	if !strings.Contains(body, "revision") {
		t.Errorf("curl sees %s", body)
	}
}

func postJSON(t *testing.T, n *Node, url, body string) string {
	t.Helper()
	r, err := n.HTTP().Post("https://blixard"+url, "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil || r.StatusCode != 200 {
		t.Fatalf("%s: %d %v %s", url, r.StatusCode, err, b)
	}
	return string(b)
}
