package storage

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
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
	h := copyHost{NewVolumes(state, state, log, func(*logv1.VolumeInventory) {}), t, state}
	servers, err := blockserver.NewSupervisor(blockserver.Config{Dir: filepath.Join(state, "b")})
	h.check(err)
	servers.Close()
	h.UseServers(servers)
	h.check(h.Recover())
	t.Cleanup(h.Close)
	return h
}

func (h copyHost) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// keep applies orders, and returns the first report.
func (h copyHost) keep(orders ...*logv1.VolumeOrder) *logv1.VolumeReport {
	h.t.Helper()
	h.SetOrders(orders, h.revision+1)
	inventory, err := h.Inventory()
	h.check(err)
	return append(inventory.Volumes, nil)[0]
}

func copyOrder(id uint64, isWriter bool) *logv1.VolumeOrder {
	return &logv1.VolumeOrder{
		Uid: "1-1", Name: "data", Format: logv1.VolumeFormat_VOLUME_FORMAT_RAW, SizeMib: 2, Written: true, Copy: id,
		Replication: &logv1.ReplicationOrder{Version: 1, Writer: isWriter, Epoch: &logv1.Incarnation{Index: 5}},
	}
}

func TestLostMirrorIsCreatedOnlyWithANewID(t *testing.T) {
	h := newCopyHost(t, t.TempDir())
	first := h.keep(copyOrder(7, false))
	if label := first.GetReplication().GetLabel(); !label.GetPartial() || label.Epoch.GetIndex() != 5 || len(first.Replication.Key) != 32 {
		t.Fatalf("the new mirror is %v", first)
	}
	if _, err := h.Acquire("vm", volumeMount(copyOrder(7, false), false)); err == nil {
		t.Error("a guest has started from a mirror")
	}
	h.check(os.RemoveAll(h.dirOf("1-1")))
	if r := h.keep(copyOrder(7, false)); !r.Absent || r.Error == "" || r.Copy != 7 {
		t.Fatalf("the lost mirror is %v", r)
	}
	if r := h.keep(copyOrder(9, false)); r.Absent || r.Copy != 9 || bytes.Equal(r.Replication.Key, first.Replication.Key) {
		t.Fatalf("its replacement is %v", r)
	}
}

func TestOrphanCopyIsKeptAndAttachedWithoutItsLabel(t *testing.T) {
	state := t.TempDir()
	before := newCopyHost(t, state).keep(copyOrder(7, false))
	h := newCopyHost(t, state)
	other := copyOrder(9, true)
	other.SizeMib = 4
	if r := h.keep(other); !proto.Equal(r, before) {
		t.Fatalf("an order for another copy has changed %v into %v", before, r)
	}
	plain := &logv1.VolumeOrder{Uid: "1-1", Format: other.Format, SizeMib: 2}
	for _, o := range []*logv1.VolumeOrder{other, plain} {
		if h.keep(o); o == plain {
			h.keep()
		}
		if _, err := h.Acquire("vm", volumeMount(o, false)); err == nil {
			t.Errorf("a guest writes the copy with the order %v", o)
		}
	}
	plain.Uid, plain.Written = "2-2", true
	h.keep(other, plain)
	left := NewOrphans(state, state, h.log, h.Volumes, NewSnapshots(state, state, h.log, nil))
	h.check(left.Recover())
	h.check(left.Attach(t.Context(), "1-1", "2-2"))
	if r := h.keep(plain); r.Uid != "2-2" || r.Replication != nil {
		t.Errorf("the attached volume is %v", r)
	}
}

func TestOwnVolumeTakesOverTheDiskAfterACrash(t *testing.T) {
	h := newCopyHost(t, t.TempDir())
	disk, file := &blixardv1.Disk{Name: "data", SizeBytes: 1 << 20}, DiskPath(h.state, "data")
	m := &logv1.VolumeConfig{Volume: copyOrder(0, true), Disk: "data", Own: true, From: &logv1.DiskOrder{Name: "data", Made: true}}
	if r := h.keep(m.Volume); r != nil {
		t.Fatalf("an order alone has created %v", r)
	}
	h.check(os.MkdirAll(filepath.Dir(file), 0o700))
	h.check(os.WriteFile(file, []byte("precious"), 0o600))
	for range 2 {
		h.check(h.CreateOwn(t.Context(), nil, h.state, disk, m))
		if data, _ := os.ReadFile(h.DiskPath("1-1")); !bytes.HasPrefix(data, []byte("precious")) || len(data) != 2<<20 || hostfs.Exists(file) {
			t.Fatalf("the volume has %d bytes that begin with %.8q, or the old name remains", len(data), data)
		}
		h.check(os.Link(h.DiskPath("1-1"), file)) // as after a crash before the last step
	}
	h.check(os.RemoveAll(h.dirOf("1-1")))
	h.check(h.CreateOwn(t.Context(), nil, h.state, disk, m))
	if _, err := h.Acquire("vm", []*logv1.VolumeConfig{m}); err == nil || !strings.Contains(err.Error(), "is missing") {
		t.Errorf("a start without the volume gives %v", err)
	}
}

