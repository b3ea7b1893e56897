package nix

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/blixard/blixard/nixflake"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func logOf(req *Request) *bytes.Buffer {
	log := &bytes.Buffer{}
	req.Log = log
	return log
}

func TestBuildReusesUnchangedDerivations(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	b := h.openBuilder()
	flake := `{ outputs = _: { packages.x86_64-linux = let vm = memory: derivation {
  name = "runner"; system = "x86_64-linux"; builder = "/bin/sh"; args = [ ./build.sh ]; inherit memory tool;
}; tool = derivation { name = "tool"; system = "x86_64-linux"; builder = "/bin/sh"; args = [ "-c" "echo the tool is built; echo > $out" ]; };
in { web = vm 512; "7" = vm 256; }; }; }`
	script := "echo the runner is built\n" + runnerScript
	first := requestOf(t, "1-7", "web", flake, script)
	log := logOf(&first)
	r := mustBuild(t, b, first)
	if !strings.Contains(log.String(), "the tool is built") || !strings.Contains(log.String(), "the runner is built") {
		t.Fatal(log)
	}
	for name, c := range map[string]struct {
		request Request
		other   bool // the runner differs from the first
	}{
		"memory":        {requestOf(t, "1-7", "web", strings.Replace(flake, "512", "1024", 1), script), true},
		"attribute":     {requestOf(t, "1-7", "7", flake, script), true},
		"a comment":     {requestOf(t, "1-7", "web", flake+" # the same", script), false},
		"another VM":    {requestOf(t, "1-8", "web", flake, script), false},
		"the same once": {first, false},
	} {
		h.takeCalls()
		log := logOf(&c.request)
		got := mustBuild(t, b, c.request)
		if other := got.StorePath != r.StorePath; other != c.other {
			t.Errorf("%s: %v and %v", name, got, r)
		}
		if built := strings.Contains(log.String(), "the runner is built"); built != c.other {
			t.Errorf("%s: %s", name, log)
		}
		if strings.Contains(log.String(), "the tool is built") {
			t.Errorf("%s: built what was there", name)
		}
		// These two requests have the same key as the first, so Nix does not run.
		if calls := h.takeCalls(); (name == "another VM" || name == "the same once") != (len(calls) == 0) {
			t.Errorf("%s: %q", name, calls)
		}
	}
	if got := b.Roots(); len(got["1-7"]) != 3 || len(got["1-8"]) != 1 {
		t.Error(got)
	}
}

func TestKeyCoversExactlyNixInput(t *testing.T) {
	base := func() Request {
		return Request{UID: "1-7", Name: "web", Files: []nixflake.File{{Path: "flake.nix", Text: "{ }"}, {Path: "a", Digest: "d"}}}
	}
	b := &Builder{system: "x86_64-linux"}
	key := func(change func(req *Request)) string {
		req := base()
		change(&req)
		return b.newJob(req).key
	}
	same := key(func(*Request) {})
	for name, change := range map[string]func(req *Request){
		"order":  func(req *Request) { slices.Reverse(req.Files) },
		"uid":    func(req *Request) { req.UID = "1-8" },
		"fresh":  func(req *Request) { req.Fresh = true },
		"record": func(req *Request) { req.Want = &logv1.Runner{StorePath: "/nix/store/x"} },
	} {
		if key(change) != same {
			t.Errorf("%s changes the key", name)
		}
	}
	seen := map[string]string{same: "nothing"}
	for name, change := range map[string]func(req *Request){
		"name":   func(req *Request) { req.Name = "db" },
		"text":   func(req *Request) { req.Files[0].Text = "{  }" },
		"path":   func(req *Request) { req.Files[1].Path = "b" },
		"digest": func(req *Request) { req.Files[1].Digest = "e" },
		"text for digest": func(req *Request) {
			req.Files[1].Text = "d"
			req.Files[1].Digest = ""
		},
		"lock":           func(req *Request) { req.Files = append(req.Files, nixflake.File{Path: "flake.lock", Text: "{}"}) },
		"locked":         func(req *Request) { req.Want = &logv1.Runner{Locked: "{ }"} },
		"moved boundary": func(req *Request) { req.Files[0] = nixflake.File{Path: "flake.ni", Text: "x{ }"} },
	} {
		k := key(change)
		if other, found := seen[k]; found {
			t.Errorf("%s gives the key of %s", name, other)
		}
		seen[k] = name
	}
	if arm := (&Builder{system: "aarch64-linux"}).newJob(base()).key; arm == same {
		t.Error("the system does not change the key")
	}
	// A lock from an earlier build gives the same key as that lock in the files.
	given := key(func(req *Request) { req.Files = append(req.Files, nixflake.File{Path: "flake.lock", Text: "{ }"}) })
	if seen[given] != "locked" {
		t.Errorf("a lock given and one recorded differ: %q", seen[given])
	}
}

