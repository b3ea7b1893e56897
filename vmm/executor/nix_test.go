package executor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// fakeNix is a fake Builder whose runners are shell scripts. A path that no VM holds is deleted at
// once.
type fakeNix struct {
	t   *testing.T
	dir string

	mu       sync.Mutex
	held     map[string]map[string]bool // paths by uid
	requests []nix.Request
	before   func(ctx context.Context, o nix.Request) error // called before each build, if set
	script   map[string]string                              // files of the next runner, by name in bin; "share/..." for facts
}

func newFakeNix(t *testing.T) *fakeNix {
	return &fakeNix{t: t, dir: t.TempDir(), held: map[string]map[string]bool{}, script: map[string]string{}}
}

func (s *fakeNix) Build(ctx context.Context, o nix.Request) (*logv1.Runner, error) {
	s.mu.Lock()
	s.requests = append(s.requests, o)
	before := s.before
	s.mu.Unlock()
	if before != nil {
		if err := before(ctx, o); err != nil {
			return nil, err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	path := o.Want.GetStorePath()
	if path == "" {
		path = filepath.Join(s.dir, fmt.Sprintf("runner-%d", len(s.requests)))
		fmt.Fprintf(o.Log, "building %s\n", path)
		s.writeRunner(path)
	} else if _, err := os.Stat(path); err != nil {
		return nil, err
	}
	if s.held[o.UID] == nil {
		s.held[o.UID] = map[string]bool{}
	}
	s.held[o.UID][path] = true
	return &logv1.Runner{StorePath: path, ClosureBytes: 1000, Hypervisor: blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER}, nil
}

func (s *fakeNix) writeRunner(path string) {
	files := map[string]string{"share/microvm/hypervisor": "qemu\n"}
	maps.Copy(files, s.script)
	for name, text := range files {
		file := filepath.Join(path, "bin", name)
		mode := os.FileMode(0o755)
		if strings.HasPrefix(name, "share/") {
			file = filepath.Join(path, name)
			mode = 0o644
		} else if !strings.HasPrefix(text, "#!") {
			text = "#!/bin/sh\n" + text
		}
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			s.t.Error(err)
		}
		if err := os.WriteFile(file, []byte(text), mode); err != nil {
			s.t.Error(err)
		}
	}
}

func (s *fakeNix) SetRoots(uid string, paths ...string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, p := range paths {
		if !s.isHeld(p) {
			return fmt.Errorf("%s is not here", p)
		}
		if s.held[uid] == nil {
			s.held[uid] = map[string]bool{}
		}
		s.held[uid][p] = true
	}
	for p := range s.held[uid] {
		if !slices.Contains(paths, p) {
			delete(s.held[uid], p)
			if !s.isHeld(p) {
				os.RemoveAll(p)
			}
		}
	}
	if len(s.held[uid]) == 0 {
		delete(s.held, uid)
	}
	return nil
}

func (s *fakeNix) isHeld(path string) bool {
	for _, paths := range s.held {
		if paths[path] {
			return true
		}
	}
	return false
}

func (s *fakeNix) Roots() map[string][]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := map[string][]string{}
	for uid, paths := range s.held {
		all[uid] = slices.Sorted(maps.Keys(paths))
	}
	return all
}

func (s *fakeNix) buildCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.requests)
}

// apiScript returns a script that serves Firecracker's API until it gets Ctrl-Alt-Del.
func apiScript(socket string) string {
	return "BLIXARD_TEST_API=" + socket + " exec " + os.Args[0] + " 300.0331 --api-sock " + socket + "\n"
}

// serveAPI is the fake hypervisor that apiScript starts.
func serveAPI(socket string) {
	l, err := net.Listen("unix", socket)
	if err != nil {
		panic(err)
	}
	fmt.Println("guest of", os.Getenv("BLIXARD_NAME"), "attempt", os.Getenv("BLIXARD_ATTEMPT"))
	end := make(chan struct{}, 1)
	var asked atomic.Int32
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		state := "Not started"
		if asked.Add(1) > 2 {
			state = "Running"
		}
		fmt.Fprintf(w, `{"id":"x","state":%q}`, state)
		if r.URL.Path == "/actions" {
			end <- struct{}{}
		}
	})}
	go server.Serve(l)
	<-end
	server.Shutdown(context.Background())
	fmt.Println("powered off")
}