func TestConversionWaitsForTheVMAndSurvivesACrash(t *testing.T) {
	h := newCopyHost(t, t.TempDir())
	o := copyOrder(0, true)
	old := &logv1.VolumeOrder{Uid: o.Uid, Format: logv1.VolumeFormat_VOLUME_FORMAT_QCOW2, SizeMib: o.SizeMib}
	_, err := h.Acquire("vm", volumeMount(old, false))
	h.check(err)
	image, err := os.ReadFile(h.DiskPath(o.Uid))
	h.check(err)
	h.keep(o)
	h.check(h.AwaitConversions(t.Context(), volumeMount(o, false)))
	if r := h.keep(o); r.Format != old.Format || r.Error != "" {
		t.Fatalf("the open volume is %v", r)
	}
	h.Release("vm")
	h.check(h.AwaitConversions(t.Context(), volumeMount(old, false))) // the assignment is older than the list
	if disks, err := h.Acquire("vm", volumeMount(old, false)); err != nil || disks[0].Format != "raw" || disks[0].Server == "" {
		t.Fatalf("the next start has %+v (%v)", disks, err)
	}
	h.check(os.Rename(h.DiskPath(o.Uid), filepath.Join(h.dirOf(o.Uid), convertedDisk)))
	h.check(os.WriteFile(h.DiskPath(o.Uid), image, 0o600))
	newCopyHost(t, h.state)
	if data, _ := os.ReadFile(h.DiskPath(o.Uid)); !bytes.Equal(data, make([]byte, 2<<20)) {
		t.Errorf("after a crash before the last step, the disk has %d bytes that begin with %.4q", len(data), data)
	}
}

func TestRestoreReplacesAllVolumesOrNone(t *testing.T) {
	state, snapshot := t.TempDir(), t.TempDir()
	h := newCopyHost(t, state)
	h.check(os.Mkdir(filepath.Join(snapshot, DisksDir), 0o700))
	var mounts []*logv1.VolumeConfig
	for _, uid := range []string{"1-1", "1-2"} {
		o := copyOrder(0, true)
		o.Uid, o.Written, o.Replication.Peers = uid, false, []*logv1.CopyPeer{{Retiring: true}}
		mounts = append(mounts, &logv1.VolumeConfig{Volume: o, Disk: uid, Own: true})
		h.check(os.WriteFile(DiskPath(snapshot, uid), []byte("saved"), 0o600))
	}
	h.keep(mounts[0].Volume, mounts[1].Volume)
	h.check(os.Remove(filepath.Join(h.dirOf("1-1"), blockserver.LabelFile)))
	h.check(blockserver.CreateLabel(h.dirOf("1-1"), &logv1.CopyLabel{}))
	wantContent := func(want string) {
		t.Helper()
		for _, m := range mounts {
			data, err := os.ReadFile(h.DiskPath(m.Volume.Uid))
			if got := strings.TrimRight(string(data), "\x00"); got != want {
				t.Fatalf("%s has %q, want %q (%v)", m.Disk, got, want, err)
			}
		}
	}
	for _, peer := range []*logv1.CopyPeer{{InSync: true, Retiring: true}, {}} {
		mounts[1].Volume.Replication.Peers[0] = peer
		if err := h.reserveAlone(mounts); err == nil {
			t.Fatalf("a file may be replaced beside the mirror %v", peer)
		}
	}

	mounts[1].Volume.Replication.Peers = nil
	h.check(h.RestoreOwn(t.Context(), "vm", snapshot, mounts))
	wantContent("saved")
	if r, err := blockserver.ReadLabel(h.dirOf("1-1")); err != nil || len(r.Label.Log.GetBitmap()) == 0 {
		t.Errorf("the label of a replaced file is %v (%v)", r, err)
	}

	// An earlier daemon has moved one of two files, and has only begun another restore.
	for _, path := range []string{h.DiskPath("1-1"), filepath.Join(h.restoresDir(), "vm", "1-2"), filepath.Join(h.restoresDir(), "vm.new", "1-1")} {
		h.check(os.MkdirAll(filepath.Dir(path), 0o700))
		h.check(os.WriteFile(path, []byte("next"+filepath.Ext(filepath.Dir(path))), 0o600))
	}
	newCopyHost(t, state)
	wantContent("next")
}

// A backup must not take an older file for the volume.
func TestOutdatedCopyIsNotRead(t *testing.T) {
	h := newCopyHost(t, t.TempDir())
	o := copyOrder(0, true)
	o.Written = false
	h.keep(o)
	if _, _, err := h.CheckReadable(o.Uid); err != nil {
		t.Fatal(err)
	}

	o.Replication.Confirmed = &logv1.Checkpoint{Count: 1}
	h.keep(o)

	if _, _, err := h.CheckReadable(o.Uid); !errors.Is(err, replica.ErrOutdated) {
		t.Errorf("the result is %v", err)
	}
}
