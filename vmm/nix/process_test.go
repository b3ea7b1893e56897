package nix

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/nixflake"
	"github.com/blixard/blixard/vmm/testtier"
)

// helpers are the subprocess modes of the test binary, selected by helperEnv.
var helpers = map[string]func() error{}

const helperEnv = "BLIXARD_NIX_TEST_HELPER"

func TestMain(m *testing.M) {
	if name := os.Getenv(helperEnv); name != "" {
		if err := helpers[name](); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// pidsWithArg returns the processes that have the given argument.
func pidsWithArg(word string) (pids []int) {
	names, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, n := range names {
		b, _ := os.ReadFile(n)
		for arg := range strings.SplitSeq(string(b), "\x00") {
			if arg == word {
				pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(n)))
				pids = append(pids, pid)
			}
		}
	}
	return pids
}

// hangingScript returns a build script that hangs, with children outside its process group. The
// children have the unique argument word. The file started appears once all are running.
func hangingScript(dir string) (script, word, started string) {
	started = filepath.Join(dir, "started")
	word = fmt.Sprint(100_000_000 + os.Getpid()*1000 + int(time.Now().UnixNano()%1000))
	return fmt.Sprintf(`PATH=/usr/bin:/bin
echo about to hang
setsid sleep %[1]s &
(setsid setsid sleep %[1]s & )
sleep %[1]s &
until [ "$(ps -eo args | grep -c "^[s]leep %[1]s")" -ge 3 ]; do sleep 0.05; done
touch %[2]s
wait
`, word, started), word, started
}

func waitFor(t testing.TB, what string, cond func() bool) {
	t.Helper()
	for end := time.Now().Add(60 * time.Second); !cond(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%s: not within a minute", what)
		}
	}
}

func fileExists(path string) bool { _, err := os.Lstat(path); return err == nil }

// assertClean checks that a build has left no process or file.
func (h *host) assertClean(b *Builder, word string) {
	h.t.Helper()
	if pids := pidsWithArg(word); word != "" && len(pids) > 0 {
		h.t.Errorf("processes are left: %v", pids)
	}
	for _, dir := range []string{b.workRoot(), b.rootsDir()} {
		if left, _ := os.ReadDir(dir); len(left) > 0 {
			h.t.Errorf("in %s is left: %v", dir, left)
		}
	}
	if left, _ := filepath.Glob(filepath.Join(h.dir, "nix-build-*")); len(left) > 0 {
		h.t.Errorf("Nix has left %v", left)
	}
}

func TestCancelKillsAllBuildProcesses(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	b := h.openBuilder()
	script, word, started := hangingScript(h.dir)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	result := make(chan error, 1)
	go func() {
		_, err := b.Build(ctx, scriptRequest(t, "1-7", "web", script))
		result <- err
	}()
	waitFor(t, "the build", func() bool { return fileExists(started) })
	if n := len(pidsWithArg(word)); n < 3 {
		t.Fatalf("%d processes", n)
	}
	begin := time.Now()
	cancel()
	if err := <-result; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	t.Logf("gone after %v", time.Since(begin))
	h.assertClean(b, word)
}

func TestCloseCancelsBuilds(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	b := h.openBuilder()
	script, word, started := hangingScript(h.dir)
	result := make(chan error, 1)
	go func() {
		_, err := b.Build(context.Background(), scriptRequest(t, "1-7", "web", script))
		result <- err
	}()
	waitFor(t, "the build", func() bool { return fileExists(started) })
	if err := b.Close(); err != nil {
		t.Error(err)
	}
	h.assertClean(b, word)
	if err := <-result; !errors.Is(err, errClosed) {
		t.Error(err)
	}
	if _, err := b.Build(context.Background(), scriptRequest(t, "1-7", "web", runnerScript)); !errors.Is(err, errClosed) {
		t.Error(err)
	}
	h.openBuilder() // the lock is free
}

