package runner

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/cloudhv"
	"github.com/blixard/blixard/vmm/driver/fakevmm"
	"github.com/blixard/blixard/vmm/driver/firecracker"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
	"github.com/blixard/blixard/vmm/storage"
)

const (
	cloudKind       = logv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
	firecrackerKind = logv1.Hypervisor_HYPERVISOR_FIRECRACKER
)

func TestCloudHypervisorCommandLine(t *testing.T) {
	b := sampleBoot()
	b.Disks[1].Path = "/s/a,b/data.raw"
	argv, err := (&cloudhv.Driver{Program: "/usr/bin/cloud-hypervisor"}).BuildArgv(b)
	if err != nil {
		t.Fatal(err)
	}
	const want = `/usr/bin/cloud-hypervisor
--api-socket path=/r/v/ab/api
--event-monitor path=/r/v/ab/events.pipe
--log-file /r/v/ab/vmm.log.pipe
--seccomp true
--cpus boot=2
--memory size=256M
--serial tty
--console off
--pvpanic
--kernel /s/kernel
--cmdline console=ttyS0 quiet panic=-1 reboot=t blixard.name=web blixard.uid=1-5 blixard.attempt=2 root=/dev/vda x="a b"
--initramfs /s/initrd
--balloon size=0,deflate_on_oom=on
--disk path=/s/vms/1-5/disks/root.raw,image_type=raw,serial=root,bw_size=1000000,bw_refill_time=1000,ops_size=100,ops_refill_time=1000 path="/s/a,b/data.raw",image_type=qcow2,serial=data,readonly=on`
	if got := strings.ReplaceAll(strings.Join(argv, " "), " --", "\n--"); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func TestFirecrackerConfig(t *testing.T) {
	b := sampleBoot()
	if _, err := (&firecracker.Driver{}).BuildConfig(b); err == nil || !strings.Contains(err.Error(), "disk data has the format qcow2") {
		t.Error(err)
	}
	b.Disks[1].Format = "raw"
	b.Disks = append(b.Disks, storage.Disk{Name: "a-b", Path: "/s/volumes/1-7/disk", Format: "raw", OpsPerSecond: 50})
	c, err := (&firecracker.Driver{}).BuildConfig(b)
	if err != nil {
		t.Fatal(err)
	}
	if c.Boot.Args != `console=ttyS0 quiet panic=-1 reboot=k pci=off blixard.name=web blixard.uid=1-5 blixard.attempt=2 root=/dev/vda x="a b"` ||
		c.Boot.Kernel != "/s/kernel" || c.Boot.Initrd != "/s/initrd" || c.Machine != (firecracker.FirecrackerMachine{Vcpus: 2, MemoryMib: 256}) ||
		c.Drives[1] != (firecracker.FirecrackerDrive{ID: "data", Path: "disks/data.raw", Root: false, ReadOnly: true, Limiter: nil}) || c.Drives[2].ID != "a_b" || c.Drives[2].Path != "/s/volumes/1-7/disk" || c.Drives[2].ReadOnly ||
		*c.Drives[0].Limiter.Bandwidth != (firecracker.FirecrackerBucket{Size: 1e6, Refill: 1000}) || *c.Drives[0].Limiter.Ops != (firecracker.FirecrackerBucket{Size: 100, Refill: 1000}) || c.Drives[2].Limiter.Bandwidth != nil || c.Drives[2].Limiter.Ops.Size != 50 {
		t.Errorf("%+v", c)
	}
	b.Disks = append(b.Disks, storage.Disk{Name: "a_b", Path: "/s/other.raw", Format: "raw"})
	if _, err := (&firecracker.Driver{}).BuildConfig(b); err == nil || !strings.Contains(err.Error(), "rename one") {
		t.Error(err)
	}
}

func TestHypervisorExitCodesAreExplained(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		kind         logv1.Hypervisor
		word, reason string
		code         int32
		says         string
	}{
		{firecrackerKind, "fake.exit=148", driver.Crashed, 148, "seccomp"},
		{firecrackerKind, "fake.exit=149", driver.Crashed, 149, "SIGBUS"},
		{firecrackerKind, "fake.exit=157", driver.Crashed, 157, "SIGILL"},
		{firecrackerKind, "fake.exit=77", driver.Crashed, 77, "no known meaning"},
		{firecrackerKind, "fake.early=153", driver.BootFailed, 153, "invalid arguments"},
		{firecrackerKind, "fake.early=1", driver.BootFailed, 1, "it ends before its guest is up"},
		{cloudKind, "fake.exit=1", driver.Crashed, 1, "exit code 1"},
		{cloudKind, "fake.early=1", driver.BootFailed, 1, "it ends before its guest is up"},
	} {
		t.Run(c.kind.String()+" "+c.word, func(t *testing.T) {
			b := fakeBench(t, c.kind)
			i := newInstance("1-1", 1)
			b.must(vmm.Start, i, b.fakeVM(c.kind, i.UID, c.word))
			if e := b.awaitExit(i, c.reason); e.Code != c.code || !strings.Contains(e.Message, c.says) {
				t.Errorf("%+v", e)
			}
		})
	}
}

