package executor

import (
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/hypervisor"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/testtier"
)

// The conformance suite runs the same scenarios against every driver, through the host's actions and
// reports. Each driver has a rig, whose guest has a configurable behaviour and prints:
//
//	up name=NAME uid=UID attempt=N
//	tick 1 ...
//
// The table in vmm/hypervisor determines which scenarios a hypervisor skips.
//
// Distributions rarely package cloud-hypervisor and Firecracker. Their rigs take the programs from the
// directory BLIXARD_VMMS, need BLIXARD_KVM=yes or auto, and are skipped otherwise. The rigs named fake-*
// run package fakevmm in their place. The rigs named *-runner start the same guest as microvm.nix would.

// rig is one driver under test.
type rig struct {
	*bench
	kind *hypervisor.Kind
	// vm returns an assignment for a guest with a behaviour: "", deaf, exit, exit=7, panic or reboot.
	vm func(uid, behave string) *logv1.Assignment
	// exits maps each behaviour that the driver supports to the expected reason and code.
	exits map[string]vmm.Exit
	// socket is the name of the hypervisor's control socket, or "".
	socket string
	// hasDiskStats is set if the hypervisor counts the guest's disk I/O.
	hasDiskStats bool
	// agent is set if the guest has a reachable agent.
	agent bool
	// real is set if a real guest runs.
	real bool
	// button is the name of the power button in the guest's output.
	button string
}

// scenario is a scenario that every driver must pass.
type scenario struct {
	name     string
	requires []logv1.Capability
	run      func(*testing.T, rig)
}

var conformance = []scenario{
	{"boot and console", nil, testBoot},
	{"power button", []logv1.Capability{logv1.Capability_CAPABILITY_POWER_BUTTON}, testPowerButton},
	{"stopped while booting", []logv1.Capability{logv1.Capability_CAPABILITY_POWER_BUTTON}, testStopWhileBooting},
	{"deaf guest and kill", nil, testDeafGuest},
	{"how guests end", nil, testExitReasons},
	{"crash", nil, testCrash},
	{"killed shim", nil, testKilledShim},
	{"suspension", nil, testSuspension},
	{"hypervisor that hangs", nil, testHungHypervisor},
	{"stale socket", nil, testStaleSocket},
	{"pause and resume", []logv1.Capability{logv1.Capability_CAPABILITY_PAUSE}, testPause},
	{"paused and stopped", []logv1.Capability{logv1.Capability_CAPABILITY_PAUSE, logv1.Capability_CAPABILITY_POWER_BUTTON}, testStopWhilePaused},
	{"balloon", []logv1.Capability{logv1.Capability_CAPABILITY_BALLOON}, testBalloon},
	{"snapshot and restore", []logv1.Capability{logv1.Capability_CAPABILITY_SNAPSHOT}, testSnapshot},
	{"agent", []logv1.Capability{logv1.Capability_CAPABILITY_AGENT, logv1.Capability_CAPABILITY_CONSOLE}, testAgent},
	{"stats", nil, testUsage},
	{"volume", []logv1.Capability{logv1.Capability_CAPABILITY_IMAGE, logv1.Capability_CAPABILITY_VOLUMES}, testOwnDisks},
	{"volumes of the cluster", []logv1.Capability{logv1.Capability_CAPABILITY_IMAGE, logv1.Capability_CAPABILITY_VOLUMES}, testVolumes},
	{"copies", []logv1.Capability{logv1.Capability_CAPABILITY_IMAGE, logv1.Capability_CAPABILITY_COPIES}, testCopies},
	{"sync reaches the mirror", []logv1.Capability{logv1.Capability_CAPABILITY_IMAGE, logv1.Capability_CAPABILITY_COPIES}, testSyncReachesMirror},
	{"backup", []logv1.Capability{logv1.Capability_CAPABILITY_IMAGE, logv1.Capability_CAPABILITY_VOLUMES}, testBackup},
	{"backup with copies", []logv1.Capability{logv1.Capability_CAPABILITY_IMAGE, logv1.Capability_CAPABILITY_COPIES}, testBackupWithCopies},
	{"power cut", []logv1.Capability{logv1.Capability_CAPABILITY_IMAGE, logv1.Capability_CAPABILITY_VOLUMES}, testPowerCut},
	{"network", []logv1.Capability{logv1.Capability_CAPABILITY_IMAGE, logv1.Capability_CAPABILITY_NETWORKS}, testNetwork},
}

