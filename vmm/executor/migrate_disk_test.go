package executor

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/executor/migrate"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/testtier"
)

// withDisk gives a VM a disk of its own, on which its guest counts.
func withDisk(a *logv1.Assignment) {
	a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "data", SizeBytes: 64 << 20}}
}

const countsOnDisk = "blixard.tick=20ms blixard.count=data"

// The layout of the guest's ring buffer on disk: see cmd/blixard-testguest.
const (
	countSlots = 128
	countPage  = 4096
)

// assertDiskCounts checks that an idle disk has every number up to said, as far back as its ring
// buffer reaches.
func assertDiskCounts(t testing.TB, path string, output int) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for n := max(1, output-countSlots+2); n <= output; n++ {
		at := n % countSlots * countPage
		for _, off := range []int{0, countPage - 8} {
			if is := int(binary.LittleEndian.Uint64(b[at+off:])); is != n && is != n+countSlots {
				t.Fatalf("it said %d, and where %d was written the disk has %d", output, n, is)
			}
		}
	}
}

func lastOf(all []int) int { return all[len(all)-1] }

func (b guestBench) dataDisk() string {
	return b.ownDisk(migratingUID, "data")
}

func TestDisksOfDeadTargetAreTakenOver(t *testing.T) {
	t.Parallel()
	r := newMigrationFixture(t, countsOnDisk, withDisk)
	target := r.startTarget()
	r.a = withOwnVolumes(r.a)
	o := r.a.Volumes[0].Volume
	o.Epoch = &logv1.Incarnation{Generation: 1, Index: r.index}

	r.startSend()
	r.from.awaitVolume(o, "labelled", func(v *logv1.VolumeReport) bool { return v.Label.LastWriteEpoch.GetIndex() == r.index })
	r.to.awaitReport("loaded", target, func(p vmm.Report) bool { return p.Incoming == vmm.Loaded })
	r.to.must(vmm.Kill, target, nil)
	r.to.reopenHost()
	r.to.awaitVolume(o, "arriving", (*logv1.VolumeReport).GetArriving)

	r.to.must(vmm.TakeOver, target, switchedAssignment(r.a, r.index))
	r.to.awaitReport("taken over", target, func(p vmm.Report) bool { return p.Liveness == vmm.Down && !p.Arriving })
	r.to.awaitVolume(o, "taken over", func(v *logv1.VolumeReport) bool { return !v.Arriving && v.Label.LastWriteEpoch.GetIndex() > r.index })
}

func TestOfflineMoveCopiesOnlyWhatWasHandedOver(t *testing.T) {
	t.Parallel()
	const move = 20
	from := startWithMarkedDisk(t)
	to := newDiskBench(t)
	to.h.cfg.OpenVolume = func(ctx context.Context, _, uid string, migration uint64, volume string) (io.ReadCloser, error) {
		stream := new(bytes.Buffer)
		return io.NopCloser(stream), from.h.ExportVolume(ctx, uid, migration, volume, stream)
	}
	to.i.Index = move
	to.a = switchedAssignment(from.a, move)
	arriving := proto.CloneOf(to.a)
	arriving.Volumes[0].Volume.Arriving = true
	arriving.Migration = &logv1.MigrationTask{Id: move, Role: logv1.MigrationRole_MIGRATION_ROLE_TARGET, Offline: true, Send: true}
	from.a.Migration = &logv1.MigrationTask{Id: move, Role: logv1.MigrationRole_MIGRATION_ROLE_SOURCE, Offline: true, Send: true}

	wantErrorWith(t, from.doVerb(vmm.Send, from.i, from.a), "the VM is running")
	from.killVM()
	wantErrorWith(t, to.doVerb(vmm.Build, to.i, arriving), "not stopped for the move")

	from.must(vmm.Remove, from.i, nil) // the move needs no directory
	from.must(vmm.Send, from.i, from.a)
	wantErrorWith(t, from.h.ExportVolume(t.Context(), from.i.UID, move, "1-9", io.Discard), "has no volume")

	to.must(vmm.Build, to.i, arriving)
	to.awaitReport("the arrival", to.i, func(r vmm.Report) bool { return r.Arriving })
	to.must(vmm.TakeOver, to.i, to.a)
	to.startVM()
	if !hasMark(t, to.diskFile("data")) {
		t.Error("the disk has not moved")
	}
}

