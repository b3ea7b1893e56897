package executor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/executor/migrate"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/testtier"
)

// migrationFixture is a migration fixture: a source host with a guest, a target host, and connections that a
// test can cut.
type migrationFixture struct {
	t        testing.TB
	from, to guestBench
	a        *logv1.Assignment // the source's assignment
	source   shim.Instance
	index    uint64 // incarnation index of the newest target

	mu     sync.Mutex
	onStep func(string) // called at each step of a migration
	// cutAfter is the number of bytes after which a connection is cut, or 0 for never.
	cutAfter int64
	closers  []func()
}

// migrationFixtures holds the fixtures of all running tests, because migrationStepHook is global.
var migrationFixtures sync.Map

func init() {
	migrationStepHook = func(run, name string) {
		migrationFixtures.Range(func(k, _ any) bool {
			r := k.(*migrationFixture)
			if hostfs.IsWithin(run, r.from.cfg.RunRoot) || hostfs.IsWithin(run, r.to.cfg.RunRoot) {
				r.mu.Lock()
				f := r.onStep
				r.mu.Unlock()
				if f != nil {
					f(name)
				}
			}
			return true
		})
	}
}

const (
	migratingUID = "1-7"
	sourceNode   = 7
)

func newMigrationFixture(t testing.TB, cmdline string, change ...func(*logv1.Assignment)) *migrationFixture {
	t.Helper()
	r := connectHosts(t, newGuestBench(t), newGuestBench(t))
	image := r.from.imageVM(migratingUID, cmdline).Spec.GetBoot()
	for _, a := range []*blixardv1.ImageRef{image.Kernel, image.Initrd} {
		f, err := r.from.store.Open(t.Context(), a.Digest)
		if err != nil {
			t.Fatal(err)
		}
		if err := r.to.store.Put(t.Context(), f, a.Digest, a.SizeBytes); err != nil {
			t.Fatal(err)
		}
		f.Close()
	}
	r.a = r.from.imageVM(migratingUID, cmdline)
	for _, f := range change {
		f(r.a)
	}
	r.startSource()
	return r
}

// connectHosts returns a fixture without a guest.
func connectHosts(t testing.TB, from, to guestBench) *migrationFixture {
	r := &migrationFixture{t: t, from: from, to: to, source: newInstance(migratingUID, 1), index: 100}
	r.from.h.cfg.OpenMigration = r.openMigration
	r.from.cfg.OpenMigration = r.openMigration
	migrationFixtures.Store(r, nil)
	t.Cleanup(func() { migrationFixtures.Delete(r) })
	return r
}

func (r *migrationFixture) startSource() {
	r.t.Helper()
	r.from.must(vmm.Start, r.source, r.a)
	r.from.awaitConsole(migratingUID, "tick 3 ")
}

// atStep calls f when the migration first reaches a step.
func (r *migrationFixture) atStep(name string, f func()) {
	var once sync.Once
	r.mu.Lock()
	defer r.mu.Unlock()
	r.onStep = func(now string) {
		if now == name {
			once.Do(f)
		}
	}
}

// openMigration connects the source to the target with a socket pair that can be cut.
func (r *migrationFixture) openMigration(ctx context.Context, p MigrationStream) (migrate.Stream, error) {
	p.Node = sourceNode // as the target's node sees it
	carry, err := r.to.h.Admit(ctx, p)
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("unix", filepath.Join(r.to.cfg.RunRoot, fmt.Sprint("way", time.Now().UnixNano())))
	if err != nil {
		return nil, err
	}
	defer l.Close()
	near, err := net.Dial("unix", l.Addr().String())
	if err != nil {
		return nil, err
	}
	far, err := l.Accept()
	if err != nil {
		return nil, err
	}
	s := &cuttableStream{UnixConn: near.(*net.UnixConn), left: &atomic.Int64{}}
	r.mu.Lock()
	s.limited = r.cutAfter > 0
	s.left.Store(r.cutAfter)
	r.closers = append(r.closers, func() { near.Close(); far.Close() })
	r.mu.Unlock()
	go func() {
		err := carry(context.Background(), far.(*net.UnixConn))
		r.from.t.Logf("the target's way ended: %v", err)
	}()
	return s, nil
}

