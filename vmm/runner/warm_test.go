package runner

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shims"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/testtier"
)

// awaitSavedBoot waits until the VM's boot is saved, and returns its manifest.
func (b *bench) awaitSavedBoot(uid string) *storage.Manifest {
	b.t.Helper()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(20 * time.Millisecond) {
		if m, _, err := storage.ReadManifest(b.h.boots.Dir(uid)); err == nil {
			return m
		}
		if time.Now().After(end) {
			b.t.Fatalf("its boot was not saved; console: %s", b.readConsole(uid))
		}
	}
}

// After the first boot, each start resumes the saved boot with the right identity, clock and a new
// random seed. If QEMU rejects the saved boot, the VM starts cold.
func TestWarmStartResumesSavedBoot(t *testing.T) {
	t.Parallel()
	r := qemuRig(t)
	i, a := newInstance("c-warm", 1), r.vm("c-warm", "")
	a.Spec.Warm = true
	start := func(warm bool) {
		t.Helper()
		mark := len(r.readConsole(i.UID))
		r.must(vmm.Start, i, a)
		r.awaitReport("started", i, func(v vmm.Report) bool { return v.Ready && !v.Paused && v.Warm == warm })
		r.awaitConsoleFrom(i.UID, mark, "tick ")
		if booted := strings.Contains(r.readConsole(i.UID)[mark:], "up name="); booted == warm {
			t.Fatalf("attempt %d: booted: %t", i.Attempt, booted)
		}
	}
	end := func() {
		t.Helper()
		r.must(vmm.Kill, i, nil)
		r.awaitExit(i, driver.Killed)
		i.Attempt++
	}
	r.must(vmm.Build, i, a)
	start(false)
	m := r.awaitSavedBoot(i.UID)
	r.awaitTicks(i.UID, r.lastTick(i.UID)+3) // the guest continues after the save
	end()

	start(true)
	chance := r.awaitResync(i, "vm-c-warm")
	r.reopenHost()
	r.awaitReport("warm still", i, func(v vmm.Report) bool { return v.Ready && v.Warm })
	end()
	machine := r.h.installed(logv1.Hypervisor_HYPERVISOR_QEMU).driver.(*qemu.Driver).Machine()
	machine.TSCKHz += 10 // two measurements can differ
	r.h.changeQEMU(func(q *installedHypervisor) { q.driver = qemu.New(machine, r.h.cfg.Log) })
	start(true)
	if again := r.awaitResync(i, "vm-c-warm"); again == chance {
		t.Error("two starts draw alike:", again)
	}
	end()

	memory := filepath.Join(r.h.boots.Dir(i.UID), storage.MemoryFile)
	b, err := os.ReadFile(memory)
	if err != nil {
		t.Fatal(err)
	}
	// QEMU rejects this file, although its checksum matches.
	if err := os.WriteFile(memory, b[:len(b)/2], 0o600); err != nil {
		t.Fatal(err)
	}
	broken, dir := *m, r.h.boots.Dir(i.UID)
	if err := errors.Join(os.Remove(filepath.Join(dir, storage.ManifestName)), broken.Seal(t.Context(), dir)); err != nil {
		t.Fatal(err)
	}
	start(false)
	end()
	r.must(vmm.Remove, i, nil)
	if left, _ := os.ReadDir(r.h.boots.Dir("")); len(left) != 0 {
		t.Errorf("left %v", left)
	}
}

// A daemon exit during a warm start leaves a QEMU that still waits, or has exited. The next daemon
// reports Interrupted, and starts the VM cold despite the saved boot.
func TestInterruptedWarmStartRestartsCold(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	r := qemuRig(t)
	i, a := newInstance("1-1", 1), r.vm("1-1", "")
	a.Spec.Warm = true
	r.must(vmm.Start, i, a)
	r.awaitSavedBoot(i.UID)
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, driver.Killed)
	kept := t.TempDir()
	if err := os.CopyFS(kept, os.DirFS(r.h.boots.Dir(i.UID))); err != nil {
		t.Fatal(err)
	}
	at := r.h.paths.stateOf(i.UID)
	for _, half := range []bool{false, true} {
		i.Attempt++
		r.must(vmm.Receive, i, a) // waits like a warm start
		r.awaitReport("waiting", i, func(v vmm.Report) bool { return v.Liveness == vmm.Alive && v.Incoming == vmm.Listening })
		r.h.Close()
		rec, err := readRecord(at)
		if err != nil {
			t.Fatal(err)
		}
		rec.Incoming, rec.Warm, rec.Warming = false, true, true
		if err := rec.writeFile(at); err != nil {
			t.Fatal(err)
		}
		r.contract.Ordered(vmm.Action{Verb: vmm.Start, Instance: i}) // to match the modified record
		if half {
			c, err := net.Dial("unix", filepath.Join(r.h.paths.runOf(i.UID), driver.IncomingSocket))
			if err != nil {
				t.Fatal(err)
			}
			if _, err := c.Write([]byte("QEVM\x00\x00\x00\x03")); err != nil {
				t.Fatal(err)
			}
			c.Close()
			for end := time.Now().Add(waitTimeout); !shims.Dead(r.h.paths.runOf(i.UID)); time.Sleep(20 * time.Millisecond) {
				if time.Now().After(end) {
					t.Fatal("QEMU continues waiting for a guest of which it has got half")
				}
			}
		}
		r.openHost()
		if e := r.awaitDown(i).Exit; e == nil || e.Reason != driver.Interrupted {
			t.Errorf("half of it was there: %t: it ended with %+v", half, e)
		}
	}
	i.Attempt++
	_ = os.RemoveAll(r.h.boots.Dir(i.UID)) // the second start above has removed the saved boot
	if err := os.CopyFS(r.h.boots.Dir(i.UID), os.DirFS(kept)); err != nil {
		t.Fatal(err)
	}
	r.must(vmm.Start, i, a)
	r.awaitReport("booted", i, func(v vmm.Report) bool { return v.Ready && !v.Warm })
}

