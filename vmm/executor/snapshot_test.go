package executor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/httpvm"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/testtier"
)

// A snapshot captures memory and disk at one moment, and the guest continues. A restore resumes both
// from that moment. The restore happens once: after a later crash, the VM boots with its newer data.
func testSnapshot(t *testing.T, r rig) {
	i := newInstance("c-snap", 1)
	a := r.vm("c-snap", "")
	a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 8 << 20}}
	r.must(vmm.Build, i, a)
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	r.awaitConsole(i.UID, "tick 2 ")
	r.writeDiskWord(i.UID, "before")
	earlier := r.lastTick(i.UID)
	done, err := r.doAction(vmm.Action{Verb: vmm.Snapshot, Instance: i, Assignment: a, Snapshot: "1-50"})
	if err != nil || done.Image.GetSizeBytes() == 0 || done.Image.GetSha256() == "" || done.Image.GetVersion() == "" {
		t.Fatal(done.Image, err)
	}
	t.Logf("%d KiB, paused %d ms", done.Image.SizeBytes>>10, done.Image.PausedMs)
	if size := hostfs.Usage(vfs.OS, r.h.snapshots.Dir("1-50")); size >= int64(a.Spec.MemoryMiB())<<20 {
		t.Errorf("the snapshot uses %d MiB: it has the pages of zeros", size>>20)
	}
	taken := r.lastTick(i.UID)
	r.awaitTicks(i.UID, taken+20)
	if strings.Count(r.readConsole(i.UID), "up name=") != 1 {
		t.Error("the VM was restarted")
	}
	again, err := r.doAction(vmm.Action{Verb: vmm.Snapshot, Instance: i, Assignment: a, Snapshot: "1-50"})
	if err != nil || again.Image.GetSha256() != done.Image.GetSha256() {
		t.Error("asked again for what is there:", again.Image, err)
	}
	r.writeDiskWord(i.UID, "after")
	later := r.lastTick(i.UID)
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)

	from := &logv1.RestoreFrom{Uid: "1-50", Name: "snap", Index: 60, Memory: true}
	i.Attempt = 2
	mark := len(r.readConsole(i.UID))
	if _, err := r.doAction(vmm.Action{Verb: vmm.Start, Instance: i, Assignment: a, Restore: from}); err != nil {
		t.Fatal(err)
	}
	r.awaitReport("restored", i, func(v vmm.Report) bool { return v.Ready && !v.Paused && v.Restored == 60 })
	r.awaitConsoleFrom(i.UID, mark, "tick ")
	first := r.firstTick(i.UID, mark)
	if first < earlier || first > taken+1 || first >= later {
		t.Errorf("it continues at tick %d; the snapshot was taken between %d and %d, and it was killed at %d", first, earlier, taken, later)
	}
	if s := r.readDiskWord(i.UID); s != "before" {
		t.Errorf("the disk holds %q", s)
	}
	var chance []string
	if r.agent {
		chance = append(chance, r.awaitResync(i, "vm-c-snap"))
	}
	if _, err := os.Stat(filepath.Join(r.h.volumes.RevertsDir(), i.UID)); err == nil {
		t.Error("the disks from before are still there")
	}

	r.writeDiskWord(i.UID, "since")
	killProcess(t, r.hypervisorPID(i))
	r.awaitExit(i, vocab.Crashed)
	r.reopenHost()
	r.awaitReport("known to be restored", i, func(v vmm.Report) bool { return v.Restored == 60 })
	i.Attempt = 3
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	r.awaitConsole(i.UID, "attempt=3")
	if s := r.readDiskWord(i.UID); s != "since" {
		t.Errorf("the disk holds %q", s)
	}
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	r.must(vmm.Remove, i, nil)

	// A hypervisor that opens the paths in its snapshot must not find the disk of the original.
	if err := os.Remove(r.ownDisk(i.UID, "data")); err != nil {
		t.Fatal(err)
	}

	// Clone the removed VM from its snapshot twice, each with its own disks. The clone with memory
	// starts paused, and is resumed after a daemon restart. The other clone boots.
	clone := func(uid string, memory bool) shim.Instance {
		t.Helper()
		c := newInstance(uid, 1)
		b := r.vm(uid, "")
		b.Spec.GetBoot().Disks = a.Spec.GetBoot().Disks
		b.Paused = memory
		if _, err := r.doAction(vmm.Action{Verb: vmm.Start, Instance: c, Assignment: b, Restore: &logv1.RestoreFrom{Uid: "1-50", Name: "snap", Index: 65, Memory: memory, Clone: true}}); err != nil {
			t.Fatal(err)
		}
		r.awaitReport("a clone", c, func(v vmm.Report) bool { return v.Ready && v.Paused == memory && v.Restored == 65 })
		if memory {
			r.reopenHost()
			r.awaitReport("paused still", c, func(v vmm.Report) bool { return v.Ready && v.Paused })
			if strings.Contains(r.readConsole(uid), "tick ") {
				t.Error("it has gone on")
			}
			r.must(vmm.Resume, c, b)
		}
		r.awaitConsole(uid, "tick ")
		if s := r.readDiskWord(uid); s != "before" {
			t.Errorf("the disk holds %q", s)
		}
		if booted := strings.Contains(r.readConsole(uid), "up name="); booted == memory {
			t.Errorf("booted: %t", booted)
		}
		return c
	}
	c := clone("c-clone", true)
	if n := r.firstTick(c.UID, 0); n < earlier || n > taken+1 {
		t.Errorf("the clone continues at tick %d", n)
	}
	if r.agent {
		if chance = append(chance, r.awaitResync(c, "vm-c-clone")); chance[0] == chance[1] {
			t.Errorf("two guests of one snapshot draw alike: %q", chance)
		}
	}
	i = clone("c-boots", false)
	r.writeDiskWord(i.UID, "since")
	for _, c := range []shim.Instance{c, i} {
		r.must(vmm.Kill, c, nil)
		r.awaitExit(c, vocab.Killed)
	}
	r.must(vmm.Remove, c, nil)

	r.sendAction(vmm.Action{ID: 999, Verb: vmm.KeepSnapshots, Host: r.hostEpoch(), Keep: &vmm.KeepList{Generation: 1, Revision: 49, UIDs: []string{"1-50"}}})
	r.awaitObserved("a list from before it", func(o vmm.Observed) bool { return o.Kept == 49 && o.Missing == nil })
	if _, _, err := storage.ReadManifest(vfs.OS, r.h.snapshots.Dir("1-50")); err != nil {
		t.Error("a list from before it was taken has removed it:", err)
	}
	r.sendAction(vmm.Action{ID: 1000, Verb: vmm.KeepSnapshots, Host: r.hostEpoch(), Keep: &vmm.KeepList{Generation: 1, Revision: 70, UIDs: []string{"1-60"}}})
	r.awaitObserved("its end, and what is missing", func(o vmm.Observed) bool { return o.Kept == 70 && slices.Equal(o.Missing, []string{"1-60"}) })
	if left, _ := os.ReadDir(r.h.snapshots.Dir("")); len(left) != 0 {
		t.Errorf("left %v", left)
	}
	i.Attempt++
	from.Index = 80
	if _, err := r.doAction(vmm.Action{Verb: vmm.Start, Instance: i, Assignment: a, Restore: from}); err == nil || !strings.Contains(err.Error(), "files of the snapshot are missing") {
		t.Error(err)
	}
	if s := r.readDiskWord(i.UID); s != "since" {
		t.Errorf("a restore that failed has left %q on the disk", s)
	}
	r.must(vmm.Remove, i, nil)
}