func TestTimeoutEndsBuild(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	h.cfg.Timeout = 25 * time.Second
	b := h.openBuilder()
	script, word, started := hangingScript(h.dir)
	begin := time.Now()
	_, err := b.Build(context.Background(), scriptRequest(t, "1-7", "web", script))
	t.Logf("after %v: %v", time.Since(begin), err)
	if !fileExists(started) {
		t.Fatal("it did not get as far as that")
	}
	if !errors.Is(err, ErrTimeout) || !strings.Contains(err.Error(), "within 25s") || !strings.Contains(err.Error(), "about to hang") {
		t.Error(err)
	}
	h.assertClean(b, word)
}

func init() {
	// A daemon that runs one build.
	helpers["build"] = func() error {
		b, err := Open(Config{Dir: os.Getenv("DIR"), Path: os.Getenv("NIXPATH")})
		if err != nil {
			return err
		}
		flake, err := os.ReadFile(os.Getenv("FLAKE"))
		if err != nil {
			return err
		}
		_, err = b.Build(context.Background(), Request{UID: "1-7", Name: "web", Files: []nixflake.File{{Path: "flake.nix", Text: string(flake)}}})
		return err
	}
}

// variantRequest returns a request that builds quickly, and differs for each n.
func variantRequest(n int) Request {
	return Request{UID: "1-7", Name: "web", Files: []nixflake.File{{Path: "flake.nix", Text: inlineFlake("web", fmt.Sprintf("# %d\n%s", n, runnerScript))}}}
}

func init() {
	// A daemon that builds and holds, one after another, until it is killed.
	helpers["life"] = func() error {
		b, err := Open(Config{Dir: os.Getenv("DIR"), Path: os.Getenv("NIXPATH")})
		if err != nil {
			return err
		}
		fmt.Println("open")
		for n := 0; ; n++ {
			req := variantRequest(n % 3)
			req.Fresh = n%2 == 0
			r, err := b.Build(context.Background(), req)
			if err == nil {
				err = b.SetRoots(req.UID, r.StorePath)
			}
			if err == nil && n%5 == 4 {
				err = b.SetRoots(req.UID)
			}
			if err != nil {
				return err
			}
		}
	}
}

// A daemon is killed at ten different moments. Afterwards each held runner is complete, and no other
// is kept.
func TestRootsStayConsistentAfterCrash(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	h := newHost(t)
	// Initialize the store first. Nix writes db/schema in place, so a kill during initialization
	// corrupts the store.
	h.runNix("nix-store", "--init")
	held := 0
	swept := 0
	for n := range 10 {
		cmd := exec.Command("/proc/self/exe")
		cmd.Env = append(append(os.Environ(), h.cfg.Env...), helperEnv+"=life", "DIR="+h.cfg.Dir, "NIXPATH="+h.cfg.Path)
		var errs bytes.Buffer
		cmd.Stderr = &errs
		out, err := cmd.StdoutPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		if _, err := out.Read(make([]byte, 1)); err != nil {
			t.Fatal(err, &errs)
		}
		time.Sleep(time.Duration(n*n) * 53 * time.Millisecond)
		cmd.Process.Kill()
		if err := cmd.Wait(); err == nil || errs.Len() > 0 {
			t.Fatalf("it ended by itself: %v %s", err, &errs)
		}
		if left, _ := os.ReadDir(filepath.Join(h.cfg.Dir, "work")); len(left) > 0 {
			swept++
		}
		b := h.openBuilder()
		h.runNix("nix-store", "--gc")
		names, _ := os.ReadDir(b.rootsDir())
		holding := b.Roots()["1-7"]
		if len(names) != len(holding) {
			t.Errorf("round %d: %v for %v", n, names, holding)
		}
		for _, path := range holding {
			held++
			if _, err := checkRunner(path); err != nil {
				t.Errorf("round %d: %v", n, err)
			}
		}
		r := mustBuild(t, b, variantRequest(n%3))
		if err := b.SetRoots("1-7", r.StorePath); err != nil {
			t.Error(err)
		}
		if n%2 == 0 {
			if err := b.SetRoots("1-7"); err != nil {
				t.Error(err)
			}
			h.runNix("nix-store", "--gc")
			h.assertClean(b, "")
			if left, _ := filepath.Glob(filepath.Join(h.store, "*-runner")); len(left) > 0 {
				t.Errorf("round %d: in the store is left: %v", n, left)
			}
		}
		b.Close()
	}
	t.Logf("%d were held at the end, and %d times there was work to sweep", held, swept)
	if held == 0 || swept == 0 {
		t.Error("no moment was of use")
	}
}

