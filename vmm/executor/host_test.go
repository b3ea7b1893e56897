package executor

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver/fakevmm"
	"github.com/blixard/blixard/vmm/executor/hosttest"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/network/router/routerproc"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/lease"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage/artifact"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/testtier"
)

// TestMain lets the test binary also act as the shim and as a hypervisor.
func TestMain(m *testing.M) {
	if blockserver.IsReexec() {
		os.Exit(blockserver.Main())
	}
	if routerproc.IsReexec() {
		os.Exit(routerproc.Main())
	}
	if shimclient.IsReexec() {
		os.Exit(shimclient.Main())
	}
	if fakevmm.IsReexec() {
		fakevmm.Main()
	}
	if socket := os.Getenv("BLIXARD_TEST_API"); socket != "" {
		serveAPI(socket)
		os.Exit(0)
	}
	// These tests mostly wait, so they can run in parallel on few cores. But an emulated guest needs a
	// whole core to boot, and too many would time out.
	flag.Parse()
	if f := flag.Lookup("test.parallel"); f.Value.String() == f.DefValue {
		_ = f.Value.Set("4")
	}
	diskStatsTimeout = 5 * time.Second
	code := m.Run()
	if staticFakeDir != "" {
		os.RemoveAll(staticFakeDir)
	}
	os.Exit(code)
}

// waitTimeout is long enough for a busy machine.
var waitTimeout = func() time.Duration {
	if d, err := time.ParseDuration(os.Getenv("LAB_TIMEOUT")); err == nil {
		return d
	}
	return 4 * time.Minute
}()

// These ids are unused on test machines. As root, the tests run hypervisors with them.
const (
	testUsers = "262144-262207"
	testGroup = 262144
)

// bench is a host under test, which can be closed and reopened.
type bench struct {
	t      testing.TB
	cfg    Config
	store  *artifact.Store
	h      *Host
	lastID uint64
	// convert changes each action before it is sent, if it is set.
	convert func(*vmm.Action)

	mu       sync.Mutex
	seen     []vmm.Observed
	more     chan struct{}
	contract hosttest.Contract // checked in every test
}

func newBench(t testing.TB, change ...func(*Config)) *bench {
	t.Helper()
	testtier.SkipIfQuick(t, "a real host, which probes QEMU")
	run, err := os.MkdirTemp("", "bx") // t.TempDir is too long for sockets
	if err != nil {
		t.Fatal(err)
	}
	state := t.TempDir()
	store, err := artifact.Open(filepath.Join(state, "artifacts"))
	if err != nil {
		t.Fatal(err)
	}
	b := &bench{t: t, store: store, cfg: Config{
		ClusterID: filepath.Base(run), HostID: "1", StateDir: state, RunRoot: run, Store: store, KVM: testKVM(),
		Capacity: &logv1.Resources{Vcpus: 4, MemoryMib: 4096, DiskMib: 1000}, Version: "test",
	}}
	if os.Geteuid() == 0 {
		b.cfg.Users = testUsers
	}
	if testing.Verbose() {
		b.cfg.Log = slog.New(slog.NewTextHandler(logTo{t}, nil))
	}
	for _, f := range change {
		f(&b.cfg)
	}
	b.openHost()
	t.Cleanup(func() {
		if b.h != nil {
			b.h.Close()
		}
		dirs, _ := filepath.Glob(filepath.Join(run, "*", "v", "*"))
		for _, d := range dirs {
			_ = shimclient.Sweep(d)
		}
		if b.h != nil && b.h.cgroups != nil {
			_ = b.h.cgroups.Sweep(nil)
			b.h.cgroups.Close()
		}
		os.RemoveAll(run)
	})
	return b
}

type logTo struct{ t testing.TB }

func (l logTo) Write(b []byte) (int, error) {
	l.t.Log(strings.TrimSpace(string(b)))
	return len(b), nil
}

