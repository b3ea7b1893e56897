package storage

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// volumeFixture is a volumes under test, with its last reported inventory.
type volumeFixture struct {
	*Volumes
	t    *testing.T
	last *logv1.VolumeInventory
}

func newVolumeFixture(t *testing.T, state string) *volumeFixture {
	t.Helper()
	s := &volumeFixture{t: t}
	s.Volumes = newVolumes(Linux, state, filepath.Join(state, "garbage"), slog.New(slog.NewTextHandler(t.Output(), nil)), func(inv *logv1.VolumeInventory) { s.last = inv })
	if err := errors.Join(os.MkdirAll(s.garbage, 0o700), s.recover(), addOrphans(s.Volumes, state)); err != nil {
		t.Fatal(err)
	}
	inv, err := s.Inventory()
	if err != nil {
		t.Fatal(err)
	}
	s.last = inv
	return s
}

// addOrphans gives volumes the orphaned disks and the trash of a directory.
func addOrphans(v *Volumes, state string) error {
	snapshots := newSnapshots(Linux, state, v.garbage, v.log, func(uint64, []string) {})
	return errors.Join(snapshots.recover(), newOrphans(Linux, state, v.garbage, v.log, v, snapshots).recover())
}

func (s *volumeFixture) reportOf(uid string) *logv1.VolumeReport {
	for _, r := range s.last.GetVolumes() {
		if r.Uid == uid {
			return r
		}
	}
	return &logv1.VolumeReport{Absent: true}
}

func desiredVolume(uid string, mib uint64, format logv1.VolumeFormat) *logv1.DesiredVolume {
	return &logv1.DesiredVolume{Uid: uid, Name: "v" + uid, SizeMib: mib, Format: format}
}

func volumeMount(desired *logv1.DesiredVolume, readOnly bool) []*logv1.VolumeConfig {
	return []*logv1.VolumeConfig{{Volume: desired, Disk: "data", ReadOnly: readOnly}}
}

func desiredList(list ...*logv1.DesiredVolume) []*logv1.DesiredVolume { return list }

func TestVolumeIsCreatedGrownAndRemoved(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	desired := desiredVolume("1-1", 16, rawFormat)
	s.SetDesired(desiredList(desired), 5)
	if r := s.reportOf("1-1"); s.last.Revision != 5 || r.SizeMib != 16 || r.Error != "" || r.Format != rawFormat || r.Name != "v1-1" {
		t.Fatal(s.last)
	}
	desired.SizeMib = 3 << 20
	desired.Created = true
	if room := s.checkSpace(3 << 40); room == nil {
		t.Skip("a disk with 3 TiB free")
	}
	s.SetDesired(desiredList(desired), 6)
	if r := s.reportOf("1-1"); r.SizeMib != 16 || !strings.Contains(r.Error, "not enough disk space for a disk of the VM") {
		t.Fatal("it says that it has room for 3 TiB: ", r)
	}
	desired.SizeMib = 64
	s.SetDesired(desiredList(desired), 7)
	if r := s.reportOf("1-1"); r.SizeMib != 64 || r.Error != "" {
		t.Fatal(r)
	}
	desired.Remove = true
	s.SetDesired(desiredList(desired), 8)
	if !s.reportOf("1-1").Absent || s.last.Revision != 8 || s.mayExist("1-1") {
		t.Fatal(s.last)
	}
	if left, _ := filepath.Glob(filepath.Join(s.root, "*")); len(left) > 0 {
		t.Fatal(left)
	}
}

