package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/failure"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/testtier"
)

// writeUserFlake writes a flake whose runner only prints word.
func (c *nixCluster) writeUserFlake(dir, word string) {
	c.t.Helper()
	for name, text := range map[string]string{
		"flake.nix": `{
  outputs = _: {
    packages.x86_64-linux.web = derivation {
      name = "runner"; system = "x86_64-linux"; builder = "/bin/sh"; args = [ ./build.sh ];
    };
  };
}
`,
		"build.sh": `PATH=/usr/bin:/bin
mkdir -p "$out/bin" "$out/share/microvm"
echo qemu >"$out/share/microvm/hypervisor"
echo "making one that says ` + word + `"
sleep 3
printf '#!/bin/sh\necho it says ` + word + `\nexec sleep 100000\n' >"$out/bin/microvm-run"
chmod +x "$out/bin/microvm-run"
`} {
		if err := durable.WriteFileWithParents(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			c.t.Fatal(err)
		}
	}
	c.commit(dir)
}

// onTerminal runs a command whose standard error is a terminal.
func onTerminal(t *testing.T, cmd *exec.Cmd) result {
	t.Helper()
	control, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer control.Close()
	n, err := unix.IoctlGetInt(int(control.Fd()), unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(control.Fd()), unix.TIOCSPTLCK, 0)
	}
	if err == nil {
		err = unix.IoctlSetWinsize(int(control.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 160})
	}
	if err != nil {
		t.Fatal(err)
	}
	terminal, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	var out, shown bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = terminal
	read := make(chan struct{})
	go func() {
		defer close(read)
		io.Copy(&shown, control) // until the other end is closed
	}()
	err = cmd.Run()
	terminal.Close()
	<-read
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	return result{cmd.ProcessState.ExitCode(), out.String(), shown.String()}
}

