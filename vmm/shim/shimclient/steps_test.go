package shimclient

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/lease"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// stepped is a Start with steps, and where its console is.
func stepped(h *host, namespace bool, steps shim.Steps, script string) (shim.Start, string) {
	start := h.program("sh", "-c", script)
	start.PIDNamespace = namespace
	start.Steps = &steps
	start.Dir = filepath.Join(h.run, fmt.Sprint("cwd", h.n))
	start.Console = shim.Log{File: start.Dir + "/console", Keep: 1 << 20}
	if err := os.Mkdir(start.Dir, 0o777); err != nil {
		h.Fatal(err)
	}
	os.Chmod(h.run, 0o755)
	os.Chmod(start.Dir, 0o777)
	return start, start.Console.File
}

func sh(script string) []string { return []string{"/bin/sh", "-c", script} }

func (h *host) says(console, want string) {
	h.Helper()
	h.eventually(fmt.Sprintf("%q on the console", want), func() bool {
		b, _ := os.ReadFile(console)
		return strings.Contains(string(b), want)
	})
}

// bothWays runs a test with a PID namespace and without one.
func bothWays(t *testing.T, try func(h *host, namespace bool)) {
	t.Run("plain", func(t *testing.T) { try(newHost(t), false) })
	t.Run("namespace", func(t *testing.T) {
		needNamespaces(t)
		try(newHost(t), true)
	})
}

// listens makes a socket in its directory, as virtiofsd does, and stays.
func listens(name string) string {
	return "BLIXARD_TEST_LISTEN=" + name + " " + os.Args[0] + " 300.0445"
}

func TestSteps(t *testing.T) {
	bothWays(t, func(h *host, namespace bool) {
		start, console := stepped(h, namespace, shim.Steps{
			Before:   [][]string{sh("echo one $(id -u); (sleep 300.0551 &)"), sh("sleep 0.2; echo two")},
			Sidecars: [][]string{sh("sleep 0.3; echo beside $(id -u); " + listens("fs.sock")), sh(listens("fs2.sock"))},
			Sockets:  []string{"fs.sock", "fs2.sock"},
		}, `test -S fs.sock && test -S fs2.sock && echo main $(id -u); trap 'echo told; exit 5' TERM; while :; do sleep 0.05; done`)
		user := os.Getuid()
		if user == 0 {
			user = 65534
			start.User = &shim.User{UID: 65534, GID: 65533}
		}
		// A socket from an earlier start must not count.
		if fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM, 0); err != nil || unix.Bind(fd, &unix.SockaddrUnix{Name: start.Dir + "/fs.sock"}) != nil {
			h.Fatal(err)
		}
		s := h.spawn(start)
		h.says(console, "main")
		if err := s.Kill(h.ctx(), syscall.SIGTERM); err != nil {
			h.Fatal(err)
		}
		e := h.wait(s)
		if e.Reason != shim.ReasonKilled || e.Code != 5 || e.Asked != 15 {
			h.Errorf("%+v", e)
		}
		want := fmt.Sprintf("one %d\ntwo\nbeside %d\nmain %d\ntold\n", os.Getuid(), os.Getuid(), user)
		if b, _ := os.ReadFile(console); string(b) != want {
			h.Errorf("console\n%s\nwant\n%s", b, want)
		}
		// The fork of the first step and virtiofsd have ended with it.
		if n := running("300.0551") + running("300.0445"); n != 0 {
			h.Errorf("%d processes are left", n)
		}
	})
}

func TestStepsThatFail(t *testing.T) {
	t.Parallel()
	bothWays(t, func(h *host, namespace bool) {
		for words, steps := range map[string]shim.Steps{
			"blixard: false failed: the process ended with exit code 1": {Before: [][]string{{"/bin/true"}, {"/bin/false"}, sh("echo never")}},
			"blixard: nothing failed: no such file":                     {Before: [][]string{{"/nowhere/nothing"}}},
			"failed: the process has not ended after 1s":                {Before: [][]string{sh("sleep 300.0662")}, Seconds: 1},
			"failed: the socket fs.sock does not exist after 1s":        {Sidecars: [][]string{sh("sleep 300.0662")}, Sockets: []string{"fs.sock"}, Seconds: 1},
			"failed: the process ended with signal 9":                   {Sidecars: [][]string{sh("kill -9 $$")}, Sockets: []string{"fs.sock"}},
		} {
			start, console := stepped(h, namespace, steps, "echo never")
			e := h.wait(h.spawn(start))
			b, _ := os.ReadFile(console)
			if e.Code != shim.StepFailed || !strings.Contains(string(b), words) || strings.Contains(string(b), "never") {
				h.Errorf("%+v, and the console\n%s\nhas no %q", e, b, words)
			}
			if n := running("300.0662"); n != 0 {
				h.Errorf("%s: %d processes are left", words, n)
			}
		}
	})
}