// cutConns closes all connections between the hosts.
func (r *migrationFixture) cutConns() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, f := range r.closers {
		f()
	}
	r.closers = nil
}

type cuttableStream struct {
	*net.UnixConn
	limited bool
	left    *atomic.Int64
}

func (c *cuttableStream) Write(b []byte) (int, error) {
	if c.limited && c.left.Add(-int64(len(b))) < 0 {
		c.Close()
		return 0, io.ErrClosedPipe
	}
	return c.UnixConn.Write(b)
}

// startTarget starts a new target instance, and waits until it listens.
func (r *migrationFixture) startTarget() shim.Instance {
	r.t.Helper()
	r.index++
	i := shim.Instance{UID: migratingUID, Generation: 1, Index: r.index, Attempt: 1}
	a := withOwnVolumes(r.a)
	a.Incarnation.Index = r.index
	a.Migration = &logv1.MigrationTask{Id: r.index, Role: logv1.MigrationRole_MIGRATION_ROLE_TARGET, PeerNodeId: sourceNode}
	for _, m := range a.Volumes {
		m.Volume.CopyId = r.index
		m.Volume.Arriving = true
	}
	r.to.must(vmm.Receive, i, a)
	r.to.awaitReport("listening", i, func(p vmm.Report) bool { return p.Incoming == vmm.Listening && !p.Ready && !p.Paused })
	return i
}

// switchedAssignment returns the target's assignment after the switch of a migration.
func switchedAssignment(source *logv1.Assignment, migration uint64) *logv1.Assignment {
	a := withOwnVolumes(source)
	a.Incarnation.Index = migration
	a.Migration = nil
	for _, m := range a.Volumes {
		m.Volume.CopyId = migration
		m.Volume.Epoch = &logv1.Incarnation{Generation: 1, Index: migration + 1}
	}
	return a
}

// startSend starts sending the guest to the newest target.
func (r *migrationFixture) startSend() {
	r.t.Helper()
	a := proto.CloneOf(r.a)
	a.Migration = &logv1.MigrationTask{Id: r.index, Role: logv1.MigrationRole_MIGRATION_ROLE_SOURCE, PeerNodeId: 2, PeerAddress: "there", Attempt: 1, Send: true}
	r.from.must(vmm.Send, r.source, a)
}

// awaitOutcome waits until the source reports a handover, a failure or an exit.
func (r *migrationFixture) awaitOutcome() vmm.Report {
	r.t.Helper()
	return r.from.awaitReport("end of the move", r.source, func(p vmm.Report) bool {
		return p.HandedOver == r.index || (p.Outgoing.Migration == r.index && p.Outgoing.Failed) || p.Liveness == vmm.Down
	})
}

func (r *migrationFixture) bothConsoles() string {
	return r.from.readConsole(migratingUID) + r.to.readConsole(migratingUID)
}

var attemptLine = regexp.MustCompile(`\n?--- attempt \d+ ---\n`)

// parseTicks returns the tick numbers in console output.
func parseTicks(t testing.TB, text string) (all []int) {
	for _, m := range regexp.MustCompile(`tick (\d+) `).FindAllStringSubmatch(attemptLine.ReplaceAllString(text, ""), -1) {
		n, err := strconv.Atoi(m[1])
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, n)
	}
	return all
}