// awaitResync checks that a restored guest gets its name and the time, and returns a random value
// from the guest.
func (r rig) awaitResync(i shim.Instance, name string) string {
	r.t.Helper()
	r.awaitConsole(i.UID, fmt.Sprintf("restored name=%s uid=%s attempt=%d clock=+", name, i.UID, i.Attempt))
	run := func(argv ...string) string {
		r.t.Helper()
		ctx, cancel := context.WithTimeout(r.t.Context(), waitTimeout)
		defer cancel()
		out, err := runInGuest(ctx, r.h, i.UID, argv...)
		if err != nil {
			r.t.Fatal(argv, out, err)
		}
		return strings.TrimSpace(out)
	}
	before := time.Now()
	now, err := time.Parse(time.RFC3339Nano, run("date"))
	late := time.Until(now)
	if early := before.Sub(now); err != nil || early > 3*time.Second || late > time.Second {
		r.t.Errorf("its clock is %v, and it is %v (%v)", now, before, err)
	}
	if got := run("cat", "/proc/sys/kernel/hostname"); got != name {
		r.t.Errorf("its host name is %q", got)
	}
	for end := time.Now().Add(waitTimeout); ; time.Sleep(20 * time.Millisecond) { // the record must show the resync as done
		rec, err := readRecord(r.h.paths.stateOf(i.UID))
		if err == nil && rec.ResyncName == "" {
			break
		}
		if time.Now().After(end) {
			r.t.Fatal("it is to be told still:", rec, err)
		}
	}
	return run("cat", "/proc/sys/kernel/random/uuid")
}