// The end of a helper fails a program that continues, but not one that ends a moment later.
func TestAProgramLeftAlone(t *testing.T) {
	t.Parallel()
	bothWays(t, func(h *host, namespace bool) {
		for _, c := range []struct {
			beside, main, says string
			code               int
		}{
			{"exit 3", "exec sleep 300.0995", "login: \nblixard: sh failed: the process ended with exit code 3 while the VM ran\n", shim.StepFailed},
			{"exit 0", "exec sleep 300.0995", "login: \nblixard: sh failed: the process ended with exit code 0 while the VM ran\n", shim.StepFailed},
			{"exit 0", "sleep 2; exit 5", "login: ", 5},
		} {
			start, console := stepped(h, namespace, shim.Steps{
				Sidecars: [][]string{sh("(" + listens("fs.sock") + ") & while ! test -e here; do sleep 0.02; done; " + c.beside)},
				Sockets:  []string{"fs.sock"},
			}, "printf 'login: '; echo > here; "+c.main)
			e := h.wait(h.spawn(start))
			if b, _ := os.ReadFile(console); e.Code != c.code || e.Reason != shim.ReasonExited || string(b) != c.says {
				h.Errorf("beside: %s, the program: %s: %+v, and on the console %q", c.beside, c.main, e, b)
			}
			if n := running("300.0995") + running("300.0445"); n != 0 {
				h.Errorf("%d processes are left", n)
			}
		}
	})
}

// A step runs the executable of a process, and never that of a later process with the same pid.
func TestStepRunsTheProgramOfAProcess(t *testing.T) {
	shell := exec.Command("/bin/sh", "-c", "read line")
	input, _ := shell.StdinPipe()
	if err := shell.Start(); err != nil {
		t.Fatal(err)
	}
	defer shell.Wait()
	defer input.Close()
	now := vmdir.Identify(shell.Process.Pid)
	bothWays(t, func(h *host, namespace bool) {
		for p, want := range map[shim.Process]string{now: "ran as /step\n", {PID: now.PID, Start: now.Start - 1}: "step failed: the process"} {
			start, console := stepped(h, namespace, shim.Steps{
				Before: [][]string{{"/step", "-c", "echo ran as $0"}}, Programs: map[string]shim.Process{"/step": p},
			}, "exit 0")
			h.wait(h.spawn(start))
			if b, _ := os.ReadFile(console); !strings.Contains(string(b), want) {
				h.Errorf("the console has %q, want %q", b, want)
			}
		}
	})
}

func TestHelpersFinishAfterTheProgram(t *testing.T) {
	bothWays(t, func(h *host, namespace bool) {
		start, console := stepped(h, namespace, shim.Steps{
			Sidecars: [][]string{sh("trap 'sleep 0.3; echo finished; exit' TERM; (" + listens("fs.sock") + ") & wait")},
			Sockets:  []string{"fs.sock"}, FinishSeconds: 60,
		}, "exit 5")
		e := h.wait(h.spawn(start))
		if b, _ := os.ReadFile(console); e.Code != 5 || string(b) != "finished\n" {
			h.Errorf("%+v, and on the console %q", e, b)
		}
	})
}