// openHost creates a Host, and clears the recorded observations.
func (b *bench) openHost() {
	b.t.Helper()
	b.mu.Lock()
	b.seen = nil
	b.more = make(chan struct{}, 1)
	b.contract.Begins()
	b.mu.Unlock()
	b.cfg.Observe = func(o vmm.Observed) {
		b.mu.Lock()
		b.seen = append(b.seen, o)
		for _, why := range b.contract.Observed(o) {
			b.t.Errorf("the host does not keep its contract: %s", why)
		}
		b.mu.Unlock()
		select {
		case b.more <- struct{}{}:
		default:
		}
	}
	h, err := New(b.cfg)
	if err != nil {
		b.t.Fatal(err)
	}
	b.h = h
}

// sendAction passes an action to the host, without waiting.
func (b *bench) sendAction(a vmm.Action) {
	if b.convert != nil {
		b.convert(&a)
	}
	a.Assignment = withOwnVolumes(a.Assignment)
	if a.Assignment != nil { // as in a cluster, where 0 shows a lost record
		a.Assignment.RunGeneration = max(a.Assignment.RunGeneration, 1)
	}
	b.mu.Lock()
	b.contract.Issued(a)
	b.mu.Unlock()
	b.h.Do(a)
}

// withOwnVolumes returns a copy of an assignment with a volume for each own disk, as the cluster would send it.
func withOwnVolumes(a *logv1.Assignment) *logv1.Assignment {
	a = proto.CloneOf(a)
	for _, d := range bootspec.OwnDisks(a.GetSpec()) {
		if slices.ContainsFunc(a.Volumes, func(m *logv1.VolumeConfig) bool { return m.Disk == d.Name }) {
			continue
		}
		a.Volumes = append(a.Volumes, &logv1.VolumeConfig{Disk: d.Name, Volume: &logv1.DesiredVolume{
			Uid: a.Uid + "." + d.Name, Name: a.Name + "." + d.Name + "." + a.Uid, Owner: a.Uid, Disk: d.Name,
			Format: d.Format, SizeMib: d.SizeMiB, Written: true,
		}})
	}
	return a
}

// ownDisk returns the path of a volume that withOwnVolumes has added.
func (b *bench) ownDisk(uid, name string) string { return b.h.volumes.DiskPath(uid + "." + name) }

func (b *bench) check(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *bench) reopenHost() {
	b.t.Helper()
	b.h.Close()
	b.openHost()
}

// awaitObserved waits for the first observation since openHost that satisfies f, and returns it.
func (b *bench) awaitObserved(what string, f func(vmm.Observed) bool) vmm.Observed {
	b.t.Helper()
	end := time.After(waitTimeout)
	for {
		b.mu.Lock()
		seen := b.seen
		b.mu.Unlock()
		for _, o := range seen {
			if f(o) {
				return o
			}
		}
		select {
		case <-b.more:
		case <-end:
			b.t.Fatalf("no %s in %+v", what, seen)
		}
	}
}

// doVerb runs an action and returns its error.
func (b *bench) doVerb(verb vmm.Verb, i shim.Instance, a *logv1.Assignment) error {
	b.t.Helper()
	_, err := b.doAction(vmm.Action{Verb: verb, Instance: i, Assignment: a})
	return err
}

func (b *bench) doAction(a vmm.Action) (done vmm.Done, err error) {
	b.t.Helper()
	b.lastID++
	a.ID = b.lastID
	a.Host = b.hostEpoch()
	b.sendAction(a)
	b.awaitObserved(fmt.Sprintf("answer to %v", a.Verb), func(o vmm.Observed) bool {
		for _, d := range o.Done {
			if d.Action == a.ID {
				done = d
				return true
			}
		}
		return false
	})
	if done.Err != "" {
		err = errors.New(done.Err)
	}
	return done, err
}

func (b *bench) must(verb vmm.Verb, i shim.Instance, a *logv1.Assignment) {
	b.t.Helper()
	if err := b.doVerb(verb, i, a); err != nil {
		b.t.Fatalf("%v: %v", verb, err)
	}
}