// firstTick returns the first tick after an offset in the console log.
func (b *bench) firstTick(uid string, mark int) int {
	b.t.Helper()
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if ticks := completeTicks(b.readConsole(uid)[mark:]); len(ticks) > 0 {
			return ticks[0]
		}
	}
	b.t.Fatalf("the console has no complete tick: %s", b.readConsole(uid)[mark:])
	return 0
}

// writeDiskWord writes a string directly into a VM's disk file.
func (b *bench) writeDiskWord(uid, word string) {
	b.t.Helper()
	f, err := os.OpenFile(b.ownDisk(uid, "data"), os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteAt([]byte(fmt.Sprintf("%-16s", word)), 4096)
		f.Close()
	}
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *bench) readDiskWord(uid string) string {
	b.t.Helper()
	f, err := os.Open(b.ownDisk(uid, "data"))
	if err != nil {
		b.t.Fatal(err)
	}
	defer f.Close()
	buf := make([]byte, 16)
	if _, err := f.ReadAt(buf, 4096); err != nil {
		b.t.Fatal(err)
	}
	return strings.TrimRight(string(buf), " ")
}

// savers are the drivers that support snapshots.
var savers = []struct {
	name   string
	rig    func(*testing.T) rig
	memory string // path of the memory file in a snapshot
}{
	{"qemu", qemuRig, storage.MemoryFile},
	{"cloud-hypervisor", cloudRig, storage.VMDir + "/memory-ranges"},
	{"firecracker", firecrackerRig, storage.VMDir + "/" + "memory"},
}

// The snapshot fails, and the guest continues.
func TestFullDiskFailsSnapshot(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	for _, s := range savers {
		t.Run(s.name, func(t *testing.T) {
			r := s.rig(t)
			full := fullDisk(t)
			if full == "" {
				t.Skip("no tmpfs can be mounted here (needs root)")
			}
			i := newInstance("1-1", 1)
			a := r.vm("1-1", "")
			r.h.Close()
			r.cfg.StateDir = full
			r.openHost()
			r.must(vmm.Start, i, a)
			r.awaitReady(i)
			r.awaitConsole(i.UID, "tick 2 ")
			if err := r.takeSnapshot(i, a); err == nil || !strings.Contains(err.Error(), "not enough disk space") {
				t.Error(err)
			}
			r.assertNoSnapshot()
			r.awaitTicks(i.UID, r.lastTick(i.UID)+3)
			r.must(vmm.Kill, i, nil)
		})
	}
}

