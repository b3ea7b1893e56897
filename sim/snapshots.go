package sim

import (
	"fmt"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// savedVM is a snapshot on a machine's disk. Memory and disks are each modelled as one number, which
// changes at every moment that the guest runs.
//
// Taking a snapshot may be slow, or fail on a full disk. A daemon crash leaves a paused guest and an
// incomplete snapshot, which the next daemon removes. Loading may also fail. After a daemon crash
// during the load, the guest exits or stays paused, as real hypervisors differ. A complete snapshot
// is never lost, even at a power loss.
type savedVM struct {
	uid          string
	complete     bool
	memory, disk uint64
	memoryMiB    uint64 // after ballooning
}

// saving is a Snapshot under way.
type saving struct {
	order     vmm.Action
	orders    *orders
	guest     *guest
	wasPaused bool
	memory    uint64
	saved     *savedVM
}

// currentData returns the number that stands for a guest's current memory and disk content.
func (g *guest) currentData() uint64 {
	if g.frozen {
		return g.snapshotMemory
	}
	at := g.m.w.now
	if g.paused {
		at = g.pausedAt
	}
	if g.halted {
		at = min(at, g.haltedAt)
	}
	return mixBits(uint64(at) ^ g.life<<50 ^ uint64(g.m.Index)<<58)
}

// flushDisks writes the data of an exiting guest to its disks and volumes.
func (g *guest) flushDisks() {
	if g.frozen || g.incoming != 0 || g.awaitsBoot {
		return
	}
	g.dir.writeDisks(g.currentData())
	if g.dir.handedOver == 0 {
		Emit(g.m.w, DisksWritten{g.m, g.dir})
	}
	for _, v := range g.writableVolumes() {
		v.data = g.currentData()
		v.syncData()
		if g.dir.handedOver == 0 {
			Emit(g.m.w, VolumeWritten{v.uid, v.data})
		}
	}
}

// takeSnapshot begins a snapshot.
func (d *Daemon) takeSnapshot(o *orders, a vmm.Action, dir *vmDir) {
	m, w := d.m, d.m.w
	if s := m.snapshots[a.Snapshot]; s != nil && s.complete {
		d.reportSnapshot(o, a, s, "")
		return
	}
	if dir == nil || dir.guest == nil || dir.guest.dying || !dir.guest.ready || dir.guest.instance != a.Instance {
		d.reportSnapshot(o, a, nil, "it does not run")
		return
	}
	if s := dir.guest.sending; s != nil && s.failed == "" || dir.handedOver != 0 {
		d.reportSnapshot(o, a, nil, "the VM is being moved")
		return
	}
	if _, fails := w.drawMishap("SnapshotFails", m.asPlace(), w.mix.SnapshotFails, 0, 0); fails {
		d.reportSnapshot(o, a, nil, "the disk is full")
		return
	}
	g := dir.guest
	s := &saving{order: a, orders: o, guest: g, wasPaused: g.paused, saved: &savedVM{uid: a.Snapshot}}
	if !mutant.On("SnapshotWhileRunning") {
		g.pause()
	}
	s.memory, s.saved.memoryMiB = g.currentData(), g.memoryMiB
	m.snapshots[a.Snapshot] = s.saved
	d.saving[a.Instance.UID] = s
	w.push(event{at: w.now + uniformDelay(m.rand, 50*time.Millisecond, 5*time.Second), kind: evSaved, m: m, life: d.life, ref: s})
}

// cancelSaves aborts a VM's running snapshot or boot save, which a later action has made useless.
func (d *Daemon) cancelSaves(uid string) {
	if s := d.saving[uid]; s != nil {
		d.finishSnapshot(s, errOvertaken)
	}
	if f := d.freezing[uid]; f != nil {
		d.finishBootSave(f, errOvertaken)
	}
}

const errOvertaken = "it is not wanted any more"

// finishSnapshot completes a snapshot, or discards it if err is set, and resumes the guest.
func (d *Daemon) finishSnapshot(s *saving, err string) {
	m, w := d.m, d.m.w
	uid := s.order.Instance.UID
	if d.saving[uid] != s || err == "" && m.crashesAt(pointSaved.before) {
		return
	}
	delete(d.saving, uid)
	defer m.crashesAt(pointSaved.after)
	g := s.guest
	gone := g.dir.guest != g || g.dying
	switch {
	case err != "":
	case gone:
		err = "it has ended meanwhile"
	case d.keepList != nil && !d.keepList.Wants(s.saved.uid):
		err = errOvertaken
	}
	if err != "" {
		delete(m.snapshots, s.saved.uid)
	} else {
		s.saved.memory, s.saved.disk, s.saved.complete = s.memory, g.currentData(), true
		w.traceText(m, fmt.Sprintf("snapshot %s of VM %s is taken", s.saved.uid, g.instance))
		w.countEvent("SnapshotTaken")
		Emit(w, SnapshotTaken{m, s.saved})
	}
	if !gone && !s.wasPaused {
		g.resume()
	}
	d.reportSnapshot(s.orders, s.order, s.saved, err)
}

// reportSnapshot finishes a Snapshot action.
func (d *Daemon) reportSnapshot(o *orders, a vmm.Action, s *savedVM, err string) {
	if err == "" {
		d.image = s.toImage()
	}
	d.finishAction(o.uid, a.ID, err)
	d.image = nil
}

func (s *savedVM) toImage() *logv1.SnapshotImage {
	return &logv1.SnapshotImage{SizeBytes: 1 << 20, Sha256: fmt.Sprintf("%x", s.memory), Version: "sim", Machine: "sim", PausedMs: 7}
}

// keepSnapshots schedules pruneSnapshots with a new keep list.
func (d *Daemon) keepSnapshots(a vmm.Action) {
	m := d.m
	m.w.push(event{at: m.w.now + uniformDelay(m.rand, time.Millisecond, time.Second), kind: evKept, m: m, life: d.life, ref: a})
}

func (d *Daemon) pruneSnapshots(a vmm.Action) {
	m, w := d.m, d.m.w
	if m.crashesAt(actPoints[vmm.KeepSnapshots].before) {
		return
	}
	defer m.crashesAt(actPoints[vmm.KeepSnapshots].after)
	if d.keepList == nil || a.Keep.Revision >= d.keepList.Revision {
		d.keepList = a.Keep
	}
	for _, s := range sortedValues(d.saving) {
		if !d.keepList.Wants(s.saved.uid) {
			d.finishSnapshot(s, errOvertaken)
		}
		if m.daemon != d {
			return // crashed in finishSnapshot
		}
	}
	for _, s := range sortedValues(m.snapshots) {
		if s.complete && a.Keep.Unknown(s.uid) {
			w.countEvent("SnapshotLeft")
		}
		switch {
		case a.Keep.Wants(s.uid) || mutant.On("SnapshotStays"):
			continue
		case !s.complete: // an upload in progress
			if !mutant.On("UploadStays") {
				delete(m.snapshots, s.uid)
			}
			continue
		}
		Emit(w, SnapshotDeleting{m, s})
		delete(m.snapshots, s.uid)
		w.traceText(m, "snapshot "+s.uid+" is removed")
		w.countEvent("SnapshotRemoved")
	}
	var missing []string
	for _, uid := range a.Keep.UIDs {
		if s := m.snapshots[uid]; s == nil || !s.complete {
			missing = append(missing, uid)
		}
	}
	d.sendObservation(core.Observed{Kept: a.Keep.Revision, Missing: missing})
}

// listsLeft reports whether the machine's host lists a snapshot with its left-behind files. The
// snapshot stays in its place, as with a real host.
func (m *Machine) listsLeft(uid string) bool {
	return m.daemon != nil && m.daemon.keepList != nil && m.daemon.keepList.Unknown(uid)
}

// removeIncompleteSnapshots cleans up after an earlier daemon.
func (m *Machine) removeIncompleteSnapshots() {
	for _, s := range sortedValues(m.snapshots) {
		if !s.complete && !mutant.On("UploadStays") {
			delete(m.snapshots, s.uid)
		}
	}
}

// restoreDisks replaces a VM's disks by those of the action's snapshot, if it has one.
func (d *Daemon) restoreDisks(dir *vmDir, a vmm.Action) (err string) {
	m, w := d.m, d.m.w
	if dir.restoring != 0 { // undo an earlier restore whose guest never ran
		dir.restoring = 0
		dir.writeDisks(dir.before)
		Emit(w, DisksWritten{m, dir})
	}
	dir.fromSnapshot, dir.loader = nil, d.life
	from := a.Restore
	if from == nil {
		return ""
	}
	s := m.snapshots[from.Uid]
	if s == nil || !s.complete {
		return "the snapshot's files are not here any more"
	}
	if _, fails := w.drawMishap("RestoreFails", m.asPlace(), w.mix.SnapshotFails, 0, 0); fails {
		return "the disk is full"
	}
	dir.before, dir.restoring = dir.data, from.Index
	if !mutant.On("RestoreKeepsDisks") {
		dir.writeDisks(s.disk)
		Emit(w, DisksWritten{m, dir})
	}
	if from.Memory {
		dir.fromSnapshot, dir.keepPaused = s, a.Assignment.GetPaused()
		return ""
	}
	dir.commitRestore(w, m)
	return ""
}

// commitRestore makes a restore final, because its guest runs from now on.
func (d *vmDir) commitRestore(w *World, m *Machine) {
	Emit(w, SnapshotRestored{m, d})
	d.restored, d.restoring = d.restoring, 0
}

// startLoad makes a new guest load the memory of a snapshot.
func (g *guest) startLoad() {
	m := g.m
	g.memoryMiB = g.dir.fromSnapshot.memoryMiB
	g.frozen, g.paused, g.snapshotMemory, g.pausedAt = true, true, g.dir.fromSnapshot.memory, m.w.now
	m.w.push(event{at: m.w.now + uniformDelay(m.rand, 50*time.Millisecond, 2*time.Second), kind: evLoaded, m: m, life: g.life, ref: g})
}

func (g *guest) finishLoad() {
	if g.awaitsBoot {
		g.finishBootLoad()
		return
	}
	m, w := g.m, g.m.w
	_, fails := w.drawMishap("LoadFails", m.asPlace(), w.mix.SnapshotFails, 0, 0)
	switch d := m.daemon; {
	case g.dying:
		return
	case d == nil || d.life != g.dir.loader:
		if m.rand.IntN(2) == 0 {
			g.terminateWith(shim.Status{Code: 1}) // the daemon that sent the memory has crashed
			return
		}
		g.ready = true
	case d.paused:
		w.push(event{at: w.now + int64(time.Second), kind: evLoaded, m: m, life: g.life, ref: g})
		return
	case fails:
		g.kill()
		return
	default:
		if g.ready = true; !g.dir.keepPaused {
			g.resume()
		}
	}
	m.notifyChange(g.dir)
}