// q35Scenarios are the scenarios that depend on the machine type.
var q35Scenarios = []string{"power button", "how guests end", "pause and resume", "snapshot and restore", "network"}

// imageScenarios change the memory or the disks of an image's spec. Those of a runner are part of its build, and have
// their own tests.
var imageScenarios = []string{
	"balloon", "snapshot and restore", "volume", "volumes of the cluster", "copies", "sync reaches the mirror",
	"backup", "backup with copies", "power cut",
}

// slowQEMUScenarios are left to scripts/test-slow, because each emulated boot uses seconds of CPU. The fakes still
// run them, and the tests in cmd/blixard/e2e have real guests with a balloon, snapshots and copies.
var slowQEMUScenarios = []string{
	"stopped while booting", "deaf guest and kill", "crash", "paused and stopped", "balloon", "snapshot and restore", "copies", "backup", "backup with copies",
}

func TestConformance(t *testing.T) {
	t.Parallel()
	for _, d := range []struct {
		name string
		rig  func(*testing.T) rig
		// needs are the programs in BLIXARD_VMMS that the rig runs under KVM.
		needs []string
	}{
		{"process", processRig, nil},
		{"qemu", qemuRig, nil},
		{"qemu-q35", q35Rig, nil},
		{"cloud-hypervisor", realRig(cloudKind, noJailer), []string{"cloud-hypervisor"}},
		{"firecracker", realRig(firecrackerKind, noJailer), []string{"firecracker"}},
		{"firecracker-jailed", realRig(firecrackerKind, vmmPath("jailer")), []string{"firecracker", "jailer"}},
		{"fake-cloud-hypervisor", cloudRig, nil},
		{"fake-firecracker", firecrackerRig, nil},
		{"fake-firecracker-jailed", jailedRig, nil},
		{"qemu-runner", asRunner(qemuRig), nil},
		{"cloud-hypervisor-runner", asRunner(realRig(cloudKind, noJailer)), []string{"cloud-hypervisor"}},
		{"firecracker-runner", asRunner(realRig(firecrackerKind, noJailer)), []string{"firecracker"}},
		{"fake-cloud-hypervisor-runner", asRunner(cloudRig), nil},
		{"fake-firecracker-runner", asRunner(firecrackerRig), nil},
	} {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			skipWithoutVMMs(t, d.needs)
			for _, s := range conformance {
				if d.name == "qemu-q35" && (!testtier.IsSlow() || !slices.Contains(q35Scenarios, s.name)) {
					continue
				}
				if strings.HasSuffix(d.name, "-runner") && slices.Contains(imageScenarios, s.name) {
					continue
				}
				t.Run(s.name, func(t *testing.T) {
					if d.name == "qemu" && slices.Contains(slowQEMUScenarios, s.name) {
						testtier.SkipUnlessSlow(t)
					}
					if d.name == "qemu-runner" && s.name != "power button" {
						testtier.SkipUnlessSlow(t)
					}
					t.Parallel()
					r := d.rig(t)
					for _, c := range s.requires {
						if r.kind.Answer(c) != hypervisor.Yes {
							t.Skip(r.kind.Why(c))
						}
					}
					s.run(t, r)
				})
			}
		})
	}
}

// A guest boots, writes to its console and survives a daemon restart.
func testBoot(t *testing.T, r rig) {
	i := newInstance("c-boot", 1)
	a := r.vm("c-boot", "")
	r.must(vmm.Build, i, a)
	r.must(vmm.Start, i, a)
	if got := r.awaitReady(i); got.Paused || got.Liveness != vmm.Alive {
		t.Errorf("%+v", got)
	}
	r.awaitConsole(i.UID, "up name=vm-c-boot uid=c-boot attempt=1")
	r.awaitConsole(i.UID, "tick 3 ")
	if console := r.readConsole(i.UID); strings.Contains(console, "API server") {
		t.Errorf("Firecracker logs the requests of the monitor to the console: %.500s", console)
	}
	before := r.queryShim(i).VM
	r.reopenHost()
	r.awaitReady(i)
	if r.queryShim(i).VM != before {
		t.Error("the guest was disturbed")
	}
	ticks := r.lastTick(i.UID)
	r.awaitTicks(i.UID, ticks+3)
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	r.must(vmm.Remove, i, nil)
	if left, _ := os.ReadDir(r.h.paths.runOf(i.UID)); len(left) != 0 {
		t.Errorf("left %v", left)
	}
}