// useDefaultScripts gives the next runner a tap and an API socket.
func (s *fakeNix) useDefaultScripts(mark string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.script = map[string]string{
		"tap-up":                   "touch " + mark + "; echo tap up",
		"tap-down":                 "rm -f " + mark + "; echo down >>" + mark + ".downs",
		"microvm-run":              "echo run in $(basename $(pwd)) notify=$NOTIFY_SOCKET\n" + apiScript("web.sock"),
		"share/microvm/hypervisor": "firecracker\n",
	}
}

func nixBench(t *testing.T) (*bench, *fakeNix) {
	s := newFakeNix(t)
	return newBench(t, func(c *Config) { c.Nix = s }), s
}

func flakeVM(uid string, generation uint32) *logv1.Assignment {
	return &logv1.Assignment{
		Uid: uid, Name: "web", Incarnation: &logv1.Incarnation{Generation: 1, Index: 7}, RunGeneration: 1, SpecGeneration: generation,
		Lease: logv1.LeaseClass_LEASE_CLASS_NONE, Hypervisor: blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR,
		Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{
			Derivation: fmt.Sprint("v", generation)}}},
	}
}

// buildRunner runs a Build, and returns the store path.
func (b *bench) buildRunner(i shim.Instance, a *logv1.Assignment) string {
	b.t.Helper()
	b.must(vmm.Build, i, a)
	path := ""
	b.awaitObserved("the runner", func(o vmm.Observed) bool {
		for _, d := range o.Done {
			if d.Action == b.lastID {
				path = d.Runner.GetStorePath()
				return true
			}
		}
		return false
	})
	return path
}

func fileExists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func TestNixVMUpdatesRollsBackAndReleasesRoots(t *testing.T) {
	b, s := nixBench(t)
	if first := b.awaitObserved("inventory", func(o vmm.Observed) bool { return o.Inventory }); !first.Facts.Nix {
		t.Error("a host with Nix does not say so")
	}
	tap := filepath.Join(t.TempDir(), "tap")
	s.useDefaultScripts(tap)
	t.Setenv("NOTIFY_SOCKET", "/nowhere") // process-wide, so this test is not parallel
	one := newInstance("1-7", 1)
	two := newInstance("1-7", 2)
	v1 := b.buildRunner(one, flakeVM("1-7", 1))
	b.listRoots(s, 1, filepath.Base(v1)) // the cluster keeps each generation
	b.awaitRoots(1)
	// After a Build, the VM has a directory and is Down with attempt 0.
	b.awaitReport("never run", newInstance("1-7", 0), func(r vmm.Report) bool { return r.Liveness == vmm.Down && r.Exit == nil && r.SpecGeneration == 0 })
	b.must(vmm.Start, one, flakeVM("1-7", 1))
	if r := b.awaitReady(one); r.SpecGeneration != 1 {
		t.Errorf("%+v", r)
	}
	b.awaitConsole("1-7", "--- attempt 1 ---\ntap up\nrun in disk notify=\nguest of web attempt 1\n")
	if n := s.buildCount(); n != 1 || !fileExists(tap) {
		t.Errorf("%d requests to build; the tap is up: %v", n, fileExists(tap))
	}
	// An update is built while the VM runs. The booted runner keeps its root.
	v2 := b.buildRunner(one, flakeVM("1-7", 2))
	if got := s.Roots()["1-7"]; v1 == v2 || !slices.Equal(got, []string{v1, v2}) {
		t.Errorf("held %v", got)
	}
	state := b.h.paths.stateOf("1-7")
	for name, want := range map[string]string{"booted": v1, "current": v2} {
		if got, _ := os.Readlink(filepath.Join(state, name)); got != want {
			t.Errorf("%s is %s, not %s", name, got, want)
		}
	}
	b.must(vmm.Stop, one, nil)
	if e := b.awaitExit(one, vocab.Exited); e.Code != 0 {
		t.Errorf("%+v", e)
	}
	b.awaitConsole("1-7", "powered off")
	if fileExists(tap) {
		t.Error("the tap is still there")
	}
	b.must(vmm.Start, two, flakeVM("1-7", 2))
	if r := b.awaitReady(two); r.SpecGeneration != 2 {
		t.Errorf("%+v", r)
	}
	if got, _ := os.Readlink(filepath.Join(state, "booted")); got != v2 {
		t.Errorf("booted is %s", got)
	}
	// Roll back to the first runner, which the assignment names.
	back := flakeVM("1-7", 3)
	back.Runner = &logv1.Runner{StorePath: v1}
	back.Spec.GetFlake().StorePath = v1
	if got := b.buildRunner(two, back); got != v1 {
		t.Errorf("rolled back to %s", got)
	}
	// After another build, the VM holds only the booted and the newest runner.
	v3 := b.buildRunner(two, flakeVM("1-7", 4))
	if got := s.Roots()["1-7"]; !slices.Equal(got, []string{v2, v3}) {
		t.Errorf("held %v", got)
	}
	b.listRoots(s, 2)
	b.awaitRoots(2)
	b.must(vmm.Kill, two, nil)
	b.awaitExit(two, vocab.Killed)
	b.must(vmm.Remove, two, nil)
	if got := s.Roots(); len(got) != 0 {
		t.Errorf("held after the end: %v", got)
	}
	if downs, _ := os.ReadFile(tap + ".downs"); string(downs) != "down\ndown\n" {
		t.Errorf("taken down %q", downs)
	}
	for _, dir := range []string{b.h.paths.statesDir(), b.h.paths.runsDir(), b.h.paths.garbageDir()} {
		if left, _ := os.ReadDir(dir); len(left) != 0 {
			t.Errorf("left %v", left)
		}
	}
}

