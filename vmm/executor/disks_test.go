package executor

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
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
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

// giveUpDisk gives the VM's only disk a new volume, and drops the desired state of the old one.
func (b *diskBench) giveUpDisk() {
	b.a = withOwnVolumes(b.a)
	b.a.Volumes[0].Volume.Uid += "-next"
	b.reconcileOnly(b.a.Volumes[0].Volume)
}

// reconcileOnly sends a list of desired volumes, and waits until it is applied.
func (b *bench) reconcileOnly(desiredVolumes ...*logv1.DesiredVolume) {
	b.t.Helper()
	b.lastID++
	b.reconcileVolumes(b.lastID, desiredVolumes...)
	b.awaitObserved("the list of volumes", func(o vmm.Observed) bool { return o.Volumes.GetRevision() == b.lastID })
}

// desiredVolume returns the desired state of the VM's first volume.
func (b *diskBench) desiredVolume() *logv1.DesiredVolume {
	return withOwnVolumes(b.a).Volumes[0].Volume
}

// awaitRepair calls repair, and waits until the host reports its only volume without an error.
func (b *diskBench) awaitRepair(repair func() error) {
	b.t.Helper()
	b.mu.Lock()
	b.seen = nil
	b.mu.Unlock()

	b.check(repair())
	b.awaitObserved("the disk that is back", func(o vmm.Observed) bool {
		return len(o.Volumes.GetVolumes()) == 1 && o.Volumes.Volumes[0].Error == ""
	})
}

func wantErrorWith(t *testing.T, err error, part string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), part) {
		t.Fatalf("the error is %v, want one with %q", err, part)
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

// fileOf returns the file of any disk of an assignment.
func (b *bench) fileOf(a *logv1.Assignment, name string) string {
	for _, m := range withOwnVolumes(a).Volumes {
		if m.Disk == name {
			return b.h.volumes.DiskPath(m.Volume.Uid)
		}
	}
	return storage.DiskPath(b.h.paths.stateOf(a.Uid), name)
}

func (b *diskBench) diskFile(name string) string { return b.fileOf(b.a, name) }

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

// A VM does not start without a disk that the cluster or the host has seen. When the file is back, the VM starts.
func TestMissingDiskFailsStart(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		lost   string // relative to the file
		forget func(*diskBench)
	}{
		"the file":                               {".", func(*diskBench) {}},
		"a directory that a daemon has recorded": {"..", (*diskBench).reopenHost},
		"a directory that the cluster has recorded": {"..", func(b *diskBench) {
			b.must(vmm.Remove, b.i, nil)
			b.reopenHost()
			b.a = withOwnVolumes(b.a)
			b.a.Volumes[0].Volume.Created = true
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := startWithMarkedDisk(t)
			b.killVM()
			lost := filepath.Join(b.diskFile("data"), c.lost)
			away := filepath.Join(b.cfg.StateDir, "away")
			b.check(os.Rename(lost, away))
			c.forget(b)
			b.reconcileOnly(b.desiredVolume())

			b.i.Attempt++
			done, err := b.doAction(vmm.Action{Verb: vmm.Start, Instance: b.i, Assignment: b.a})
			wantErrorWith(t, err, lost+" is missing")
			if !slices.Equal(done.Missing, []string{b.desiredVolume().Uid}) || fileExists(lost) {
				t.Fatalf("a start without its disk: %+v", done)
			}
			b.awaitObserved("the loss", func(o vmm.Observed) bool {
				return slices.ContainsFunc(o.Volumes.GetVolumes(), (*logv1.VolumeReport).GetAbsent)
			})

			b.awaitRepair(func() error { return os.Rename(away, lost) })
			b.startVM()
		})
	}
}

// A new disk has the content of its source, and nothing of an earlier disk of its name. The earlier one is kept.
func TestNewDiskHasNoOldContent(t *testing.T) {
	t.Parallel()
	b := startWithMarkedDisk(t)
	b.killVM()
	startWithSource := func(source string) {
		t.Helper()
		b.a.Spec.GetBoot().Disks[0].Source = b.putArtifact([]byte(source))
		b.startVM()
		got, err := os.ReadFile(b.diskFile("data"))
		if !bytes.HasPrefix(got, []byte(source)) || bytes.Contains(got, []byte(mark)) {
			t.Errorf("the disk begins with %.20q: %v", got, err)
		}
		b.writeMark("data")
		b.killVM()
	}

	b.giveUpDisk()
	startWithSource("writable")

	// A copy of an artifact is not data, so it is not orphaned.
	b.a.Volumes = nil
	b.a.Spec.GetBoot().Disks[0].ReadOnly = true
	startWithSource("read-only")
	startWithSource("another")
	b.must(vmm.Remove, b.i, nil)

	left := b.orphanedDisks()["data"]
	if left.GetVm() != "vm-1-5" || left.VmUid != "1-5" || !hasMark(t, left.Path) {
		t.Errorf("orphaned: %v", left)
	}
}

func TestRemoveKeepsStrayFilesUnlessTheVMWasDeleted(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t)
	for _, isDeleted := range []bool{true, false} {
		b.startVM()
		b.killVM()
		b.check(durable.WriteFileWithParents(b.diskFile("stray"), []byte(mark), 0o600))

		b.must(vmm.Remove, b.i, &logv1.Assignment{Remove: true, Deleted: isDeleted})

		if isKept := b.orphanedDisks()["stray"] != nil; isKept == isDeleted {
			t.Errorf("deleted: %v, kept: %v", isDeleted, isKept)
		}
	}
}

