package labtest

import (
	"context"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

// commandTimeout only ends a command or a wait that hangs. Under emulation, an installation takes minutes, and so does
// the return of all guests after a boot.
const commandTimeout = 15 * time.Minute

// machine is a login on a machine of the lab. The methods end the test if they fail.
type machine struct {
	t       *testing.T
	number  string
	login   string // "root" or "user", as in scripts/lab
	timeout time.Duration
}

// loginOn returns root's login on machine n, which may be off.
func loginOn(t *testing.T, n int) machine {
	return machine{t: t, number: strconv.Itoa(n), login: "root", timeout: commandTimeout}
}

// bootMachine returns root's login on machine n, which it boots unless it runs.
func bootMachine(t *testing.T, n int) machine {
	m := loginOn(t, n)
	m.control("up")
	t.Cleanup(func() {
		if t.Failed() {
			m.logJournal()
		}
	})
	return m
}

func (m machine) logJournal() {
	journal, _ := m.try("journalctl --no-pager --no-hostname -n 30 -t blixard")
	m.t.Logf("the journal of machine %s:\n%s", m.number, journal)
}

// asUser returns the login of alice, a normal user who may use KVM.
func (m machine) asUser() machine {
	m.login = "user"
	return m
}

func (m machine) asRoot() machine {
	m.login = "root"
	return m
}

// within returns the same login for a subtest.
func (m machine) within(t *testing.T) machine {
	m.t = t
	return m
}

// lab runs scripts/lab, and returns all of its output.
func (m machine) lab(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), m.timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "../../../scripts/lab", args...)
	cmd.WaitDelay = 10 * time.Second // after a time-out, ssh still has the pipes
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (m machine) control(command string) {
	m.t.Helper()
	if out, err := m.lab(command, m.number); err != nil {
		m.t.Fatalf("scripts/lab %s %s: %v\n%s", command, m.number, err, out)
	}
}

func (m machine) reboot() {
	m.t.Helper()
	m.t.Log("reboot")
	m.control("reboot")
}

// cutPowerAfter cuts the power after a step, and boots the machine again. The disk then has only those
// writes of the step that were synced.
func (m machine) cutPowerAfter(step func()) {
	m.t.Helper()
	// This delays the kernel's writeback by an hour, once its timers of 5 s have expired. With 0, a
	// write can start the writeback of its cgroup at once.
	m.run("sysctl -q vm.dirty_writeback_centisecs=360000; sleep 6; sync; echo lost >/var/tmp/unsynced")
	step()
	m.t.Log("power cut")
	m.control("cut")
	m.control("up")
	if m.succeeds("test -s /var/tmp/unsynced") {
		m.t.Error("a write that was not synced has survived, so this power cut proves nothing")
	}
	m.run("rm -f /var/tmp/unsynced")
}

// try runs a Bash script, which ends at the first command that fails.
func (m machine) try(script string) (string, error) {
	return m.lab(m.login, m.number, "set -e; "+script)
}

func (m machine) succeeds(script string) bool {
	_, err := m.try(script)
	return err == nil
}

// run returns the output of a script that must succeed.
func (m machine) run(script string) string {
	m.t.Helper()
	start := time.Now()
	out, err := m.try(script)
	m.log(script, out, start)
	if err != nil {
		m.t.Fatal(err)
	}
	return out
}

// integer returns the output of a script that prints an integer.
func (m machine) integer(script string) int {
	m.t.Helper()
	n, err := strconv.Atoi(m.run(script))
	if err != nil {
		m.t.Fatal(err)
	}
	return n
}

// expect runs a script whose output must match a pattern. In patterns, ^ and $ match at each line.
func (m machine) expect(pattern, script string) {
	m.t.Helper()
	if !matches(pattern, m.run(script)) {
		m.t.Fatalf("the output does not match %q", pattern)
	}
}

// await repeats a script until it succeeds and its output matches a pattern.
func (m machine) await(pattern, script string) {
	m.t.Helper()
	for start := time.Now(); ; time.Sleep(3 * time.Second) {
		out, err := m.try(script)
		if err == nil && matches(pattern, out) {
			m.log(script, out, start)
			return
		}
		if time.Since(start) > commandTimeout {
			m.log(script, out, start)
			m.t.Fatalf("the output does not match %q after %v (error: %v)", pattern, commandTimeout, err)
		}
	}
}

func (m machine) log(script, out string, start time.Time) {
	m.t.Helper()
	m.t.Logf("%s@m%s (%.0f s): %s", m.login, m.number, time.Since(start).Seconds(), strings.TrimSpace(script+"\n"+out))
}

// record adds a line to the summary of scripts/test-machines.
func (m machine) record(name, value string) { m.t.Logf("RECORD %s: %s", name, value) }

func matches(pattern, text string) bool {
	return regexp.MustCompile("(?m)" + pattern).MatchString(text)
}