func TestNixVMSurvivesDaemonRestart(t *testing.T) {
	t.Parallel()
	b, s := nixBench(t)
	tap := filepath.Join(t.TempDir(), "tap")
	s.useDefaultScripts(tap)
	i := newInstance("1-1", 1)
	lost := newInstance("1-2", 1)
	for _, i := range []shim.Instance{i, lost} {
		b.buildRunner(i, flakeVM(i.UID, 1))
		b.must(vmm.Start, i, flakeVM(i.UID, 1))
		b.awaitReady(i)
	}
	never := newInstance("1-3", 1)
	b.buildRunner(never, flakeVM("1-3", 1))
	held := s.Roots()
	before := b.queryShim(i)
	s.held["gone"] = map[string]bool{"x": true} // as if left by an interrupted build
	b.h.Close()
	_ = shimclient.Sweep(b.h.paths.runOf("1-2"))
	b.openHost()
	r := b.awaitReady(i)
	if b.queryShim(i).VM != before.VM || r.SpecGeneration != 1 {
		t.Errorf("disturbed: %+v", r)
	}
	b.awaitDown(lost)
	if got := s.Roots(); !maps.EqualFunc(got, held, slices.Equal) {
		t.Errorf("held %v, and before %v", got, held)
	}
	if downs, _ := os.ReadFile(tap + ".downs"); string(downs) != "down\n" {
		t.Errorf("what was found dead is taken down once, not %q", downs)
	}
	// An existing runner starts without a build.
	n := s.buildCount()
	b.must(vmm.Start, newInstance("1-3", 1), flakeVM("1-3", 1))
	b.awaitReady(never)
	b.must(vmm.Start, newInstance("1-2", 2), flakeVM("1-2", 1))
	b.awaitReady(newInstance("1-2", 2))
	if s.buildCount() != n {
		t.Error("a start built again")
	}
	b.must(vmm.Stop, i, nil)
	b.awaitExit(i, vocab.Exited)
	b.reopenHost()
	b.must(vmm.Remove, i, nil)
	if got := s.Roots()["1-1"]; got != nil {
		t.Errorf("held %v", got)
	}
}

