package storage

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

func resize(t *testing.T, path string, size int64) {
	t.Helper()
	if err := os.Truncate(path, size); err != nil {
		t.Fatal(err)
	}
}

func sizeOf(t *testing.T, path string) int64 {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return info.Size()
}

// wantShrunk fails unless a desired volume is reported as shrunk, can't be used, and keeps its size.
func (s *volumeFixture) wantShrunk(desired *logv1.DesiredVolume, size int64) {
	s.t.Helper()
	path := s.DiskPath(desired.Uid)
	s.SetDesired(desiredList(desired), s.revision+1)
	s.RetryReconcile()
	if r := s.reportOf(desired.Uid); r.Fault != logv1.FileFault_FILE_FAULT_SHRUNK || !strings.Contains(r.Error, path) {
		s.t.Errorf("reported %v", r)
	}
	if _, err := s.Acquire("late", volumeMount(desired, true)); err == nil {
		s.t.Error("a VM can open the volume")
	}
	s.Release("late")
	if _, _, err := s.CheckReadable(desired.Uid); err == nil {
		s.t.Error("the volume can be exported")
	}
	if now := sizeOf(s.t, path); now != size {
		s.t.Errorf("the file was changed from %d to %d bytes", size, now)
	}
}

func (s *volumeFixture) orphans() *Orphans {
	s.t.Helper()
	state := filepath.Dir(s.root)
	log := slog.New(slog.DiscardHandler)
	left := newOrphans(Linux, state, s.garbage, log, s.Volumes, newSnapshots(Linux, state, s.garbage, log, nil))
	if err := left.recover(); err != nil {
		s.t.Fatal(err)
	}
	return left
}

func TestShrunkVolumeIsLostUntilItsFileIsBack(t *testing.T) {
	for name, c := range map[string]struct {
		format logv1.VolumeFormat
		size   int64
	}{
		"an empty raw file":           {rawFormat, 0},
		"a raw file without one byte": {rawFormat, 8<<20 - 1},
	} {
		t.Run(name, func(t *testing.T) {
			state := t.TempDir()
			s := newVolumeFixture(t, state)
			desired := desiredVolume("1-1", 8, c.format)
			s.SetDesired(desiredList(desired), 1)
			path := s.DiskPath(desired.Uid)
			whole, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}

			resize(t, path, c.size)
			s = newVolumeFixture(t, state) // the next daemon
			s.wantShrunk(desired, c.size)

			if err := os.WriteFile(path, whole, 0o600); err != nil {
				t.Fatal(err)
			}
			s.Rescan()
			if r := s.reportOf(desired.Uid); r.Fault != 0 || r.Error != "" || r.SizeMib != 8 {
				t.Errorf("with its file back, the volume is reported as %v", r)
			}
		})
	}
}

func TestGrownVolumeMustKeepItsNewSize(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	s.SetDesired(desiredList(desiredVolume("1-1", 8, rawFormat)), 1)
	grown := desiredVolume("1-1", 16, rawFormat)
	s.SetDesired(desiredList(grown), 2)

	resize(t, s.DiskPath("1-1"), 8<<20)
	s.wantShrunk(grown, 8<<20)
}

func TestShrunkVolumeGetsNoFurtherReader(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	desired := desiredVolume("1-1", 8, rawFormat)
	if _, err := s.Acquire("first", volumeMount(desired, true)); err != nil {
		t.Fatal(err)
	}

	resize(t, s.DiskPath(desired.Uid), 1<<20)
	s.wantShrunk(desired, 1<<20)
}

func TestShrunkVolumeGetsNoCopies(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	desired := desiredVolume("1-1", 8, rawFormat)
	s.SetDesired(desiredList(desired), 1)

	resize(t, s.DiskPath(desired.Uid), 1<<20)
	desired.Replication = &logv1.DesiredReplication{Writer: true}
	s.wantShrunk(desired, 1<<20)
	if isReplicated, _ := s.isReplicated(desired.Uid); isReplicated {
		t.Error("the volume has got a key")
	}
}

