package storage

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// arrivingVolume returns the desired state for a copy of a volume that arrives by a migration.
func arrivingVolume(desired *logv1.DesiredVolume, migration uint64, remove bool) *logv1.DesiredVolume {
	return &logv1.DesiredVolume{Uid: desired.Uid, Name: desired.Name, Format: desired.Format, SizeMib: desired.SizeMib, CopyId: migration, Arriving: true, Remove: remove}
}

func confirmedVolume(desired *logv1.DesiredVolume, migration uint64) *logv1.DesiredVolume {
	return &logv1.DesiredVolume{Uid: desired.Uid, Name: desired.Name, Format: desired.Format, SizeMib: desired.SizeMib, CopyId: migration, Created: true}
}

func removedVolume(desired *logv1.DesiredVolume, migration uint64) *logv1.DesiredVolume {
	desired = confirmedVolume(desired, migration)
	desired.Remove = true
	return desired
}

// An arriving copy is unusable until the cluster confirms it or its VM takes over. A request to
// remove the arriving copy applies only until then.
func TestArrivingVolumeIsUnusableUntilConfirmed(t *testing.T) {
	state := t.TempDir()
	s := newVolumeFixture(t, state)
	desired := desiredVolume("1-1", 16, rawFormat)
	incoming := func(migration uint64) error {
		_, err := s.Acquire("a", volumeMount(arrivingVolume(desired, migration, false), false))
		return err
	}
	refused := func(what, why string, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if err := incoming(10); err != nil {
		t.Fatal("it comes before the desired state of its time has: ", err)
	}
	s.Release("a")
	if r := s.reportOf("1-1"); !r.Arriving || r.CopyId != 10 || r.SizeMib != 16 {
		t.Fatal(r)
	}
	// After the migration has ended, a late Receive is rejected.
	s.SetDesired(desiredList(arrivingVolume(desired, 10, true)), 12)
	if r := s.reportOf("1-1"); !r.Absent {
		t.Fatal(r)
	}
	refused("it comes after its end", "has ended", incoming(10))

	s.SetDesired(desiredList(arrivingVolume(desired, 20, false)), 20)
	if r := s.reportOf("1-1"); !r.Absent {
		t.Fatal("it is made before its VM comes: ", r)
	}
	if err := incoming(20); err != nil {
		t.Fatal(err)
	}
	s.SetDesired(desiredList(arrivingVolume(desired, 20, true)), 22)
	if r := s.reportOf("1-1"); !r.Arriving || !strings.Contains(r.Error, "has it open") {
		t.Fatal(r)
	}
	// The mark survives a daemon restart.
	s = newVolumeFixture(t, state)
	if r := s.reportOf("1-1"); !r.Arriving || r.CopyId != 20 {
		t.Fatal(r)
	}
	_, err := s.Acquire("b", volumeMount(confirmedVolume(desired, 0), false))
	refused("a VM starts with it", "incomplete copy", err)
	s.SetDesired(desiredList(confirmedVolume(desired, 7)), 23)
	refused("it is the volume of another time", "incomplete copy", s.Claim(volumeMount(confirmedVolume(desired, 7), false)))
	if r := s.reportOf("1-1"); !r.Arriving || r.Error == "" {
		t.Fatal(r)
	}
	// The cluster confirms the arrival.
	s.SetDesired(desiredList(confirmedVolume(desired, 20)), 24)
	if r := s.reportOf("1-1"); r.Arriving || r.CopyId != 20 || r.Error != "" {
		t.Fatal(r)
	}
	// Removals for another copy, or for an arriving copy, do not remove the volume.
	s.SetDesired(desiredList(removedVolume(desired, 0)), 25)
	s.SetDesired(desiredList(arrivingVolume(desired, 20, true)), 26)
	s.SetDesired(desiredList(removedVolume(desired, 21)), 27)
	if r := s.reportOf("1-1"); r.Absent {
		t.Fatal("the volume is gone")
	}
	s.SetDesired(desiredList(arrivingVolume(desired, 30, false)), 30)
	refused("it comes where one is that nobody knows", "attach or delete it", incoming(30))
	s.SetDesired(desiredList(removedVolume(desired, 20)), 31)
	if r := s.reportOf("1-1"); !r.Absent {
		t.Fatal(r)
	}
	big := arrivingVolume(desiredVolume("1-2", 1<<32, rawFormat), 40, false)
	s.SetDesired(desiredList(big), 40)
	_, err = s.Acquire("a", volumeMount(big, false))
	refused("it has room for 4 PiB", "not enough disk space", err)
	if r := s.reportOf("1-2"); !r.Absent {
		t.Fatal(r)
	}
}

// Seed 2000547: an update removed the volume between the switch and the takeover, and the guest wrote an unlabelled file.
func TestOpenVolumeOutsideTheAssignmentIsClaimedByItsDesiredState(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	desired := desiredVolume("1-1", 16, rawFormat)
	mounts := volumeMount(arrivingVolume(desired, 10, false), false)
	_, err := s.AcquireIncoming("a", mounts)
	mustSucceed(t, err)
	open := VolumesOf(&logv1.Assignment{Volumes: mounts})

	mustSucceed(t, s.Claim(nil))
	if s.CheckClaimed(open) == nil {
		t.Error("the guest may run with an unconfirmed volume")
	}

	s.SetDesired(desiredList(confirmedVolume(desired, 10)), 12)
	mustSucceed(t, s.CheckClaimed(open))
}