// Failed migrations do not disturb a writing guest. After a successful one, the target has every
// acknowledged write.
func TestMigrationKeepsDiskWrites(t *testing.T) {
	t.Parallel()
	r := newMigrationFixture(t, countsOnDisk, withDisk)
	r.checkAdmission()
	killed := func(i shim.Instance) func() {
		return func() { killProcess(r.t.(*testing.T), r.to.queryShim(i).VM.PID) }
	}
	for _, c := range []struct {
		name, at string
		spoil    func(shim.Instance) func()
		always   bool
	}{
		{"the connection is cut during the disk copy", "copying", func(shim.Instance) func() { return r.cutConns }, true},
		{"the connection is cut when the memory transfer starts", "send", func(shim.Instance) func() { return r.cutConns }, false},
		{"the connection is cut at the switchover", "switchover", func(shim.Instance) func() { return r.cutConns }, true},
		{"the connection is cut after the disk copy", "mirrored", func(shim.Instance) func() { return r.cutConns }, false},
		{"the target's hypervisor is killed during the disk copy", "copying", killed, false},
		{"the target's hypervisor is killed at the switchover", "switchover", killed, false},
		{"the daemon restarts when the disk copy starts", "mirror", nil, false},
		{"the daemon restarts during the disk copy", "copying", nil, true},
		{"the daemon restarts when the memory transfer starts", "send", nil, false},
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
		})
	}
	r.from.t = t
	r.to.t = t
	r.t = t
	target := r.mustMigrate()
	if err := r.from.doVerb(vmm.Resume, r.source, nil); err == nil {
		t.Error("a guest that has left was let run")
	}
	r.from.must(vmm.Kill, r.source, nil)
	// Both copies have all writes up to the handover. Only the target has later ones.
	left := lastOf(parseTicks(t, r.from.readConsole(migratingUID)))
	assertDiskCounts(t, r.from.dataDisk(), left)
	r.from.must(vmm.Remove, r.source, nil)
	r.to.must(vmm.Kill, target, nil)
	output := lastOf(parseTicks(t, r.to.readConsole(migratingUID)))
	if output <= left {
		t.Errorf("it had said %d there, and has said %d here", left, output)
	}
	assertDiskCounts(t, r.to.dataDisk(), output)
}

// failAtStep injects a fault at a step, and checks that the guest continues on the source.
func (r *migrationFixture) failAtStep(at string, spoil func(shim.Instance) func()) {
	r.t.Helper()
	target := r.startTarget()
	r.atStep(at, spoil(target))
	r.startSend()
	p := r.awaitOutcome()
	if p.Exit != nil {
		r.t.Fatalf("the source has ended: %+v", *p.Exit)
	}
	if p.HandedOver != 0 || !p.Outgoing.Failed || p.Outgoing.Message == "" || !p.Ready || p.Paused {
		r.t.Errorf("%+v", p)
	}
	r.t.Logf("%s", p.Outgoing.Message)
	awaitProgress(r.from)
	r.removeTarget(target)
}

// restartDaemonAt restarts the source's daemon at a step, and checks that the guest continues there.
func (r *migrationFixture) restartDaemonAt(at string) {
	r.t.Helper()
	target := r.startTarget()
	reached := make(chan struct{})
	proceed := make(chan struct{})
	r.atStep(at, func() { close(reached); <-proceed })
	r.startSend()
	<-reached
	r.from.h.cancel() // the daemon does no more work
	r.cutConns()
	close(proceed)
	r.from.reopenHost()
	r.from.awaitReport("ready", r.source, func(p vmm.Report) bool { return p.Ready && !p.Paused && p.HandedOver == 0 })
	awaitProgress(r.from)
	r.removeTarget(target)
}

// checkAdmission checks that the target rejects a stream from another node, an unknown disk, and a
// disk that does not fit.
func (r *migrationFixture) checkAdmission() {
	r.t.Helper()
	target := r.startTarget()
	shape := r.shapeOfTarget()
	for name, p := range map[string]MigrationStream{
		"memory from another node": {Node: sourceNode + 1},
		"a disk from another node": {Node: sourceNode + 1, Disk: "d0"},
		"a disk that the VM lacks": {Node: sourceNode, Disk: "d1"},
	} {
		p.UID = migratingUID
		p.Migration = r.index
		p.Shape = shape
		if _, err := r.to.h.Admit(r.t.Context(), p); err == nil {
			r.t.Errorf("%s: admitted", name)
		} else if !regexp.MustCompile(`not from node|has no writable disk`).MatchString(err.Error()) {
			r.t.Errorf("%s: %v", name, err)
		}
	}
	r.removeTarget(target)
	r.index++
	i := shim.Instance{UID: migratingUID, Generation: 1, Index: r.index, Attempt: 1}
	a := proto.CloneOf(r.a)
	a.Incarnation.Index = r.index
	a.Spec.GetBoot().Disks[0].SizeBytes = (1 << 30) * blixardv1.MiB
	a = switchedAssignment(a, r.index)
	a.Volumes[0].Volume.Arriving = true
	a.Migration = &logv1.MigrationTask{Id: r.index, Role: logv1.MigrationRole_MIGRATION_ROLE_TARGET, PeerNodeId: sourceNode}
	if err := r.to.doVerb(vmm.Receive, i, a); err == nil || !strings.Contains(err.Error(), "not enough disk space") {
		r.t.Errorf("it has room for all of that: %v", err)
	}
	r.to.must(vmm.Remove, i, nil)
}

// shapeOfTarget returns the shape that the waiting target accepts.
func (r *migrationFixture) shapeOfTarget() string {
	r.t.Helper()
	v := r.to.h.findVM(migratingUID)
	target, err := v.awaitAdmission(r.t.Context(), MigrationStream{UID: migratingUID, Migration: r.index, Node: sourceNode, Disk: "d0"})
	if err != nil {
		r.t.Fatal(err)
	}
	version, err := target.QueryVersion(r.t.Context())
	if err != nil {
		r.t.Fatal(err)
	}
	return migrate.ShapeWith(version, v.readShape())
}
