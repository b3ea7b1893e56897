package runner

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// diskBench is a host with a fake hypervisor, and a VM with disks.
type diskBench struct {
	rig
	t *testing.T
	i shim.Instance
	a *logv1.Assignment
}

func newDiskBench(t *testing.T, disks ...*blixardv1.Disk) *diskBench {
	t.Helper()
	r := fakeRig(blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR, fakeBench(t, blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR))
	b := &diskBench{rig: r, t: t, i: newInstance("1-5", 0), a: r.vm("1-5", "")}
	b.a.Spec.GetBoot().Disks = disks
	return b
}

// assignDisks sets the assignment's disks from NAME=UID entries. A trailing ! sets Made.
func (b *diskBench) assignDisks(list ...string) {
	b.a.Disks = nil
	for _, text := range list {
		name, uid, _ := strings.Cut(text, "=")
		made := strings.TrimSuffix(uid, "!")
		b.a.Disks = append(b.a.Disks, &logv1.DiskOrder{Name: name, Uid: made, Made: made != uid})
	}
}

func (b *diskBench) startVM() vmm.Report {
	b.t.Helper()
	b.i.Attempt++
	b.must(vmm.Start, b.i, b.a)
	return b.awaitReady(b.i)
}

func (b *diskBench) killVM() {
	b.t.Helper()
	b.must(vmm.Kill, b.i, nil)
	b.awaitDown(b.i)
}

func (b *diskBench) diskFile(name string) string {
	return storage.DiskPath(b.h.paths.stateOf(b.i.UID), name)
}

// removeKeepingData removes a VM with a Disposal that allows no deletion.
func (b *diskBench) removeKeepingData(i shim.Instance) {
	b.t.Helper()
	if _, err := b.doAction(vmm.Action{Verb: vmm.Remove, Instance: i, Disposal: &logv1.Disposal{}}); err != nil {
		b.t.Fatal(err)
	}
}

const mark = "what the guest has written"

func (b *diskBench) writeMark(name string) {
	b.t.Helper()
	f, err := os.OpenFile(b.diskFile(name), os.O_WRONLY, 0)
	if err != nil {
		b.t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt([]byte(mark), 4096); err != nil {
		b.t.Fatal(err)
	}
}

func hasMark(t *testing.T, file string) bool {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return bytes.Contains(b, []byte(mark))
}

func (b *diskBench) orphanedDisks() map[string]*logv1.OrphanedDisk {
	b.t.Helper()
	list, err := b.h.ListOrphans()
	if err != nil {
		b.t.Fatal(err)
	}
	by := map[string]*logv1.OrphanedDisk{}
	for _, d := range list {
		by[d.Disk] = d
	}
	if len(by) != len(list) {
		b.t.Errorf("two of a name: %v", list)
	}
	return by
}

// A VM does not start without a disk that the cluster or the host has seen. When the file is
// back, the VM starts.
func TestMissingDiskFailsStart(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t, &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20})
	b.assignDisks("data=1-5/data")
	if r := b.startVM(); !slices.Equal(r.Disks, []string{"1-5/data"}) || r.Arriving {
		t.Errorf("reported %+v", r)
	}
	b.writeMark("data")
	b.killVM()
	for _, order := range []string{"data=1-5/data", "data=1-5/data!"} {
		b.assignDisks(order)
		if err := os.Rename(b.diskFile("data"), b.diskFile("data")+".away"); err != nil {
			t.Fatal(err)
		}
		b.i.Attempt++
		done, err := b.doAction(vmm.Action{Verb: vmm.Start, Instance: b.i, Assignment: b.a})
		if err == nil || !slices.Equal(done.Missing, []string{"1-5/data"}) || !strings.Contains(err.Error(), b.diskFile("data")) {
			t.Fatalf("a start without its disk: %+v", done)
		}
		if hostfs.Exists(b.diskFile("data")) {
			t.Error("it was created again")
		}
		ended := b.i
		ended.Attempt--
		b.awaitReport("its end without a disk", ended, func(r vmm.Report) bool { return r.Liveness == vmm.Down && len(r.Disks) == 0 })
		b.mu.Lock()
		b.seen = nil
		b.mu.Unlock()
		if err := os.Rename(b.diskFile("data")+".away", b.diskFile("data")); err != nil {
			t.Fatal(err)
		}
		b.awaitReport("the disk that is back", ended, func(r vmm.Report) bool { return slices.Equal(r.Disks, []string{"1-5/data"}) })
		b.startVM()
		b.killVM()
	}
	// The whole directory is missing, and with it the record.
	b.h.Close()
	if err := os.RemoveAll(b.h.paths.stateOf(b.i.UID)); err != nil {
		t.Fatal(err)
	}
	b.openHost()
	b.i.Attempt++
	if done, _ := b.doAction(vmm.Action{Verb: vmm.Start, Instance: b.i, Assignment: b.a}); len(done.Missing) != 1 {
		t.Errorf("a start without its directory: %+v", done)
	}
}