func TestUserFlakeBuildsUpdatesAndFailsOver(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 3, shortLease, func(o *options) { // the third node keeps the quorum when a host is lost
		o.flags = func(i int) []string {
			if i == 3 {
				return []string{"--role", "server"}
			}
			return nil
		}
	})
	flake := filepath.Join(t.TempDir(), "infra")
	c.writeUserFlake(flake, "one")
	says := func(word string) {
		t.Helper()
		c.Eventually(20*time.Second, "the VM says "+word, func() error {
			out := c.Must("logs", "--no-saved", "web")
			if lines := strings.Fields(out); len(lines) == 0 || lines[len(lines)-1] != word {
				return fmt.Errorf("it said %q", out)
			}
			return nil
		})
	}

	// A syntax error is reported with its line, before the VM is placed.
	bad := filepath.Join(t.TempDir(), "bad.yaml")
	if err := os.WriteFile(bad, []byte("name: bad\nnixos: {modules: [{inline: '{ a = ; }'}]}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Fails(failure.ExitUsage, []string{"bad.yaml:2: nixos.modules[0].inline: line 1, column 7: syntax error, unexpected ';'"}, "vm", "create", "-f", bad)

	r := onTerminal(t, c.Command(testContext(t), "vm", "create", "web", "--flake", flake+"#web", "--memory", "64", "--on-host-loss", "replace"))
	if r.code != 0 || !strings.Contains(r.out, "Running") || !strings.Contains(r.out, "Runner: ") {
		t.Fatal(r)
	}
	if !regexp.MustCompile(`\rcreate web: Building on n\d: [^\r]* \| making one that says one`).MatchString(strings.ReplaceAll(r.err, "\x1b[K", "")) {
		t.Errorf("the progress does not show the build: %q", r.err)
	}
	says("one")
	home := c.HostOf("web")
	other := c.Node(1)
	if other == home {
		other = c.Node(2)
	}
	if out := c.Must("logs", "--build", "web"); !strings.Contains(out, "making one that says one") {
		t.Errorf("the build's log: %q", out)
	}
	if out := c.Must("logs", "--build", "-f", "web"); !strings.Contains(out, "says one") { // returns, because the build has ended
		t.Errorf("the build's log, followed: %q", out)
	}

	// The other host copies the build instead of repeating it.
	if out := c.Must("vm", "build", "web", "--prebuild", "1"); !strings.Contains(out, "Prepared on "+other.Name+"\n") {
		t.Errorf("prebuild: %s", out)
	}
	v, _ := c.VM("web")
	first := v.GetRunner().GetStorePath()
	if calls := c.takeCalls(other); !c.machine(other).has(first) || !onlyCopies(calls) {
		t.Errorf("%s: has it %t, and has run %q", other.Name, c.machine(other).has(first), calls)
	}

	// An update is built while the VM runs, and takes effect at the restart.
	c.writeUserFlake(flake, "two")
	if r := c.Run("vm", "update", "web", "--flake", flake+"#web", "--dry-run"); r.code != 0 {
		t.Error(r)
	}
	if v, _ := c.VM("web"); v.GetSpecGeneration() != 1 {
		t.Errorf("--dry-run made generation %d", v.GetSpecGeneration())
	}
	if out := c.Must("vm", "update", "web", "--flake", flake+"#web"); !strings.Contains(out, "Spec generation 2 is built, and the guest gets it at its next start (blixard vm restart web); the VM runs with generation 1") {
		t.Errorf("update: %s", out)
	}
	says("one")
	c.Must("vm", "restart", "web")
	says("two")
	if out := c.Must("vm", "history", "web"); !regexp.MustCompile(`(?m)^2 +newest, running +flake \S+/infra#web `).MatchString(out) || !regexp.MustCompile(`(?m)^1 +- +flake `).MatchString(out) {
		t.Errorf("history:\n%s", out)
	}

	// A failed build does not affect the running VM.
	c.writeUserFlake(flake, "three'")
	r = c.Fails(failure.ExitError, []string{"VM web continues with spec generation 2, because generation 3 could not be built", "logs --build web", "vm rollback web"},
		"vm", "update", "web", "--flake", flake+"#web", "--now")
	c.AwaitOutput("failed: ", "logs", "--build", "web") // the host may have begun the next try
	if out := c.Must("vm", "get", "web"); !strings.Contains(out, "Running") || !strings.Contains(out, "Spec generation 3 could not be built; the VM runs with generation 2") {
		t.Errorf("get: %s", out)
	}
	says("two")
	if out := c.Must("vm", "rollback", "web", "--to", "1", "--now"); !strings.Contains(out, "Running") {
		t.Errorf("rollback: %s", out)
	}
	says("one")
	if v, _ := c.VM("web"); v.GetRunner().GetStorePath() != first || v.GetSpecGeneration() != 4 {
		t.Errorf("rolled back to %s, generation %d; want %s", v.GetRunner().GetStorePath(), v.GetSpecGeneration(), first)
	}
	c.Fails(failure.ExitNotFound, []string{"spec generation 77"}, "vm", "rollback", "web", "--to", "77")

	// --prebuild also waits for the other hosts after a restart.
	c.writeUserFlake(flake, "four")
	c.Must("vm", "update", "web", "--flake", flake+"#web", "--now")
	if out := c.Must("vm", "build", "web", "--prebuild", "1"); !strings.Contains(out, "Prepared on "+other.Name+"\n") {
		t.Errorf("prebuild after a restart: %s", out)
	}
	says("four")

	// After the loss of the host, the other one uses its copy without evaluating.
	home.Lose()
	c.Await("web", 60*time.Second, "runs on "+other.Name, func(v *logv1.VM, node string) bool {
		return node == other.Name && v.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING
	})
	says("four")
	if calls := c.takeCalls(other); !onlyCopies(calls) {
		t.Errorf("%s had the runner, and has run %q", other.Name, calls)
	}
}

func TestPinsRejectMismatchedLock(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	github := func(owner, repo string) string {
		return fmt.Sprintf(`{"locked": {"narHash": "x"}, "original": {"type": "github", "owner": %q, "repo": %q}}`, owner, repo)
	}
	lock := write("flake.lock", fmt.Sprintf(`{"version": 7, "root": "root", "nodes": {"nixpkgs": %s, "flake-parts": %s, "microvm": %s,
		"root": {"inputs": {"nixpkgs": "nixpkgs", "flake-parts": "flake-parts", "microvm": "microvm"}}}}`,
		github("me", "nixpkgs"), github("hercules-ci", "flake-parts"), github("microvm-nix", "microvm.nix")))
	shown := func(words ...string) {
		t.Helper()
		out := strings.Join(strings.Fields(c.Must("cluster", "pins", "get")), " ")
		for _, w := range words {
			if !strings.Contains(out, w) {
				t.Errorf("%q is not in %s", w, out)
			}
		}
	}
	shown("nixpkgs github:NixOS/nixpkgs/nixos-unstable (the default)", "blixard-modules the modules of the building host", "Not locked")
	c.Fails(failure.ExitUsage, []string{"it has nixpkgs from github:me/nixpkgs, and the cluster's pins have it from github:NixOS/nixpkgs/nixos-unstable"}, "cluster", "pins", "update", "--lock", lock)
	c.Fails(failure.ExitUsage, []string{"is not a flake reference"}, "cluster", "pins", "update", "--microvm", "nonsense")
	c.Fails(failure.ExitUsage, []string{"nothing to change"}, "cluster", "pins", "update")
	c.Fails(failure.ExitNotFound, []string{"nowhere does not exist"}, "cluster", "pins", "update", "--lock", "nowhere")
	shown("Not locked")
	c.Must("cluster", "pins", "update", "--nixpkgs", "github:me/nixpkgs", "--lock", lock)
	shown("nixpkgs github:me/nixpkgs flake-parts", "Locked by sha256:")
	// A changed reference is checked against the stored lock.
	c.Fails(failure.ExitUsage, []string{"it has microvm from github:microvm-nix/microvm.nix, and the cluster's pins have it from github:me/microvm"}, "cluster", "pins", "update", "--microvm", "github:me/microvm")
	c.Must("cluster", "pins", "update", "--microvm", "github:me/microvm", "--lock", "")
	shown("microvm github:me/microvm", "Not locked")
	// A file replaces all pins, so omitted ones return to their defaults.
	c.Must("cluster", "pins", "update", "-f", write("pins.yaml", "nixpkgs: github:me/nixpkgs\nlock: ./flake.lock\n"))
	shown("nixpkgs github:me/nixpkgs", "microvm github:microvm-nix/microvm.nix (the default)", "Locked by sha256:")
	c.Fails(failure.ExitUsage, []string{`pins.yaml:1: nixpgs: unknown field`, "did you mean nixpkgs?"}, "cluster", "pins", "update", "-f", write("pins.yaml", "nixpgs: a"))
	if out := c.Must("cluster", "pins", "get", "-o", "yaml"); !strings.HasPrefix(out, "nixpkgs: github:me/nixpkgs\nlock:\n") {
		t.Errorf("as YAML: %s", out)
	}
}
