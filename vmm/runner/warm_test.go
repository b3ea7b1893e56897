package runner

import (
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
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/network"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shims"
	"github.com/blixard/blixard/vmm/storage"
)

// awaitSavedBoot waits until the VM's boot is saved, and returns its manifest.
func (b *bench) awaitSavedBoot(uid string) *storage.Manifest {
	b.t.Helper()
	for end := time.Now().Add(waitTimeout); ; time.Sleep(20 * time.Millisecond) {
		if m, _, err := storage.ReadManifest(b.h.boots.dirOf(uid)); err == nil {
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
	r.h.drivers[logv1.Hypervisor_HYPERVISOR_QEMU].(*qemu.Driver).Machine.TSCKHz += 10 // two measurements can differ
	start(true)
	if again := r.awaitResync(i, "vm-c-warm"); again == chance {
		t.Error("two starts draw alike:", again)
	}
	end()

	memory := filepath.Join(r.h.boots.dirOf(i.UID), storage.MemoryFile)
	b, err := os.ReadFile(memory)
	if err != nil {
		t.Fatal(err)
	}
	// QEMU rejects this file, although its checksum matches.
	if err := os.WriteFile(memory, b[:len(b)/2], 0o600); err != nil {
		t.Fatal(err)
	}
	broken := *m
	broken.Files = nil
	all, err := storage.ChecksumFiles(t.Context(), r.h.boots.dirOf(i.UID))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range all {
		if f.Name == storage.MemoryFile {
			broken.Files = append(broken.Files, f)
		}
	}
	if err := storage.WriteManifest(r.h.boots.dirOf(i.UID), &broken); err != nil {
		t.Fatal(err)
	}
	start(false)
	end()
	r.must(vmm.Remove, i, nil)
	if left, _ := os.ReadDir(r.h.boots.dir); len(left) != 0 {
		t.Errorf("left %v", left)
	}
}

// A daemon exit during a warm start leaves a QEMU that still waits, or has exited. The next daemon
// reports Interrupted, and starts the VM cold despite the saved boot.
func TestInterruptedWarmStartRestartsCold(t *testing.T) {
	t.Parallel()
	r := qemuRig(t)
	i, a := newInstance("1-1", 1), r.vm("1-1", "")
	a.Spec.Warm = true
	r.must(vmm.Start, i, a)
	r.awaitSavedBoot(i.UID)
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, driver.Killed)
	kept := t.TempDir()
	if err := os.CopyFS(kept, os.DirFS(r.h.boots.dirOf(i.UID))); err != nil {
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
					t.Fatal("QEMU goes on waiting for a guest of which it has got half")
				}
			}
		}
		r.openHost()
		if e := r.awaitDown(i).Exit; e == nil || e.Reason != driver.Interrupted {
			t.Errorf("half of it was there: %t: it ended with %+v", half, e)
		}
	}
	i.Attempt++
	_ = os.RemoveAll(r.h.boots.dirOf(i.UID)) // the second start above has removed the saved boot
	if err := os.CopyFS(r.h.boots.dirOf(i.UID), os.DirFS(kept)); err != nil {
		t.Fatal(err)
	}
	r.must(vmm.Start, i, a)
	r.awaitReport("booted", i, func(v vmm.Report) bool { return v.Ready && !v.Warm })
}