// assertNoGaps checks that the ticks on both consoles are consecutive, and returns their number.
func (r *migrationFixture) assertNoGaps() int {
	r.t.Helper()
	all := parseTicks(r.t, r.bothConsoles())
	for i := 1; i < len(all); i++ {
		if all[i] != all[i-1]+1 {
			_, rest, _ := strings.Cut(r.bothConsoles(), fmt.Sprintf("tick %d ", all[i-1]))
			r.t.Fatalf("after %d it said %d: %.600q", all[i-1], all[i], rest)
		}
	}
	return len(all)
}

// awaitProgress waits until the guest prints more ticks on a host.
func awaitProgress(b guestBench) {
	b.t.Helper()
	n := len(parseTicks(b.t, b.readConsole(migratingUID)))
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if len(parseTicks(b.t, b.readConsole(migratingUID))) > n+2 {
			return
		}
	}
	b.t.Fatalf("its guest does not count on: %.300s", b.readConsole(migratingUID)[max(0, len(b.readConsole(migratingUID))-300):])
}

// assertNoTicks fails if the guest prints a tick on a host.
func assertNoTicks(b guestBench) {
	b.t.Helper()
	n := len(parseTicks(b.t, b.readConsole(migratingUID)))
	time.Sleep(300 * time.Millisecond)
	if len(parseTicks(b.t, b.readConsole(migratingUID))) != n {
		b.t.Fatal("a guest runs that must not")
	}
}

// removeTarget kills and removes a target instance.
func (r *migrationFixture) removeTarget(i shim.Instance) {
	r.t.Helper()
	r.to.must(vmm.Kill, i, nil)
	r.to.must(vmm.Remove, i, nil)
}

func TestMigrationNeverRunsGuestTwice(t *testing.T) {
	t.Parallel()
	r := newMigrationFixture(t, "blixard.tick=20ms")
	target := r.startTarget()
	if err := r.to.doVerb(vmm.Resume, target, nil); err == nil {
		t.Error("a guest that has not come was let run")
	}
	if err := r.to.doVerb(vmm.TakeOver, target, switchedAssignment(r.a, r.index)); err == nil {
		t.Error("a guest that has not come was taken over")
	}
	begin := time.Now()
	r.startSend()
	if p := r.awaitOutcome(); p.HandedOver == 0 {
		t.Fatalf("it stays: %+v", p.Outgoing)
	}
	r.to.awaitReport("loaded", target, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded && !p.Ready && !p.Paused })
	handed := time.Since(begin)
	assertNoTicks(r.from)
	assertNoTicks(r.to)
	// The guest cannot be resumed on the source, or on the target before TakeOver.
	if err := r.from.doVerb(vmm.Resume, r.source, nil); err == nil {
		t.Error("a guest that has left was let run")
	}
	if err := r.from.doVerb(vmm.CancelMigration, r.source, nil); err == nil {
		t.Error("a guest that has left was called back")
	}
	r.from.must(vmm.Send, r.source, r.a)
	if err := r.to.doVerb(vmm.Resume, target, nil); err == nil {
		t.Error("a guest ran before it was taken over")
	}
	r.from.reopenHost()
	r.to.reopenHost()
	r.from.awaitReport("handed over, after a restart", r.source, func(p vmm.Report) bool { return p.HandedOver == r.index && p.Liveness == vmm.Alive })
	r.to.awaitReport("loaded, after a restart", target, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded && !p.Ready && !p.Paused })
	if err := r.from.doVerb(vmm.Resume, r.source, nil); err == nil {
		t.Error("a guest that has left was let run")
	}
	assertNoTicks(r.from)
	assertNoTicks(r.to)
	r.to.must(vmm.TakeOver, target, switchedAssignment(r.a, r.index))
	r.to.must(vmm.TakeOver, target, switchedAssignment(r.a, r.index))
	r.to.awaitReport("ready", target, func(p vmm.Report) bool { return p.Ready && !p.Paused && p.Incoming == 0 })
	awaitProgress(r.to)
	assertNoTicks(r.from)
	r.from.must(vmm.Stop, r.source, nil) // after the handover, Stop kills
	p := r.from.awaitReport("down", r.source, func(p vmm.Report) bool { return p.Liveness == vmm.Down })
	if p.HandedOver != r.index {
		t.Errorf("of what has left nobody knows any more: %+v", p)
	}
	r.from.must(vmm.Remove, r.source, nil)
	t.Logf("handed over in %v", handed)
	if n := parseTicks(t, r.to.readConsole(migratingUID)); n[0] < 3 {
		t.Errorf("the guest was restarted: %v", n[:3])
	}
	// The migrated VM responds to its power button like any other.
	r.to.must(vmm.Stop, target, nil)
	r.to.awaitExit(target, vocab.Exited)
}