func testPowerButton(t *testing.T, r rig) {
	i := newInstance("c-button", 1)
	a := r.vm("c-button", "")
	r.must(vmm.Start, i, a)
	r.awaitConsole(i.UID, "tick 1 ")
	r.must(vmm.Stop, i, a)
	if e := r.awaitExit(i, vocab.Exited); e.Code != 0 {
		t.Error(e)
	}
	r.awaitConsole(i.UID, r.button+", shutting down")
	// Actions on an instance that has exited succeed.
	r.must(vmm.Stop, i, a)
	r.must(vmm.Pause, i, a)
	r.must(vmm.Kill, i, a)
	r.must(vmm.Remove, i, nil)
}

// A guest that is stopped while it boots misses the first press, but still powers off.
func testStopWhileBooting(t *testing.T, r rig) {
	if r.socket == "" {
		t.Skip("a process does not boot")
	}
	i := newInstance("c-early", 1)
	a := r.vm(i.UID, "")
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	r.must(vmm.Stop, i, a)
	if e := r.awaitExit(i, vocab.Exited); e.Code != 0 {
		t.Error(e)
	}
}

func testDeafGuest(t *testing.T, r rig) {
	i := newInstance("c-deaf", 1)
	a := r.vm("c-deaf", "deaf")
	r.must(vmm.Start, i, a)
	r.awaitConsole(i.UID, "tick 1 ")
	r.must(vmm.Stop, i, a)
	r.awaitConsole(i.UID, r.button+", ignored")
	ticks := r.lastTick(i.UID)
	r.awaitTicks(i.UID, ticks+3)
	r.must(vmm.Kill, i, nil)
	if e := r.awaitExit(i, vocab.Killed); e.Code != 137 {
		t.Error(e)
	}
	r.must(vmm.Remove, i, nil)
}

// Exit codes, panics and resets are distinguished.
func testExitReasons(t *testing.T, r rig) {
	for _, behave := range slices.Sorted(maps.Keys(r.exits)) {
		want := r.exits[behave]
		i := newInstance("c-end-"+strings.ReplaceAll(behave, "=", "-"), 1)
		r.must(vmm.Start, i, r.vm(i.UID, behave))
		if e := r.awaitExit(i, want.Reason); e.Code != want.Code {
			t.Errorf("%s: code %d, want %d", behave, e.Code, want.Code)
		} else if behave == "panic" && !strings.Contains(e.Message, "not syncing") {
			t.Errorf("the text of the panic is missing in %q; the console has:\n%s", e.Message, r.readConsole(i.UID))
		}
		r.must(vmm.Remove, i, nil)
	}
}

// A hypervisor crash is reported, and the next attempt runs.
func testCrash(t *testing.T, r rig) {
	i := newInstance("c-crash", 1)
	a := r.vm("c-crash", "")
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	killProcess(t, r.hypervisorPID(i))
	if e := r.awaitExit(i, vocab.Crashed); e.Code != 137 {
		t.Error(e)
	}
	i.Attempt = 2
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	r.awaitConsole(i.UID, "attempt=2")
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	r.must(vmm.Remove, i, nil)
}

func testKilledShim(t *testing.T, r rig) {
	i := newInstance("c-shim", 1)
	a := r.vm("c-shim", "")
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	pid := r.hypervisorPID(i)
	killProcess(t, r.queryShim(i).Shim.PID)
	if got := r.awaitDown(i); got.Exit != nil {
		t.Errorf("%+v", got.Exit)
	}
	if b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat"); err == nil && !strings.Contains(string(b), ") Z ") {
		t.Errorf("the hypervisor outlives its shim: %s", b)
	}
	r.must(vmm.Remove, i, nil)
}

// Requests to a frozen hypervisor time out, nothing else is blocked, and Kill works.
func testHungHypervisor(t *testing.T, r rig) {
	if r.socket == "" {
		t.Skip("it has no socket that could hang")
	}
	i := newInstance("c-hang", 1)
	a := r.vm("c-hang", "")
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	testtier.StopProcess(t, r.hypervisorPID(i))
	for _, verb := range []vmm.Verb{vmm.Stop, vmm.Pause} {
		if err := r.doVerb(verb, i, a); err == nil {
			t.Errorf("%v of a frozen hypervisor succeeded", verb)
		}
	}
	if u := r.usageOf(i.UID); u == nil || u.MemoryBytes == 0 || u.Disks {
		t.Errorf("%+v", u)
	}
	r.reopenHost() // a starting daemon is not blocked either
	r.awaitReport("alive", i, func(v vmm.Report) bool { return v.Liveness == vmm.Alive && !v.Ready })
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	r.must(vmm.Remove, i, nil)
}