func TestSlowBuildBlocksNoAction(t *testing.T) {
	t.Parallel()
	b, s := nixBench(t)
	s.useDefaultScripts(filepath.Join(t.TempDir(), "tap"))
	i := newInstance("1-1", 1)
	b.buildRunner(i, flakeVM("1-1", 1))
	b.must(vmm.Start, i, flakeVM("1-1", 1))
	b.awaitReady(i)
	began := make(chan string, 10)
	ended := make(chan string, 10)
	s.mu.Lock()
	s.before = func(ctx context.Context, o nix.Request) error {
		began <- o.Derivation
		fmt.Fprintln(o.Log, "hard at work")
		<-ctx.Done()
		time.Sleep(100 * time.Millisecond) // a build may be slow to cancel
		ended <- "ended"
		return ctx.Err()
	}
	s.mu.Unlock()
	issue := func(generation uint32) uint64 {
		b.lastID++
		b.sendAction(vmm.Action{ID: b.lastID, Verb: vmm.Build, Instance: i, Assignment: flakeVM("1-1", generation), Host: b.hostEpoch()})
		return b.lastID
	}
	answer := func(id uint64) (found vmm.Done) {
		b.awaitObserved("an answer", func(o vmm.Observed) bool {
			for _, d := range o.Done {
				if found = d; d.Action == id {
					return true
				}
			}
			return false
		})
		return found
	}
	second := issue(2)
	<-began
	third := issue(3) // cancels the previous Build, and waits for it
	if d := answer(second); d.Err == "" || d.Runner != nil {
		t.Errorf("%+v", d)
	}
	<-ended
	if text := <-began; text != "v3" {
		t.Errorf("builds %s", text)
	}
	b.must(vmm.Stop, i, nil)
	b.awaitExit(i, vocab.Exited)
	i.Attempt = 2
	b.must(vmm.Start, i, flakeVM("1-1", 1)) // an older spec, while the newer is built
	b.awaitReady(i)
	time.Sleep(buildLogDelay + 100*time.Millisecond)
	logs, err := b.h.BuildLogs(context.Background(), "1-1", true, 0)
	if err != nil {
		t.Fatal(err)
	}
	read := make(chan string)
	go func() { // until the build is over
		text, _ := io.ReadAll(logs)
		logs.Close()
		read <- string(text)
	}()
	select {
	case text := <-read:
		t.Errorf("not followed: %q", text)
	case <-time.After(300 * time.Millisecond):
	}
	b.must(vmm.Kill, i, nil)
	if text := <-read; text != "--- generation 3 ---\nhard at work\nfailed: context canceled\n" {
		t.Errorf("the log of the newest build: %q", text)
	}
	if d := answer(third); !strings.Contains(d.Err, vmm.ErrSuperseded.Error()) {
		t.Errorf("%+v", d)
	}
	b.awaitExit(i, vocab.Killed)
	<-ended
	fourth := issue(4)
	<-began
	b.must(vmm.Remove, i, nil)
	select {
	case <-ended:
	default:
		t.Error("removed under a build")
	}
	if d := answer(fourth); d.Err == "" {
		t.Errorf("%+v", d)
	}
	if got := s.Roots(); len(got) != 0 {
		t.Errorf("held %v", got)
	}
	if _, err := b.h.BuildLogs(context.Background(), "1-1", false, 0); !errors.Is(err, ErrNoLog) {
		t.Error(err)
	}
	// The first build of all, ended by a Remove, leaves nothing either.
	fifth := issue(5)
	<-began
	b.awaitReport("never run", newInstance("1-1", 0), func(r vmm.Report) bool { return r.Liveness == vmm.Down })
	b.must(vmm.Remove, newInstance("1-1", 0), nil)
	if d := answer(fifth); d.Err == "" {
		t.Errorf("%+v", d)
	}
	if left, _ := os.ReadDir(b.h.paths.statesDir()); len(left) != 0 {
		t.Errorf("left %v", left)
	}
}