// resize repeats a Balloon action as the VM manager does, because a guest may stall on a busy machine.
func (b *bench) resize(i shim.Instance, a *logv1.Assignment) {
	b.t.Helper()
	for range 20 {
		if b.doVerb(vmm.Balloon, i, a) == nil {
			return
		}
	}
	b.must(vmm.Balloon, i, a)
}

// awaitReport waits for a report of an instance that satisfies f.
func (b *bench) awaitReport(what string, i shim.Instance, f func(vmm.Report) bool) (found vmm.Report) {
	b.t.Helper()
	b.awaitObserved(what, func(o vmm.Observed) bool {
		for _, r := range o.Reports {
			if r.Instance == i && f(r) {
				found = r
				return true
			}
		}
		return false
	})
	return found
}

func (b *bench) awaitReady(i shim.Instance) vmm.Report {
	b.t.Helper()
	return b.awaitReport("ready", i, func(r vmm.Report) bool { return r.Liveness == vmm.Alive && r.Ready })
}

func (b *bench) awaitDown(i shim.Instance) vmm.Report {
	b.t.Helper()
	return b.awaitReport("end", i, func(r vmm.Report) bool { return r.Liveness == vmm.Down })
}

func (b *bench) awaitExit(i shim.Instance, reason vocab.VMReason) *vmm.Exit {
	b.t.Helper()
	r := b.awaitDown(i)
	if r.Exit == nil || r.Exit.Reason != reason || r.Exit.Message == "" {
		b.t.Fatalf("ended %+v, want %s\nconsole: %s", r.Exit, reason, b.readConsole(i.UID))
	}
	b.t.Logf("ended %+v", *r.Exit)
	return r.Exit
}

func (b *bench) hostEpoch() shim.Host {
	boot, err := lease.BootID()
	if err != nil {
		b.t.Fatal(err)
	}
	return shim.Host{ID: b.cfg.HostID, Generation: 1, Boot: boot, Epoch: 3}
}

func (b *bench) extendLease(ms uint32, ahead time.Duration) {
	b.sendAction(vmm.Action{Verb: vmm.Extend, Host: b.hostEpoch(), Leases: []vmm.Lease{{Length: ms, Deadline: int64(lease.Now()) + int64(ahead)}}})
}

func (b *bench) readConsole(uid string) string {
	text, _ := os.ReadFile(b.h.paths.consolePath(uid))
	return string(text)
}

func (b *bench) awaitConsole(uid, word string) {
	b.t.Helper()
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if strings.Contains(b.readConsole(uid), word) {
			return
		}
	}
	b.t.Fatalf("no %q on the console: %s", word, b.readConsole(uid))
}

func (b *bench) putArtifact(data []byte) *blixardv1.ImageRef {
	b.t.Helper()
	sum := sha256.Sum256(data)
	a := &blixardv1.ImageRef{Digest: hex.EncodeToString(sum[:]), SizeBytes: uint64(len(data))}
	if err := b.store.Put(context.Background(), bytes.NewReader(data), a.Digest, a.SizeBytes); err != nil {
		b.t.Fatal(err)
	}
	return a
}

func newInstance(uid string, attempt uint32) shim.Instance {
	return shim.Instance{UID: uid, Generation: 1, Index: 7, Attempt: attempt}
}

// scriptVM returns an assignment that runs a shell script.
func scriptVM(uid, script string) *logv1.Assignment {
	return &logv1.Assignment{
		Uid: uid, Name: "vm-" + uid, Incarnation: &logv1.Incarnation{Generation: 1, Index: 7},
		Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS, Lease: logv1.LeaseClass_LEASE_CLASS_NONE,
		RunGeneration: 4,
		Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{
			Argv: []string{"/bin/sh", "-c", script}, Env: map[string]string{"SAY": "hello"},
		}}},
	}
}