// takeSnapshot takes the snapshot 1-50.
func (b *bench) takeSnapshot(i shim.Instance, a *logv1.Assignment) error {
	b.t.Helper()
	_, err := b.doAction(vmm.Action{Verb: vmm.Snapshot, Instance: i, Assignment: a, Snapshot: "1-50"})
	return err
}

// assertNoSnapshot checks that the snapshot directory is empty.
func (b *bench) assertNoSnapshot() {
	b.t.Helper()
	if left, _ := os.ReadDir(b.h.snapshots.Dir("")); len(left) != 0 {
		b.t.Errorf("left %v", left)
	}
}

// assertRestoreFails checks that restoring 1-50 fails, and leaves the VM's disk unchanged.
func (b *bench) assertRestoreFails(i *shim.Instance, a *logv1.Assignment, word string) {
	b.t.Helper()
	i.Attempt++
	_, err := b.doAction(vmm.Action{Verb: vmm.Start, Instance: *i, Assignment: a, Restore: &logv1.RestoreFrom{Uid: "1-50", Name: "snap", Index: 60, Memory: true}})
	if err == nil || !strings.Contains(err.Error(), word) {
		b.t.Errorf("%v, want %q", err, word)
	}
	if got := b.awaitDown(*i); got.Restored != 0 {
		b.t.Error("it counts as restored")
	}
	if s := b.readDiskWord(i.UID); s != "own" {
		b.t.Errorf("the disk holds %q", s)
	}
}

// A damaged or incompatible snapshot is rejected, and the VM keeps its disks.
func TestDamagedSnapshotIsNotRestored(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	for _, s := range savers {
		t.Run(s.name, func(t *testing.T) {
			r := s.rig(t)
			i := newInstance("1-1", 1)
			a := r.vm("1-1", "")
			a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 8 << 20}}
			r.must(vmm.Start, i, a)
			r.awaitConsole(i.UID, "tick 2 ")
			if err := r.takeSnapshot(i, a); err != nil {
				t.Fatal(err)
			}
			r.writeDiskWord(i.UID, "own")
			r.must(vmm.Kill, i, nil)
			r.awaitExit(i, vocab.Killed)
			dir := r.h.snapshots.Dir("1-50")
			m, _, err := storage.ReadManifest(vfs.OS, dir)
			if err != nil {
				t.Fatal(err)
			}
			manifested := func(change func(*storage.Manifest)) {
				t.Helper()
				other := *m
				change(&other)
				if err := vmdir.WriteJSON(dir, storage.ManifestName, &other); err != nil {
					t.Fatal(err)
				}
			}
			manifested(func(m *storage.Manifest) { m.Version = "0.9" })
			r.assertRestoreFails(&i, a, "taken by 0.9 on ")
			manifested(func(m *storage.Manifest) { m.Machine = "another" })
			r.assertRestoreFails(&i, a, "on another, and this host has")
			manifested(func(*storage.Manifest) {})
			memory, err := os.OpenFile(filepath.Join(dir, s.memory), os.O_RDWR, 0)
			if err != nil {
				t.Fatal(err)
			}
			defer memory.Close()
			st, err := memory.Stat()
			if err != nil {
				t.Fatal(err)
			}
			flip := func() {
				t.Helper()
				one := make([]byte, 1)
				_, err := memory.ReadAt(one, st.Size()/2)
				one[0] ^= 1
				if err == nil {
					_, err = memory.WriteAt(one, st.Size()/2)
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			flip()
			r.assertRestoreFails(&i, a, "is damaged")
			flip()
			if err := m.Verify(t.Context(), vfs.OS, dir); err != nil {
				t.Fatal(err)
			}
			// The checksums match, but the hypervisor cannot load the memory.
			if err := memory.Truncate(st.Size() / 2); err != nil {
				t.Fatal(err)
			}
			r.updateChecksums(t, "1-50")
			r.assertRestoreFails(&i, a, "resume from the snapshot")
			i.Attempt++
			r.must(vmm.Start, i, a)
			r.awaitReady(i)
			r.must(vmm.Kill, i, nil)
		})
	}
}