// A restored cluster gives a new uid to a disk that may be outdated.
func TestUserCanBringBackDiskThatWasSetAside(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t, &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20})
	b.assignDisks("data=1-5/data")
	b.startVM()
	b.writeMark("data")
	b.killVM()
	b.assignDisks("data=2-9/data!")
	b.i.Attempt++
	if done, _ := b.doAction(vmm.Action{Verb: vmm.Start, Instance: b.i, Assignment: b.a}); len(done.Missing) != 1 {
		t.Fatalf("a start with the older copy: %+v", done)
	}
	if err := os.Rename(b.orphanedDisks()["data"].GetPath(), b.diskFile("data")); err != nil {
		t.Fatal(err)
	}
	if r := b.startVM(); !slices.Equal(r.Disks, []string{"2-9/data"}) || !hasMark(t, b.diskFile("data")) {
		t.Errorf("reported %+v", r)
	}
}

// A new disk has the content of its source, and nothing of an earlier disk of its name. The
// earlier one is kept.
func TestNewDiskHasNoOldContent(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t, &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20})
	b.assignDisks("data=1-5/data")
	b.startVM()
	b.writeMark("data")
	b.killVM()
	source := bytes.Repeat([]byte("source "), 100)
	disk := &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20, Source: b.putArtifact(source)}
	for i, readOnly := range []bool{false, true} {
		disk.ReadOnly = readOnly
		b.a.Spec.GetBoot().Disks = []*blixardv1.Disk{disk}
		if b.assignDisks("data=1-9/data"); readOnly {
			b.assignDisks()
		}
		b.startVM()
		if got, err := os.ReadFile(b.diskFile("data")); err != nil || !bytes.HasPrefix(got, source) || hasMark(t, b.diskFile("data")) {
			t.Errorf("it begins with %.20q: %v", got, err)
		}
		b.writeMark("data")
		b.killVM()
		list, _ := b.h.ListOrphans()
		if len(list) != i+1 || list[0].Vm != "vm-1-5" || list[0].SizeMib != 1 || !hasMark(t, list[i].Path) {
			t.Errorf("orphaned: %v", list)
		}
	}
	// A copy of an artifact is not data.
	disk.Source = b.putArtifact([]byte("another"))
	b.startVM()
	if got, _ := os.ReadFile(b.diskFile("data")); !bytes.HasPrefix(got, []byte("another")) {
		t.Errorf("a read-only disk with another source begins with %.20q", got)
	}
	if list, _ := b.h.ListOrphans(); len(list) != 2 {
		t.Errorf("orphaned: %v", list)
	}
}