func TestBuildRejectsInvalidRequests(t *testing.T) {
	h := newHost(t)
	b := h.openBuilder()
	req := func(change func(req *Request)) Request {
		x := Request{UID: "1-7", Name: "web", Files: []nixflake.File{{Path: "flake.nix", Text: "{ outputs = _: { }; }"}}}
		change(&x)
		return x
	}
	content := "the content"
	for name, x := range map[string]Request{
		"uid":      req(func(req *Request) { req.UID = "../x" }),
		"no uid":   req(func(req *Request) { req.UID = "" }),
		"name":     req(func(req *Request) { req.Name = `web" --option x "` }),
		"flag":     req(func(req *Request) { req.Name = `--help` }),
		"files":    req(func(req *Request) { req.Files = nil }),
		"path":     req(func(req *Request) { req.Files[0].Path = "../flake.nix" }),
		"absolute": req(func(req *Request) { req.Files[0].Path = "/etc/passwd" }),
		"twice":    req(func(req *Request) { req.Files = append(req.Files, req.Files[0]) }),
		"want":     req(func(req *Request) { req.Want = &logv1.Runner{StorePath: "--help"} }),
		"want 2":   req(func(req *Request) { req.Want = &logv1.Runner{StorePath: "/nix/store/../../etc/passwd"} }),
		"nobody": req(func(req *Request) {
			req.Files = append(req.Files, nixflake.File{Path: "a", Digest: strings.Repeat("a", 64)})
		}),
		"wrong": req(func(req *Request) {
			req.Files = append(req.Files, nixflake.File{Path: "a", Digest: strings.Repeat("a", 64)})
			req.Open = func(string) (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(content)), nil }
		}),
	} {
		if _, err := b.Build(context.Background(), x); err == nil {
			t.Errorf("%s: no error", name)
		} else {
			t.Logf("%s: %v", name, err)
		}
	}
	if calls := h.takeCalls(); len(calls) > 0 {
		t.Error(calls)
	}
	h.assertClean(b, "")
}

