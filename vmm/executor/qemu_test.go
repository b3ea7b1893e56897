package executor

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/guest/testparams"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestInvalidImageIsRejectedWithReason(t *testing.T) {
	kernel := &blixardv1.ImageRef{Digest: strings.Repeat("a", 64), SizeBytes: 1}
	for want, image := range map[string]*blixardv1.BootImage{
		"no kernel":          {},
		"control character":  {Kernel: kernel, Cmdline: "a\nb"},
		"a disk's name":      {Kernel: kernel, Disks: []*blixardv1.Disk{{Name: "../x", SizeBytes: 1 << 20}}},
		"neither":            {Kernel: kernel, Disks: []*blixardv1.Disk{{Name: "x"}}},
		"more than the size": {Kernel: kernel, Disks: []*blixardv1.Disk{{Name: "x", SizeBytes: 1 << 20, Source: &blixardv1.ImageRef{SizeBytes: 2 << 20}}}},
		"out of range":       {Kernel: kernel, Disks: []*blixardv1.Disk{{Name: "x", SizeBytes: 1 << 63}}},
		"two disks":          {Kernel: kernel, Disks: []*blixardv1.Disk{{Name: "x", SizeBytes: 1 << 20}, {Name: "x", SizeBytes: 1 << 20}}},
	} {
		_, err := images{}.RequiredArtifacts(&logv1.Assignment{Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: image}}})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", want, err)
		}
	}
}

// guestBench is a bench with a real kernel and initrd, from scripts/setup.

type guestBench struct {
	*bench
	kernel, initrd *blixardv1.ImageRef
}

func newGuestBench(t testing.TB, change ...func(*Config)) guestBench {
	t.Helper()
	testtier.SkipIfQuick(t, "QEMU")
	cache := testtier.CacheDir()
	kernel, err := os.ReadFile(filepath.Join(cache, "vmlinuz"))
	if err != nil {
		t.Skipf("no kernel: run scripts/setup (%v)", err)
	}
	if unpacked, err := os.ReadFile(filepath.Join(cache, "vmlinux")); err == nil && os.Getenv("BLIXARD_VMMS") != "" {
		kernel = unpacked // otherwise two of the hypervisors would unpack it at each start
	}
	initrd, err := os.ReadFile(filepath.Join(cache, "initrd"))
	if err != nil {
		t.Skipf("no guest: run scripts/setup (%v)", err)
	}
	b := newBench(t, change...)
	if _, err := exec.LookPath("qemu-system-x86_64"); err != nil && b.cfg.allowsHypervisor(blixardv1.Hypervisor_HYPERVISOR_QEMU) {
		t.Skip("no QEMU: run scripts/setup")
	}
	return guestBench{b, b.putArtifact(kernel), b.putArtifact(initrd)}
}

func (b guestBench) imageVM(uid, cmdline string) *logv1.Assignment {
	a := scriptVM(uid, "")
	a.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_QEMU
	a.Spec = &blixardv1.VMSpec{MemoryBytes: 128 << 20, Vcpus: 1, Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{
		Kernel: b.kernel, Initrd: b.initrd, Cmdline: cmdline,
	}}}
	return a
}

// BenchmarkIdleGuest measures the CPU usage of an idle guest, with the default, a fast and a very
// slow heartbeat. Run it several times with -benchtime=1x on an idle machine.
func BenchmarkIdleGuest(t *testing.B) {
	for _, vcpus := range []uint32{1, 2} {
		for _, tick := range []time.Duration{testparams.DefaultTick, time.Second, time.Hour} {
			t.Run(fmt.Sprintf("vcpus=%d/tick=%s", vcpus, tick), func(t *testing.B) {
				b := newGuestBench(t)
				i := newInstance("1-1", 1)
				a := b.imageVM("1-1", "blixard.tick="+tick.String())
				a.Spec.Vcpus = vcpus
				b.must(vmm.Start, i, a)
				b.awaitConsole("1-1", "up name=")
				time.Sleep(10 * time.Second) // let the boot activity end
				pid := b.queryShim(i).VM.PID
				used := cpuTime(t, pid)
				begin := time.Now()
				for range t.N {
					time.Sleep(30 * time.Second)
				}
				t.ReportMetric(100*float64(cpuTime(t, pid)-used)/float64(time.Since(begin)), "%core")
				b.must(vmm.Kill, i, nil)
			})
		}
	}
}