// A hypervisor that fails, crashes or hangs during a save leaves no snapshot. A surviving guest
// continues.
func TestHypervisorFailureLeavesNoSnapshot(t *testing.T) {
	defer func(d time.Duration) { driver.StallTimeout = d }(driver.StallTimeout)
	for _, s := range savers[1:] {
		t.Run(s.name, func(t *testing.T) {
			driver.StallTimeout = 20 * time.Second
			r := s.rig(t)
			if r.real {
				t.Skip("the real one does not do this when asked")
			}
			start := func(uid, word string) (shim.Instance, *logv1.Assignment) {
				i := newInstance(uid, 1)
				a := r.vm(uid, "")
				a.Spec.GetBoot().Cmdline += " " + word
				a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 8 << 20}}
				r.must(vmm.Start, i, a)
				r.awaitReady(i)
				r.awaitConsole(i.UID, "tick 1 ")
				return i, a
			}
			full, a := start("1-1", "fake.save=1")
			if err := r.takeSnapshot(full, a); err == nil || !strings.Contains(err.Error(), "can't save its guest") || !strings.Contains(err.Error(), "no space left on device") {
				t.Error(err)
			}
			r.assertNoSnapshot()
			r.awaitTicks(full.UID, r.lastTick(full.UID)+3)
			dies, a := start("1-2", "fake.save=2")
			if err := r.takeSnapshot(dies, a); err == nil {
				t.Error("what died has kept its guest")
			}
			r.awaitExit(dies, vocab.Crashed)
			r.assertNoSnapshot()
			hangs, a := start("1-3", "fake.save=3")
			driver.StallTimeout = 500 * time.Millisecond
			if err := r.takeSnapshot(hangs, a); !errors.Is(err, httpvm.ErrStalled) && (err == nil || !strings.Contains(err.Error(), httpvm.ErrStalled.Error())) {
				t.Error(err)
			}
			driver.StallTimeout = 20 * time.Second
			r.assertNoSnapshot()
			r.awaitTicks(hangs.UID, r.lastTick(hangs.UID)+3)

			i, a := start("1-4", "fake.load=1")
			if err := r.takeSnapshot(i, a); err != nil {
				t.Fatal(err)
			}
			r.writeDiskWord(i.UID, "own")
			r.must(vmm.Kill, i, nil)
			r.awaitExit(i, vocab.Killed)
			r.assertRestoreFails(&i, a, "can't load its guest")
			// The state file has another version, which the manifest does not show.
			state := filepath.Join(r.h.snapshots.Dir("1-50"), storage.VMDir, map[string]string{"firecracker": "state"}[s.name])
			if s.name == "cloud-hypervisor" {
				state = filepath.Join(state, "state.json")
			}
			b, err := os.ReadFile(state)
			if err == nil {
				err = os.WriteFile(state, []byte(strings.Replace(string(b), `"Version":7`, `"Version":6`, 1)), 0o600)
			}
			if err != nil {
				t.Fatal(err)
			}
			r.updateChecksums(t, "1-50")
			r.assertRestoreFails(&i, a, "the snapshot is of version 6")
			i.Attempt++
			r.must(vmm.Start, i, a)
			r.awaitReady(i)
			for _, i := range []shim.Instance{full, hangs, i} {
				r.must(vmm.Kill, i, nil)
			}
		})
	}
}

