package blockserver

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver/nbd"
	"github.com/blixard/blixard/vmm/testtier"
)

// poweredRig is a rig with a guest, whose hosts each have a disk that can lose its power.
type poweredRig struct {
	*rig
	t      *testing.T
	client *guest
	disks  []*testtier.Disk
}

// newPoweredRig returns a rig whose guest has a session with the mirror in sync.
func newPoweredRig(t *testing.T) *poweredRig {
	// The disks come first, so that they are unmounted after the block servers have ended.
	r := &poweredRig{t: t, disks: []*testtier.Disk{testtier.NewDisk(t), testtier.NewDisk(t)}}
	r.rig = newRig(t, testUser())
	r.with(func() {
		r.writer.moveTo(r.disks[0])
		r.mirror.moveTo(r.disks[1])
	})

	r.client = r.activate(r.startGuest())
	r.client.write(0, "first")
	r.client.flush()
	await(t, "the mirror is in sync", r.isInSync)
	return r
}

// moveTo restarts a host with its copy on a disk.
func (h *host) moveTo(disk *testtier.Disk) {
	h.crash()

	dir := filepath.Join(disk.Dir, "copy")
	check(h.t, os.CopyFS(dir, os.DirFS(h.dir)))
	check(h.t, durable.SyncTree(dir))
	h.dir = dir

	h.restartDaemon()
}

// powerCycle cuts the power of both hosts. Their disks return, but their block servers don't.
func (r *poweredRig) powerCycle() {
	r.with(func() {
		for _, disk := range r.disks {
			disk.CutPower()
		}

		// Both calls fail if the block server has already ended.
		_ = r.client.server.Process.Kill()
		_ = r.client.server.Wait()
		r.writer.crash()
		r.mirror.crash()

		for _, disk := range r.disks {
			disk.PowerOn()
		}
	})
}

// forEachHost runs a check as one subtest for each host.
func (r *poweredRig) forEachHost(check func(t *testing.T, h *host)) {
	r.t.Run("writer", func(t *testing.T) { check(t, r.writer) })
	r.t.Run("mirror", func(t *testing.T) { check(t, r.mirror) })
}

func wantContent(t *testing.T, h *host, want string) {
	t.Helper()
	if content := h.content(); !bytes.HasPrefix(content, []byte(want)) {
		t.Errorf("the copy starts with %q, want %q", content[:len(want)], want)
	}
}

func TestFlushedWriteSurvivesPowerCut(t *testing.T) {
	r := newPoweredRig(t)

	// On a busy machine, the writer may drop the mirror instead of waiting for its sync.
	await(t, "a flush that both copies have answered", func() bool {
		r.takeChanges()
		wasInSync := r.isInSync()
		r.client.write(0, "flushed")
		r.client.flush()
		return wasInSync && len(r.takeChanges()) == 0
	})
	r.powerCycle()

	r.forEachHost(func(t *testing.T, h *host) { wantContent(t, h, "flushed") })
}

// The next session compares only the logged regions, so a copy must not get its empty log back.
func TestActivityLogSurvivesPowerCut(t *testing.T) {
	r := newPoweredRig(t)

	r.client.write(0, "recent")
	r.client.flush()
	r.powerCycle()

	r.forEachHost(func(t *testing.T, h *host) {
		if label := h.label(); len(label.Log.GetBitmap()) == 0 {
			t.Errorf("the activity log is empty, although a guest was writing: %v", label)
		}
	})
}

// An empty activity log states that the copies are equal, so it also covers the writes that the guest has not flushed.
func TestClosedCopySurvivesPowerCut(t *testing.T) {
	r := newPoweredRig(t)

	r.client.write(0, "not flushed")
	r.client.send(nbd.Disconnect, 0, 0, nil)
	check(t, r.client.server.Wait())
	r.powerCycle()

	r.forEachHost(func(t *testing.T, h *host) {
		wantContent(t, h, "not flushed")
		if label := h.label(); !isSettled(label) {
			t.Errorf("the label is not settled: %v", label)
		}
	})
}

// The repair has overwritten the mirror's version, so the archive has the only one.
func TestSavedRegionSurvivesPowerCut(t *testing.T) {
	r := newPoweredRig(t)
	saved := filepath.Join(r.disks[1].Dir, "saved.tar")
	check(t, durable.WriteFile(saved, nil, 0o600))
	archive, err := OpenSaved(vfs.OS, saved)
	check(t, err)

	check(t, (&copyFile{saved: archive, disk: archive}).SaveBeforeImage(4096, 5, []byte("loser")))
	check(t, archive.Close())
	r.powerCycle()

	// The final name of the entry is not synced.
	const name = "offset-4096-length-5"
	if got := readSaved(t, saved); got[name] != "loser" && got[name+unconfirmedSuffix] != "loser" {
		t.Errorf("the archive has %q", got)
	}
}
