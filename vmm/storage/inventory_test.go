package storage

import (
	"os"
	"testing"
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