// A stale socket does not prevent a start.
func testStaleSocket(t *testing.T, r rig) {
	if r.socket == "" {
		t.Skip("it has no socket that could be stale")
	}
	i := newInstance("c-stale", 1)
	a := r.vm("c-stale", "")
	run := r.h.paths.runOf(i.UID)
	if err := os.MkdirAll(run, 0o700); err != nil {
		t.Fatal(err)
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(run, r.socket), Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false)
	l.Close()
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	r.awaitConsole(i.UID, "tick 1 ")
	killProcess(t, r.hypervisorPID(i))
	r.awaitExit(i, vocab.Crashed) // the crash leaves another stale socket
	i.Attempt = 2
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	r.must(vmm.Remove, i, nil)
}

// A guest stays paused across a daemon restart, and resumes where it stopped.
func testPause(t *testing.T, r rig) {
	i := newInstance("c-pause", 1)
	a := r.vm("c-pause", "")
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	r.awaitConsole(i.UID, "tick 2 ")
	for range 2 { // Pause is idempotent
		r.must(vmm.Pause, i, a)
	}
	r.awaitReport("paused", i, func(v vmm.Report) bool { return v.Ready && v.Paused })
	r.assertSilent(t, i.UID)
	r.reopenHost()
	if v := r.awaitReady(i); !v.Paused {
		r.awaitReport("paused, after the daemon", i, func(v vmm.Report) bool { return v.Ready && v.Paused })
	}
	r.assertSilent(t, i.UID)
	ticks := r.lastTick(i.UID)
	r.clearObservations()
	for range 2 {
		r.must(vmm.Resume, i, a)
	}
	r.awaitReport("going on", i, func(v vmm.Report) bool { return v.Ready && !v.Paused })
	r.awaitTicks(i.UID, ticks+3)
	if strings.Count(r.readConsole(i.UID), "up name=") != 1 {
		t.Error("the VM was restarted")
	}
	if r.agent {
		r.clockAfterPause(t, i, a)
	}
	r.must(vmm.Pause, i, a)
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	r.must(vmm.Remove, i, nil)
}

// clockAfterPause checks that the guest's clock is corrected after a long pause.
func (r rig) clockAfterPause(t *testing.T, i shim.Instance, a *logv1.Assignment) {
	const paused = 10 * time.Second
	r.must(vmm.Pause, i, a)
	time.Sleep(paused)
	r.must(vmm.Resume, i, a)
	var problem string
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		before := time.Now()
		answer, err := runInGuest(t.Context(), r.h, i.UID, "date")
		if err != nil {
			problem = "the agent does not answer: " + err.Error()
			continue
		}
		now, err := time.Parse(time.RFC3339Nano, strings.TrimSpace(answer))
		if err != nil {
			t.Fatal(err)
		}
		late := before.Sub(now)
		if late < paused/2 {
			return
		}
		problem = fmt.Sprintf("the guest's clock is late by %v", late)
	}
	t.Errorf("after a pause of %v, %s", paused, problem)
}