// inlineFlake returns a flake.nix that contains its build script.
func inlineFlake(name, script string) string {
	text := strings.ReplaceAll(strconv.Quote(script), "${", "\\${")
	return fmt.Sprintf(`{ outputs = _: { packages.x86_64-linux.%q = derivation {
  name = "runner"; system = "x86_64-linux"; builder = "/bin/sh"; args = [ "-c" %s ];
}; }; }`, name, text)
}

// supervisorOf returns the pid of the supervisor that works in dir.
func supervisorOf(t testing.TB, dir string) int {
	t.Helper()
	for _, pid := range pidsWithArg(supervisorName) {
		if b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); bytes.Contains(b, []byte(dir)) {
			return pid
		}
	}
	t.Fatal("there is no keeper")
	return 0
}

func TestSupervisorEndsBuildOfKilledDaemon(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	script, word, started := hangingScript(h.dir)
	flake := filepath.Join(h.dir, "flake.nix")
	if err := os.WriteFile(flake, []byte(inlineFlake("web", script)), 0o600); err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(append(os.Environ(), h.cfg.Env...), helperEnv+"=build", "DIR="+h.cfg.Dir, "NIXPATH="+h.cfg.Path, "FLAKE="+flake)
	cmd.Stdout = &out
	cmd.Stderr = &out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	waitFor(t, "the build", func() bool {
		select {
		case err := <-ended:
			t.Fatalf("%v: %s", err, &out)
		default:
		}
		return fileExists(started)
	})
	if _, err := Open(h.cfg); err == nil || !strings.Contains(err.Error(), "another process uses") {
		t.Errorf("a second daemon: %v", err)
	}
	supervisor := supervisorOf(t, h.cfg.Dir)
	testtier.StopProcess(t, supervisor) // keeps the supervisor running after the daemon's exit
	cmd.Process.Kill()
	<-ended
	lock, err := os.Open(filepath.Join(h.cfg.Dir, "lock"))
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != unix.EWOULDBLOCK {
		t.Errorf("the lock is free while a build is under way: %v", err)
	}
	lock.Close()
	unix.Kill(supervisor, unix.SIGCONT)
	if left, _ := os.ReadDir(filepath.Join(h.cfg.Dir, "work")); len(left) == 0 {
		t.Error("a daemon that was killed has tidied up?")
	}
	// An immediate Open waits for the old daemon's supervisor.
	begin := time.Now()
	h.assertClean(h.openBuilder(), word)
	t.Logf("open %v after the end of the daemon", time.Since(begin))
}

func TestMemoryLimitAppliesToEvaluationOnly(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	h.cfg.MemoryMiB = 512
	b := h.openBuilder()
	// Evaluating this flake needs a huge list.
	bomb := `{ outputs = _: let grow = l: n: if n == 0 then l else grow (l ++ l) (n - 1); in {
  packages.x86_64-linux.web = derivation {
    name = "runner"; system = "x86_64-linux"; builder = "/bin/sh";
    args = [ (toString (builtins.length (grow [ 1 2 3 4 ] 60))) ];
  };
}; }`
	begin := time.Now()
	_, err := b.Build(context.Background(), requestOf(t, "1-7", "web", bomb, ""))
	t.Logf("after %v: %v", time.Since(begin), err)
	if !errors.Is(err, ErrMemory) || !strings.Contains(err.Error(), "the evaluation of packages.x86_64-linux.web used more than 512 MiB") {
		t.Error(err)
	}
	h.assertClean(b, "")
	// The limit does not apply to builders.
	mustBuild(t, b, scriptRequest(t, "1-7", "web", "ulimit -v; [ \"$(ulimit -v)\" = unlimited ] || exit 9\n"+runnerScript))
}

