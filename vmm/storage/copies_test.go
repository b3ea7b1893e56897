package storage

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// copyHost has volumes whose supervisor starts no process.
type copyHost struct {
	*Volumes
	t     *testing.T
	state string
}

func newCopyHost(t *testing.T, state string) copyHost {
	log := slog.New(slog.NewTextHandler(t.Output(), nil))
	h := copyHost{newVolumes(Linux, state, state, log, func(*logv1.VolumeInventory) {}), t, state}
	servers, err := blockserver.NewSupervisor(blockserver.Config{Dir: filepath.Join(state, "b")})
	h.check(err)
	servers.Close()
	h.UseServers(servers)
	h.check(h.recover())
	h.check(addOrphans(h.Volumes, state))
	return h
}

func (h copyHost) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// reconcile applies a desired state, and returns the first report.
func (h copyHost) reconcile(desiredVolumes ...*logv1.DesiredVolume) *logv1.VolumeReport {
	h.t.Helper()
	h.SetDesired(desiredVolumes, h.revision+1)
	h.Rescan()
	inventory, err := h.Inventory()
	h.check(err)
	return append(inventory.Volumes, nil)[0]
}

func desiredCopy(id uint64, isWriter bool) *logv1.DesiredVolume {
	return &logv1.DesiredVolume{
		Uid: "1-1", Name: "data", Format: logv1.VolumeFormat_VOLUME_FORMAT_RAW, SizeMib: 2, Written: true, CopyId: id,
		Replication: &logv1.DesiredReplication{Version: 1, Writer: isWriter, Epoch: &logv1.Incarnation{Index: 5}},
	}
}

func TestLostMirrorIsCreatedOnlyWithANewID(t *testing.T) {
	h := newCopyHost(t, t.TempDir())
	first := h.reconcile(desiredCopy(7, false))
	if label := first.GetLabel(); !label.GetPartial() || label.Epoch.GetIndex() != 5 || len(first.Replication.Key) != 32 {
		t.Fatalf("the new mirror is %v", first)
	}
	if _, err := h.Acquire("vm", volumeMount(desiredCopy(7, false), false)); err == nil {
		t.Error("a guest has started from a mirror")
	}
	h.check(os.RemoveAll(h.dirOf("1-1")))
	if r := h.reconcile(desiredCopy(7, false)); !r.Absent || r.Error == "" || r.CopyId != 7 {
		t.Fatalf("the lost mirror is %v", r)
	}
	if r := h.reconcile(desiredCopy(9, false)); r.Absent || r.CopyId != 9 || bytes.Equal(r.Replication.Key, first.Replication.Key) {
		t.Fatalf("its replacement is %v", r)
	}
}

// Seed 6021216: the move was cancelled, and the host had reported the mirror as gone before the target's start came.
func TestLateAssignmentCreatesNoWithdrawnMirror(t *testing.T) {
	removed := desiredCopy(7, false)
	removed.Replication = nil
	removed.Remove = true

	for name, list := range map[string][]*logv1.DesiredVolume{"the list removes it": {removed}, "the list has forgotten it": nil} {
		t.Run(name, func(t *testing.T) {
			h := newCopyHost(t, t.TempDir())
			h.reconcile(list...)

			_, err := h.AcquireIncoming("vm", volumeMount(desiredCopy(7, false), false))
			if err == nil || h.mayExist("1-1") {
				t.Errorf("the start has the error %v, and the mirror exists: %t", err, h.mayExist("1-1"))
			}
		})
	}
}

func TestEmptyArchiveEndsWithItsCopy(t *testing.T) {
	endings := map[string]func(copyHost){
		"deleted as an orphaned disk": func(h copyHost) {
			orphans := newOrphans(Linux, h.state, h.state, h.log, h.Volumes, newSnapshots(Linux, h.state, h.state, h.log, nil))
			h.check(orphans.recover())
			h.reconcile()
			h.check(orphans.Delete("1-1"))
		},
		"vanished": func(h copyHost) {
			h.check(os.RemoveAll(h.dirOf("1-1")))
			h.reconcile()
		},
	}
	for name, end := range endings {
		t.Run(name, func(t *testing.T) {
			h := newCopyHost(t, t.TempDir())
			h.reconcile(desiredCopy(7, false))
			h.check(os.MkdirAll(h.savedDir(), 0o700))
			h.check(os.WriteFile(h.savedPath("1-1"), nil, 0o600))

			end(h)
			if _, err := os.Stat(h.savedPath("1-1")); err == nil {
				t.Error("the archive is left over")
			}
		})
	}
}

