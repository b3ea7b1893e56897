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
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// writerLocks takes the lock of each kind of writer on a disk, until the end of the test.
var writerLocks = map[string]func(t *testing.T, disk string) error{
	"a shim": func(t *testing.T, disk string) error {
		fd, err := vmdir.Lock(filepath.Dir(disk))
		t.Cleanup(func() { vmdir.Unlock(fd) })
		return err
	},
	"a block server": func(t *testing.T, disk string) error {
		return unix.Flock(int(openUntilCleanup(t, disk).Fd()), unix.LOCK_EX)
	},
	"a QEMU without a shim": func(t *testing.T, disk string) error {
		return unix.FcntlFlock(openUntilCleanup(t, disk).Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Start: 100, Len: 1})
	},
}

func openUntilCleanup(t *testing.T, path string) *os.File {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

func TestEachChangeOfADiskRespectsEachWriter(t *testing.T) {
	const (
		uid  = "1-1"
		size = 8 << 20
	)

	// reconcileVolume returns the error that the host reports for the volume.
	reconcileVolume := func(s *volumeFixture, desired *logv1.DesiredVolume) error {
		s.SetDesired(desiredList(desired), 2)
		return errors.New(s.reportOf(uid).GetError())
	}
	// makeOrphan makes the volume one that the cluster does not know, and requests an upload of the volume 2-1.
	makeOrphan := func(s *volumeFixture) *Orphans {
		upload := desiredVolume("2-1", 8, rawFormat)
		upload.Written = true
		s.SetDesired(desiredList(upload), 2)

		state := filepath.Dir(s.Dir())
		log := slog.New(slog.DiscardHandler)
		snapshots := newSnapshots(Linux, state, s.garbage, log, nil)
		left := newOrphans(Linux, state, s.garbage, log, s.Volumes, snapshots)
		if err := errors.Join(snapshots.recover(), left.recover()); err != nil {
			s.t.Fatal(err)
		}
		return left
	}
	changes := map[string]func(s *volumeFixture) error{
		"grow": func(s *volumeFixture) error { return reconcileVolume(s, desiredVolume(uid, 16, rawFormat)) },
		"remove": func(s *volumeFixture) error {
			return reconcileVolume(s, removedVolume(desiredVolume(uid, 8, rawFormat), 0))
		},
		"open for another VM": func(s *volumeFixture) error {
			_, err := s.Acquire("other", volumeMount(desiredVolume(uid, 8, rawFormat), false))
			return err
		},
		"delete as orphaned": func(s *volumeFixture) error { return makeOrphan(s).Delete(uid) },
		"attach as orphaned": func(s *volumeFixture) error { return makeOrphan(s).Adopt(s.t.Context(), uid, "2-1") },
	}

	for writer, lock := range writerLocks {
		for name, change := range changes {
			t.Run(writer+"/"+name, func(t *testing.T) {
				s := newVolumeFixture(t, t.TempDir())
				s.SetDesired(desiredList(desiredVolume(uid, 8, rawFormat)), 1)
				if err := lock(t, s.DiskPath(uid)); err != nil {
					t.Fatal(err)
				}

				if err := change(s); err == nil || !strings.Contains(err.Error(), ErrInUse.Error()) {
					t.Errorf("the result is %v", err)
				}
				if st, err := os.Stat(s.DiskPath(uid)); err != nil || st.Size() != size {
					t.Errorf("the disk was changed (%v)", err)
				}
			})
		}
	}
}

// A rejoin replaces the Volumes of a daemon, while its requests continue.
func TestRecoverKeepsAVolumeThatIsBeingWritten(t *testing.T) {
	state := t.TempDir()
	s := newVolumeFixture(t, state)

	err := s.Create(desiredVolume("1-1", 8, rawFormat), fillFile(func(f vfs.File) error {
		newVolumeFixture(t, state)
		return f.Truncate(8 << 20)
	}))
	if err != nil || !fileExists(s.DiskPath("1-1")) {
		t.Errorf("the volume was not created (%v)", err)
	}
}