// After each failure, the guest continues on the source without a gap. A later migration succeeds.
func TestFailedMigrationKeepsGuestOnSource(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	r := newMigrationFixture(t, "blixard.tick=50ms")
	start := r.from.readConsole(migratingUID)
	for name, spoil := range map[string]func(shim.Instance){
		"the connection is cut at the first write":         func(shim.Instance) { r.cutAfter = 1 },
		"the connection is cut during the memory transfer": func(shim.Instance) { r.cutAfter = 20 << 20 },
		"the connection is cut at the switchover": func(shim.Instance) {
			r.atStep("switchover", r.cutConns)
		},
		"the connection is cut after the offer is recorded": func(shim.Instance) { r.atStep("offered", r.cutConns) },
		"the target's hypervisor is killed before the transfer": func(i shim.Instance) {
			r.atStep("open", func() { killProcess(t, r.to.queryShim(i).VM.PID) })
		},
		"the target's hypervisor is killed at the switchover":     func(i shim.Instance) { r.atStep("switchover", func() { killProcess(t, r.to.queryShim(i).VM.PID) }) },
		"the target's shim is killed after the offer is recorded": func(i shim.Instance) { r.atStep("offered", func() { killProcess(t, r.to.queryShim(i).Shim.PID) }) },
		"the source has no transport for migrations":              func(shim.Instance) { r.from.h.cfg.OpenMigration = nil },
		"the target rejects an unknown migration id":              func(i shim.Instance) { r.index++ },
		"the connection to the target cannot be opened": func(shim.Instance) {
			r.from.h.cfg.OpenMigration = func(context.Context, MigrationStream) (migrate.Stream, error) {
				return nil, errors.New("connection refused")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			r.from.t = t
			r.to.t = t
			r.t = t
			r.cutAfter = 0
			r.from.h.cfg.OpenMigration = r.openMigration
			target := r.startTarget()
			spoil(target)
			a := proto.CloneOf(r.a)
			a.Migration = &logv1.MigrationTask{Id: r.index, PeerNodeId: 2, PeerAddress: "there", Send: true}
			if err := r.from.doVerb(vmm.Send, r.source, a); err == nil {
				p := r.awaitOutcome()
				if p.HandedOver != 0 || !p.Outgoing.Failed || p.Outgoing.Message == "" || !p.Ready || p.Paused {
					t.Errorf("%+v", p)
				}
				t.Logf("%s", p.Outgoing.Message)
			} else {
				t.Log(err)
			}
			awaitProgress(r.from)
			if err := r.from.doVerb(vmm.CancelMigration, r.source, nil); err != nil {
				t.Errorf("nothing is under way: %v", err)
			}
			r.mu.Lock()
			r.onStep = nil
			r.cutAfter = 0
			r.mu.Unlock()
			r.removeTarget(target)
			r.from.h.cfg.OpenMigration = r.openMigration
		})
	}
	r.from.t = t
	r.to.t = t
	r.t = t
	if !strings.HasPrefix(r.from.readConsole(migratingUID), start) {
		t.Error("the console has changed")
	}
	r.mustMigrate()
}