// A snapshot has the disks of the running spec, not the newest one. A restore never replaces a
// missing disk with an empty one.
func TestSnapshotHasDisksOfRunningSpec(t *testing.T) {
	t.Parallel()
	r := cloudRig(t)
	disks := func(names ...string) (list []*blixardv1.Disk) {
		for _, n := range names {
			list = append(list, &blixardv1.Disk{Name: n, SizeBytes: 8 << 20})
		}
		return list
	}
	i := newInstance("1-1", 1)
	a := r.vm("1-1", "")
	a.Spec.GetBoot().Disks = disks("data", "old")
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	r.awaitConsole(i.UID, "tick 1 ")
	r.writeDiskWord(i.UID, "kept")
	b := r.vm("1-1", "")
	b.Spec.GetBoot().Disks = disks("new")
	b.SpecGeneration = 2
	if err := r.takeSnapshot(i, b); err != nil {
		t.Fatal(err)
	}
	m, _, err := storage.ReadManifest(vfs.OS, r.h.snapshots.Dir("1-50"))
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, f := range m.Files {
		if name, ok := strings.CutPrefix(f.Name, storage.DisksDir+"/"); ok {
			names = append(names, name)
		}
	}
	if strings.Join(names, " ") != "data.raw old.raw" {
		t.Errorf("it has %v", names)
	}
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
	for _, memory := range []bool{true, false} {
		i.Attempt++
		from := &logv1.RestoreFrom{Uid: "1-50", Name: "snap", Index: 60, Memory: memory}
		if _, err := r.doAction(vmm.Action{Verb: vmm.Start, Instance: i, Assignment: b, Restore: from}); err == nil || !strings.Contains(err.Error(), "does not contain the disk new") {
			t.Errorf("memory %t: %v", memory, err)
		}
	}
	if s := r.readDiskWord(i.UID); s != "kept" {
		t.Errorf("the disk holds %q", s)
	}
}

// Like the real hypervisors, the fakes reject saving a running guest, overwriting files, and loading
// into an existing machine.
func TestFakesRejectInvalidSnapshotRequests(t *testing.T) {
	t.Parallel()
	for _, s := range savers[1:] {
		t.Run(s.name, func(t *testing.T) {
			r := s.rig(t)
			if r.real {
				t.Skip("it is no fake")
			}
			i := newInstance("1-1", 1)
			a := r.vm("1-1", "")
			r.must(vmm.Start, i, a)
			r.awaitConsole(i.UID, "tick 1 ")
			dir := t.TempDir()
			if err := os.Chmod(dir, 0o777); err != nil { // the hypervisor may run as another user
				t.Fatal(err)
			}
			at := httpvm.Client{Socket: filepath.Join(r.h.paths.runOf(i.UID), driver.APISocket)}
			put := func(path, body string) func(context.Context, string) error {
				return func(ctx context.Context, dir string) error {
					return at.Call(ctx, http.MethodPut, path, json.RawMessage(strings.ReplaceAll(body, "DIR", dir)), nil)
				}
			}
			save := put("/api/v1/vm.snapshot", `{"destination_url":"file://DIR"}`)
			load := put("/api/v1/vm.restore", `{"source_url":"file://DIR"}`)
			if s.name == "firecracker" {
				save = put("/snapshot/create", `{"snapshot_type":"Full","snapshot_path":"DIR/state","mem_file_path":"DIR/memory"}`)
				load = put("/snapshot/load", `{"snapshot_path":"DIR/state","mem_backend":{"backend_type":"File","backend_path":"DIR/memory"}}`)
			}
			refused := func(err error, word string) {
				t.Helper()
				var why *httpvm.Error
				if !errors.As(err, &why) || !strings.Contains(why.Message, word) {
					t.Errorf("%v, want %q", err, word)
				}
			}
			refused(save(t.Context(), dir), "not paused")
			r.must(vmm.Pause, i, nil)
			if err := save(t.Context(), dir); err != nil {
				t.Error(err)
			}
			refused(save(t.Context(), dir), "file exists")
			refused(load(t.Context(), dir), map[string]string{"firecracker": "not supported after starting", "cloud-hypervisor": "already created"}[s.name])
			r.must(vmm.Resume, i, nil)
			r.awaitTicks(i.UID, r.lastTick(i.UID)+2)
			r.must(vmm.Kill, i, nil)
		})
	}
}

