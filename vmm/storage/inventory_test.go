package storage

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/blixard/blixard/vmm/durable/vfs"
)

func TestLifeOfAVMReadsNoOtherVolume(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	other := desiredVolume("1-9", 1, rawFormat)
	s.SetDesired(desiredList(other), 1)
	mustSucceed(t, os.Remove(s.DiskPath(other.Uid)))

	own := ownVolume(rawFormat, 5)
	s.SetDesired(desiredList(other, own), 2)
	mustSucceed(t, s.Create(own, fillWith("data")))
	s.mustAcquire(own)
	s.Release("vm")
	s.ApplyPending()
	s.SetDesired(desiredList(other, removedVolume(own, 0)), 3)
	if s.reportOf(other.Uid).Absent {
		t.Error("the other volume was read")
	}

	s.Rescan()
	if !s.reportOf(other.Uid).Absent {
		t.Error("the scan has not found the loss")
	}
}

func TestVolumeThatIsDeletedDuringItsCreationIsRemoved(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	own := ownVolume(rawFormat, 5)

	mustSucceed(t, s.Create(own, func(_ System, path string) error {
		s.SetDesired(desiredList(removedVolume(own, 0)), 6) // this would hang if Create held the lock
		return fillWith("data")(Linux, path)
	}))

	if s.Has(own.Uid) {
		t.Error("the volume exists")
	}
}

// faultySystem fails each read of a file with a name, and each rename of a path with a suffix. An empty field fails nothing.
type faultySystem struct {
	System
	unreadable, unmovable string
}

func (s *faultySystem) OpenRead(path string) (vfs.File, error) {
	if filepath.Base(path) == s.unreadable {
		return nil, syscall.EIO
	}
	return s.System.OpenRead(path)
}

func (s *faultySystem) Rename(from, to string) error {
	if s.unmovable != "" && strings.HasSuffix(from, s.unmovable) {
		return syscall.EIO
	}
	return s.System.Rename(from, to)
}

func TestVolumeKeepsItsCopyIDWhileItsRecordIsUnreadable(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	moved := desiredVolume("1-9", 1, rawFormat)
	moved.CopyId = 7
	s.SetDesired(desiredList(moved), 1)

	faulty := &faultySystem{System: s.sys, unreadable: volumeFile}
	s.sys = faulty
	s.RetryReconcile()
	if report := s.reportOf(moved.Uid); report.CopyId != moved.CopyId || report.Error == "" {
		t.Errorf("want the id of the copy and an error, got %v", report)
	}

	faulty.unreadable = ""
	s.Rescan()
	if report := s.reportOf(moved.Uid); report.Error != "" {
		t.Errorf("the scan has not read the volume again: %v", report)
	}
}

func TestOrphanIsListedAfterItsLastRenameHasFailed(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	disk := filepath.Join(t.TempDir(), "disk")
	mustSucceed(t, os.WriteFile(disk, []byte("data"), 0o600))

	faulty := &faultySystem{System: s.sys, unmovable: tempSuffix}
	orphans := s.orphans()
	orphans.sys = faulty
	if orphans.Add(disk, Orphan{Disk: "data"}) == nil {
		t.Fatal("the rename has not failed")
	}

	faulty.unmovable = ""
	if list, err := orphans.List(); err != nil || len(list) != 1 {
		t.Errorf("want one disk, got %v, %v", list, err)
	}
}