func (b *bench) fakeVM(kind logv1.Hypervisor, uid, cmdline string) *logv1.Assignment {
	a := scriptVM(uid, "")
	a.Hypervisor = kind
	a.Spec = &logv1.VMSpec{MemoryMib: 128, Vcpus: 1, Source: &logv1.VMSpec_Image{Image: &logv1.Image{
		Kernel: b.putArtifact([]byte("\x7fELF, and the rest is of no importance")), Cmdline: cmdline,
	}}}
	return a
}

func TestFirecrackerConfigErrorIsReported(t *testing.T) {
	t.Parallel()
	b := fakeBench(t, firecrackerKind)
	i := newInstance("1-1", 1)
	a := b.fakeVM(firecrackerKind, i.UID, "")
	a.Spec.Vcpus = 64
	b.must(vmm.Start, i, a)
	if e := b.awaitExit(i, driver.BootFailed); e.Code != 152 || !strings.Contains(e.Message, "an invalid configuration") || !strings.Contains(e.Message, "single json failed") {
		t.Errorf("%+v", e)
	}
}

// Requests to an API that never responds fail, and Kill still works.
func TestHungAPITimesOut(t *testing.T) {
	t.Parallel()
	for _, kind := range []logv1.Hypervisor{cloudKind, firecrackerKind} {
		b := fakeBench(t, kind)
		i := newInstance("1-1", 1)
		b.must(vmm.Start, i, b.fakeVM(kind, i.UID, "fake.mute=1"))
		b.awaitConsole(i.UID, "tick 1 ")
		for _, verb := range []vmm.Verb{vmm.Stop, vmm.Pause, vmm.Resume} {
			if err := b.doVerb(verb, i, nil); err == nil {
				t.Errorf("%v: %v was done", kind, verb)
			}
		}
		b.must(vmm.Kill, i, nil)
		b.awaitExit(i, driver.Killed)
	}
}

// An unknown request ends the fake, so no test can pass with one.
func TestFakeRejectsUnknownRequests(t *testing.T) {
	t.Parallel()
	for kind, call := range map[logv1.Hypervisor][2]string{
		cloudKind: {"PUT", "/api/v1/vm.boot"}, firecrackerKind: {"PUT", "/mmds"},
	} {
		b := fakeBench(t, kind)
		i := newInstance("1-1", 1)
		b.must(vmm.Start, i, b.fakeVM(kind, i.UID, ""))
		b.awaitReady(i)
		_ = httpvm.Client{Socket: filepath.Join(b.h.paths.runOf(i.UID), driver.APISocket)}.CallAPI(t.Context(), call[0], call[1], nil, nil)
		if e := b.awaitExit(i, driver.Crashed); e.Code != fakevmm.CodeViolation || !strings.Contains(b.readConsole(i.UID), "VIOLATION: "+call[0]+" "+call[1]) {
			t.Errorf("%+v", e)
		}
	}
}

