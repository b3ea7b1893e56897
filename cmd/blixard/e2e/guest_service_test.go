package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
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

// Any node reports the usage of all VMs, as counters and as rates.
func TestTopShowsUsageFromAnyNode(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 2, func(o *options) { o.settings = &logv1.Settings{LeaseMs: 60_000, RenewMs: 600} })
	c.Must("vm", "create", "busy", "--process", "--memory", "64", "--", "/bin/sh", "-c", "while :; do :; done")
	c.Must("vm", "create", "idle", "--process", "--memory", "64", "--", "/bin/sleep", "1000")
	for _, n := range c.nodes {
		var out struct {
			Vms []struct {
				Name, Node  string
				MemoryBytes uint64 `json:"memory_used_bytes"`
				CPUTime     string `json:"cpu_time"`
			}
		}
		text := c.Must("--server", n.Address, "stats", "-o", "json")
		if err := json.Unmarshal([]byte(text), &out); err != nil || len(out.Vms) != 2 || out.Vms[0].Name != "busy" || out.Vms[1].Name != "idle" ||
			out.Vms[0].Node != c.HostOf("busy").Name || out.Vms[1].MemoryBytes < 10_000 || out.Vms[0].CPUTime == "" {
			t.Errorf("%s says %v:\n%s", n.Name, err, text)
		}
	}
	c.Eventually(30*time.Second, "the busy one is first, and busy", func() error {
		lines := strings.Split(c.Must("stats", "--sort", "cpu", "--interval", "1s"), "\n")
		fields := strings.Fields(lines[1])
		if len(fields) < 3 || fields[0] != "busy" || len(fields[2]) < 4 || !strings.Contains(lines[2], "idle") || !strings.Contains(lines[2], " 0.0%") {
			return failure.Usagef("%s", strings.Join(lines, "\n"))
		}
		return nil
	})
	if out := c.Must("stats", "idle", "-o", "name"); out != "idle\n" {
		t.Errorf("one alone: %q", out)
	}
	c.Fails(failure.ExitError, []string{`no VM named "none"`}, "stats", "none")
	c.Fails(failure.ExitError, []string{"--interval 1ms is out of range"}, "stats", "--interval", "1ms")
	// The output names a host that does not respond.
	other := c.HostOf("busy")
	asked := c.Named(map[string]string{"n1": "n2", "n2": "n1"}[other.Name])
	other.Signal(syscall.SIGSTOP)
	out := c.Must("--server", asked.Address, "stats", "--no-stream", "--interval", "100ms")
	other.Signal(syscall.SIGCONT)
	if !strings.Contains(out, other.Name+" did not answer") || strings.Contains(out, "busy") {
		t.Errorf("one host is stopped:\n%s", out)
	}
	// A process VM has neither an agent nor console input.
	c.Fails(failure.ExitError, []string{"the VM idle: the guest agent does not respond", "process runs a program, which has no agent"}, "exec", "idle", "--", "true")
	r := c.RunInput("x", "vm", "console", "idle")
	if r.code != failure.ExitConflict || !strings.Contains(r.err, "the console does not support input") {
		t.Errorf("console: %v", r)
	}
	c.Must("--no-wait", "vm", "stop", "idle")
	c.Await("idle", 30*time.Second, "is stopped", phaseIs(logv1.Phase_PHASE_STOPPED))
	c.Fails(failure.ExitError, []string{"the VM is not running"}, "exec", "idle", "--", "true")
	c.Fails(failure.ExitError, []string{"one local file and one file in a VM"}, "cp", "a", "b")
	c.Fails(failure.ExitError, []string{"cannot read a"}, "cp", "a", "idle:b")
}

