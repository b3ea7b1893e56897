package storage

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// ownVolume returns the desired state for the disk "data" of the VM "db". Each epoch has other in-sync copies.
func ownVolume(format logv1.VolumeFormat, epoch uint64) *logv1.DesiredVolume {
	return &logv1.DesiredVolume{
		Uid: "1-1", Name: "db.data.1-3", Owner: "1-3", Disk: "data", Format: format, SizeMib: 2, Written: true,
		Epoch: &logv1.Incarnation{Generation: 1, Index: epoch}, InSyncCopies: []*logv1.CopyRef{{NodeId: 1}, {NodeId: 2, CopyId: epoch}},
	}
}

func fillWith(content string) Fill {
	return func(_ System, path string) error { return os.WriteFile(path, []byte(content), 0o600) }
}

// wantLabelOf fails unless a raw volume was reported as the only copy, with the epoch of a desired state.
func (s *volumeFixture) wantLabelOf(desired *logv1.DesiredVolume) {
	s.t.Helper()
	want := &logv1.CopyLabel{LastWriteEpoch: desired.Epoch, InSyncCopies: desired.InSyncCopies, SizeBytes: desired.SizeMib << 20}
	if r := s.reportOf(desired.Uid); !proto.Equal(r.Label, want) || r.Replication != nil || r.Error != "" {
		s.t.Fatalf("the volume is %v, want the label %v", r, want)
	}
}

func (s *volumeFixture) mustAcquire(desired *logv1.DesiredVolume) {
	s.t.Helper()
	_, err := s.Acquire("vm", volumeMount(desired, false))
	mustSucceed(s.t, err)
}

func TestLabelKeepsTheHighestEpoch(t *testing.T) {
	for name, apply := range map[string]func(*volumeFixture, *logv1.DesiredVolume){
		"a list":     func(s *volumeFixture, desired *logv1.DesiredVolume) { s.SetDesired(desiredList(desired), 1) },
		"a start":    (*volumeFixture).mustAcquire,
		"a handover": func(s *volumeFixture, desired *logv1.DesiredVolume) { s.export(desired) },
		"a list while a guest runs": func(s *volumeFixture, desired *logv1.DesiredVolume) {
			s.Adopt("vm", []OpenVolume{{Volume: desired.Uid, Writes: true}})
			s.SetDesired(desiredList(desired), 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newVolumeFixture(t, t.TempDir())
			mustSucceed(t, s.Create(ownVolume(rawFormat, 5), fillWith("data")))

			apply(s, ownVolume(rawFormat, 9))
			apply(s, ownVolume(rawFormat, 7))

			s.wantLabelOf(ownVolume(rawFormat, 9))
		})
	}
}

func TestReplicationEndsAfterItsBlockServer(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	before := ownVolume(rawFormat, 5)
	replicated := ownVolume(rawFormat, 0)
	replicated.Replication = &logv1.DesiredReplication{Generation: 1, Version: 7, Writer: true}
	after := ownVolume(rawFormat, 9)
	mustSucceed(t, s.Create(before, fillWith("data")))
	s.SetDesired(desiredList(replicated), 7)

	// A new daemon gets an old assignment before its first list.
	s = newVolumeFixture(t, filepath.Dir(s.root))
	if _, err := s.Acquire("vm", volumeMount(before, false)); !errors.Is(err, replica.ErrStaleDesiredState) {
		t.Fatalf("a start without the mirrors gives %v", err)
	}

	server := openUntilCleanup(t, filepath.Join(s.dirOf(after.Uid), blockserver.LabelFile))
	mustSucceed(t, unix.Flock(int(server.Fd()), unix.LOCK_EX))
	s.SetDesired(desiredList(after), 9)
	if _, err := s.Acquire("vm", volumeMount(after, false)); !errors.Is(err, blockserver.ErrServed) {
		t.Fatalf("a start beside the block server gives %v", err)
	}

	mustSucceed(t, server.Close())
	s.Rescan()
	s.wantLabelOf(after)

	s = newVolumeFixture(t, filepath.Dir(s.root))
	s.SetDesired(desiredList(replicated), 7)
	s.wantLabelOf(after)
}

func TestOtherCopyIsNeitherOpenedNorLabelled(t *testing.T) {
	s := newVolumeFixture(t, t.TempDir())
	mustSucceed(t, s.Create(ownVolume(rawFormat, 5), fillWith("data")))
	other := ownVolume(rawFormat, 9)
	other.CopyId = 8

	s.SetDesired(desiredList(other), 9)
	if _, err := s.Acquire("vm", volumeMount(other, false)); !errors.Is(err, errOtherCopy) {
		t.Errorf("a start gives %v", err)
	}
	s.wantLabelOf(ownVolume(rawFormat, 5))
}