// The balloon sets the guest's memory to the spec's size, up to the boot size. A restarted daemon
// reports the same size.
func testBalloon(t *testing.T, r rig) {
	i := newInstance("c-balloon", 1)
	a := r.vm("c-balloon", "")
	r.must(vmm.Start, i, a)
	r.awaitConsole(i.UID, "up name=")
	boot := a.Spec.MemoryMiB()
	if got := r.awaitReady(i); got.BootMiB != boot || got.MemoryMiB != boot {
		t.Fatalf("it was started with %d of %d MiB, want %d", got.MemoryMiB, got.BootMiB, boot)
	}
	has := func(ask, want uint64) {
		t.Helper()
		a.Spec.MemoryBytes = ask * blixardv1.MiB
		r.clearObservations()
		r.resize(i, a)
		r.awaitReport(fmt.Sprintf("%d MiB", want), i, func(v vmm.Report) bool { return v.BootMiB == boot && v.MemoryMiB == want })
	}
	has(boot-16, boot-16)
	has(boot-32, boot-32)
	r.reopenHost()
	r.awaitReport("as it was", i, func(v vmm.Report) bool { return v.Ready && v.BootMiB == boot && v.MemoryMiB == boot-32 })
	has(2*boot, boot)
	r.awaitTicks(i.UID, r.lastTick(i.UID)+2)
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	if r.real {
		r.must(vmm.Remove, i, nil) // another real boot would test nothing new
		return
	}
	// a new attempt starts with an empty balloon
	i.Attempt = 2
	a.Spec.MemoryBytes = (boot - 16) * blixardv1.MiB
	r.must(vmm.Start, i, a)
	r.awaitConsole(i.UID, "attempt=2")
	r.awaitReport("restarted", i, func(v vmm.Report) bool { return v.Ready && v.BootMiB == boot-16 && v.MemoryMiB == boot-16 })
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	// a guest without a balloon driver
	i.Attempt = 3
	a.Spec.MemoryBytes = boot * blixardv1.MiB
	a.Spec.GetBoot().Cmdline += " fake.greedy=1"
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	a.Spec.MemoryBytes = (boot - 16) * blixardv1.MiB
	if err := r.doVerb(vmm.Balloon, i, a); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("has %d MiB", boot)) {
		t.Errorf("what it does not give: %v", err)
	}
	r.awaitReport("all of it", i, func(v vmm.Report) bool { return v.MemoryMiB == boot })
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	r.must(vmm.Remove, i, nil)
}

// Stop resumes a paused guest, so that it can handle the power button.
func testStopWhilePaused(t *testing.T, r rig) {
	i := newInstance("c-pstop", 1)
	a := r.vm("c-pstop", "")
	r.must(vmm.Start, i, a)
	r.awaitConsole(i.UID, "tick 1 ")
	r.must(vmm.Pause, i, a)
	r.must(vmm.Stop, i, a)
	if e := r.awaitExit(i, vocab.Exited); e.Code != 0 {
		t.Error(e)
	}
	r.must(vmm.Remove, i, nil)
	// A guest that ignores the button is reported as running.
	i = newInstance("c-pdeaf", 1)
	a = r.vm("c-pdeaf", "deaf")
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	r.awaitConsole(i.UID, "tick 1 ")
	r.must(vmm.Pause, i, a)
	r.awaitReport("paused", i, func(v vmm.Report) bool { return v.Ready && v.Paused })
	r.clearObservations()
	r.must(vmm.Stop, i, a)
	r.awaitReport("going on", i, func(v vmm.Report) bool { return v.Ready && !v.Paused })
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	r.must(vmm.Remove, i, nil)
}

// Usage lists a VM only while it runs, and the counters grow.
func testUsage(t *testing.T, r rig) {
	i := newInstance("c-stats", 1)
	a := r.vm("c-stats", "")
	if a.Spec.GetBoot() != nil {
		a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 8 << 20}}
		a.Spec.GetBoot().Cmdline += " blixard.note=data" // makes the guest write to the disk
	}
	if r.usageOf(i.UID) != nil {
		t.Error("it takes something before it is there")
	}
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	r.awaitConsole(i.UID, "tick 2 ")
	before := r.usageOf(i.UID)
	if before == nil || before.Processes == 0 || before.MemoryBytes < 1<<16 || before.Disks != r.hasDiskStats {
		t.Fatalf("%+v", before)
	}
	if r.hasDiskStats && (before.DiskRead == 0 || before.DiskWritten == 0) {
		t.Errorf("its disk was not used: %+v", before)
	}
	if before.Received != 0 || before.Sent != 0 {
		t.Errorf("it is plugged into nothing: %+v", before)
	}
	var now *Usage
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		if now = r.usageOf(i.UID); now != nil && now.CPUSeconds > before.CPUSeconds {
			break
		}
	}
	if now == nil || now.CPUSeconds <= before.CPUSeconds || now.DiskWritten < before.DiskWritten {
		t.Errorf("%+v, and before %+v", now, before)
	}
	r.reopenHost() // the counters survive a daemon restart
	r.awaitReady(i)
	if u := r.usageOf(i.UID); u == nil || u.CPUSeconds < now.CPUSeconds || u.Disks != r.hasDiskStats || u.DiskWritten < now.DiskWritten {
		t.Errorf("%+v, and before %+v", u, now)
	}
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	if u := r.usageOf(i.UID); u != nil {
		t.Errorf("what has ended takes %+v", u)
	}
	r.must(vmm.Remove, i, nil)
}