// Exec, copy and a shared console work in a real guest, through a node that is not its host.
func TestExecCopyAndConsoleReachGuest(t *testing.T) {
	guestFiles(t)
	t.Parallel()
	c := startCluster(t, 2)
	pushGuest(c)
	c.Must("--timeout", "120s", "vm", "create", "web", "--memory", "192", "--kernel", "kernel", "--initrd", "guest", "--liveness", "agent")
	c.Await("web", bootTimeout, "is well", healthIs(logv1.HealthState_HEALTH_STATE_HEALTHY))
	far := "n1"
	if c.HostOf("web").Name == far {
		far = "n2"
	}
	at := func(args ...string) []string { return append([]string{"--server", c.Named(far).Address}, args...) }
	if out := c.Must(at("exec", "--env", "A=b", "web", "--", "env")...); !strings.Contains(out, "A=b\n") {
		t.Errorf("env says %q", out)
	}
	if r := c.RunInput("through\n", at("exec", "-i", "web", "--", "cat")...); r.code != 0 || r.out != "through\n" {
		t.Errorf("cat: %v", r)
	}
	if r := c.Run(at("exec", "web", "--", "false")...); r.code != 1 || r.err != "" {
		t.Errorf("false: %v", r)
	}
	c.Fails(126, []string{"/none: no such file"}, at("exec", "web", "--", "/none")...)
	c.Fails(failure.ExitNotRun, []string{"did not end within 1s"}, at("--timeout", "1s", "exec", "web", "--", "sleep", "100")...)

	dir := t.TempDir()
	whole := bytes.Repeat([]byte("0123456789abcdef"), 50_000) // 800 kB
	in := filepath.Join(dir, "in")
	if err := os.WriteFile(in, whole, 0o640); err != nil {
		t.Fatal(err)
	}
	c.Must(at("cp", in, "web:/file")...)
	c.Must(at("cp", "web:/file", filepath.Join(dir, "out"))...)
	if got, err := os.ReadFile(filepath.Join(dir, "out")); err != nil || !bytes.Equal(got, whole) {
		t.Errorf("%d bytes came back: %v", len(got), err)
	}
	if info, _ := os.Stat(filepath.Join(dir, "out")); info.Mode().Perm() != 0o640 {
		t.Errorf("its mode is %s", info.Mode())
	}
	if out := c.Must(at("exec", "web", "cat", "/file")...); out != string(whole) {
		t.Errorf("got %d of 800,000 bytes of output", len(out))
	}
	c.Fails(failure.ExitError, []string{"no such file"}, at("cp", "web:/none", dir)...)

	// Two clients read the console, and two type on it. The guest's terminal echoes the input.
	readers := make([]*bytes.Buffer, 2)
	for i := range readers {
		readers[i] = new(bytes.Buffer)
		cmd := c.Command(t.Context(), at("vm", "console", "-r", "web")...)
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		got := make(chan []byte)
		go func() {
			b, _ := io.ReadAll(out)
			got <- b
		}()
		defer func() {
			cmd.Process.Signal(syscall.SIGINT)
			readers[i].Write(<-got)
			cmd.Wait()
			for _, word := range []string{"one-types", "two-types"} {
				if !strings.Contains(readers[i].String(), word) {
					t.Errorf("reader %d saw no %s:\n%s", i, word, readers[i])
				}
			}
		}()
	}
	for _, word := range []string{"one-types", "two-types"} {
		// Ctrl-] closes the console, and later input is not sent.
		if r := c.RunInput(word+"\n\x1dnot-typed\n", at("vm", "console", "web")...); r.code != 0 {
			t.Errorf("type: %v", r)
		}
	}
	c.Eventually(20*time.Second, "the console shows what was typed", func() error {
		out := c.Must("logs", "web")
		if !strings.Contains(out, "one-types") || !strings.Contains(out, "two-types") {
			return failure.Usagef("%s", out)
		}
		if strings.Contains(out, "not-typed") {
			t.Error("what comes after the escape was typed")
		}
		return nil
	})
	vm, _ := c.VM("web")
	checkConfined(t, c.HostOf("web"), vm)
	if vm.GetStatus().GetAttempt() != 1 || vm.GetStatus().GetHealth() != logv1.HealthState_HEALTH_STATE_HEALTHY {
		t.Errorf("it was disturbed: %v", vm.GetStatus())
	}
	if out := c.Must("stats", "--no-stream", "--interval", "200ms", "-o", "wide"); !strings.Contains(out, "web") {
		t.Errorf("top:\n%s", out)
	}
}

// checkConfined checks that a hypervisor runs with seccomp and no_new_privs, and that only their
// owner can access the VM's files.
func checkConfined(t *testing.T, n *Node, vm *logv1.VM) {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.PIDOf(vm)))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"Seccomp:\t2", "NoNewPrivs:\t1"} {
		if !strings.Contains(string(status), want) {
			t.Errorf("its hypervisor's status does not say %q", want)
		}
	}
	looked := 0
	for _, dir := range append(n.VMDirs(), filepath.Join(n.DataDir, "vms")) {
		filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			if err != nil {
				return nil
			}
			info, err := d.Info()
			if err != nil {
				return nil
			}
			looked++
			others := info.Mode().Perm() & 0o077
			if gid := info.Sys().(*syscall.Stat_t).Gid; int(gid) != os.Getgid() && strings.Contains(string(status), fmt.Sprintf("Gid:\t%d\t", gid)) {
				others &^= 0o010 // the VM's own group may enter
			}
			if d.Type()&(fs.ModeSocket|fs.ModeSymlink) == 0 && others != 0 { // the directory protects sockets and links
				t.Errorf("%s is %s: for others, too", path, info.Mode())
			}
			return nil
		})
	}
	if looked < 6 {
		t.Errorf("only %d files were looked at", looked)
	}
}