// mustMigrate runs a complete migration, and returns the target instance.
func (r *migrationFixture) mustMigrate() shim.Instance {
	r.t.Helper()
	target := r.startTarget()
	r.startSend()
	if p := r.awaitOutcome(); p.HandedOver == 0 {
		r.t.Fatalf("it stays: %+v", p)
	}
	r.to.awaitReport("loaded", target, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded })
	r.to.must(vmm.TakeOver, target, switchedAssignment(r.a, r.index))
	awaitProgress(r.to)
	assertNoTicks(r.from)
	if n := r.assertNoGaps(); n < 10 {
		r.t.Errorf("it has counted to %d only", n)
	}
	return target
}

// At every step, CancelMigration either keeps the guest running on the source, or fails because of the
// handover.
func TestCancelMigrationKeepsGuestOrReportsHandover(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	r := newMigrationFixture(t, "blixard.tick=50ms")
	for _, at := range []string{"open", "send", "switchover", "offered", "switched"} {
		t.Run(at, func(t *testing.T) {
			r.from.t = t
			r.to.t = t
			r.t = t
			target := r.startTarget()
			reached := make(chan struct{})
			proceed := make(chan struct{})
			r.atStep(at, func() { close(reached); <-proceed })
			r.startSend()
			<-reached
			time.AfterFunc(50*time.Millisecond, func() { close(proceed) })
			err := r.from.doVerb(vmm.CancelMigration, r.source, nil)
			if err == nil {
				awaitProgress(r.from)
				r.removeTarget(target)
				return
			}
			t.Log(err)
			if p := r.awaitOutcome(); at != "switched" || p.HandedOver == 0 {
				t.Fatalf("%v, but %+v", err, p)
			}
		})
		if t.Failed() || r.lastReport().HandedOver != 0 {
			break
		}
	}
}

func (r *migrationFixture) lastReport() (last vmm.Report) {
	r.from.mu.Lock()
	defer r.from.mu.Unlock()
	for _, o := range r.from.seen {
		for _, p := range o.Reports {
			last = p
		}
	}
	return last
}

// After a daemon restart before the switchover, the guest runs on the source and can migrate again.
func TestDaemonRestartCancelsMigration(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	r := newMigrationFixture(t, "blixard.tick=50ms")
	for _, at := range []string{"open", "send", "switchover", "offered"} {
		t.Run(at, func(t *testing.T) {
			r.from.t = t
			r.to.t = t
			r.t = t
			r.restartDaemonAt(at)
			r.mu.Lock()
			r.onStep = nil
			r.mu.Unlock()
		})
	}
	r.from.t = t
	r.to.t = t
	r.t = t
	target := r.mustMigrate()
	r.to.must(vmm.Kill, target, nil)
}

func TestSourceCrashEndsMigrationTarget(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	for _, at := range []string{"send", "switchover", "offered"} {
		t.Run(at, func(t *testing.T) {
			r := newMigrationFixture(t, "blixard.tick=50ms")
			target := r.startTarget()
			r.atStep(at, func() { killProcess(t, r.from.queryShim(r.source).VM.PID) })
			r.startSend()
			p := r.from.awaitReport("down", r.source, func(p vmm.Report) bool { return p.Liveness == vmm.Down })
			if p.HandedOver != 0 {
				t.Errorf("%+v", p)
			}
			r.to.awaitExit(target, vocab.NotArrived)
			assertNoTicks(r.to)
			// The source host can restart the VM.
			next := newInstance(migratingUID, 2)
			r.from.must(vmm.Start, next, r.a)
			r.from.awaitReady(next)
		})
	}
}

