package e2e

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// screen is a command on a terminal.
type screen struct {
	*Cluster
	cmd    *exec.Cmd
	master *os.File
	mu     sync.Mutex
	text   string
	ended  chan struct{} // closed when text is complete
}

func (c *Cluster) openScreen(args ...string) *screen {
	return c.openScreenOf(c.Command(c.t.Context(), args...))
}

func (c *Cluster) openScreenOf(cmd *exec.Cmd) *screen {
	s := &screen{Cluster: c, cmd: cmd, ended: make(chan struct{}), master: orPanic(os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0))}
	c.t.Cleanup(func() { s.master.Close() })
	fd := int(s.master.Fd())
	orPanic(0, unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	tty := orPanic(os.OpenFile(fmt.Sprint("/dev/pts/", orPanic(unix.IoctlGetUint32(fd, unix.TIOCGPTN))), os.O_RDWR|unix.O_NOCTTY, 0))
	defer tty.Close()
	s.setSize(30, 200)
	s.cmd.Stdin = tty
	s.cmd.Stdout = tty
	s.cmd.Stderr = tty
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	orPanic(0, s.cmd.Start())
	go func() {
		defer close(s.ended)
		io.Copy(s, s.master)
	}()
	return s
}

func (s *screen) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.text += string(p)
	return len(p), nil
}

func (s *screen) setSize(rows, columns uint16) {
	orPanic(0, unix.IoctlSetWinsize(int(s.master.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: rows, Col: columns}))
}

// expect types keys, waits for new output that matches a pattern, and returns its submatches.
func (s *screen) expect(keys, pattern string) (match []string) {
	s.t.Helper()
	s.master.WriteString(keys)
	s.Eventually(bootTimeout, pattern, func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if match = regexp.MustCompile(pattern).FindStringSubmatch(s.text); match == nil {
			if strings.Contains(s.text, "blixard: ") {
				s.t.Fatalf("waiting for %s: %q", pattern, s.text)
			}
			return fmt.Errorf("the screen shows %q", s.text)
		}
		_, s.text, _ = strings.Cut(s.text, match[0])
		return nil
	})
	return match
}

func (s *screen) expectExit(keys string, code int) {
	s.t.Helper()
	s.master.WriteString(keys)
	defer time.AfterFunc(bootTimeout, func() { s.cmd.Process.Kill() }).Stop()
	if err := s.cmd.Wait(); s.cmd.ProcessState.ExitCode() != code {
		s.t.Fatalf("%v: %v, want exit code %d\n%s", s.cmd.Args, err, code, s.text)
	}
}

// expectOutput runs a command that must succeed with output that matches a pattern.
func (c *Cluster) expectOutput(pattern string, args ...string) {
	c.t.Helper()
	if out := c.Must(args...); !regexp.MustCompile(pattern).MatchString(out) {
		c.t.Errorf("%q: got %q, want %s", args, out, pattern)
	}
}

// newMachine returns a machine without a cluster, and a registry.
func newMachine(t testing.TB) (*Cluster, *Registry) {
	l := newLocal(t)
	l.env = append(l.env, "BLIXARD_TIMEOUT="+bootTimeout.String())
	return l.Cluster, startRegistry(t)
}

// TestRunCommandsOfReadme runs the first commands of the README on a machine without a cluster.
func TestRunCommandsOfReadme(t *testing.T) {
	t.Parallel()
	c, registry := newMachine(t)
	checkShell(c, registry.Image("debian:12"))
	checkWebServer(c, registry.Image("nginx"))
	checkOwnIdentities(c, registry.Image("debian:12"))
	c.expectOutput(`^42\n$`, "run", "--rm", "-v", "data:/data", registry.Image("python:3.13"), "python", "-c", "print(6*7)")
	c.expectOutput(`^$`, "ps", "-aq")
	c.expectOutput(`^data\n$`, "volume", "list", "-o", "name")
}

func checkShell(c *Cluster, image string) {
	s := c.openScreen("run", "-it", image)
	name := s.expect("", `root@([a-z]+-[a-z]+):/# `)[1]
	s.expect("stty size; echo pid $$\r", `30 200\s+pid 1\s`)
	s.setSize(40, 150)
	s.expect("until stty size | grep 40; do sleep 0.1; done\r", `40 150`)
	s.expect(`printf '\e]52;c;AA==\a\e[31mred\e]2;title\a\e[m\n'`+"\r", `\r\x1b\[31mred\x1b\[m`)
	s.expect("sh -c 'echo $((6*7)); exec sleep 1000'\r", `42\r`)
	s.expect("\x03", `/# `)
	s.expectExit("\x10\x11", 0) // Ctrl-P Ctrl-Q detaches
	s = c.openScreen("attach", name)
	s.expect("echo code $?\r", `code 130`)
	s.expectExit("exit 4\r", 4)
	c.expectOutput(`code 130`, "logs", "-f", name)
	c.expectOutput(name+` .*debian:12 +"bash" .* Exited \(4\)`, "ps", "-a")
	c.Must("rm", name)
}