func TestBuildErrorsExplainCause(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	b := h.openBuilder()
	for name, c := range map[string]struct {
		request Request
		want    error
		says    []string
		not     string
	}{
		"a builder": {
			request: scriptRequest(t, "1-7", "web", `PATH=/usr/bin:/bin
seq -f 'line %g' 1000
printf 'no \377compiler \033[31mhere\033[0m\007\n'
exit 3`),
			says: []string{"the build of packages.x86_64-linux.web failed", "no \ufffdcompiler here", "exit code 3", "line 1000"},
			not:  "line 900",
		},
		"one long line": {
			request: scriptRequest(t, "1-7", "web", "PATH=/usr/bin:/bin\nhead -c 3000000 /dev/zero | tr '\\0' é >&2\nexit 3"),
			says:    []string{"exit code 3", "\ufffd\ufffd\ufffd ..."},
		},
		"an evaluation": {
			request: requestOf(t, "1-7", "web", `{ outputs = _: { packages.x86_64-linux.web = throw "the moon is full"; }; }`, ""),
			says:    []string{"the evaluation of packages.x86_64-linux.web failed: error: the moon is full\n"},
		},
		"no such VM": {
			request: requestOf(t, "1-7", "web", `{ outputs = _: { packages.x86_64-linux.other = 1; }; }`, ""),
			says:    []string{"does not provide attribute"},
		},
		"no Nix": {
			request: requestOf(t, "1-7", "web", `{ outputs = `, ""),
			says:    []string{"syntax error", "flake.nix"},
		},
		"no runner": {
			request: scriptRequest(t, "1-7", "web", "PATH=/usr/bin:/bin\nmkdir $out"),
			want:    ErrShape, says: []string{" has no program bin/microvm-run"},
		},
		"silent": {
			request: scriptRequest(t, "1-7", "web", runnerScript+`rm "$out/share/microvm/hypervisor"`),
			want:    ErrShape, says: []string{"can't find its hypervisor"},
		},
		"another hypervisor": {
			request: scriptRequest(t, "1-7", "web", runnerScript+`echo crosvm >"$out/share/microvm/hypervisor"`),
			want:    ErrShape, says: []string{`"crosvm"`, "qemu"},
		},
		"no disk": {
			request: scriptRequest(t, "1-7", "web", "echo 'cp: error writing x: No space left on device' >&2; exit 1"),
			want:    ErrFull, says: []string{"no space left on this host", "nix-collect-garbage"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var log bytes.Buffer
			c.request.Log = &log
			_, err := b.Build(context.Background(), c.request)
			if err == nil || (c.want != nil && !errors.Is(err, c.want)) {
				t.Fatal(err)
			}
			t.Log(err)
			text := err.Error()
			for _, s := range c.says {
				if !strings.Contains(text, s) {
					t.Errorf("it does not say %q", s)
				}
			}
			if c.not != "" && strings.Contains(text, c.not) {
				t.Errorf("it says %q", c.not)
			}
			if len(text) > tailBytes+600 || !utf8.ValidString(text) || strings.ContainsAny(text, "\x1b\a\r") {
				t.Errorf("%d bytes: %q", len(text), text)
			}
			if !utf8.Valid(log.Bytes()) || log.Len() > 100_000 {
				t.Errorf("a log of %d bytes", log.Len())
			}
		})
	}
	h.assertClean(b, "")
}