// Only the desired state deletes the disks of a VM. Disks without a desired state are listed until they are deleted, or attached.
func TestRemoveKeepsDisks(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t, &blixardv1.Disk{Name: "unwanted", SizeBytes: 1 << 20}, &blixardv1.Disk{Name: "only", SizeBytes: 1 << 20})
	b.reconcileOnly()
	b.startVM()
	if left := b.orphanedDisks(); len(left) != 0 {
		t.Errorf("disks of a running VM are orphaned before their desired state arrives: %v", left)
	}
	b.writeMark("only")
	b.killVM()
	b.must(vmm.Remove, b.i, &logv1.Assignment{Remove: true, Deleted: true})

	left := b.orphanedDisks()
	if len(left) != 2 {
		t.Fatalf("orphaned: %v", left)
	}
	wantErrorWith(t, b.h.DeleteOrphan("../vms"), "has no orphaned disk")
	b.check(b.h.DeleteOrphan(left["unwanted"].Id))

	// One disk becomes a volume. After a crash in between, it is neither lost nor listed twice.
	only := left["only"]
	o := desiredVolume("2-7", only.SizeMib, only.Format)
	o.Written = true
	b.reconcileOnly(o)
	if err := b.h.AdoptOrphan(t.Context(), only.Id, "2-7"); err != nil {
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
	if len(b.orphanedDisks()) != 0 {
		t.Errorf("a volume is listed as orphaned: %v", b.orphanedDisks())
	}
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
	a := scriptVM("1-5", "echo some >file; chown 1234 file 2>/dev/null; exit 0")
	i := newInstance("1-5", 1)
	b.must(vmm.Start, i, a)
	b.awaitDown(i)
	if st, err := os.Stat(b.h.paths.stateOf("1-5")); err != nil || st.Mode().Perm() != 0o700 {
		t.Errorf("others may enter the program's folder: %v %v", st.Mode(), err)
	}
	b.must(vmm.Remove, i, nil)
	b.reconcileOnly()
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
	if st, err := os.Stat(filepath.Dir(list[0].Path)); err != nil || st.Mode().Perm() != 0o700 {
		t.Errorf("others may enter: %v %v", st.Mode(), err)
	}
}

// A restore from a snapshot replaces the disks of the VM's spec. Other disks
// of the VM stay.
func TestRestoreKeepsDisksOfOtherSpecs(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t, &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20}, &blixardv1.Disk{Name: "added", SizeBytes: 1 << 20})
	b.startVM()
	b.writeMark("added")
	b.killVM()
	b.a.Spec.GetBoot().Disks = b.a.Spec.GetBoot().Disks[:1]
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
	if hasMark(t, b.diskFile("data")) || !hasMark(t, b.ownDisk("1-5", "added")) {
		t.Errorf("data holds what came after the snapshot: %v; the other disk is as it was: %v", hasMark(t, b.diskFile("data")), hasMark(t, b.ownDisk("1-5", "added")))
	}
	b.killVM()
	b.must(vmm.Remove, b.i, nil)
	b.reconcileOnly()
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
	o := desiredVolume("1-1", 1, rawFormat)
	b.a.Volumes = volumeMount(o, false)
	b.a.Volumes[0].Disk = "volume"
	b.startVM()
	uid := b.ownerOf(b.diskFile("data"))
	if uid == 0 || b.ownerOf(b.h.volumes.DiskPath("1-1")) != uid {
		t.Fatalf("while it runs, its disk belongs to %d, and its volume to %d", uid, b.ownerOf(b.h.volumes.DiskPath("1-1")))
	}
	b.writeMark("data")
	b.killVM()
	b.must(vmm.Remove, b.i, nil)
	b.reconcileOnly()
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
	b.a.Volumes = nil
	b.a.Uid = "1-9"
	b.i = newInstance("1-9", 0)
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

// A new placement on the same host reuses the disks after the directory of the old one is removed.
func TestNewPlacementReusesDisks(t *testing.T) {
	t.Parallel()
	b := newDiskBench(t, &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20})
	b.startVM()
	b.writeMark("data")
	b.killVM()
	b.i.Index = 9
	b.i.Attempt = 2
	b.a.Incarnation = &logv1.Incarnation{Generation: 1, Index: 9}
	if err := b.doVerb(vmm.Start, b.i, b.a); err == nil || !strings.Contains(err.Error(), "must be removed first") {
		t.Fatalf("it uses the files of another placement: %v", err)
	}

	b.must(vmm.Remove, newInstance("1-5", 1), nil)
	b.startVM()
	if !hasMark(t, b.diskFile("data")) {
		t.Error("the disk has lost its content")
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
	if fileExists(b.h.snapshots.Dir("1-40")) {
		t.Error("a deleted snapshot is still there")
	}
	list, err := b.h.ListOrphans()
	if err != nil || len(list) != 1 || list[0].Id != "1-60" || list[0].VmUid != b.i.UID || list[0].SizeBytes == 0 {
		t.Fatal(list, err)
	}
	if err := b.h.DeleteOrphan("1-60"); err != nil {
		t.Fatal(err)
	}
	if list, err := b.h.ListOrphans(); err != nil || len(list) != 0 || fileExists(b.h.snapshots.Dir("1-60")) {
		t.Error(list, err)
	}
}