// After any damage to a cache entry, the runner is verified or rebuilt.
func TestDamagedCacheEntryIsRepaired(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	req := scriptRequest(t, "1-7", "web", runnerScript)
	b := h.openBuilder()
	r := mustBuild(t, b, req)
	dir := b.held[r.StorePath].dir
	if reg := b.held[r.StorePath].Registered; !strings.HasPrefix(reg, h.dir) {
		t.Fatalf("where Nix registers it was not found: %q", reg)
	}
	gc := func() { h.runNix("nix-store", "--gc") }
	for _, c := range []struct {
		name string
		harm func(dir string)
	}{
		{"the root", func(dir string) { os.Remove(filepath.Join(dir, "root")) }},
		{"the root and the path", func(dir string) { os.Remove(filepath.Join(dir, "root")); gc() }},
		{"the registration", func(dir string) {
			auto, _ := filepath.Glob(filepath.Join(h.dir, "state/gcroots/auto/*"))
			for _, a := range auto {
				os.Remove(a)
			}
		}},
		{"the path behind its back", func(dir string) {
			h.runNix("nix-store", "--delete", "--ignore-liveness", r.StorePath)
		}},
		{"root.json", func(dir string) {
			os.WriteFile(filepath.Join(dir, "root.json"), []byte(`{"path":"`+r.StorePath), 0o600)
		}},
		{"half a root.json", func(dir string) {
			os.Rename(filepath.Join(dir, "root.json"), filepath.Join(dir, "root.json.new"))
		}},
		{"the whole of it", func(dir string) { os.RemoveAll(dir) }},
	} {
		for _, reopen := range []bool{false, true} {
			name := fmt.Sprintf("%s, reopened %v", c.name, reopen)
			if !reopen && strings.Contains(c.name, "root.json") {
				continue // only Open reads the file
			}
			h.takeCalls()
			c.harm(dir)
			if reopen {
				b.Close()
				b = h.openBuilder()
			}
			got := mustBuild(t, b, req)
			if got.StorePath != r.StorePath {
				t.Fatalf("%s: %v", name, got)
			}
			if len(h.takeCalls()) == 0 {
				t.Errorf("%s: it was believed", name)
			}
			// The runner has exactly one working root again.
			gc()
			if !fileExists(r.StorePath) {
				t.Fatalf("%s: the garbage collector took it", name)
			}
			if left, _ := os.ReadDir(b.rootsDir()); len(left) != 1 {
				t.Errorf("%s: %v", name, left)
			}
			h.takeCalls()
			mustBuild(t, b, req)
			b.Close()
			b = h.openBuilder()
			mustBuild(t, b, req)
			if calls := h.takeCalls(); len(calls) != 0 {
				t.Errorf("%s: afterwards: %q", name, calls)
			}
			if got := b.Roots(); len(got) != 1 || !slices.Equal(got["1-7"], []string{r.StorePath}) {
				t.Errorf("%s: %v", name, got)
			}
			dir = b.held[r.StorePath].dir
		}
	}
}

func TestHoldProtectsPathsFromGC(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	b := h.openBuilder()
	version := func(n int) Request {
		return scriptRequest(t, "1-7", "web", fmt.Sprintf("# %d\n%secho %d >$out/n\n", n, runnerScript, n))
	}
	var p []string
	for n := range 3 {
		p = append(p, mustBuild(t, b, version(n)).StorePath)
	}
	other := version(0)
	other.UID = "1-8"
	mustBuild(t, b, other)
	gc := func(want ...string) {
		t.Helper()
		h.runNix("nix-store", "--gc")
		for i := range p {
			if kept := slices.Contains(want, p[i]); fileExists(p[i]) != kept {
				t.Errorf("%d: kept %v, want %v", i, fileExists(p[i]), kept)
			}
		}
	}
	holding := func(want map[string][]string) {
		t.Helper()
		for range 2 {
			w := fmt.Sprint(want)
			if got := fmt.Sprint(b.Roots()); got != w {
				t.Errorf("%s, not %s", got, w)
			}
			b.Close()
			b = h.openBuilder()
		}
	}
	sorted := func(p ...string) []string { slices.Sort(p); return p }
	gc(p...)
	// The newest build is kept, although no Hold has named it yet.
	if err := b.SetRoots("1-7", p[1]); err != nil {
		t.Fatal(err)
	}
	gc(p...)
	holding(map[string][]string{"1-7": sorted(p[1], p[2]), "1-8": {p[0]}})
	// Once named, the newest build can be released.
	if err := errors.Join(b.SetRoots("1-7", p[1], p[2]), b.SetRoots("1-7", p[1])); err != nil {
		t.Fatal(err)
	}
	gc(p[0], p[1])
	holding(map[string][]string{"1-7": {p[1]}, "1-8": {p[0]}})
	// A uid can hold another uid's path, or an unheld path that is still in the store.
	h.takeCalls()
	if err := b.SetRoots("1-7", p[0]); err != nil {
		t.Fatal(err)
	}
	if calls := h.takeCalls(); len(calls) > 0 {
		t.Error(calls)
	}
	if !fileExists(p[1]) {
		t.Fatal("collected by itself")
	}
	if err := b.SetRoots("1-7", p[1], p[0]); err != nil {
		t.Fatal(err)
	}
	gc(p[0], p[1])
	// A missing path is an error, but the other paths are held.
	err := b.SetRoots("1-7", p[2], p[1])
	if !errors.Is(err, ErrNotHeld) || !strings.Contains(err.Error(), p[2]) {
		t.Error(err)
	}
	if err := b.SetRoots("1-7", "/etc/passwd", p[1]); !errors.Is(err, ErrNotHeld) {
		t.Error(err)
	}
	holding(map[string][]string{"1-7": {p[1]}, "1-8": {p[0]}})
	gc(p[0], p[1])
	// Release everything.
	if err := errors.Join(b.SetRoots("1-7"), b.SetRoots("1-8"), b.SetRoots("1-9"), b.SetRoots("1-7")); err != nil {
		t.Fatal(err)
	}
	holding(map[string][]string{})
	gc()
	h.assertClean(b, "")
	if auto, _ := os.ReadDir(filepath.Join(h.dir, "state/gcroots/auto")); len(auto) > 0 {
		t.Error("links are left:", auto)
	}
	// A released runner is built again.
	if got := mustBuild(t, b, version(0)); got.StorePath != p[0] || !fileExists(p[0]) {
		t.Error(got)
	}
}

