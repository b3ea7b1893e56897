package executor

import (
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/testtier"
)

// arrivingVolume returns the desired state for a copy of o that arrives by a migration.
func arrivingVolume(o *logv1.DesiredVolume, migration uint64, remove bool) *logv1.DesiredVolume {
	return &logv1.DesiredVolume{Uid: o.Uid, Name: o.Name, Format: o.Format, SizeMib: o.SizeMib, CopyId: migration, Arriving: true, Remove: remove}
}

func confirmedVolume(o *logv1.DesiredVolume, migration uint64) *logv1.DesiredVolume {
	return &logv1.DesiredVolume{Uid: o.Uid, Name: o.Name, Format: o.Format, SizeMib: o.SizeMib, CopyId: migration, Created: true}
}

func removedVolume(o *logv1.DesiredVolume, migration uint64) *logv1.DesiredVolume {
	o = confirmedVolume(o, migration)
	o.Remove = true
	return o
}

// This test is TestMigrationKeepsDiskWrites for a volume.
func TestMigrationKeepsVolumeWrites(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	o := desiredVolume("1-9", 64, rawFormat)
	r := newMigrationFixture(t, countsOnDisk, func(a *logv1.Assignment) { a.Volumes = volumeMount(o, false) })
	killed := func(i shim.Instance) func() {
		return func() { killProcess(r.t.(*testing.T), r.to.queryShim(i).VM.PID) }
	}
	cut := func(shim.Instance) func() { return r.cutConns }
	for _, c := range []struct {
		name, at string
		spoil    func(shim.Instance) func()
		always   bool
	}{
		{"the connection is cut during the disk copy", "copying", cut, false},
		{"the connection is cut after the disk copy", "mirrored", cut, false},
		{"the target's hypervisor is killed during the disk copy", "copying", killed, false},
		{"the target's hypervisor is killed at the switchover", "switchover", killed, false},
		{"the daemon restarts during the disk copy", "copying", nil, false},
		{"the daemon restarts at the switchover", "switchover", nil, false},
		{"the daemon restarts after the disk copy", "mirrored", nil, true},
	} {
		// scripts/test-slow runs all cases.
		if !c.always && !testtier.IsSlow() {
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			r.from.t = t
			r.to.t = t
			r.t = t
			if c.spoil == nil {
				r.restartDaemonAt(c.at)
			} else {
				r.failAtStep(c.at, c.spoil)
			}
			r.mu.Lock()
			r.onStep = nil
			r.mu.Unlock()
			r.to.reconcileVolumes(r.index+1, arrivingVolume(o, r.index, true))
			r.to.awaitVolume(o, "gone with its move", func(v *logv1.VolumeReport) bool { return v == nil })
			r.index++ // the revision of the desired state
		})
	}
	r.from.t = t
	r.to.t = t
	r.t = t
	target := r.startTarget()
	r.startSend()
	if p := r.awaitOutcome(); p.HandedOver == 0 {
		t.Fatalf("it stays: %+v", p.Outgoing)
	}
	r.to.awaitReport("loaded", target, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded })
	// Until TakeOver the migration can still fail, so the copy stays marked.
	marked := func(v *logv1.VolumeReport) bool { return v != nil && v.Arriving && v.CopyId == r.index }
	r.to.awaitVolume(o, "offered", marked)
	r.to.reopenHost()
	r.to.awaitReport("loaded, after a restart", target, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded })
	r.to.awaitVolume(o, "marked, after a restart", marked)
	if err := r.to.h.ReadDisk(t.Context(), o.Uid, func(*logv1.VolumeData) error { return nil }); err == nil || !strings.Contains(err.Error(), "being copied") {
		t.Errorf("a backup reads it: %v", err)
	}

	// An update has removed the volume from the spec, and the host's desired state has not confirmed it yet.
	updated := switchedAssignment(r.a, r.index)
	updated.Volumes = nil
	done, err := r.to.doAction(vmm.Action{Verb: vmm.TakeOver, Instance: target, Assignment: updated, Host: r.to.hostEpoch()})
	if !strings.Contains(done.Err, "has not confirmed") {
		t.Fatalf("the takeover with a marked volume ends with %+v, %v", done, err)
	}

	// The daemon exits after clearing the mark, but before resuming the guest.
	reached := make(chan struct{})
	on := make(chan struct{})
	r.atStep("unmarked", func() { r.to.h.cancel(); close(reached); <-on })
	r.to.sendAction(vmm.Action{ID: 1 << 41, Verb: vmm.TakeOver, Instance: target, Assignment: switchedAssignment(r.a, r.index), Host: r.to.hostEpoch()})
	<-reached
	close(on)
	r.to.reopenHost()
	r.to.awaitReport("loaded or here, after a restart", target, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded || p.Ready })
	r.to.must(vmm.TakeOver, target, switchedAssignment(r.a, r.index))
	r.to.must(vmm.Resume, target, nil)
	r.to.awaitReport("ready", target, func(p vmm.Report) bool { return p.Ready && !p.Paused && p.Incoming == 0 })
	r.to.awaitVolume(o, "the volume", func(v *logv1.VolumeReport) bool { return v != nil && !v.Arriving && v.CopyId == r.index })
	awaitProgress(r.to)
	// A stale desired state, or one for the source's copy, removes nothing on the target.
	r.to.reconcileVolumes(r.index+1, arrivingVolume(o, r.index, true))
	r.to.reconcileVolumes(r.index+2, removedVolume(o, 0))
	// The source removes its copy once its instance has exited.
	r.from.reconcileVolumes(r.index+1, removedVolume(o, 0))
	r.from.awaitVolume(o, "open at the source", func(v *logv1.VolumeReport) bool { return v != nil && strings.Contains(v.Error, "has it open") })
	left := lastOf(parseTicks(t, r.from.readConsole(migratingUID)))
	assertDiskCounts(t, r.from.h.volumes.DiskPath(o.Uid), left)
	r.from.must(vmm.Kill, r.source, nil)
	r.from.awaitVolume(o, "gone from the source", func(v *logv1.VolumeReport) bool { return v == nil })
	r.from.must(vmm.Remove, r.source, nil)
	r.to.must(vmm.Kill, target, nil)
	output := lastOf(parseTicks(t, r.to.readConsole(migratingUID)))
	if output <= left {
		t.Errorf("it had said %d there, and has said %d here", left, output)
	}
	r.to.awaitVolume(o, "still there", func(v *logv1.VolumeReport) bool { return v != nil && v.Error == "" })
	disk := r.to.h.volumes.DiskPath(o.Uid)
	assertDiskCounts(t, disk, output)
}

// reconcileVolumes sends a ReconcileVolumes action.
func (b *bench) reconcileVolumes(revision uint64, list ...*logv1.DesiredVolume) {
	b.sendAction(vmm.Action{ID: 1<<40 + revision, Verb: vmm.ReconcileVolumes, Volumes: list, Revision: revision})
}

// awaitVolume waits until the host's report of a volume satisfies is. The report is nil for an
// absent volume.
func (b *bench) awaitVolume(o *logv1.DesiredVolume, what string, is func(*logv1.VolumeReport) bool) {
	b.t.Helper()
	var inv *logv1.VolumeInventory
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		inv, _ = b.h.volumes.Inventory()
		var v *logv1.VolumeReport
		for _, r := range inv.GetVolumes() {
			if r.Uid == o.Uid && !r.Absent {
				v = r
			}
		}
		if is(v) {
			return
		}
	}
	b.t.Fatalf("the volume is not %s: %v", what, inv)
}
