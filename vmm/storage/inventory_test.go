package storage

import (
	"os"
	"testing"
)

func TestLifeOfAVMReadsNoOtherVolume(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	other := volumeOrder("1-9", 1, rawFormat)
	s.SetOrders(orderList(other), 1)
	mustSucceed(t, os.Remove(s.DiskPath(other.Uid)))

	own := ownOrder(rawFormat, 5)
	s.SetOrders(orderList(other, own), 2)
	mustSucceed(t, s.Create(own, fillWith("data")))
	s.mustAcquire(own)
	s.Release("vm")
	s.ApplyPending()
	s.SetOrders(orderList(other, removeOrder(own, 0)), 3)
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
	own := ownOrder(rawFormat, 5)

	mustSucceed(t, s.Create(own, func(path string) error {
		s.SetOrders(orderList(removeOrder(own, 0)), 6) // this would hang if Create held the lock
		return fillWith("data")(path)
	}))

	if s.Has(own.Uid) {
		t.Error("the volume exists")
	}
}