// An open volume is neither grown nor removed, and is shared only among readers.
func TestOpenVolumeIsNotChanged(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	desired := desiredVolume("1-1", 8, rawFormat)
	s.SetDesired(desiredList(desired), 1)
	list, err := s.Acquire("a", volumeMount(desired, false))
	if err != nil || len(list) != 1 || list[0] != (Disk{Name: "data", Path: s.DiskPath("1-1")}) {
		t.Fatal(list, err)
	}
	for _, readOnly := range []bool{false, true} {
		if _, err := s.Acquire("b", volumeMount(desired, readOnly)); err == nil || !strings.Contains(err.Error(), "the VM a still uses") {
			t.Fatal(readOnly, err)
		}
	}
	desired.SizeMib = 16
	desired.Created = true
	s.SetDesired(desiredList(desired), 2)
	if r := s.reportOf("1-1"); r.SizeMib != 8 || r.Error != "" {
		t.Fatal("it grew under a VM, or could not: ", r)
	}
	gone := desiredVolume("1-1", 16, rawFormat)
	gone.Remove = true
	s.SetDesired(desiredList(gone), 3)
	if r := s.reportOf("1-1"); r.Absent || !strings.Contains(r.Error, "VM a has it open") {
		t.Fatal(r)
	}
	s.SetDesired(desiredList(desired), 4)
	s.Release("a")
	s.ApplyPending()
	if r := s.reportOf("1-1"); r.SizeMib != 16 {
		t.Fatal("it did not grow when it could: ", r)
	}
	for _, vm := range []string{"a", "b"} {
		if _, err := s.Acquire(vm, volumeMount(desired, true)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := s.Acquire("c", volumeMount(desired, false)); err == nil {
		t.Fatal("it is written while it is read")
	}

	// The next daemon adopts the open volumes.
	next := newVolumeFixture(t, filepath.Dir(s.root))
	next.Adopt("a", []OpenVolume{{Volume: "1-1", Writes: true}})
	if _, err := next.Acquire("b", volumeMount(desired, true)); err == nil {
		t.Fatal("it is read while it is written")
	}
}

func TestLockedVolumeIsNotRemoved(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	desired := desiredVolume("1-1", 8, rawFormat)
	s.SetDesired(desiredList(desired), 1)
	f, err := os.OpenFile(s.DiskPath("1-1"), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	l := unix.Flock_t{Type: unix.F_RDLCK, Start: 100, Len: 1} // one of the bytes that QEMU locks
	if err := unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &l); err != nil {
		t.Fatal(err)
	}
	desired.Remove = true
	s.SetDesired(desiredList(desired), 2)
	if r := s.reportOf("1-1"); r.Absent || !strings.Contains(r.Error, ErrInUse.Error()) {
		t.Fatal(r)
	}
}

// A lost volume is not recreated, because a blank disk would hide the loss. A volume without an
// entry in the desired state is kept and reported. An incomplete volume is removed.
func TestVolumesAreNeverRecreatedOrDropped(t *testing.T) {
	state := t.TempDir()
	s := newVolumeFixture(t, state)
	a := desiredVolume("1-1", 8, rawFormat)
	b := desiredVolume("1-2", 8, rawFormat)
	s.SetDesired(desiredList(a, b), 1)
	if err := os.WriteFile(s.DiskPath("1-2"), make([]byte, 2<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(s.dirOf("1-1")); err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(s.dirOf("1-3")+tempSuffix, 0o700); err != nil {
		t.Fatal(err)
	}
	s = newVolumeFixture(t, state)
	if _, err := os.Stat(s.dirOf("1-3") + tempSuffix); err == nil {
		t.Error("what was never whole is still there")
	}
	if r := s.reportOf("1-2"); r.Absent || !strings.Contains(r.Error, ErrShrunk.Error()) {
		t.Error("a broken image: ", r)
	}
	a.Created = true
	s.SetDesired(desiredList(a), 2)
	if r := s.reportOf("1-1"); !r.Absent || !strings.Contains(r.Error, "does not create it again") {
		t.Error("a lost volume: ", r)
	}
	if _, err := s.Acquire("vm", volumeMount(a, false)); err == nil || s.mayExist("1-1") {
		t.Error("a start made a lost volume: ", err)
	}
	if s.reportOf("1-2").Absent {
		t.Error("what is not desired has gone")
	}
	c := desiredVolume("1-4", 8, rawFormat)
	c.Written = true
	s.SetDesired(desiredList(a, c), 3)
	if _, err := s.Acquire("vm", volumeMount(c, false)); err == nil || s.mayExist("1-4") {
		t.Error("a blank volume instead of one that is being sent: ", err)
	}
	s.SetDesired(desiredList(a, desiredVolume("../../x", 8, rawFormat)), 4)
	if _, err := os.Stat(filepath.Join(state, "x")); err == nil {
		t.Error("it left its directory")
	}
}

func TestOutdatedDesiredVolumesAreIgnored(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	s.SetDesired(desiredList(desiredVolume("1-1", 8, rawFormat)), 5)
	s.SetDesired(desiredList(desiredVolume("1-2", 8, rawFormat)), 4)
	if !s.reportOf("1-2").Absent || s.last.Revision != 5 {
		t.Fatal(s.last)
	}
}

// A volume that was deleted externally is not recreated, even if its desired state lacks Created. A volume is
// not reported as removed during its upload.
func TestVanishedVolumeIsNotRecreated(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	s.SetDesired(desiredList(desiredVolume("1-1", 16, rawFormat)), 5)
	if err := os.RemoveAll(s.dirOf("1-1")); err != nil {
		t.Fatal(err)
	}
	s.RetryReconcile()
	if r := s.reportOf("1-1"); s.mayExist("1-1") || !r.Absent || !strings.Contains(r.Error, "is missing on this host") {
		t.Fatal("an empty one is there in its place: ", r)
	}

	desired := desiredVolume("1-2", 16, rawFormat)
	desired.Written = true
	s.mu.Lock()
	s.busy["1-2"] = "the volume is being written"
	s.mu.Unlock()
	desired.Remove = true
	s.SetDesired(desiredList(desired), 6)
	if r := s.reportOf("1-2"); r == nil || r.Error == "" {
		t.Fatal("one that is being written is said to be gone: ", s.last)
	}
}

// The desired state lacks Created until the cluster has recorded the volume.
func TestVolumeThatVanishesBeforeItsFirstDesiredStateIsNotCreatedAgain(t *testing.T) {
	state := t.TempDir()
	desired := desiredVolume("1-1", 8, rawFormat)
	creator := newVolumeFixture(t, state)
	if _, err := creator.Acquire("a", volumeMount(desired, false)); err != nil {
		t.Fatal(err)
	}
	creator.Release("a")
	for name, s := range map[string]*volumeFixture{"the same daemon": creator, "the next daemon": newVolumeFixture(t, state)} {
		if err := os.RemoveAll(s.dirOf(desired.Uid)); err != nil {
			t.Fatal(err)
		}
		s.SetDesired(desiredList(desired), 1)
		if r := s.reportOf(desired.Uid); !r.Absent || !strings.Contains(r.Error, "is missing") {
			t.Errorf("%s reports %v", name, r)
		}
	}
}

func TestCheckReadableExplainsReservation(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	s.SetDesired(desiredList(desiredVolume("1-1", 16, rawFormat)), 5)
	s.busy["1-1"] = "the volume is being written"

	_, _, err := s.CheckReadable("1-1")

	const want = "the disk can't be copied: the volume is being written"
	if !errors.Is(err, ErrTransfer) || err.Error() != want {
		t.Fatalf("got %q, want %q", err, want)
	}
}

func TestStagedVolumeTakesItsNameAndOwnerFromItsDesiredState(t *testing.T) {
	h := newCopyHost(t, t.TempDir())
	h.reconcile(&logv1.DesiredVolume{Uid: "1-1", Name: "restore.0.1-1", Format: rawFormat, SizeMib: 2})
	h.reconcile(&logv1.DesiredVolume{Uid: "1-1", Name: "db.data.1-2", Owner: "1-2", Disk: "data", Format: rawFormat, SizeMib: 2})

	if orphan, _ := h.orphanOf("1-1", ""); orphan.VM != "db" || orphan.Disk != "data" {
		t.Errorf("as an orphaned disk, the file would be %+v", orphan)
	}
}

// fileSize returns the size of a file, or 0 if it is missing.
func fileSize(path string) int64 {
	size, _ := regularSize(vfs.OS, path)
	return max(size, 0)
}