func checkWebServer(c *Cluster, image string) {
	t := c.t.(*testing.T)
	port := strconv.Itoa(freePort(t))
	if r := c.Run("run", "-d", "--name", "web", "-p", port+":80", "--stop-timeout", "2m", image); r.out != "web\n" || !strings.Contains(r.err, "web stays off until that host returns") {
		t.Fatal(r)
	}
	s := c.openScreen("exec", "-it", "web", "bash")
	s.expect("", `root@web:/# `)
	s.expect("cat /proc/1/comm\r", `nginx`)
	s.expectExit("exit\r", 0)
	c.expectOutput(`^www-data /tmp b /var/www\n$`, "exec", "-u", "www-data", "-w", "/tmp", "-e", "A=b", "web", "sh", "-c", "echo $(id -un) $PWD $A $HOME >/dev/stdout")

	site := filepath.Join(t.TempDir(), "site")
	orPanic(0, os.Mkdir(site, 0o755))
	orPanic(0, os.WriteFile(site+"/index.html", []byte("copied"), 0o644))
	c.Must("cp", site, "web:/usr/share/nginx/html")
	logs := c.openScreen("logs", "-f", "web")
	c.Eventually(bootTimeout, "nginx serves the copy", func() error {
		r, err := (&http.Client{Timeout: 20 * time.Second}).Get("http://127.0.0.1:" + port + "/site/")
		if err != nil {
			return err
		}
		defer r.Body.Close()
		if body, _ := io.ReadAll(r.Body); string(body) != "copied" {
			return fmt.Errorf("got %q", body)
		}
		return nil
	})
	logs.expect("", `GET /site/ HTTP/1.1" 200`)
	c.Must("cp", "web:/usr/share/nginx/html/site", site+"-again")
	if got := orPanic(os.ReadFile(site + "-again/index.html")); string(got) != "copied" {
		t.Errorf("copied back: %q", got)
	}
	c.expectOutput(`web .* Up +0.0.0.0:`+port+`->80/tcp`, "ps")
	c.Fails(failure.ExitError, []string{"blixard stop web"}, "rm", "web")
	c.Fails(failure.ExitNotRun, []string{"a VM named web exists"}, "run", "--name", "web", image)
	c.Fails(failure.ExitNotRun, []string{port}, "run", "--rm", "-p", port+":80", image)
	taken := orPanic(net.Listen("tcp4", "127.0.0.1:0"))
	defer taken.Close()
	c.Must("vm", "update", "web", "-p", taken.Addr().String()+":80")
	c.Eventually(time.Minute, "ps names the program at the port", func() error {
		if r := c.Run("ps"); !strings.Contains(r.out+r.err, fmt.Sprintf("(pid %d) uses it", os.Getpid())) {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	c.Must("stop", "web")
	logs.expectExit("", 0)
	c.expectOutput(`^[^\n]*GET /site/[^\n]*\n$`, "logs", "-n", "1", "web")
	c.expectOutput(`^web\n$`, "rm", "web")
}

func TestRunRejectsMistakesWithoutStartingCluster(t *testing.T) {
	t.Parallel()
	l := newLocal(t)
	for args, want := range map[string]string{
		"--pid host x":              "its own kernel",
		"-v .:/site:nocopy x":       "only for volumes",
		"-m lots x":                 "not a size",
		"-v /dev/null:/site x":      "has its own kernel",
		"-v data x":                 "NAME:/PATH",
		"--rm --restart always x":   "--rm can't be combined",
		"--network none -p 80:80 x": "--network none can't be combined",
	} {
		l.Fails(failure.ExitNotRun, []string{want}, strings.Fields("run "+args)...)
	}
	l.Fails(failure.ExitError, []string{"not a terminal"}, "run", "-it", "x")
	if fileExists(l.node.DataDir) {
		t.Error("a cluster was created")
	}
}

func TestRunReportsEndOfProgram(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c, registry := newMachine(t)
	image := registry.Image("debian:12")
	c.Fails(127, []string{"none: executable file not found"}, "run", "--rm", image, "none")
	c.Fails(126, []string{"/etc/passwd: permission denied"}, "run", "--rm", "--entrypoint", "/etc/passwd", image)
	input := strings.Repeat("0123456789abcdef", 1<<20)
	if r := c.RunInput(input, "run", "-i", "--rm", "-u", "7:8", "-w", "/new", image, "sh", "-c", "cat; echo $(id -u):$(id -G) $PWD >/dev/stderr; exit 130"); r.code != 130 || r.out != input || !strings.HasSuffix(r.err, "7:8 /new\n") {
		t.Errorf("exit code %d, %d bytes, %q", r.code, len(r.out), r.err)
	}
	s := c.openScreen("run", "--rm", "--stop-timeout", "2s", image, "sh", "-c", "trap 'echo ignored' INT; echo ready; while :; do sleep 1; done")
	s.expect("", "ready")
	s.expect("\x03", "ignored")
	s.expect("", "Press Ctrl-C again")
	s.expectExit("\x03", failure.ExitInterrupted)
	c.expectOutput(`^$`, "ps", "-aq")
}

func TestRunKeepsFilesOfKilledProgram(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c, registry := newMachine(t)
	image := registry.Image("debian:12")
	c.Must("run", "-d", "--name", "a", "-v", "data:/etc/skel", "-v", "mail:/var/spool/mail", image, "sleep", "1000")
	c.expectOutput(`^mail 2775\n$`, "exec", "a", "sh", "-c", "echo layer >/file; echo volume >/etc/skel/file; ls -A /var/mail; stat -c '%G %a' /var/mail")
	c.Must("stop", "a")
	c.Must("start", "a")
	c.expectOutput(`^layer\n$`, "exec", "a", "cat", "/file")
	c.Must("rm", "-f", "a")
	c.expectOutput(`^volume\n.*bashrc`, "run", "--rm", "-v", "data:/data:ro", image, "cat", "/data/file", "/data/.bashrc")
}

func TestKillWritesFilesAndWaitReportsEndWithRm(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c, registry := newMachine(t)
	image := registry.Image("debian:12")
	c.Must("run", "-d", "--name", "a", "--stop-timeout", "10m", "-v", "data:/data", image, "sleep", "1000")
	c.Must("exec", "a", "sh", "-c", "echo unsynced >/data/file")
	c.Must("rm", "-f", "a")
	c.Must("run", "-d", "--rm", "--name", "b", "-v", "data:/data", image, "sh", "-c", "until test -e /end; do sleep 0.1; done; exit 42")
	wait := c.openScreen("wait", "b")
	c.expectOutput(`^unsynced\n$`, "exec", "b", "cat", "/data/file")
	c.Must("exec", "-d", "b", "sh", "-c", "sleep 1; touch /end")
	wait.expect("", `^42\r`)
	wait.expectExit("", 0)
}

func TestRunSystemd(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c, registry := newMachine(t)
	c.Must("run", "-d", "--name", "a", "--stop-timeout", "2m", registry.Image("systemd"))
	c.Eventually(bootTimeout, "systemd has started all units", func() error {
		if r := c.Run("exec", "a", "systemctl", "is-system-running", "--wait"); r.out != "running\n" {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	c.Must("exec", "a", "systemd-run", "-p", "ExecStopPost=touch /stopped", "sleep", "1000")
	c.Must("stop", "a")
	c.Must("start", "a")
	c.Must("exec", "a", "test", "-e", "/stopped")
	c.Must("stop", "a") // possibly before systemd handles signals
	c.expectOutput(`Exited \(0\)`, "ps", "-a")
}

// The start of a command needs a second process, and systemd divides its cgroup. Neither may prevent a start.
func TestPidsLimitAllowsOneProcessAndSystemd(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c, registry := newMachine(t)
	image := registry.Image("systemd")
	c.Must("run", "-d", "--name", "one", "--pids-limit", "1", "-u", "nobody", "--entrypoint", "sleep", image, "1000")
	for range 10 {
		c.expectOutput(`^1\n$`, "exec", "one", "cat", "/sys/fs/cgroup/program/pids.max")
	}
	c.expectOutput(`^1048576\n$`, "exec", "one", "sh", "-c", "ulimit -n")
	c.Must("rm", "-f", "one")
	c.Fails(127, []string{"/none: no such file"}, "run", "--rm", "--pids-limit", "50", "--init", "--entrypoint", "/none", image)
	c.Must("run", "-d", "--name", "many", "--pids-limit", "200", image)
	c.Eventually(bootTimeout, "systemd has started all units", func() error {
		if r := c.Run("exec", "many", "systemctl", "is-system-running", "--wait"); r.out != "running\n" {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	c.expectOutput(`^0::/program/init.scope`, "exec", "many", "cat", "/proc/1/cgroup")
}