func TestProcessVMStartsStopsAndIsRemoved(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	first := b.awaitObserved("inventory", func(o vmm.Observed) bool { return o.Inventory })
	if len(first.Reports) != 0 || first.Facts.GetCapacity().GetMemoryMib() != 4096 || first.Facts.Version != "test" {
		t.Errorf("inventory %+v", first)
	}
	t.Logf("facts %v", first.Facts)
	a := scriptVM("1-5", `trap "echo bye; exit 3" TERM; echo $SAY $BLIXARD_ATTEMPT; while :; do sleep 0.02; done`)
	i := newInstance("1-5", 1)
	b.must(vmm.Build, i, a)
	if dirs, _ := os.ReadDir(b.h.paths.statesDir()); len(dirs) != 0 {
		t.Error("Build made a directory: it would be taken for an attempt")
	}
	b.must(vmm.Start, i, a)
	r := b.awaitReady(i)
	if r.Lease != logv1.LeaseClass_LEASE_CLASS_NONE || r.LeaseMs != 0 || r.RunGeneration != 4 {
		t.Errorf("report %+v", r)
	}
	b.awaitConsole("1-5", "hello 1\n")
	b.must(vmm.Start, i, a) // Start is idempotent
	if err := b.doVerb(vmm.Start, newInstance("1-5", 2), a); err == nil || !strings.Contains(err.Error(), "is running") {
		t.Errorf("a second one was started: %v", err)
	}
	if err := b.doVerb(vmm.Remove, i, nil); err == nil || !strings.Contains(err.Error(), "the VM is running") {
		t.Errorf("removed while alive: %v", err)
	}
	if err := b.doVerb(vmm.Kill, newInstance("1-5", 9), nil); err == nil {
		t.Error("an action for another instance was carried out")
	}
	b.must(vmm.Stop, i, a)
	if e := b.awaitExit(i, vocab.Exited); e.Code != 3 {
		t.Errorf("exit %+v", e)
	}
	second := newInstance("1-5", 2)
	b.must(vmm.Start, second, a)
	b.awaitReady(second)
	b.awaitConsole("1-5", "--- attempt 1 ---\nhello 1\nbye\n--- attempt 2 ---\nhello 2\n")
	logs, err := b.h.Logs(context.Background(), "1-5", true, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer logs.Close()
	ended := make(chan string, 1)
	go func() {
		var all bytes.Buffer
		_, err := all.ReadFrom(logs)
		ended <- fmt.Sprint(all.String(), err)
	}()
	b.must(vmm.Kill, second, nil)
	if e := b.awaitExit(second, vocab.Killed); e.Code != 137 {
		t.Errorf("exit %+v", e)
	}
	if err := b.doVerb(vmm.Start, shim.Instance{UID: "1-5", Generation: 1, Index: 8, Attempt: 1}, a); err == nil || !strings.Contains(err.Error(), "removed first") {
		t.Errorf("another incarnation took over the files: %v", err)
	}
	b.must(vmm.Remove, second, nil)
	b.awaitReport("absent", second, func(r vmm.Report) bool { return r.Liveness == vmm.Absent })
	b.must(vmm.Remove, second, nil)
	if text := <-ended; !strings.Contains(text, "hello 2\n") || !strings.HasSuffix(text, "<nil>") {
		t.Errorf("followed %q", text)
	}
	for _, dir := range []string{b.h.paths.statesDir(), b.h.paths.runsDir(), b.h.paths.garbageDir()} {
		if left, _ := os.ReadDir(dir); len(left) != 0 {
			t.Errorf("left %v", left)
		}
	}
	if _, err := b.h.Logs(context.Background(), "1-5", false, 0); !errors.Is(err, ErrNoLog) {
		t.Error(err)
	}
}

func TestRestartedHostAdoptsAllVMs(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	const forever = `while :; do sleep 0.05; done`
	alive := newInstance("1-1", 1)
	died := newInstance("1-2", 1)
	lost := newInstance("1-3", 1)
	failed := newInstance("1-4", 1)
	b.must(vmm.Start, alive, scriptVM("1-1", forever))
	b.must(vmm.Start, died, scriptVM("1-2", `sleep 0.3; exit 5`))
	b.must(vmm.Start, lost, scriptVM("1-3", forever))
	broken := scriptVM("1-4", "")
	broken.Spec.GetProcess().Argv = []string{"/no/such/program"}
	if err := b.doVerb(vmm.Start, failed, broken); err == nil || !strings.Contains(err.Error(), "/no/such/program") {
		t.Fatal(err)
	}
	b.awaitExit(failed, vocab.BootFailed)
	before := b.queryShim(alive)
	b.h.Close()
	_ = shimclient.Sweep(b.h.paths.runOf("1-3")) // kills the shim too
	for !shimclient.Dead(b.h.paths.runOf("1-2")) {
		time.Sleep(10 * time.Millisecond)
	}
	b.openHost()
	first := b.awaitObserved("inventory", func(o vmm.Observed) bool { return o.Inventory })
	if len(first.Reports) != 4 {
		t.Fatalf("%+v", first.Reports)
	}
	if r := b.awaitReady(alive); r.RunGeneration != 4 {
		t.Errorf("%+v", r)
	}
	if b.queryShim(alive).VM != before.VM {
		t.Error("the VM was disturbed")
	}
	if e := b.awaitExit(died, vocab.Exited); e.Code != 5 {
		t.Errorf("%+v", e)
	}
	if r := b.awaitDown(lost); r.Exit != nil {
		t.Errorf("nobody saw it, and yet: %+v", r.Exit)
	}
	b.awaitExit(failed, vocab.BootFailed)
	b.must(vmm.Stop, alive, nil)
	b.awaitDown(alive)
}

// queryShim returns the state that a live instance's shim reports.
func (b *bench) queryShim(i shim.Instance) shim.State {
	b.t.Helper()
	s, st, err := shimclient.Adopt(b.h.paths.runOf(i.UID))
	if err != nil || s == nil {
		b.t.Fatalf("%v: %+v %v", i, st, err)
	}
	s.Close()
	return s.Hello()
}

func TestVMRunsOnlyWhileLeased(t *testing.T) {
	testtier.SkipWithoutNamespaces(t)
	t.Parallel()
	b := newBench(t)
	a := scriptVM("1-1", `while :; do sleep 0.05; done`)
	a.Lease = logv1.LeaseClass_LEASE_CLASS_SHORT
	a.LeaseMs = 1500
	a.Spec.OnLeaseEnd = blixardv1.OnLeaseEnd_ON_LEASE_END_KILL
	i := newInstance("1-1", 1)
	if err := b.doVerb(vmm.Start, i, a); err == nil {
		t.Fatal("started without a page")
	}
	b.awaitExit(i, vocab.StartFailed)
	if !b.awaitDown(i).NeverRun {
		t.Error("it has not run, and that is not reported")
	}
	i.Attempt = 2
	b.extendLease(1500, 10*time.Second)
	b.must(vmm.Start, i, a)
	r := b.awaitReady(i)
	if r.Lease != a.Lease || r.LeaseMs != 1500 || r.Epoch != 3 {
		t.Fatalf("%+v", r)
	}
	// Rebind to the long lease, to none, and back. A restarted daemon reports the same lease.
	for _, c := range []struct {
		class logv1.LeaseClass
		ms    uint32
	}{{logv1.LeaseClass_LEASE_CLASS_LONG, 60_000}, {logv1.LeaseClass_LEASE_CLASS_NONE, 0}, {logv1.LeaseClass_LEASE_CLASS_SHORT, 1501}} {
		a.Lease = c.class
		a.LeaseMs = c.ms
		if c.ms > 0 {
			b.extendLease(c.ms, 10*time.Second)
		}
		b.must(vmm.Rebind, i, a)
		has := func(r vmm.Report) bool { return r.Liveness == vmm.Alive && r.Lease == c.class && r.LeaseMs == c.ms }
		b.awaitReport("rebound", i, has)
		b.reopenHost()
		b.awaitReport("rebound, after a restart", i, has)
	}
	a.Lease = logv1.LeaseClass_LEASE_CLASS_SHORT
	a.LeaseMs = 9999
	if err := b.doVerb(vmm.Rebind, i, a); err == nil {
		t.Error("bound by a page that is not there")
	}
	b.awaitReport("what it had", i, func(r vmm.Report) bool { return r.LeaseMs == 1501 })
	// The VM runs while its lease is extended, and is killed when it expires.
	deadline := time.Now().Add(12 * time.Second)
	b.extendLease(1501, 12*time.Second)
	b.awaitExit(i, vocab.Lapsed)
	if left := time.Until(deadline); left > 0 {
		t.Fatalf("the VM has ended %v before its extended lease", left)
	}
	a.LeaseMs = 1501
	i.Attempt = 3
	if err := b.doVerb(vmm.Start, i, a); err == nil {
		t.Error("started under a lease that had lapsed")
	}
	b.awaitExit(i, vocab.Lapsed)
}

func TestKillEndsUnresponsiveShim(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	i := newInstance("1-1", 1)
	b.must(vmm.Start, i, scriptVM("1-1", `while :; do sleep 0.05; done`))
	testtier.StopProcess(t, b.queryShim(i).Shim.PID)
	if err := b.doVerb(vmm.Stop, i, nil); err == nil {
		t.Error("a stopped shim pressed the button")
	}
	b.must(vmm.Kill, i, nil)
	b.awaitExit(i, vocab.Killed)
	b.must(vmm.Remove, i, nil)
}

func TestForkedChildrenEndWithShim(t *testing.T) {
	t.Parallel()
	if can, _ := canCreatePIDNamespace(); !can {
		t.Skip("no PID namespaces here (needs root)")
	}
	b := newBench(t)
	i := newInstance("1-1", 1)
	b.must(vmm.Start, i, scriptVM("1-1", `setsid sh -c 'while :; do echo beat; sleep 0.02; done' & sleep 1000`))
	b.awaitConsole("1-1", "beat")
	killProcess(t, b.queryShim(i).Shim.PID)
	if r := b.awaitDown(i); r.Exit != nil {
		t.Errorf("%+v", r.Exit)
	}
	n := len(b.readConsole("1-1"))
	time.Sleep(200 * time.Millisecond)
	if len(b.readConsole("1-1")) != n {
		t.Error("it beats on")
	}
}

func TestGuardRejectsSecondDaemon(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	for name, change := range map[string]func(*Config){
		"a clone of the data": func(c *Config) { c.StateDir = t.TempDir() },
		"another run root": func(c *Config) {
			c.RunRoot = t.TempDir()
		},
	} {
		cfg := b.cfg
		change(&cfg)
		if h, err := New(cfg); !errors.Is(err, ErrTaken) {
			t.Errorf("%s: %v", name, err)
			if h != nil {
				h.Close()
			}
		}
	}
	cfg := b.cfg
	cfg.HostID = "2"
	cfg.StateDir = t.TempDir()
	cfg.Observe = func(vmm.Observed) {}
	h, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	h.Close()
	// A forked child holds copies of the daemon's descriptors until its exec.
	copied, err := b.h.lock.socket.(*net.UnixListener).File()
	if err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(hostLockTimeout/3, func() { copied.Close() })
	b.reopenHost()
}

func TestHostRejectsInvalidActions(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	for _, uid := range []string{"", "..", ".", "../../x", "a/b", "a\x00b", "-rf", strings.Repeat("x", 200), "a b", "ü"} {
		if err := b.doVerb(vmm.Start, newInstance(uid, 1), scriptVM(uid, "true")); err == nil || !strings.Contains(err.Error(), "uid") {
			t.Errorf("%q: %v", uid, err)
		}
		if _, err := b.h.Logs(context.Background(), uid, false, 0); err == nil {
			t.Errorf("%q: logs", uid)
		}
	}
	a := scriptVM("1-1", "")
	a.Name = "x$(touch /tmp/pwned);\n\"',"
	a.Spec.GetProcess().Argv = []string{"/bin/echo", "$(id)", "--", ";", "\n", "ü"}
	a.Spec.GetProcess().Env = map[string]string{"A": "$(id) \n", "BLIXARD_NAME": "mine"}
	b.must(vmm.Start, newInstance("1-1", 1), a)
	b.awaitExit(newInstance("1-1", 1), vocab.Exited)
	if got := b.readConsole("1-1"); !strings.Contains(got, "$(id) -- ; \n ü\n") {
		t.Errorf("%q", got)
	}
	for name, change := range map[string]func(*logv1.Assignment){
		"NUL in argv":   func(a *logv1.Assignment) { a.Spec.GetProcess().Argv[1] = "\x00" },
		"env name":      func(a *logv1.Assignment) { a.Spec.GetProcess().Env["A=B"] = "" },
		"relative":      func(a *logv1.Assignment) { a.Spec.GetProcess().Argv[0] = "echo" },
		"no argv":       func(a *logv1.Assignment) { a.Spec.GetProcess().Argv = nil },
		"no spec":       func(a *logv1.Assignment) { a.Spec = nil },
		"no hypervisor": func(a *logv1.Assignment) { a.Hypervisor = 0 },
	} {
		a := scriptVM("1-2", "true")
		change(a)
		if err := b.doVerb(vmm.Start, newInstance("1-2", 1), a); err == nil {
			t.Errorf("%s: started", name)
		}
	}
	if err := b.doVerb(vmm.Start, newInstance("1-3", 1), nil); err == nil {
		t.Error("started without an assignment")
	}
}

func TestHungBuildBlocksNoOtherVM(t *testing.T) {
	t.Parallel()
	b := newBench(t, func(c *Config) { c.Fetcher = hangingFetcher{} })
	slow := scriptVM("1-1", "")
	slow.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_QEMU
	gone := &blixardv1.ImageRef{Digest: strings.Repeat("a", 64), SizeBytes: 1}
	slow.Spec = &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Kernel: gone}}}
	if b.h.installed(slow.Hypervisor).driver == nil {
		t.Skip("no QEMU: run scripts/setup")
	}
	i := newInstance("1-1", 1)
	b.sendAction(vmm.Action{ID: 1000, Verb: vmm.Build, Instance: i, Assignment: slow, Host: b.hostEpoch()})
	b.must(vmm.Start, newInstance("1-2", 1), scriptVM("1-2", "echo hi"))
	b.awaitExit(newInstance("1-2", 1), vocab.Exited)
	time.Sleep(50 * time.Millisecond)
	b.must(vmm.Remove, i, nil) // ends the Build
	b.awaitObserved("the Build's answer", func(o vmm.Observed) bool {
		return len(o.Done) == 1 && o.Done[0].Action == 1000 && strings.Contains(o.Done[0].Err, "canceled")
	})
}

// hangingFetcher is a Fetcher that never responds.
type hangingFetcher struct{}

func (hangingFetcher) Servers() []string { return []string{"hangs:1"} }

func (hangingFetcher) Fetch(ctx context.Context, _, _ string) (io.ReadCloser, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// runInGuest returns the output of a program that succeeds.
func runInGuest(ctx context.Context, h *Host, uid string, argv ...string) (string, error) {
	var out strings.Builder
	err := h.WithAgent(ctx, uid, func(c *agent.Client) error {
		s, err := c.Exec(ctx, agent.Command{Argv: argv})
		if err != nil {
			return err
		}
		if exit, err := s.Wait(agent.Output{Stdout: &out}); err != nil || exit.Code != 0 {
			return fmt.Errorf("%+v, %v", exit, err)
		}
		return nil
	})
	return out.String(), err
}