// usageOf returns a VM's usage, or nil.
func (b *bench) usageOf(uid string) *Usage {
	for _, u := range b.h.Usage() {
		if u.UID == uid {
			return &u
		}
	}
	return nil
}

// A VM's own disk starts with its source's content, survives a restart, and is removed with the VM.
func testOwnDisks(t *testing.T, r rig) {
	i := newInstance("c-disk", 1)
	a := r.vm("c-disk", "")
	seed := r.putArtifact([]byte(strings.Repeat("data on a disk ", 1000)))
	a.Spec.GetBoot().Disks = []*blixardv1.Disk{
		{Name: "seed", Source: seed, SizeBytes: 1 << 20}, {Name: "blank", SizeBytes: (1 << 10) * blixardv1.MiB, Limit: &blixardv1.DiskLimit{BytesPerSecond: 64 << 20, OpsPerSecond: 1000}}, {Name: "ro", Source: seed, ReadOnly: true},
	}
	r.must(vmm.Build, i, a)
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	path := func(name string) string { return r.fileOf(a, name) }
	if st, err := os.Stat(path("blank")); err != nil || st.Size() != 1<<30 {
		t.Error(st, err)
	}
	if b, err := os.ReadFile(path("seed")); err != nil || len(b) != 1<<20 || !strings.HasPrefix(string(b), "data on a disk ") {
		t.Error(len(b), err)
	}
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	mark := []byte("written during the copy")
	f, err := os.OpenFile(path("blank"), os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteAt(mark, 4096)
		f.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	lockAsReader(t, path("ro"))
	i.Attempt = 2
	a.Spec.GetBoot().Disks[1].SizeBytes = (2 << 10) * blixardv1.MiB // a disk grows, and keeps its data
	a.Spec.GetBoot().Disks[0].SizeBytes = 0                         // a disk never shrinks
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	for name, want := range map[string]int64{"blank": 2 << 30, "seed": 1 << 20} {
		if st, err := os.Stat(path(name)); err != nil || st.Size() != want {
			t.Errorf("%s: %v %v, want %d", name, st, err, want)
		}
	}
	b := make([]byte, len(mark))
	if f, err := os.Open(path("blank")); err != nil {
		t.Error(err)
	} else {
		if _, err := f.ReadAt(b, 4096); err != nil || string(b) != string(mark) {
			t.Errorf("%q %v", b, err)
		}
		f.Close()
	}
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	r.must(vmm.Remove, i, nil)
	r.reconcileOnly(removedVolume(&logv1.DesiredVolume{Uid: i.UID + ".blank"}, 0))
	if _, err := os.Stat(path("blank")); err == nil {
		t.Error("its disk is left")
	}
}

// lockAsReader takes the lock that cloud-hypervisor has on a disk that it shares with other VMs.
func lockAsReader(t *testing.T, path string) {
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK}); err != nil {
		t.Fatal(err)
	}
}

// One VM at a time can write a volume. The next VM sees the data and the new size.
func testVolumes(t *testing.T, r rig) {
	list := []*logv1.VolumeConfig{
		{Volume: desiredVolume("9-1", 16, rawFormat), Disk: "raw"},
		{Volume: desiredVolume("9-2", 16, rawFormat), Disk: "fixed", ReadOnly: true},
	}
	start := func(uid string) (shim.Instance, *logv1.Assignment) {
		i := newInstance(uid, 1)
		a := r.vm(uid, "")
		a.Spec.GetBoot().Cmdline += " blixard.note=raw,fixed"
		a.Volumes = list
		r.must(vmm.Start, i, a)
		r.awaitReady(i)
		return i, a
	}
	i, _ := start("c-first")
	if r.real {
		for _, words := range []string{`disk raw of 16777216 holds ""`, "disk raw has a note now", `disk fixed of 16777216 holds ""`, "disk fixed is read-only"} {
			r.awaitConsole(i.UID, words)
		}
		r.awaitConsole(i.UID, "up name=")
	}
	if err := r.doVerb(vmm.Start, newInstance("c-second", 1), func() *logv1.Assignment { a := r.vm("c-second", ""); a.Volumes = list; return a }()); err == nil || !strings.Contains(err.Error(), "the VM c-first still uses") {
		t.Errorf("two have one volume: %v", err)
	}
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	r.must(vmm.Remove, i, nil)
	for _, m := range list {
		m.Volume.Created = true
		m.Volume.SizeMib = 32
	}
	r.must(vmm.Remove, newInstance("c-second", 1), nil)
	i, _ = start("c-third")
	if r.real {
		for _, words := range []string{`disk raw of 33554432 holds "uid=c-first attempt=1"`, `disk fixed of 33554432 holds ""`} {
			r.awaitConsole(i.UID, words)
		}
	}
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
}