// The key covers everything that the guest's memory depends on, but not the attempt.
func TestBootKeyIgnoresOnlyAttempt(t *testing.T) {
	h := new(Host)
	h.changeQEMU(func(q *installedHypervisor) { q.version = "7.2" })
	v := &vm{h: h, rec: &record{Hypervisor: logv1.Hypervisor_HYPERVISOR_QEMU}, paths: driver.Dir{State: t.TempDir()}}
	disk := storage.DiskPath(v.paths.State, "seed")
	if err := os.MkdirAll(filepath.Dir(disk), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(disk, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	machine := qemu.Machine{Program: "qemu"}
	image := &logv1.Image{Kernel: &logv1.Artifact{Digest: "k"}, Initrd: &logv1.Artifact{Digest: "i"}, Disks: []*logv1.Disk{{Name: "seed", ReadOnly: true, Source: &logv1.Artifact{Digest: "d"}}}}
	b := driver.Boot{Name: "web", Instance: shim.Instance{UID: "1-9", Attempt: 1}, VCPUs: 1, MemoryMiB: 128, Kernel: "/k", Image: &logv1.Image{Cmdline: "a"}}
	b.Dir.Run = t.TempDir()
	var generation uint32
	key := func() string {
		t.Helper()
		d := qemu.New(machine, slog.New(slog.DiscardHandler))
		c, err := d.PrepareCommand(t.Context(), b)
		if err != nil {
			t.Fatal(err)
		}
		a := vmm.Action{Instance: b.Instance, Assignment: &logv1.Assignment{SpecGeneration: generation, Spec: &logv1.VMSpec{Source: &logv1.VMSpec_Image{Image: image}}}}
		k, err := v.bootKey(d, a, c)
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	first := key()
	b.Instance.Attempt = 12
	if key() != first {
		t.Error("the attempt is in it")
	}
	seen := map[string]string{first: "nothing"}
	for _, c := range []struct {
		what   string
		change func()
	}{
		{"name", func() { b.Name = "web2" }},
		{"spec", func() { generation++ }},
		{"uid", func() { b.Instance.UID = "1-10" }},
		{"vcpus", func() { b.VCPUs = 2 }},
		{"memory", func() { b.MemoryMiB = 256 }},
		{"cmdline", func() { b.Image.Cmdline = "b" }},
		{"nic", func() { b.NICs = []network.NIC{{MAC: "52:54:00:00:00:01"}} }},
		{"kernel", func() { image.Kernel.Digest = "k2" }},
		{"initrd", func() { image.Initrd.Digest = "i2" }},
		{"disk", func() { image.Disks[0].Source.Digest = "d2" }},
		{"disk's file", func() { _ = os.Chtimes(disk, time.Time{}, time.Unix(1, 0)) }},
		{"version", func() { h.changeQEMU(func(q *installedHypervisor) { q.version = "9.0" }) }},
		{"machine", func() { b.Q35 = true }},
		{"accelerator", func() { machine.KVM = true }},
	} {
		c.change()
		k := key()
		if same, ok := seen[k]; ok {
			t.Errorf("the key after another %s is that after another %s", c.what, same)
		}
		seen[k] = c.what
	}
}

// BenchmarkWarmStart measures the time from Start to the guest's first tick, and to the agent's
// first response.
func BenchmarkWarmStart(t *testing.B) {
	for _, warm := range []bool{false, true} {
		t.Run(fmt.Sprintf("warm=%t", warm), func(t *testing.B) {
			b := newGuestBench(t)
			i, a := newInstance("1-1", 1), b.imageVM("1-1", "blixard.tick=50ms")
			a.Spec.Warm = warm
			b.must(vmm.Start, i, a)
			b.awaitConsole(i.UID, "tick ")
			if warm {
				t.Logf("paused %d ms while its boot was saved", b.awaitSavedBoot(i.UID).PausedMs)
			}
			var word, answer time.Duration
			for t.Loop() {
				b.must(vmm.Kill, i, nil)
				b.awaitExit(i, driver.Killed)
				i.Attempt++
				mark, begin := len(b.readConsole(i.UID)), time.Now()
				b.must(vmm.Start, i, a)
				b.awaitConsoleFrom(i.UID, mark, "tick ")
				word += time.Since(begin)
				for b.h.agents.Ping(t.Context(), b.h.paths.runOf(i.UID)) != nil {
					time.Sleep(5 * time.Millisecond)
				}
				answer += time.Since(begin)
				if got := b.awaitReport("up", i, func(r vmm.Report) bool { return r.Ready }); got.Warm != warm {
					t.Fatal(got)
				}
			}
			t.ReportMetric(float64(word.Milliseconds())/float64(t.N), "ms-first-word")
			t.ReportMetric(float64(answer.Milliseconds())/float64(t.N), "ms-agent")
			b.must(vmm.Kill, i, nil)
		})
	}
}

// changeQEMU changes what a host has found of QEMU.
func (h *Host) changeQEMU(change func(*installedHypervisor)) {
	h.toolsMu.Lock()
	defer h.toolsMu.Unlock()
	t := *cmp.Or(h.tools.Load(), new(tools))
	q := t.hypervisors[logv1.Hypervisor_HYPERVISOR_QEMU]
	change(&q)
	t.hypervisors = map[logv1.Hypervisor]installedHypervisor{logv1.Hypervisor_HYPERVISOR_QEMU: q}
	h.tools.Store(&t)
}