// A Start of an unbuilt spec builds it concurrently with a Build. Kill cancels both, and still
// cancels the Build after the Start has finished.
func TestKillCancelsBuildAndStart(t *testing.T) {
	t.Parallel()
	b, s := nixBench(t)
	s.useDefaultScripts(filepath.Join(t.TempDir(), "tap"))
	i := newInstance("1-1", 1)
	b.buildRunner(i, flakeVM("1-1", 1))
	began := make(chan string, 10)
	s.mu.Lock()
	s.before = func(ctx context.Context, o nix.Request) error {
		if o.Derivation != "v9" {
			began <- o.Derivation
			<-ctx.Done()
		}
		return ctx.Err()
	}
	s.mu.Unlock()
	issue := func(verb vmm.Verb, generation uint32) uint64 {
		b.lastID++
		b.sendAction(vmm.Action{ID: b.lastID, Verb: verb, Instance: i, Assignment: flakeVM("1-1", generation), Host: b.hostEpoch()})
		return b.lastID
	}
	fails := func(id uint64) {
		t.Helper()
		b.awaitObserved("an answer", func(o vmm.Observed) bool {
			for _, d := range o.Done {
				if d.Action == id {
					return d.Err != ""
				}
			}
			return false
		})
	}
	build := issue(vmm.Build, 2)
	<-began
	start := issue(vmm.Start, 3)
	<-began
	b.must(vmm.Kill, i, nil)
	fails(build)
	fails(start)

	i.Attempt++
	build = issue(vmm.Build, 4)
	<-began
	b.must(vmm.Start, i, flakeVM("1-1", 9)) // a new spec that builds at once
	b.awaitReady(i)
	b.must(vmm.Kill, i, nil)
	b.awaitExit(i, vocab.Killed)
	fails(build)
}

func TestFreshBuildIsNotRepeated(t *testing.T) {
	t.Parallel()
	b, s := nixBench(t)
	s.useDefaultScripts(filepath.Join(t.TempDir(), "tap"))
	i := newInstance("1-1", 1)
	a := flakeVM("1-1", 2)
	a.Spec = &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}} // a flake has no fresh builds
	a.Fresh = true
	s.before = func(_ context.Context, o nix.Request) error {
		if o.Fresh {
			fmt.Fprintln(o.Log, "a long story")
		}
		return nil
	}
	b.buildRunner(i, a)
	b.reopenHost()
	b.buildRunner(i, a)
	// A build with only one message keeps the previous log.
	logs, err := b.h.BuildLogs(context.Background(), "1-1", true, 0)
	if err != nil {
		t.Fatal(err)
	}
	if text, _ := io.ReadAll(logs); !strings.Contains(string(text), "a long story\nbuilding ") {
		t.Errorf("%q", text)
	}
	logs.Close()
	if !s.requests[0].Fresh || s.requests[1].Fresh {
		t.Errorf("fresh: %v, then %v", s.requests[0].Fresh, s.requests[1].Fresh)
	}
}

func TestNixBootFailureIsExplained(t *testing.T) {
	t.Parallel()
	for words, script := range map[string]map[string]string{
		"tap-up failed: the process ended with exit code 3": {"tap-up": "echo no such bridge; exit 3", "microvm-run": "echo never"},
		"no such kernel": {"microvm-run": "echo no such kernel; exit 1"},
		"(seccomp)":      {"microvm-run": "exit 148", "share/microvm/hypervisor": "firecracker\n"},
		"exit code 148:": {"microvm-run": "exit 148", "share/microvm/hypervisor": "qemu\n"},
		"fs.sock":        {"virtiofsd-run": "sleep 1", "share/microvm/virtiofs/a/socket": "fs.sock", "microvm-run": "echo never"},
	} {
		b, s := nixBench(t)
		s.script = script
		i := newInstance("1-1", 1)
		b.buildRunner(i, flakeVM("1-1", 1))
		b.must(vmm.Start, i, flakeVM("1-1", 1))
		if e := b.awaitExit(i, vocab.BootFailed); (words != "fs.sock" && !strings.Contains(e.Message, words)) || strings.Contains(b.readConsole("1-1"), "never") {
			t.Errorf("%+v, not %q\n%s", e, words, b.readConsole("1-1"))
		}
	}
}

func TestRunnerWithoutSocketBecomesReady(t *testing.T) {
	t.Parallel()
	b, s := nixBench(t)
	s.script = map[string]string{"microvm-run": "exec sleep 300"}
	i := newInstance("1-1", 1)
	b.buildRunner(i, flakeVM("1-1", 1))
	b.must(vmm.Start, i, flakeVM("1-1", 1))
	b.awaitReady(i)
	b.must(vmm.Stop, i, nil) // without a socket, Stop sends SIGTERM
	b.awaitDown(i)
}