// updateChecksums rewrites a snapshot's manifest to match its current files.
func (b *bench) updateChecksums(t *testing.T, uid string) {
	t.Helper()
	dir := b.h.snapshots.Dir(uid)
	m, _, err := storage.ReadManifest(vfs.OS, dir)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(filepath.Join(dir, storage.ManifestName)); err != nil {
		t.Fatal(err)
	}
	if err := m.Finalize(t.Context(), vfs.OS, dir); err != nil {
		t.Fatal(err)
	}
}

// A Stop during a Snapshot powers the guest off, and the snapshot is either complete or absent.
func TestStopLeavesNoPartialSnapshot(t *testing.T) {
	t.Parallel()
	r := qemuRig(t)
	i := newInstance("1-1", 1)
	a := r.vm("1-1", "")
	r.must(vmm.Start, i, a)
	r.awaitConsole(i.UID, "tick 2 ")
	r.lastID += 2
	snap := r.lastID - 1
	stop := r.lastID
	r.sendAction(vmm.Action{ID: snap, Verb: vmm.Snapshot, Instance: i, Assignment: a, Snapshot: "1-50", Host: r.hostEpoch()})
	r.sendAction(vmm.Action{ID: stop, Verb: vmm.Stop, Instance: i, Assignment: a, Host: r.hostEpoch()})
	var err string
	r.awaitObserved("the snapshot's end", func(o vmm.Observed) bool {
		for _, d := range o.Done {
			if d.Action == snap {
				err = d.Err
				return true
			}
		}
		return false
	})
	if e := r.awaitExit(i, vocab.Exited); e.Code != 0 {
		t.Error(e)
	}
	left, _ := os.ReadDir(r.h.snapshots.Dir(""))
	if (err != "" && len(left) != 0) || (err == "" && len(left) != 1) {
		t.Errorf("%q, and there is %v", err, left)
	}
}

func (b *bench) awaitConsoleFrom(uid string, mark int, word string) {
	b.t.Helper()
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if _, rest, ok := strings.Cut(b.readConsole(uid)[mark:], word); ok && strings.Contains(rest, "\n") {
			return
		}
	}
	b.t.Fatalf("no %q on the console: %s", word, b.readConsole(uid)[mark:])
}

// The cluster may place a VM again before it has learned of its restore. The host then has a new record of the VM.
func TestRestoreIsNotRepeatedInNewIncarnation(t *testing.T) {
	t.Parallel()
	r := cloudRig(t)
	i := newInstance("1-1", 1)
	a := r.vm("1-1", "")
	a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 8 << 20}}
	r.must(vmm.Start, i, a)
	r.awaitReady(i)
	r.awaitConsole(i.UID, "tick 1 ")
	if err := r.takeSnapshot(i, a); err != nil {
		t.Fatal(err)
	}

	restoreInNewIncarnation := func() {
		r.must(vmm.Kill, i, nil)
		r.must(vmm.Remove, i, nil)
		i.Index++
		from := &logv1.RestoreFrom{Uid: "1-50", Name: "snap", Index: 60, Memory: true}
		if _, err := r.doAction(vmm.Action{Verb: vmm.Start, Instance: i, Assignment: a, Restore: from}); err != nil {
			t.Fatal(err)
		}
		r.awaitReport("restored", i, func(v vmm.Report) bool { return v.Ready && v.Restored == from.Index })
	}
	restoreInNewIncarnation()
	r.writeDiskWord(i.UID, "kept")
	restoreInNewIncarnation()

	if word := r.readDiskWord(i.UID); word != "kept" {
		t.Errorf("the disk holds %q", word)
	}
}