// publishEcho puts a VM on a routed network, as the cluster would, and returns the address at which the host publishes
// the guest's port 7. The guest has the address 10.210.0.2.
func (r rig) publishEcho(a *logv1.Assignment) string {
	const mac = "02:00:00:00:00:07"
	port := unusedPort(r.t)
	prefix6 := fmt.Sprintf("fd00:%x::", port) // differs between tests, as it does between clusters
	a.Interfaces = []*logv1.InterfaceConfig{{Mac: mac, Network: "default", Address: "10.210.0.2/16", Address6: prefix6 + "2/64", Gateway: "10.210.0.1"}}
	r.h.ApplyNetworkTable(&logv1.NetworkTable{
		Full: true, Revision: 1,
		Networks: []*logv1.ClusterNetwork{{Name: "default", Spec: &logv1.NetworkSpec{Cidr: "10.210.0.0/16", Cidr6: prefix6 + "/64", Gateway: "10.210.0.1"}}},
		Peers:    []*logv1.Peer{{NodeId: 1, TunnelAddress: "10.210.255.1", TunnelAddress6: prefix6 + "ff"}},
		Endpoints: []*logv1.Endpoint{{Uid: a.Uid, Name: a.Name, NodeId: 1, Interfaces: []*logv1.EndpointInterface{{
			Network: "default", Mac: mac, Address: "10.210.0.2", Address6: prefix6 + "2",
			Ports: []*blixardv1.PortForward{{Address: "127.0.0.1", HostPort: uint32(port), GuestPort: 7}},
		}}}},
	})
	return fmt.Sprint("127.0.0.1:", port)
}

var portCount atomic.Uint32

// unusedPort returns another free port on each call. The ports are below the ephemeral range, so the
// kernel does not assign them while a guest boots.
func unusedPort(t testing.TB) int {
	t.Helper()
	for range 1000 {
		port := 30_000 + int(uint32(os.Getpid())*16+portCount.Add(1))%2_700
		if l, err := net.Listen("tcp4", fmt.Sprintf("127.0.0.1:%d", port)); err == nil {
			l.Close()
			return port
		}
	}
	t.Fatal("no free port from 30000 to 32699 on loopback")
	return 0
}

// networkCount counts the calls of uniqueNetwork.
var networkCount atomic.Int64

// uniqueNetwork returns the third address byte and the bridge name of a network that no parallel
// test uses.
func uniqueNetwork() (n int, bridge string) {
	k := int(networkCount.Add(1))
	return (os.Getpid() + 83*k) % 250, fmt.Sprintf("bxt%dn%d", os.Getpid()%1e6, k)
}