// With the microvm user, a hypervisor can write only to its working directory. Setup scripts still
// run as root.
func TestNixHypervisorRunsAsMicrovmUser(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can run something as another user")
	}
	b, s := nixBench(t)
	b.h.nix.User = &shim.User{UID: 65534, GID: 65533}
	if err := errors.Join(os.Chmod(filepath.Dir(s.dir), 0o755), os.Chmod(s.dir, 0o755)); err != nil {
		t.Fatal(err)
	}
	s.script = map[string]string{
		"tap-up":      "echo tap $(id -u)",
		"microvm-run": "touch mine && touch ../theirs || echo refused; echo run $(id -u):$(id -g), files: $([ $(ulimit -n) = $(ulimit -Hn) ] && echo all); cat",
	}
	i := newInstance("1-1", 1)
	b.buildRunner(i, flakeVM("1-1", 1))
	b.must(vmm.Start, i, flakeVM("1-1", 1))
	b.awaitConsole("1-1", "tap 0\n")
	b.awaitConsole("1-1", "refused\nrun 65534:65533, files: all\n")
	b.must(vmm.Stop, i, nil)
	b.awaitDown(i)
	if dir := b.h.newVM("1-1").paths.WorkDir(); !fileExists(filepath.Join(dir, "mine")) || fileExists(filepath.Join(dir, "..", "theirs")) {
		t.Error("it may write where it should not, or not where it should")
	}
}

func TestNixBuildEnforcesAllowPaths(t *testing.T) {
	t.Parallel()
	s := newFakeNix(t)
	b := newBench(t, func(c *Config) {
		c.Nix = s
		c.AllowPaths = []string{"/srv/vms", "/data/"}
	})
	s.useDefaultScripts("/nowhere/tap")
	nixos := func(path, source string) *logv1.Assignment {
		a := flakeVM("1-1", 1)
		n := &blixardv1.Nixos{Disks: []*blixardv1.NixosDisk{{Path: path, SizeBytes: 20 << 20}}}
		a.Spec = &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: n}}
		if source != "" {
			a.Spec.Shares = []*blixardv1.Share{{Tag: "t", Source: source, MountPoint: "/mnt"}}
		}
		return a
	}
	i := newInstance("1-1", 1)
	for _, c := range []struct {
		path, source string
		ok           bool
	}{
		{"db.img", "", true}, {"/srv/vms/db.img", "/data/x", true}, {"/data/db.img", "/srv/vms", true},
		{"/srv/vms2/db.img", "", false}, {"/etc/shadow", "", false}, {"/srv/vms/../shadow", "", false}, {"db.img", "/", false}, {"db.img", "/srv", false},
	} {
		err := b.doVerb(vmm.Build, i, nixos(c.path, c.source))
		if (err == nil) != c.ok || (err != nil && !strings.Contains(err.Error(), "allow_paths")) {
			t.Errorf("%+v: %v", c, err)
		}
	}
	// Shares that the built runner declares are also checked.
	s.script["share/microvm/virtiofs/root/source"] = "/root"
	if err := b.doVerb(vmm.Build, i, flakeVM("1-1", 2)); err == nil || !strings.Contains(err.Error(), "/root") {
		t.Error(err)
	}
	if got := s.Roots(); len(got["1-1"]) > 2 {
		t.Errorf("what is refused is held: %v", got)
	}
	for n, source := range []string{s.dir, s.dir + "/", s.dir + "/abc-site", "./site"} { // s.dir is the store
		s.script["share/microvm/virtiofs/root/source"] = source
		b.must(vmm.Build, i, flakeVM("1-1", uint32(3+n)))
	}
	s.script["microvm-run"] = "qemu -fsdev 'local,id=fs0,path=/etc,readonly=false' -device 'virtio-9p-pci,fsdev=fs0,mount_tag=etc'"
	if err := b.doVerb(vmm.Build, i, flakeVM("1-1", 9)); err == nil || !strings.Contains(err.Error(), "the share etc is /etc") {
		t.Error(err)
	}
}

func TestBuildFailsWithoutNix(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	if err := b.doVerb(vmm.Build, newInstance("1-1", 1), flakeVM("1-1", 1)); err == nil || !strings.Contains(err.Error(), "install Nix") {
		t.Error(err)
	}
	b.sendAction(vmm.Action{Verb: vmm.ReconcileRoots, Revision: 1, Roots: []*logv1.DesiredRoot{{StorePath: "/nix/store/a"}}})
	b.awaitRoots(1, "a failed")
	b.must(vmm.Remove, newInstance("1-1", 1), nil)
}