// The leader may end the replication of a volume before the host has reported that its last copy has shrunk.
func TestShrunkCopyStaysLostWhenItsReplicationEnds(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	replicated := ownVolume(rawFormat, 0)
	replicated.Replication = &logv1.DesiredReplication{Generation: 1, Version: 7, Writer: true}
	mustSucceed(t, s.Create(ownVolume(rawFormat, 5), fillWith("data")))
	s.SetDesired(desiredList(replicated), 7)
	beginSession := func(label *logv1.CopyLabel) (*logv1.CopyLabel, error) {
		label.Session = &logv1.Incarnation{Generation: 1, Index: 7}
		return label, nil
	}
	mustSucceed(t, blockserver.UpdateLabel(vfs.OS, s.dirOf(replicated.Uid), beginSession))

	resize(t, s.DiskPath(replicated.Uid), 1<<20)

	// The assignment of a VM may arrive before the list of volumes, while the label is still that of a copy.
	sole := ownVolume(rawFormat, 9)
	if err := s.CheckNotLost(sole); !errors.Is(err, ErrShrunk) {
		t.Errorf("a start would not report the disk as missing: %v", err)
	}
	s.wantShrunk(sole, 1<<20)
}

func TestCopyThatIsSmallerThanItsLabelIsNotRead(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	s.SetDesired(desiredList(desiredVolume("1-1", 8, rawFormat)), 1)
	label := &logv1.CopyLabel{Session: &logv1.Incarnation{Index: 1}, SizeBytes: 8 << 20}
	mustSucceed(t, os.Remove(filepath.Join(s.dirOf("1-1"), blockserver.LabelFile)))
	if err := blockserver.CreateLabel(vfs.OS, s.dirOf("1-1"), label); err != nil {
		t.Fatal(err)
	}

	resize(t, s.DiskPath("1-1"), 1<<20)
	if err := s.CheckSize("1-1"); !errors.Is(err, ErrShrunk) {
		t.Errorf("the check before a backup: %v", err)
	}
}

func TestDeletionKeepsTheRestOfShrunkVolume(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	left := s.orphans()
	desired := desiredVolume("1-1", 8, rawFormat)
	s.SetDesired(desiredList(desired), 1)
	if err := os.WriteFile(s.DiskPath(desired.Uid), []byte("the rest"), 0o600); err != nil {
		t.Fatal(err)
	}

	desired.Remove = true
	s.SetDesired(desiredList(desired), 2)
	list, err := left.List()
	if err != nil || len(list) != 1 || s.mayExist(desired.Uid) {
		t.Fatalf("orphaned: %v, %v", list, err)
	}
	if rest, err := os.ReadFile(list[0].Path); string(rest) != "the rest" {
		t.Errorf("the file has %q: %v", rest, err)
	}
}

func TestShrunkOrphanIsAttachedOnlyAfterItsUserHasExtendedIt(t *testing.T) {
	for name, leave := range map[string]func(*volumeFixture, *Orphans) error{
		"a volume that the cluster does not know": func(s *volumeFixture, _ *Orphans) error {
			s.SetDesired(desiredList(desiredVolume("1-1", 2, rawFormat)), 1)
			return nil
		},
		"a disk of a VM": func(s *volumeFixture, left *Orphans) error {
			path := filepath.Join(filepath.Dir(s.root), "data.raw")
			if err := os.WriteFile(path, make([]byte, 2<<20), 0o600); err != nil {
				return err
			}
			return left.Add(path, Orphan{Disk: "data"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newVolumeFixture(t, t.TempDir())
			left := s.orphans()
			if err := leave(s, left); err != nil {
				t.Fatal(err)
			}
			s.SetDesired(nil, 2)
			list, err := left.List()
			if err != nil || len(list) != 1 {
				t.Fatalf("orphaned: %v, %v", list, err)
			}
			attach := func(mib uint64) error {
				desired := desiredVolume("1-2", mib, rawFormat)
				desired.Written = true
				s.SetDesired(desiredList(desired), s.revision+1)
				return left.Adopt(t.Context(), list[0].Id, desired.Uid)
			}

			resize(t, list[0].Path, 1<<20)
			if err := attach(1); err == nil || !strings.Contains(err.Error(), "truncate -s 2097152 "+list[0].Path) {
				t.Fatalf("the short file: %v", err)
			}

			resize(t, list[0].Path, 2<<20)
			if err := attach(2); err != nil {
				t.Errorf("the extended file: %v", err)
			}
		})
	}
}