// The program's standard input stays open and has no data.
func TestStepsKeepTheInputOpen(t *testing.T) {
	h := newHost(t)
	start, _ := stepped(h, false, shim.Steps{}, "exec cat")
	s := h.spawn(start)
	time.Sleep(300 * time.Millisecond)
	h.lives(h.status(s).VM)
	// Without Stop, SIGTERM is the program's.
	if err := s.Kill(h.ctx(), syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if e := h.wait(s); e.Signal != 15 {
		t.Errorf("%+v", e)
	}
}

// A stop request also works before the program has started.
func TestStepsCanBeStopped(t *testing.T) {
	h := newHost(t)
	start, console := stepped(h, false, shim.Steps{Before: [][]string{sh("echo here; sleep 300.0773")}}, "echo never")
	s := h.spawn(start)
	h.says(console, "here")
	if err := s.Kill(h.ctx(), syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if e := h.wait(s); e.Reason != shim.ReasonKilled || e.Signal != 15 || running("300.0773") != 0 {
		t.Errorf("%+v, %d left", e, running("300.0773"))
	}
	if b, _ := os.ReadFile(console); string(b) != "here\n" {
		t.Errorf("%s", b)
	}
}

// A shim that is killed at its deadline, while a step hangs or the program runs,
// takes all of it along. A long step does not keep the page from being looked at.
func TestStepsDieWithTheShim(t *testing.T) {
	t.Parallel()
	needNamespaces(t)
	for _, script := range []string{"sleep 300.0884", ":"} {
		h := newHost(t)
		page := h.page(1, 6*time.Second)
		start, console := stepped(h, true, shim.Steps{
			Before: [][]string{sh("(setsid sleep 300.0884 &) ; echo here; " + script)},
		}, "setsid sleep 300.0884 & exec sleep 300.0884")
		start.Page = page.Path()
		s := h.spawn(start)
		h.says(console, "here")
		for range 7 {
			time.Sleep(time.Second)
			page.Extend(lease.Now() + uint64(6*time.Second))
		}
		h.lives(h.status(s).VM)
		h.dies(s.Dir(), 6*time.Second+slack)
		if n := running("300.0884"); n != 0 {
			t.Errorf("%d processes outlived the deadline", n)
		}
	}
}

func TestBadSteps(t *testing.T) {
	h := newHost(t)
	for _, steps := range []shim.Steps{
		{Before: [][]string{{}}}, {Before: [][]string{{"sh"}}}, {Sidecars: [][]string{{"sh"}}}, {Sidecars: [][]string{{"/bin/sh"}, {}}},
		{Before: [][]string{{"/bin/sh", "a\x00"}}}, {Sockets: []string{""}}, {Seconds: 3601},
	} {
		start := h.program("true")
		start.Steps = &steps
		if err := start.Validate(); err == nil {
			t.Errorf("%+v is accepted", steps)
		}
	}
}

func TestOnlyTheProgramGetsALowerPriority(t *testing.T) {
	// The script prints its nice value and, if the kernel has autogroups, that of its session.
	const report = `echo $0 $(nice) $(cut -d' ' -f3 /proc/self/autogroup 2>&- || echo $1)`
	own, err := unix.Getpriority(unix.PRIO_PROCESS, 0)
	if err != nil {
		t.Fatal(err)
	}
	own = 20 - own
	for _, kind := range []string{"plain", "steps", "namespace"} {
		t.Run(kind, func(t *testing.T) {
			if kind == "namespace" {
				needNamespaces(t)
			}
			h := newHost(t)
			repeat := "while :; do " + report + "; sleep 0.05; done"
			start, console := stepped(h, kind == "namespace", shim.Steps{Sidecars: [][]string{append(sh(repeat), "helper", "0")}}, repeat)
			start.Argv = append(start.Argv, "program", "3")
			if kind != "steps" {
				start.Steps = nil
			}
			h.spawner.Nice = 3
			h.spawn(start)
			h.says(console, fmt.Sprintf("program %d 3", min(own+3, 19)))
			if start.Steps != nil {
				h.says(console, fmt.Sprintf("helper %d 0", own))
			}
		})
	}
}

// The step suspends its init for longer than the time limit.
func TestSuspensionDoesNotCountAgainstAStep(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	step := sh("sleep 0.2; kill -STOP $PPID; sleep 3; kill -CONT $PPID; sleep 0.2")
	start, console := stepped(h, false, shim.Steps{Before: [][]string{step}, Seconds: 3}, "exit 5")

	if e := h.wait(h.spawn(start)); e.Code != 5 {
		output, _ := os.ReadFile(console)
		h.Errorf("%+v, and on the console %q", e, output)
	}
}