// A host deletes only the disks that a Disposal names. The others are listed until they are
// deleted, or become volumes.
func TestRemoveKeepsDisks(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t, &blixardv1.Disk{Name: "copied", SizeBytes: 1 << 20}, &blixardv1.Disk{Name: "only", SizeBytes: 1 << 20}, &blixardv1.Disk{Name: "empty", SizeBytes: 1 << 20})
	start := func() {
		b.assignDisks("copied=1-5/copied", "only=1-5/only", "empty=1-5/empty")
		b.startVM()
		b.writeMark("copied")
		b.writeMark("only")
		b.killVM()
	}
	remove := func(d *logv1.Disposal) {
		t.Helper()
		if _, err := b.doAction(vmm.Action{Verb: vmm.Remove, Instance: b.i, Disposal: d}); err != nil {
			t.Fatal(err)
		}
		if hostfs.Exists(b.h.paths.stateOf(b.i.UID)) {
			t.Error("its directory is still there")
		}
	}
	start()
	remove(&logv1.Disposal{All: true})
	if left := b.orphanedDisks(); len(left) != 0 {
		t.Errorf("of a VM that its user has deleted are left: %v", left)
	}
	start()
	remove(&logv1.Disposal{Disks: []string{"1-5/copied"}})
	left := b.orphanedDisks()
	if len(left) != 1 || left["only"] == nil || !hasMark(t, left["only"].Path) {
		t.Fatalf("orphaned: %v", left)
	}
	if err := b.h.DeleteOrphan("../vms"); err == nil {
		t.Error("what is not orphaned was deleted")
	}
	if err := b.h.DeleteOrphan(left["only"].Id); err != nil || len(b.orphanedDisks()) != 0 {
		t.Error(err, b.orphanedDisks())
	}
	start()
	remove(&logv1.Disposal{})
	left = b.orphanedDisks()
	if len(left) != 2 {
		t.Fatalf("orphaned: %v", left)
	}
	b.reopenHost()
	b.awaitObserved("an inventory with both disks", func(o vmm.Observed) bool {
		return len(o.Orphaned) == 2 && o.Orphaned[0].Uid == b.i.UID && strings.HasPrefix(o.Orphaned[0].Disks[0], "1-5/")
	})

	// One disk becomes a volume. After a crash in between, it is neither lost nor listed twice.
	only := left["only"]
	o := volumeOrder("2-7", only.SizeMib, only.Format)
	o.Written = true
	b.sendAction(vmm.Action{Verb: vmm.Keep, Volumes: orderList(o), Revision: 5})
	if err := b.h.AttachOrphan(t.Context(), only.Id, "2-7"); err != nil {
		t.Fatal(err)
	}
	b.awaitObserved("the volume", func(o vmm.Observed) bool {
		return slices.ContainsFunc(o.Volumes.GetVolumes(), func(r *logv1.VolumeReport) bool { return r.Uid == "2-7" && !r.Absent && r.Error == "" })
	})
	if !hasMark(t, b.h.volumes.DiskPath("2-7")) || b.orphanedDisks()["only"] != nil {
		t.Error("it is no volume, or still orphaned")
	}
	if err := firstError(os.Mkdir(filepath.Dir(only.Path), 0o700), os.Link(b.h.volumes.DiskPath("2-7"), only.Path)); err != nil {
		t.Fatal(err)
	}
	if b.orphanedDisks()["only"] != nil || len(b.orphanedDisks()) != 1 {
		t.Errorf("a volume is listed as orphaned: %v", b.orphanedDisks())
	}
	// A volume that the cluster does not know is listed with them.
	b.sendAction(vmm.Action{Verb: vmm.Keep, Revision: 6})
	b.awaitObserved("the answer", func(o vmm.Observed) bool { return o.Volumes.GetRevision() == 6 })
}

func firstError(list ...error) error {
	for _, err := range list {
		if err != nil {
			return err
		}
	}
	return nil
}