func TestEqualRequestsShareBuild(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	b := h.openBuilder()
	count := filepath.Join(h.dir, "count")
	gate := filepath.Join(h.dir, "gate")
	script := fmt.Sprintf("PATH=/usr/bin:/bin\necho once >>%s\nuntil [ -e %s ]; do sleep 0.02; done\n%s", count, gate, runnerScript)
	type result struct {
		r   *logv1.Runner
		err error
	}
	results := make(chan result, 3)
	var logs [3]bytes.Buffer
	start := func(ctx context.Context, i int) {
		req := scriptRequest(t, fmt.Sprintf("1-%d", i), "web", script)
		req.Log = &logs[i]
		go func() {
			r, err := b.Build(ctx, req)
			results <- result{r, err}
		}()
	}
	first, cancel := context.WithCancel(context.Background())
	start(first, 0)
	waitFor(t, "the build", func() bool { return fileExists(count) })
	start(context.Background(), 1)
	start(context.Background(), 2)
	waitFor(t, "all to join", func() bool {
		b.mu.Lock()
		defer b.mu.Unlock()
		for _, f := range b.flights {
			return len(f.uids) == 3
		}
		return false
	})
	// The build continues for the others when the first caller leaves.
	cancel()
	if got := <-results; !errors.Is(got.err, context.Canceled) {
		t.Error(got)
	}
	os.WriteFile(gate, nil, 0o600)
	for range 2 {
		if got := <-results; got.err != nil {
			t.Error(got.err)
		}
	}
	if n, _ := os.ReadFile(count); string(n) != "once\n" {
		t.Errorf("built: %q", n)
	}
	if got := b.Roots(); len(got) != 2 || len(got["1-1"]) != 1 || len(got["1-2"]) != 1 {
		t.Error(got)
	}
	if !strings.Contains(logs[2].String(), "blixard: built ") || strings.Contains(logs[0].String(), "blixard: built ") {
		t.Errorf("the logs: %s\n%s", &logs[0], &logs[2])
	}
}