func TestOrphanCopyIsKeptAndAttachedWithoutItsLabel(t *testing.T) {
	state := t.TempDir()
	before := newCopyHost(t, state).reconcile(desiredCopy(7, false))
	h := newCopyHost(t, state)
	other := desiredCopy(9, true)
	other.SizeMib = 4
	if r := h.reconcile(other); !proto.Equal(r, before) {
		t.Fatalf("a desired state for another copy has changed %v into %v", before, r)
	}
	plain := &logv1.DesiredVolume{Uid: "1-1", Format: other.Format, SizeMib: 2}
	for _, desired := range []*logv1.DesiredVolume{other, plain} {
		h.reconcile(desired)
		if desired == plain {
			h.reconcile()
		}
		if _, err := h.Acquire("vm", volumeMount(desired, false)); err == nil {
			t.Errorf("a guest writes the copy with the desired state %v", desired)
		}
	}
	plain.Uid = "2-2"
	plain.Written = true
	h.reconcile(other, plain)
	left := newOrphans(Linux, state, state, h.log, h.Volumes, newSnapshots(Linux, state, state, h.log, nil))
	h.check(left.recover())
	h.check(left.Adopt(t.Context(), "1-1", "2-2"))
	if r := h.reconcile(plain); r.Uid != "2-2" || r.Replication != nil {
		t.Errorf("the attached volume is %v", r)
	}
}

// A backup must not take an older file for the volume.
func TestOutdatedCopyIsNotRead(t *testing.T) {
	h := newCopyHost(t, t.TempDir())
	desired := desiredCopy(0, true)
	desired.Written = false
	h.reconcile(desired)
	if _, _, err := h.CheckReadable(desired.Uid); err != nil {
		t.Fatal(err)
	}

	desired.Replication.Confirmed = &logv1.Checkpoint{Count: 1}
	h.reconcile(desired)

	if _, _, err := h.CheckReadable(desired.Uid); !errors.Is(err, replica.ErrOutdated) {
		t.Errorf("the result is %v", err)
	}
}

// After a fence, the desired state of a host can arrive before it has killed the suspended instance.
func TestReconcileWaitsForTheEndOfASuspendedWriter(t *testing.T) {
	state := t.TempDir()
	h := newCopyHost(t, state)
	orphans := newOrphans(Linux, state, state, h.log, h.Volumes, newSnapshots(Linux, state, state, h.log, nil))
	h.check(orphans.recover())
	writer := desiredCopy(7, true)
	writer.Written = false
	h.reconcile(writer)
	_, err := h.Acquire("vm", volumeMount(writer, false))
	h.check(err)

	mirror := desiredCopy(7, false)
	mirror.Replication.Version++
	mirror.SizeMib *= 2
	if r := h.reconcile(mirror); r.SizeMib != writer.SizeMib || h.needsServer(mirror) {
		t.Errorf("the copy has grown, or gets a receiver: %v", r)
	}
	if _, err := h.Acquire("other", volumeMount(writer, false)); err == nil {
		t.Error("another VM has opened the copy")
	}

	h.reconcile()
	if err := orphans.Delete(writer.Uid); err == nil {
		t.Error("the copy was deleted as an orphaned disk")
	}

	h.reconcile(&logv1.DesiredVolume{Uid: writer.Uid, CopyId: writer.CopyId, Remove: true})
	if !h.Has(writer.Uid) {
		t.Fatal("the copy was removed")
	}

	h.Release("vm")
	h.ApplyPending()
	if h.Has(writer.Uid) {
		t.Error("the copy still exists after the end of the instance")
	}
}