// A program's files are kept as they are, owners included.
func TestRemoveKeepsProgramDirectory(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	a, i := scriptVM("1-5", "echo some >file; chown 1234 file 2>/dev/null; exit 0"), newInstance("1-5", 1)
	a.Disks = []*logv1.DiskOrder{{Name: "directory", Uid: "1-5/directory"}}
	b.must(vmm.Start, i, a)
	if r := b.awaitDown(i); !slices.Equal(r.Disks, []string{"1-5/directory"}) {
		t.Errorf("reported %+v", r)
	}
	if st, err := os.Stat(b.h.paths.stateOf("1-5")); err != nil || st.Mode().Perm() != 0o700 {
		t.Errorf("others may enter the program's folder: %v %v", st.Mode(), err)
	}
	(&diskBench{rig: rig{bench: b}, t: t}).removeKeepingData(i)
	list, err := b.h.ListOrphans()
	if err != nil || len(list) != 1 || list[0].Format != 0 || list[0].SizeBytes == 0 {
		t.Fatal(list, err)
	}
	st, err := os.Stat(filepath.Join(list[0].Path, "file"))
	if err != nil {
		t.Fatal(err)
	}
	if owner := st.Sys().(*syscall.Stat_t).Uid; os.Geteuid() == 0 && owner != 1234 {
		t.Errorf("it belongs to %d now", owner)
	}
	if st, err := os.Stat(filepath.Join(b.cfg.StateDir, "orphaned")); err != nil || st.Mode().Perm() != 0o700 {
		t.Errorf("others may enter: %v %v", st.Mode(), err)
	}
}

// A restore from a snapshot replaces the disks of the VM's spec. Other disks
// of the VM stay.
func TestRestoreKeepsDisksOfOtherSpecs(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t, &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20}, &blixardv1.Disk{Name: "added", SizeBytes: 1 << 20})
	b.assignDisks("data=1-5/data", "added=1-6/added")
	b.startVM()
	b.writeMark("added")
	b.killVM()
	b.a.Spec.GetBoot().Disks = b.a.Spec.GetBoot().Disks[:1]
	b.assignDisks("data=1-5/data!")
	b.startVM()
	if _, err := b.doAction(vmm.Action{Verb: vmm.Snapshot, Instance: b.i, Assignment: b.a, Snapshot: "1-8"}); err != nil {
		t.Fatal(err)
	}
	b.writeMark("data")
	b.killVM()
	b.i.Attempt++
	if _, err := b.doAction(vmm.Action{Verb: vmm.Start, Instance: b.i, Assignment: b.a, Restore: &logv1.RestoreFrom{Index: 9, Uid: "1-8", Name: "s"}}); err != nil {
		t.Fatal(err)
	}
	b.awaitReady(b.i)
	if hasMark(t, b.diskFile("data")) || !hasMark(t, b.diskFile("added")) {
		t.Errorf("data holds what came after the snapshot: %v; the other disk is as it was: %v", hasMark(t, b.diskFile("data")), hasMark(t, b.diskFile("added")))
	}
	b.killVM()
	b.removeKeepingData(b.i)
	if left := b.orphanedDisks(); left["added"] == nil || !hasMark(t, left["added"].Path) {
		t.Errorf("orphaned: %v", left)
	}
}