func TestSharedBuildFailsAllCallers(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	b := h.openBuilder()
	count := filepath.Join(h.dir, "count")
	script := fmt.Sprintf("PATH=/usr/bin:/bin\necho once >>%s\nsleep 1\nexit 7", count)
	var wg sync.WaitGroup
	for i := range 3 {
		wg.Go(func() {
			if _, err := b.Build(context.Background(), scriptRequest(t, fmt.Sprintf("1-%d", i), "web", script)); err == nil || !strings.Contains(err.Error(), "exit code 7") {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if n, _ := os.ReadFile(count); string(n) != "once\n" {
		t.Errorf("built: %q", n)
	}
	h.assertClean(b, "")
}

func TestJobsLimitsConcurrentBuilds(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	h.cfg.Jobs = 2
	b := h.openBuilder()
	// Initialize the store first: two Nix processes would race to create its links.
	if _, err := b.Build(context.Background(), scriptRequest(t, "1-9", "first", runnerScript)); err != nil {
		t.Fatal(err)
	}
	gate := filepath.Join(h.dir, "gate")
	script := fmt.Sprintf("PATH=/usr/bin:/bin\ntouch %[1]s/at-work-$$\nuntil [ -e %[2]s ]; do sleep 0.02; done\nrm %[1]s/at-work-$$\n", h.dir, gate)
	var wg sync.WaitGroup
	var logs [5]*bytes.Buffer
	for i := range 5 {
		req := scriptRequest(t, fmt.Sprintf("1-%d", i), fmt.Sprintf("vm%d", i), fmt.Sprintf("# %d\n", i)+script+runnerScript)
		logs[i] = logOf(&req)
		wg.Go(func() {
			if _, err := b.Build(context.Background(), req); err != nil {
				t.Error(err)
			}
		})
	}
	waitFor(t, "two to build and three to wait", func() bool {
		b.builds.mu.Lock()
		defer b.builds.mu.Unlock()
		atWork, _ := filepath.Glob(filepath.Join(h.dir, "at-work-*"))
		if len(atWork) > 2 {
			t.Fatal(atWork)
		}
		return len(atWork) == 2 && b.builds.waiting.Len() == 3
	})
	if left, _ := os.ReadDir(b.workRoot()); len(left) != 2 {
		t.Error(left)
	}
	os.WriteFile(gate, nil, 0o600)
	wg.Wait()
	waited := 0
	for _, l := range logs {
		waited += strings.Count(l.String(), "blixard: waiting to build, after")
	}
	if waited != 3 {
		t.Errorf("%d say that they waited", waited)
	}
}

func TestQueueIsFair(t *testing.T) {
	q := newQueue(1)
	ctx := context.Background()
	if err := q.acquireSlot(ctx, func(int) { t.Error("had to wait") }); err != nil {
		t.Fatal(err)
	}
	var turns []int
	var wg sync.WaitGroup
	var mu sync.Mutex
	cancellable, cancel := context.WithCancel(ctx)
	for i := range 5 {
		output := make(chan int)
		c := ctx
		if i == 2 {
			c = cancellable
		}
		wg.Go(func() {
			if err := q.acquireSlot(c, func(n int) { output <- n }); err != nil {
				if i != 2 || !errors.Is(err, context.Canceled) {
					t.Error(i, err)
				}
				return
			}
			mu.Lock()
			turns = append(turns, i)
			mu.Unlock()
			q.releaseSlot()
		})
		if n := <-output; n != i {
			t.Errorf("%d has %d ahead", i, n)
		}
	}
	cancel()
	for waiting := 5; waiting != 4; {
		q.mu.Lock()
		waiting = q.waiting.Len()
		q.mu.Unlock()
	}
	q.releaseSlot()
	wg.Wait()
	if !slices.Equal(turns, []int{0, 1, 3, 4}) || q.free != 1 {
		t.Error(turns, q.free)
	}
}

// New commits in a remote flake are ignored until a request sets Fresh.
func TestLockPinsInputsUntilFresh(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("there is no git")
	}
	h := newHost(t)
	repo := filepath.Join(h.dir, "repo")
	os.Mkdir(repo, 0o755)
	commit := func(script string) {
		t.Helper()
		flake := inlineFlake("web", script)
		if err := os.WriteFile(filepath.Join(repo, "flake.nix"), []byte(flake), 0o600); err != nil {
			t.Fatal(err)
		}
		cmd := exec.Command("sh", "-ec", "[ -d .git ] || git init -q; git add -A; git -c user.name=a -c user.email=a@b commit -qm x")
		cmd.Dir = repo
		cmd.Env = append(os.Environ(), h.cfg.Env...)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	commit("# one\n" + runnerScript)
	flake := `{ inputs.source.url = "git+file://` + repo + `"; outputs = { source, ... }: { inherit (source) packages; }; }`
	files := []nixflake.File{{Path: "flake.nix", Text: flake}}
	req := Request{UID: "1-7", Name: "web", Files: files}
	b := h.openBuilder()
	one := mustBuild(t, b, req)
	if !json.Valid([]byte(one.Locked)) || !strings.Contains(one.Locked, `"rev"`) {
		t.Fatal(one.Locked)
	}
	commit("# two\n" + runnerScript)
	if got := mustBuild(t, b, req); got.String() != one.String() {
		t.Error("it moved on by itself:", got)
	}
	req.Fresh = true
	two := mustBuild(t, b, req)
	if two.StorePath == one.StorePath || two.Locked == one.Locked {
		t.Error("it did not move on:", two)
	}
	req.Fresh = false
	h.takeCalls()
	if got := mustBuild(t, b, req); got.String() != two.String() {
		t.Error("it moved back:", got)
	}
	req.Want = one
	if got := mustBuild(t, b, req); got.String() != one.String() {
		t.Error("not what was recorded:", got)
	}
	if calls := h.takeCalls(); len(calls) > 0 {
		t.Error(calls)
	}

	// A host that cannot copy the runner builds it from the recorded lock.
	elsewhere := newHost(t)
	req.Want = &logv1.Runner{StorePath: strings.Replace(one.StorePath, h.store, elsewhere.store, 1), Locked: one.Locked}
	req.Addresses = []string{"10.0.0.1:7946"}
	elsewhere.cfg.Peers = &peers{}
	log := logOf(&req)
	eb := elsewhere.openBuilder()
	got := mustBuild(t, eb, req)
	if got.Locked != one.Locked {
		t.Error(got.Locked)
	}
	if script, _ := os.ReadFile(filepath.Join(got.StorePath, "bin/microvm-run")); len(script) == 0 {
		t.Error("nothing was built")
	}
	for _, s := range []string{"failed to copy from 10.0.0.1:7946: no route to host", ": building it on this host"} {
		if !strings.Contains(log.String(), s) {
			t.Errorf("the log does not say %q: %s", s, log)
		}
	}
	elsewhere.takeCalls()
	req.Want = got
	if again := mustBuild(t, eb, req); again.String() != got.String() || len(elsewhere.takeCalls()) > 0 {
		t.Error(again)
	}
}

// The test also logs the times of a cold, a warm and a cached build.
func TestHugeLockIsNotReadWhole(t *testing.T) {
	const size = 256 << 20
	flake := t.TempDir()
	path := filepath.Join(flake, lockFile)
	if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, size)); err != nil {
		t.Fatal(err)
	}

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := new(job).readNewLock(flake)
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; err == nil || allocated >= size {
		t.Errorf("the read has allocated %d MiB, and the error is %v", allocated>>20, err)
	}
}

func TestCachedBuildRunsNoProcess(t *testing.T) {
	h := newHost(t)
	b := h.openBuilder()
	took := func(what string, req Request) {
		begin := time.Now()
		mustBuild(t, b, req)
		processes := len(h.takeCalls())
		t.Logf("%-40s %8.2f ms, %d processes", what, float64(time.Since(begin).Microseconds())/1000, processes)
		if cached := strings.HasPrefix(what, "cached"); cached != (processes == 0) {
			t.Errorf("%s: %d processes", what, processes)
		}
	}
	req := scriptRequest(t, "1-7", "web", runnerScript)
	took("cold: nothing in the store", req)
	took("cached", req)
	req.Fresh = true
	took("warm: forgotten here, all in the store", req)
	req.Fresh = false
	b.Close()
	b = h.openBuilder()
	took("cached, after a restart", req)
}

func BenchmarkCached(b *testing.B) {
	h := newHost(b)
	builder := h.openBuilder()
	req := scriptRequest(b, "1-7", "web", runnerScript)
	mustBuild(b, builder, req)
	for b.Loop() {
		mustBuild(b, builder, req)
	}
}