// A cloud-hypervisor guest that reset while no daemon was running has run since, and is not ended.
func TestOnlyNewResetsEndVM(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, driver.EventsFile), []byte("{\"source\":\"vm\",\"event\":\"rebooting\"}\n\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r := &cloudhv.Resets{Path: filepath.Join(dir, driver.EventsFile), Warn: func(string, ...any) {}}
	r.SkipOldEvents()
	r.ShutDownIfReset(t.Context())
	if r.Reset {
		t.Error("an old reset counts")
	}
	f, err := os.OpenFile(r.Path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	fmt.Fprint(f, "{\n  \"source\": \"guest\",\n  \"event\": \"panic\"\n}\n\n{\n  \"source\": \"v") // the second event is incomplete
	r.ShutDownIfReset(t.Context())
	fmt.Fprint(f, "m\",\n  \"event\": \"rebooting\"\n}\n\n")
	r.ShutDownIfReset(t.Context())
	if !r.Reset || !r.Panicked {
		t.Errorf("%+v", r)
	}
	if e := r.ClassifyExit(shim.Exit{}, true, "Kernel panic - not syncing: x", driver.Dir{Run: dir}); e.Reason != driver.Panicked {
		t.Errorf("%+v", e)
	}

	// A flood of events drops the oldest, but does not hide a later reset.
	w, err := console.Append(r.Path, 1<<16)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	r = &cloudhv.Resets{Path: r.Path, Warn: func(string, ...any) {}}
	r.SkipOldEvents()
	for range 10_000 {
		fmt.Fprint(w, "{\n  \"source\": \"virtio-device\",\n  \"event\": \"reset\"\n}\n\n")
	}
	fmt.Fprint(w, "{\n  \"source\": \"vm\",\n  \"event\": \"rebooting\"\n}\n\n")
	if r.ShutDownIfReset(t.Context()); !r.Reset {
		t.Error("a reset after many events was not seen")
	}
}

// Each hypervisor's error format is parsed, and a timeout is distinguished from a closed socket.
func TestAPIErrorsAreParsed(t *testing.T) {
	t.Parallel()
	for answer, want := range map[string]string{
		`{"fault_message":"The requested operation is not supported"}`: "The requested operation is not supported",
		`["Error pausing VM","InvalidStateTransition"]`:                "Error pausing VM: InvalidStateTransition",
		"404 nothing": "404 nothing",
	} {
		if got := httpvm.ParseErrorBody([]byte(answer)); got != want {
			t.Errorf("%s: %q", answer, got)
		}
	}
	dir, err := os.MkdirTemp("", "bx")
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	l, err := net.Listen("unix", filepath.Join(dir, "a"))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := (httpvm.Client{Socket: filepath.Join(dir, "a")}).CallAPI(ctx, "GET", "/", nil, nil); !errors.Is(err, context.DeadlineExceeded) || httpvm.IsNotListening(err) {
		t.Error(err)
	}
	l.Close()
	if err := (httpvm.Client{Socket: filepath.Join(dir, "a")}).CallAPI(t.Context(), "GET", "/", nil, nil); !httpvm.IsNotListening(err) {
		t.Error(err)
	}
}

// A Nix VM is paused through its runner's own socket.
func TestNixVMPausesAndResumes(t *testing.T) {
	t.Parallel()
	b, s := nixBench(t)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	fake := filepath.Join(t.TempDir(), fakevmm.Firecracker)
	if err := os.Symlink(self, fake); err != nil {
		t.Fatal(err)
	}
	const config = `{"boot-source":{"kernel_image_path":"k","boot_args":"reboot=k blixard.tick=50ms"},"drives":[],"machine-config":{"vcpu_count":1,"mem_size_mib":64}}`
	s.script = map[string]string{
		"share/microvm/hypervisor": "firecracker",
		"microvm-run": fmt.Sprintf(`printf '\177ELF' > k; echo '%s' > c.json; rm -f a.sock; exec %s --id vm --api-sock a.sock --config-file c.json --log-path log --level Warning`,
			config, fake),
		"microvm-shutdown": "kill $MAINPID",
	}
	i := newInstance("1-1", 1)
	b.buildRunner(i, flakeVM("1-1", 1))
	b.must(vmm.Start, i, flakeVM("1-1", 1))
	b.awaitReady(i)
	r := rig{bench: b}
	r.awaitTicks(i.UID, 2)
	b.must(vmm.Pause, i, nil)
	b.must(vmm.Pause, i, nil)
	b.awaitReport("paused", i, func(v vmm.Report) bool { return v.Paused })
	r.assertSilent(t, i.UID)
	b.reopenHost()
	b.awaitReport("paused, after the daemon", i, func(v vmm.Report) bool { return v.Ready && v.Paused })
	ticks := r.lastTick(i.UID)
	b.must(vmm.Resume, i, nil)
	r.awaitTicks(i.UID, ticks+2)
	b.must(vmm.Pause, i, nil)
	b.must(vmm.Stop, i, nil)
	b.awaitDown(i)
}
