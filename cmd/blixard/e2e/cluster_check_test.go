package e2e

import (
	"bufio"
	"bytes"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/testtier"
)

// canary is a part of each value that must not be in a report.
const canary = "canary"

// plantCanaries gives a cluster secrets of each kind, and an alert that quotes one.
func (c *Cluster) plantCanaries() {
	c.t.Helper()
	receiver := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	c.t.Cleanup(receiver.Close)
	c.Must("alert", "webhook", "http://user:canary-password@"+receiver.Listener.Addr().String()+"/canary-path")

	if r := c.RunInput("canary-value", "secret", "create", "canary-secret", "-"); r.code != 0 {
		c.t.Fatal(r)
	}
	c.Must("node", "label", "n1", "key=canary-label")
	c.Must("vm", "create", "canary-vm", "--no-wait", "-e", "PASSWORD=canary-variable", "--process", "--", "/canary-program", "canary-argument")
	c.AwaitOutput("canary-program", "alert", "list")
	c.env = append(c.env, "AWS_SECRET_ACCESS_KEY=canary-key")
}

// checkRun is a run of 'blixard cluster check'.
type checkRun struct {
	cluster  *Cluster
	cmd      *exec.Cmd
	path     string
	stdout   bytes.Buffer
	progress *bufio.Scanner
	terminal string // the lines of progress so far
}

func (c *Cluster) startCheck(flags ...string) *checkRun {
	run := &checkRun{cluster: c, path: filepath.Join(c.t.TempDir(), "report.md")}
	args := []string{"cluster", "check", "--report", run.path, "-o", "json", "--timeout", bootTimeout.String()}
	run.cmd = c.Command(c.t.Context(), append(args, flags...)...)
	run.cmd.Stdout = &run.stdout
	run.progress = bufio.NewScanner(orPanic(run.cmd.StderrPipe()))
	orPanic(0, run.cmd.Start())
	return run
}

// after waits until a step has ended.
func (r *checkRun) after(step string) *checkRun {
	r.cluster.t.Helper()
	for !strings.Contains(r.terminal, step+":") {
		if !r.progress.Scan() {
			r.cluster.t.Fatalf("the check has ended without the step %q:\n%s", step, r.terminal)
		}
		r.terminal += r.progress.Text() + "\n"
	}
	return r
}

// want waits for the end, and checks the exit code, the beginnings of some rows, and that nothing private was published.
func (r *checkRun) want(code int, rows ...string) {
	t := r.cluster.t
	t.Helper()
	for r.progress.Scan() {
		r.terminal += r.progress.Text() + "\n"
	}
	_ = r.cmd.Wait() // the exit code has the result
	t.Log("\n" + r.terminal)
	if got := r.cmd.ProcessState.ExitCode(); got != code {
		t.Fatalf("the exit code is %d, want %d", got, code)
	}
	checkAdvice(t, r.cmd.Args[1:], r.terminal)
	checkOutput(t, r.cmd.Args[1:], r.stdout.String())

	report := string(orPanic(os.ReadFile(r.path)))
	for _, row := range rows {
		if !strings.Contains(report, "\n| "+row) {
			t.Errorf("the report lacks %q", row)
		}
	}
	for _, private := range []string{canary, r.cluster.tls.Bearer(), "blx4.", "-----BEGIN", "127.0.0.1", r.cluster.dir} {
		if strings.Contains(report+r.stdout.String(), private) {
			t.Errorf("the report or the JSON has %q:\n%s", private, report)
		}
	}
}

// wantShown checks that a canary has really reached the command.
func (r *checkRun) wantShown(text string) {
	r.cluster.t.Helper()
	if !strings.Contains(r.terminal, text) {
		r.cluster.t.Errorf("the terminal lacks %q", text)
	}
}

func (c *Cluster) wantOnly(kind string, names ...string) {
	c.t.Helper()
	if got := strings.Fields(c.Must(kind, "list", "-o", "name")); !slices.Equal(got, names) {
		c.t.Errorf("'%s list' has %q, want %q", kind, got, names)
	}
}

func TestClusterCheckPublishesNoSecrets(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.plantCanaries()

	// Only what has both the name and the label is left from a killed check.
	for _, flags := range [][]string{
		{"blixard-check-old-1", "--label", "blixard/check=probe"},
		{"blixard-check-mine"},
		{"labeled", "--label", "blixard/check=probe"},
	} {
		c.Must(slices.Concat([]string{"volume", "create", "--size", "1"}, flags)...)
		c.Must(slices.Concat([]string{"vm", "create"}, flags, []string{"--process", "--", "/bin/sleep", "1000"})...)
	}

	c.Must("node", "cordon", "n1")
	c.startCheck().want(failure.ExitError, "quorum | ok", "n1 node | ok", "alerts | warning", "leftovers | ok | 1 test VM and 1 volume",
		"n1 qemu | skipped | because the host is cordoned", "VMs | FAILED")
	c.wantOnly("vm", "blixard-check-mine", "canary-vm", "labeled")
	c.wantOnly("volume", "blixard-check-mine", "labeled")

	run := c.startCheck("--context", "canary-context")
	run.want(failure.ExitError, "connection | FAILED")
	run.wantShown("canary-context")
}

func TestClusterCheckWithoutQuorum(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startCluster(t, 3)
	c.plantCanaries()
	c.Node(2).Lose()
	c.Node(3).Lose()

	c.startCheck().want(failure.ExitError, "connection | ok", "quorum | FAILED", "alerts | warning", "n3 node | FAILED", "VMs | skipped | because")
}