// cpuTime returns the CPU time of all threads of a process.
func cpuTime(t testing.TB, pid int) (sum time.Duration) {
	files, _ := filepath.Glob("/proc/" + strconv.Itoa(pid) + "/task/*/schedstat")
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			continue // the thread has exited
		}
		ns, err := strconv.ParseInt(strings.Fields(string(text))[0], 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		sum += time.Duration(ns)
	}
	return sum
}

func TestInvalidKernelFailsBuildOrBoot(t *testing.T) {
	t.Parallel()
	b := newGuestBench(t)
	a := b.imageVM("1-1", "")
	a.Spec.GetBoot().Kernel = b.putArtifact([]byte(strings.Repeat("no kernel ", 1000)))
	i := newInstance("1-1", 1)
	if err := b.doVerb(vmm.Build, i, a); err == nil || !strings.Contains(err.Error(), "not a Linux kernel") {
		t.Error(err)
	}
	// QEMU rejects a file that only has the right magic number.
	a.Spec.GetBoot().Kernel = b.putArtifact([]byte("\x7fELF and then something else entirely"))
	b.must(vmm.Start, i, a)
	e := b.awaitExit(i, vocab.BootFailed)
	if !strings.Contains(e.Message, "kernel") && !strings.Contains(e.Message, "qemu") {
		t.Errorf("QEMU's own words are missing: %+v", e)
	}
}

func TestFullDiskFailsStartWithoutPartialDisk(t *testing.T) {
	t.Parallel()
	b := newGuestBench(t)
	full := fullDisk(t)
	if full == "" {
		t.Skip("no tmpfs can be mounted here (needs root)")
	}
	b.h.Close()
	b.cfg.StateDir = full
	b.openHost()
	a := b.imageVM("1-1", "")
	big := make([]byte, 8<<20)
	for i := range big {
		big[i] = byte(i>>8) | 1
	}
	a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "root", Source: b.putArtifact(big)}}
	i := newInstance("1-1", 1)
	err := b.doVerb(vmm.Start, i, a)
	if err == nil || !strings.Contains(err.Error(), "not enough disk space") {
		t.Fatal(err)
	}
	b.awaitExit(i, vocab.StartFailed)
	if left, _ := os.ReadDir(b.h.volumes.Dir()); len(left) != 0 {
		t.Errorf("left %v", left)
	}
	b.must(vmm.Remove, i, nil)
	if !shimclient.Dead(b.h.paths.runOf("1-1")) {
		t.Error("something is alive")
	}
}

// The same guest has disks, a network, the balloon and the power button on q35.
func TestQ35SupportsAllDevices(t *testing.T) {
	t.Parallel()
	r := qemuRig(t)
	i := newInstance("q35", 1)
	a := r.vm("q35", "")
	a.Spec.Machine = blixardv1.Machine_MACHINE_Q35
	a.Spec.GetBoot().Cmdline += " blixard.note=own"
	a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "own", SizeBytes: 16 << 20}}
	address := r.publishEcho(a)
	r.must(vmm.Start, i, a)
	r.awaitConsole(i.UID, "disk own has a note now")
	r.awaitConsole(i.UID, "net eth0 10.210.0.2/16")
	r.awaitConsole(i.UID, "up name=vm-q35")
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", r.hypervisorPID(i)))
	if err != nil || !strings.Contains(string(b), "\x00q35,") || strings.Contains(string(b), "\x00-append") {
		t.Errorf("it runs %q (%v)", b, err)
	}
	if err := checkEcho(address); err != nil {
		t.Error(err)
	}
	boot := a.Spec.MemoryMiB()
	a.Spec.MemoryBytes -= 16 << 20
	r.resize(i, a)
	r.awaitReport("less memory", i, func(v vmm.Report) bool { return v.MemoryMiB == boot-16 })
	r.must(vmm.Pause, i, a)
	r.must(vmm.Stop, i, a)
	if e := r.awaitExit(i, vocab.Exited); e.Code != 0 {
		t.Error(e)
	}
	r.must(vmm.Remove, i, nil)
}