// A q35 guest migrates with its disk, but not to a target with another machine type.
func TestQ35GuestMigrates(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	r := newMigrationFixture(t, "blixard.tick=50ms", func(a *logv1.Assignment) {
		a.Spec.Machine = blixardv1.Machine_MACHINE_Q35
		a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 8 << 20}}
	})
	r.a.Spec.Machine = blixardv1.Machine_MACHINE_MICROVM
	target := r.startTarget()
	r.startSend()
	if p := r.awaitOutcome(); p.HandedOver != 0 || !strings.Contains(p.Outgoing.Message, "machines differ") {
		t.Fatalf("%+v", p.Outgoing)
	}
	awaitProgress(r.from)
	r.removeTarget(target)
	r.a.Spec.Machine = blixardv1.Machine_MACHINE_Q35
	target = r.startTarget()
	r.startSend()
	r.finishMigration(target)
}

// finishMigration waits for the handover, and resumes the guest on the target.
func (r *migrationFixture) finishMigration(target shim.Instance) {
	r.t.Helper()
	if p := r.awaitOutcome(); p.HandedOver == 0 {
		r.t.Fatalf("%+v", p)
	}
	r.to.awaitReport("loaded", target, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded })
	assertNoTicks(r.to)
	r.to.must(vmm.TakeOver, target, switchedAssignment(r.a, r.index))
	awaitProgress(r.to)
	r.assertNoGaps()
}

// A paused guest stays paused after a failed migration, and can migrate later. The balloon keeps its
// size on the target.
func TestPausedGuestMigrates(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	r := newMigrationFixture(t, "blixard.tick=50ms")
	less := proto.CloneOf(r.a)
	boot := r.a.Spec.MemoryMiB()
	less.Spec.MemoryBytes -= 16 << 20
	has := func(b guestBench, i shim.Instance) {
		t.Helper()
		b.resize(i, less)
		b.awaitReport("less memory", i, func(v vmm.Report) bool { return v.BootMiB == boot && v.MemoryMiB == boot-16 })
	}
	has(r.from, r.source)
	r.from.must(vmm.Pause, r.source, nil)
	target := r.startTarget()
	r.atStep("switchover", r.cutConns)
	r.startSend()
	if p := r.awaitOutcome(); p.HandedOver != 0 || !p.Paused {
		t.Fatalf("%+v", p)
	}
	assertNoTicks(r.from)
	r.removeTarget(target)
	// After a failed attempt, QEMU sends a paused guest only once it has run again.
	r.from.must(vmm.Resume, r.source, nil)
	awaitProgress(r.from)
	r.from.must(vmm.Pause, r.source, nil)
	target = r.startTarget()
	r.startSend()
	r.finishMigration(target)
	has(r.to, target)
}

func TestAdmitRejectsUnexpectedStreams(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	for _, p := range []MigrationStream{{}, {UID: "../x"}, {UID: "1-9", Migration: 3}} {
		if _, err := b.h.Admit(t.Context(), p); err == nil {
			t.Errorf("%+v: admitted", p)
		}
	}
}

// BenchmarkLiveMigration migrates one guest per iteration. The metrics are the total time, and the
// downtime from pre-switchover to the end of TakeOver. A real cluster adds the time of one log entry
// before TakeOver.
func BenchmarkLiveMigration(t *testing.B) {
	for t.Loop() {
		r := newMigrationFixture(t, "blixard.tick=10ms")
		target := r.startTarget()
		begin := time.Now()
		stopped := make(chan time.Time, 1)
		r.atStep("switchover", func() { stopped <- time.Now() })
		r.startSend()
		if p := r.awaitOutcome(); p.HandedOver == 0 {
			t.Fatalf("it stays: %+v", p)
		}
		r.to.awaitReport("loaded", target, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded })
		r.to.must(vmm.TakeOver, target, switchedAssignment(r.a, r.index))
		runs := time.Now()
		t.ReportMetric(float64(runs.Sub(<-stopped).Microseconds())/1000, "ms-stopped")
		t.ReportMetric(float64(runs.Sub(begin).Microseconds())/1000, "ms-in-all")
		awaitProgress(r.to)
		r.assertNoGaps()
		r.from.must(vmm.Kill, r.source, nil)
		r.to.must(vmm.Kill, target, nil)
	}
}