// Two VMs on a bridge reach each other, and the host reaches both. Taps and the bridge are removed
// after any exit, even one that no daemon saw.
func testNetwork(t *testing.T, r rig) {
	if err := r.h.links.Check(); err != nil {
		t.Skipf("this host can't attach VMs to networks: %v", err)
	}
	n, bridge := uniqueNetwork()
	addresses := []string{fmt.Sprintf("10.213.%d.2", n), fmt.Sprintf("10.213.%d.3", n)}
	var vms []*logv1.Assignment
	for k, uid := range []string{"c-net-a", "c-net-b"} {
		a := r.vm(uid, "")
		a.Spec.Interfaces = []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("lan")}}
		a.Interfaces = []*logv1.InterfaceConfig{{
			Mac: fmt.Sprintf("02:00:00:00:%02x:%02x", n, k), Network: "lan", Bridge: bridge, BridgeAddress: fmt.Sprintf("10.213.%d.1/24", n),
			Address: addresses[k] + "/24", Gateway: fmt.Sprintf("10.213.%d.1", n),
		}}
		vms = append(vms, a)
	}
	vms[1].Spec.GetBoot().Cmdline += " blixard.dial=" + addresses[0] + ":7"
	links := func(when string, want ...string) {
		t.Helper()
		var got []string
		all, err := net.Interfaces()
		for _, l := range all {
			if l.Name == bridge || l.Name == r.h.links.Tap("c-net-a", 0) || l.Name == r.h.links.Tap("c-net-b", 0) {
				got = append(got, l.Name)
			}
		}
		slices.Sort(got)
		slices.Sort(want)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s there are %v, want %v (%v)", when, got, want, err)
		}
	}
	a := newInstance("c-net-a", 1)
	b := newInstance("c-net-b", 1)
	tapA := r.h.links.Tap(a.UID, 0)
	tapB := r.h.links.Tap(b.UID, 0)
	links("at first")
	r.must(vmm.Start, a, vms[0])
	r.must(vmm.Start, b, vms[1])
	r.awaitConsole(a.UID, "net eth0 "+addresses[0]+"/24")
	r.awaitConsole(b.UID, "net eth0 "+addresses[1]+"/24")
	links("plugged in,", bridge, tapA, tapB)
	if r.real {
		r.awaitConsole(b.UID, "reached "+addresses[0]+":7")
		for _, address := range addresses {
			if err := checkEcho(address + ":7"); err != nil {
				t.Error(err)
			}
		}
		if u := r.usageOf(a.UID); u == nil || u.Received == 0 || u.Sent == 0 {
			t.Errorf("it was spoken with, and: %+v", u)
		}
	}
	r.reopenHost()
	r.awaitReady(a)
	links("with another daemon,", bridge, tapA, tapB)
	killProcess(t, r.hypervisorPID(a))
	r.awaitExit(a, vocab.Crashed)
	links("one has crashed:", bridge, tapB)
	a.Attempt = 2
	r.must(vmm.Start, a, vms[0])
	r.awaitConsole(a.UID, "attempt=2")
	links("started again:", bridge, tapA, tapB)
	r.h.Close()
	killProcess(t, r.queryShim(b).Shim.PID) // while there is no daemon
	r.openHost()
	r.awaitDown(b)
	links("one has died unseen:", bridge, tapA)
	r.must(vmm.Remove, b, nil)
	r.must(vmm.Kill, a, nil)
	r.awaitExit(a, vocab.Killed)
	links("all have ended:")
	r.must(vmm.Remove, a, nil)
}

// checkEcho checks that the guest's echo service responds.
func checkEcho(address string) error {
	c, err := net.DialTimeout("tcp4", address, waitTimeout)
	if err != nil {
		return err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(waitTimeout))
	if _, err := c.Write([]byte("hello")); err != nil {
		return err
	}
	b := make([]byte, 5)
	if _, err := io.ReadFull(c, b); err != nil || string(b) != "hello" {
		return fmt.Errorf("heard %q: %w", b, err)
	}
	return nil
}

func (r rig) clearObservations() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seen = nil
}

// hypervisorPID returns the process that runs the guest.
func (r rig) hypervisorPID(i shim.Instance) int {
	r.t.Helper()
	f, err := driver.ReadProcessTree(r.h.paths.runOf(i.UID))
	if err != nil {
		r.t.Fatal(err)
	}
	all := f.PIDs()
	if len(all) == 0 {
		r.t.Fatal("no process of it is there")
	}
	return all[0]
}

// lastTick returns the newest tick on a guest's console.
func (r rig) lastTick(uid string) int {
	ticks := completeTicks(r.readConsole(uid))
	if len(ticks) == 0 {
		return 0
	}
	return ticks[len(ticks)-1]
}

// completeTicks returns the numbers of the ticks in a console. A serial port delivers single bytes, so
// a number counts only with the space after it.
func completeTicks(console string) (ticks []int) {
	for _, rest := range strings.Split(console, "tick ")[1:] {
		digits, _, isComplete := strings.Cut(rest, " ")
		var n int
		if _, err := fmt.Sscan(digits, &n); err == nil && isComplete {
			ticks = append(ticks, n)
		}
	}
	return ticks
}

func (r rig) awaitTicks(uid string, n int) {
	r.t.Helper()
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if r.lastTick(uid) >= n {
			return
		}
	}
	r.t.Fatalf("it has not come to tick %d: %s", n, r.readConsole(uid))
}

// assertSilent checks that a guest prints nothing.
func (r rig) assertSilent(t *testing.T, uid string) {
	t.Helper()
	time.Sleep(200 * time.Millisecond) // wait for buffered output
	before := r.readConsole(uid)
	time.Sleep(500 * time.Millisecond)
	if after := r.readConsole(uid); after != before {
		t.Errorf("paused, it said %q", strings.TrimPrefix(after, before))
	}
}