// The key covers everything that the guest's memory depends on, but not the attempt.
func TestBootKeyIgnoresOnlyAttempt(t *testing.T) {
	h := &Host{versions: map[logv1.Hypervisor]string{logv1.Hypervisor_HYPERVISOR_QEMU: "7.2"}}
	v := &vm{h: h, rec: &record{Hypervisor: logv1.Hypervisor_HYPERVISOR_QEMU}, paths: driver.Dir{State: t.TempDir()}}
	disk := storage.DiskPath(v.paths.State, "seed")
	if err := os.MkdirAll(filepath.Dir(disk), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(disk, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	d := &qemu.Driver{Machine: qemu.Machine{Program: "qemu"}}
	image := &logv1.Image{Kernel: &logv1.Artifact{Digest: "k"}, Initrd: &logv1.Artifact{Digest: "i"}, Disks: []*logv1.Disk{{Name: "seed", ReadOnly: true, Source: &logv1.Artifact{Digest: "d"}}}}
	b := driver.Boot{Name: "web", Instance: shim.Instance{UID: "1-9", Attempt: 1}, VCPUs: 1, MemoryMiB: 128, Kernel: "/k", Image: &logv1.Image{Cmdline: "a"}}
	key := func() string {
		t.Helper()
		argv, err := d.Machine.BuildArgv(b)
		if err != nil {
			t.Fatal(err)
		}
		a := vmm.Action{Instance: b.Instance, Assignment: &logv1.Assignment{Spec: &logv1.VMSpec{Source: &logv1.VMSpec_Image{Image: image}}}}
		c := driver.Command{Argv: argv}
		if err := qemu.MoveKernelArgs(&c, filepath.Join(v.paths.State, driver.QemuConfig)); err != nil {
			t.Fatal(err)
		}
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
		{"uid", func() { b.Instance.UID = "1-10" }},
		{"vcpus", func() { b.VCPUs = 2 }},
		{"memory", func() { b.MemoryMiB = 256 }},
		{"cmdline", func() { b.Image.Cmdline = "b" }},
		{"nic", func() { b.NICs = []network.NIC{{MAC: "52:54:00:00:00:01", User: true}} }},
		{"kernel", func() { image.Kernel.Digest = "k2" }},
		{"initrd", func() { image.Initrd.Digest = "i2" }},
		{"disk", func() { image.Disks[0].Source.Digest = "d2" }},
		{"disk's file", func() { _ = os.Chtimes(disk, time.Time{}, time.Unix(1, 0)) }},
		{"version", func() { h.versions[logv1.Hypervisor_HYPERVISOR_QEMU] = "9.0" }},
		{"machine", func() { b.Q35 = true }},
		{"accelerator", func() { d.Machine.KVM = true }},
	} {
		c.change()
		k := key()
		if same, ok := seen[k]; ok {
			t.Errorf("the key after another %s is that after another %s", c.what, same)
		}
		seen[k] = c.what
	}
}

// The cache evicts the least recently used boot, and never returns one that is damaged or has
// another key. Opening it removes stale and incomplete boots.
func TestSavedBootsAreBounded(t *testing.T) {
	all := t.TempDir()
	b := &boots{}
	if err := b.openCache(all, "today", nil); err != nil {
		t.Fatal(err)
	}
	keep := func(uid string, age time.Duration) {
		t.Helper()
		tmp := b.dirOf(uid) + storage.NewSuffix
		if err := os.Mkdir(tmp, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := storage.WriteManifest(tmp, &storage.Manifest{Key: uid}); err != nil {
			t.Fatal(err)
		}
		when := time.Now().Add(-age)
		if err := os.Chtimes(filepath.Join(tmp, storage.ManifestFile), when, when); err != nil {
			t.Fatal(err)
		}
		if err := b.commitBoot(tmp, uid); err != nil {
			t.Fatal(err)
		}
	}
	for n := range vmm.MostBoots {
		keep(fmt.Sprintf("1-%d", n), time.Hour-time.Duration(n)*time.Minute)
	}
	if dir, err := b.lookupBoot(t.Context(), "1-0", "1-0"); dir == "" || err != nil {
		t.Fatal(dir, err)
	}
	if dir, err := b.lookupBoot(t.Context(), "1-1", "another"); dir != "" || err != nil {
		t.Error("used with another key:", dir, err)
	}
	if err := os.WriteFile(filepath.Join(b.dirOf("1-4"), storage.MemoryFile), []byte("tick"), 0o600); err != nil {
		t.Fatal(err)
	}
	all4, err := storage.ChecksumFiles(t.Context(), b.dirOf("1-4"))
	if err != nil {
		t.Fatal(err)
	}
	whole := &storage.Manifest{Key: "1-4", Files: all4[len(all4)-1:]}
	if whole.Files[0].Name != storage.MemoryFile {
		t.Fatal(whole.Files)
	}
	if err := storage.WriteManifest(b.dirOf("1-4"), whole); err != nil {
		t.Fatal(err)
	}
	if dir, err := b.lookupBoot(t.Context(), "1-4", "1-4"); dir == "" || err != nil {
		t.Error(dir, err)
	}
	if err := os.WriteFile(filepath.Join(b.dirOf("1-4"), storage.MemoryFile), []byte("tock"), 0o600); err != nil {
		t.Fatal(err)
	}
	if dir, err := b.lookupBoot(t.Context(), "1-4", "1-4"); dir != "" || err == nil {
		t.Error("a damaged one is used:", dir)
	}
	keep("1-99", 0)
	for uid, want := range map[string]bool{"1-0": true, "1-1": false, "1-2": true, "1-99": true} {
		if _, err := os.Stat(b.dirOf(uid)); (err == nil) != want {
			t.Errorf("%s is kept: %t", uid, !want)
		}
	}
	if err := os.Mkdir(b.dirOf("1-0")+storage.NewSuffix, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(b.dirOf("1-3"), storage.ManifestFile)); err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(filepath.Join(all, "yesterday", "1-0"), 0o700); err != nil {
		t.Fatal(err)
	}
	b = &boots{}
	if err := b.openCache(all, "today", []string{"1-0", "1-3"}); err != nil {
		t.Fatal(err)
	}
	left, _ := filepath.Glob(filepath.Join(all, "*", "*"))
	if len(left) != 1 || left[0] != b.dirOf("1-0") {
		t.Errorf("left %v", left)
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
				for b.h.agents.Ping(t.Context(), filepath.Join(b.h.paths.runOf(i.UID), driver.AgentSocket)) != nil {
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