// importBusybox stores the BusyBox of this machine as an image. Its shell first runs a prelude, with the command in $2.
func (c *Cluster) importBusybox(name, prelude string) {
	c.t.Helper()
	program, err := exec.LookPath("busybox")
	if err != nil {
		c.t.Skip("busybox is not installed")
	}
	image := testImage{links: map[string]string{}, programs: map[string]string{"bin/busybox": string(orPanic(os.ReadFile(program)))}}

	libraries, _ := exec.Command("ldd", program).Output() // fails for a static program
	for _, path := range regexp.MustCompile(`/\S+`).FindAllString(string(libraries), -1) {
		image.programs[path[1:]] = string(orPanic(os.ReadFile(path)))
	}
	for _, command := range strings.Fields("cat dd head httpd sha256sum sleep touch wget") {
		image.links["bin/"+command] = "busybox"
	}
	image.programs["bin/sh"] = "#!/bin/busybox sh\n" + prelude + "\nexec busybox sh \"$@\""
	c.Must("image", "load", "-i", image.writeLayout(c.t), "--name", name, "--timeout", bootTimeout.String())
}

func startCheckedCluster(t *testing.T, nodes int, change ...func(*options)) *Cluster {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	guestFiles(t)
	c := startCluster(t, nodes, change...)
	c.plantCanaries()
	c.importBusybox("busybox:1", "")
	return c
}

func TestClusterCheckWithGuests(t *testing.T) {
	c := startCheckedCluster(t, 3)

	var rows []string
	for _, n := range c.nodes {
		for _, step := range []string{"start", "exec", "copies", "write", "network", "live move", "read"} {
			rows = append(rows, n.Name+" qemu "+step+" | ok")
		}
	}
	c.startCheck().want(0, rows...)
	c.wantOnly("vm", "canary-vm")
	c.wantOnly("volume")
}

func TestClusterCheckCleansUpOnOneHost(t *testing.T) {
	c := startCheckedCluster(t, 1, func(o *options) {
		o.change = func(_ int, n *Node) { n.Env = append(n.Env, "BLIXARD_KVM=no") }
	})

	c.importBusybox("hangs", "sleep 1000")
	interrupted := c.startCheck("--image", "hangs").after("n1 qemu start")
	orPanic(0, interrupted.cmd.Process.Signal(os.Interrupt))
	interrupted.want(failure.ExitInterrupted, "clean-up | ok | 1 test VM", "end | FAILED")
	c.wantOnly("vm", "canary-vm")

	killed := c.startCheck("--image", "hangs").after("n1 qemu start")
	orPanic(0, killed.cmd.Process.Kill())
	_ = killed.cmd.Wait() // reports the signal
	c.startCheck().want(0, "leftovers | ok | 1 test VM and 1 volume", "n1 qemu read | ok", "n1 qemu KVM | skipped | because",
		"n1 qemu copies | skipped | because", "n1 qemu network | skipped | because", "n1 qemu live move | skipped | because")

	c.importBusybox("canary-image", "echo https://user:canary-output@example.com >&2; exit 3")
	run := c.startCheck("--image", "canary-image")
	run.want(failure.ExitError, "n1 qemu exec | FAILED", "n1 qemu other steps | skipped")
	run.wantShown("canary-output")

	run = c.startCheck("--image", "user:canary-login@127.0.0.1:1/busybox")
	run.want(failure.ExitError, "image | FAILED", "VMs | skipped | because")
	run.wantShown("canary-login")
	c.wantOnly("vm", "canary-vm")
	c.wantOnly("volume")
}

// The disk of n2 changes the copy of n1's VM silently, while that VM holds up the check.
func TestClusterCheckFindsDamagedCopy(t *testing.T) {
	c := startCheckedCluster(t, 2)
	c.importBusybox("waits", "case $HOSTNAME:$2 in *-1:wget*) until [ -e /dev/shm/continue ]; do sleep 1; done; esac")
	run := c.startCheck("--image", "waits").after("n2 qemu write")

	first := strings.Fields(c.Must("vm", "list", "-o", "name"))[0]
	beginning := []byte(c.Must("exec", first, "head", "-c", "64", "/data/random"))
	for _, dir := range copyDirs(c.Node(2)) {
		path := filepath.Join(dir, blockserver.DiskFile)
		content, _ := os.ReadFile(path) // the disk of a process is a directory
		if offset := bytes.Index(content, beginning); offset >= 0 {
			disk := orPanic(os.OpenFile(path, os.O_WRONLY|os.O_SYNC, 0))
			orPanic(disk.WriteAt([]byte("damage"), int64(offset)))
			orPanic(0, disk.Close())
		}
	}

	c.Must("exec", first, "touch", "/dev/shm/continue")
	run.want(failure.ExitError, "n1 qemu read | FAILED | the data on n2 differ", "n2 qemu read | ok", "clean-up | ok")
}

// A live move needs the same build of QEMU on both hosts.
func TestClusterCheckMovesOfflineBetweenDifferentHosts(t *testing.T) {
	c := startCheckedCluster(t, 2, func(o *options) {
		const qemu = "qemu-system-x86_64"
		dir := t.TempDir()
		program := orPanic(exec.LookPath(qemu))
		script := "#!/bin/sh\ncase $1 in *-version) " + program + " --version | sed '1s/$/ canary-build/'; exit; esac\nexec " + program + ` "$@"`
		orPanic(0, os.WriteFile(filepath.Join(dir, qemu), []byte(script), 0o755))

		o.change = func(i int, n *Node) {
			if i == 2 {
				n.Env = append(n.Env, "PATH="+dir+":"+os.Getenv("PATH"))
			}
		}
	})
	c.AwaitOutput("canary-build", "node", "get", "n2")

	c.startCheck().want(0, "n1 qemu live move | skipped | because", "n1 qemu offline move | ok", "n1 qemu read | ok | the data on n2")
}