// Disks and volumes that no VM has open belong to the daemon. No later VM reads them, even
// if it gets the user id of the VM that had them.
func TestLaterVMCannotReadOldDisks(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("only root can run VMs as other users")
	}
	b := newDiskBench(t, &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20})
	o := volumeOrder("1-1", 1, rawFormat)
	b.a.Volumes = volumeMount(o, false)
	b.a.Volumes[0].Disk = "volume"
	b.assignDisks("data=1-5/data")
	b.startVM()
	uid := b.ownerOf(b.diskFile("data"))
	if uid == 0 || b.ownerOf(b.h.volumes.DiskPath("1-1")) != uid {
		t.Fatalf("while it runs, its disk belongs to %d, and its volume to %d", uid, b.ownerOf(b.h.volumes.DiskPath("1-1")))
	}
	b.writeMark("data")
	b.killVM()
	b.removeKeepingData(b.i)
	for _, file := range []string{b.h.volumes.DiskPath("1-1"), b.orphanedDisks()["data"].Path} {
		if b.ownerOf(file) != 0 || accessAs(int(uid), testGroup, file, unix.R_OK) == nil {
			t.Errorf("%s belongs to %d, and the next VM may read it", file, b.ownerOf(file))
		}
	}
	// A user id that owns a file is not reused.
	foreign := filepath.Join(b.cfg.StateDir, "foreign")
	if err := firstError(os.WriteFile(foreign, nil, 0o600), os.Chown(foreign, int(uid), -1)); err != nil {
		t.Fatal(err)
	}
	b.reopenHost()
	b.a.Volumes, b.i = nil, newInstance("1-9", 0)
	b.assignDisks("data=1-9/data")
	b.startVM()
	if now := b.ownerOf(b.diskFile("data")); now == uid || now == 0 {
		t.Errorf("the next VM runs as %d, which owns %s", now, foreign)
	}
}

func (b *diskBench) ownerOf(file string) uint32 {
	b.t.Helper()
	var st unix.Stat_t
	if err := unix.Stat(file, &st); err != nil {
		b.t.Fatal(err)
	}
	return st.Uid
}

// A new placement on the same host reuses the disks only if its assignment sets Continues.
func TestContinuedPlacementReusesDisks(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t, &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20})
	b.assignDisks("data=1-5/data")
	b.startVM()
	b.writeMark("data")
	b.killVM()
	b.i.Index, b.i.Attempt = 9, 2
	b.a.Incarnation = &logv1.Incarnation{Generation: 1, Index: 9}
	if err := b.doVerb(vmm.Start, b.i, b.a); err == nil || !strings.Contains(err.Error(), "must be removed first") {
		t.Fatalf("it uses the files of another placement: %v", err)
	}
	b.a.Continues = &logv1.Incarnation{Generation: 1, Index: 7}
	if r := b.startVM(); !slices.Equal(r.Disks, []string{"1-5/data"}) || !hasMark(t, b.diskFile("data")) {
		t.Errorf("reported %+v, with the old content: %v", r, hasMark(t, b.diskFile("data")))
	}
}

// A host keeps and lists the snapshots that a restored cluster does not know, until a user
// deletes them. The host deletes the snapshots that the cluster knew and does not name.
func TestUnknownSnapshotsAreOrphaned(t *testing.T) {
	b := newDiskBench(t)
	for _, uid := range []string{"1-40", "1-60"} {
		dir := b.h.snapshots.Dir(uid)
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := vmdir.WriteJSON(dir, storage.ManifestName, &storage.Manifest{Instance: b.i}); err != nil {
			t.Fatal(err)
		}
	}
	b.sendAction(vmm.Action{ID: 999, Verb: vmm.KeepSnapshots, Host: b.hostEpoch(), Keep: &vmm.KeepList{
		Generation: 2, Revision: 70, Known: []*logv1.KnownHistory{{Generation: 1, Revision: 50}},
	}})
	b.awaitObserved("the list is carried out", func(o vmm.Observed) bool { return o.Kept == 70 })
	if hostfs.Exists(b.h.snapshots.Dir("1-40")) {
		t.Error("a deleted snapshot is still there")
	}
	list, err := b.h.ListOrphans()
	if err != nil || len(list) != 1 || list[0].Id != "1-60" || list[0].VmUid != b.i.UID || list[0].SizeBytes == 0 {
		t.Fatal(list, err)
	}
	if err := b.h.DeleteOrphan("1-60"); err != nil {
		t.Fatal(err)
	}
	if list, err := b.h.ListOrphans(); err != nil || len(list) != 0 || hostfs.Exists(b.h.snapshots.Dir("1-60")) {
		t.Error(list, err)
	}
}
