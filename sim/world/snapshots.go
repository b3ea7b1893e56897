package world

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// Snapshot is a snapshot on a machine's disk. Memory and disks are each modelled as one number, which
// changes at every moment that the guest runs.
//
// Taking a snapshot may be slow, or fail on a full disk. A daemon crash leaves a paused guest and an
// incomplete snapshot, which the next daemon removes. Loading may also fail. After a daemon crash
// during the load, the guest exits or stays paused, as real hypervisors differ. A complete snapshot
// is never lost, even at a power loss.
type Snapshot struct {
	UID          string
	Complete     bool
	Memory, Disk uint64
	Runner       string            // of a VM that Nix builds
	WhyNoMemory  string            // Memory is then only the moment of the pause
	readOnly     map[string]uint64 // by disk: the content of the read-only volumes, in place of Disk
	memoryMiB    uint64            // after ballooning
	containers   []Container
}

// snapshotSave is a Snapshot under way.
type snapshotSave struct {
	action      vmm.Action
	actions     *actionQueue
	guest       *Guest
	wasPaused   bool // by its user
	wasDiskFull bool
	memory      uint64
	saved       *Snapshot
}

// CurrentData returns the number that stands for a guest's current memory and disk content.
func (g *Guest) CurrentData() uint64 {
	if g.AwaitsResume {
		return g.snapshotMemory
	}
	at := g.Machine.w.Now
	if g.Paused {
		at = g.pausedAt
	}
	if g.Halted {
		at = min(at, g.haltedAt)
	}
	if g.Suspended {
		at = min(at, g.SuspendedAt)
	}
	return chance.Scramble(uint64(at) ^ g.pid<<50 ^ uint64(g.Machine.Index)<<58)
}

// takeSnapshot begins a snapshot.
func (d *Daemon) takeSnapshot(o *actionQueue, a vmm.Action, dir *Dir) {
	m := d.Machine
	w := d.Machine.w
	if s := m.Snapshots[a.Snapshot]; s != nil && s.Complete {
		d.reportSnapshot(o, a, s, "")
		return
	}
	if dir == nil || dir.Guest == nil || dir.Guest.Dying || !dir.Guest.Ready || dir.Guest.Instance != a.Instance {
		d.reportSnapshot(o, a, nil, "the VM does not run")
		return
	}
	if s := dir.Guest.Outgoing; (s != nil && s.failed == "") || dir.HandedOver != 0 {
		d.reportSnapshot(o, a, nil, "the VM is being moved")
		return
	}
	if _, fails := w.DrawFailpoint("SnapshotFails", m.Place(), w.Rates.SnapshotFails, 0, 0); fails {
		d.reportSnapshot(o, a, nil, "the disk is full")
		return
	}
	g := dir.Guest
	s := &snapshotSave{action: a, actions: o, guest: g, wasPaused: g.Paused && !g.DiskFull, wasDiskFull: g.DiskFull, saved: &Snapshot{UID: a.Snapshot}}
	if !mutant.On("SnapshotWhileRunning") {
		g.Pause()
	}
	s.memory = g.CurrentData()
	s.saved.memoryMiB = g.MemoryMiB
	s.saved.containers = slices.Clone(g.Containers)
	s.saved.Runner = g.Runner
	if nixBuilt(a.Assignment) && a.Assignment.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_QEMU {
		s.saved.WhyNoMemory = "the runner can't save memory"
	}
	s.saved.readOnly = g.readOnlyData()
	m.Snapshots[a.Snapshot] = s.saved
	d.snapshotSaves[a.Instance.UID] = s
	w.push(queued{at: w.Now + chance.Uniform(m.Rand, 50*time.Millisecond, 5*time.Second), kind: evSaved, m: m, owner: d.PID, ref: s})
}

// cancelSaves aborts a VM's running snapshot, which a later action has made useless.
func (d *Daemon) cancelSaves(uid string) {
	if s := d.snapshotSaves[uid]; s != nil {
		d.finishSnapshot(s, errCanceled)
	}
}

const errCanceled = "the snapshot is not wanted any more"

// finishSnapshot completes a snapshot, or discards it if err is set, and resumes the guest.
func (d *Daemon) finishSnapshot(s *snapshotSave, err string) {
	m := d.Machine
	w := d.Machine.w
	uid := s.action.Instance.UID
	if d.snapshotSaves[uid] != s {
		return
	}
	if err == "" && s.guest.Suspended && s.guest.Dir.Guest == s.guest {
		w.push(queued{at: w.Now + frozenPoll, kind: evSaved, m: m, owner: d.PID, ref: s})
		return
	}
	if err == "" && m.crashesAt(crashpoint.SnapshotSaved.Before) {
		return
	}
	delete(d.snapshotSaves, uid)
	defer m.crashesAt(crashpoint.SnapshotSaved.After)
	g := s.guest
	gone := g.Dir.Guest != g || g.Dying
	switch {
	case err != "":
	case gone:
		err = "the VM has ended meanwhile"
	case d.keepList != nil && !d.keepList.Wants(s.saved.UID):
		err = errCanceled
	}
	if err != "" {
		delete(m.Snapshots, s.saved.UID)
	} else {
		s.saved.Memory = s.memory
		s.saved.Disk = g.CurrentData()
		s.saved.Complete = true
		w.TraceText(m, fmt.Sprintf("snapshot %s of VM %s is taken", s.saved.UID, g.Instance))
		w.CountEvent("SnapshotTaken")
		Emit(w, SnapshotTaken{m, s.saved})
		m.rootSnapshotRunner(s.saved)
	}
	if !gone && !s.wasPaused {
		g.Resume()
		if s.wasDiskFull {
			m.NotifyChange(g.Dir)
		}
	}
	d.reportSnapshot(s.actions, s.action, s.saved, err)
}

// reportSnapshot finishes a Snapshot action.
func (d *Daemon) reportSnapshot(o *actionQueue, a vmm.Action, s *Snapshot, err string) {
	if err == "" {
		d.image = s.toImage()
	}
	d.finishAction(o.uid, a.ID, err)
	d.image = nil
}

func (s *Snapshot) toImage() *logv1.SnapshotImage {
	return &logv1.SnapshotImage{
		SizeBytes: 1 << 20, Sha256: fmt.Sprintf("%x", s.Memory), Version: "sim", Machine: "sim", PausedMs: 7, WhyNoMemory: s.WhyNoMemory,
	}
}

// keepSnapshots schedules pruneSnapshots with a new keep list.
func (d *Daemon) keepSnapshots(a vmm.Action) {
	m := d.Machine
	m.w.push(queued{at: m.w.Now + chance.Uniform(m.Rand, time.Millisecond, time.Second), kind: evPrune, m: m, owner: d.PID, ref: a})
}

func (d *Daemon) pruneSnapshots(a vmm.Action) {
	m := d.Machine
	w := d.Machine.w
	if m.crashesAt(crashpoint.Action[vmm.KeepSnapshots].Before) {
		return
	}
	defer m.crashesAt(crashpoint.Action[vmm.KeepSnapshots].After)
	if d.keepList == nil || a.Keep.Revision >= d.keepList.Revision {
		d.keepList = a.Keep
	}
	for _, s := range SortedValues(d.snapshotSaves) {
		if !d.keepList.Wants(s.saved.UID) {
			d.finishSnapshot(s, errCanceled)
		}
		if m.Daemon != d {
			return // crashed in finishSnapshot
		}
	}
	for _, s := range SortedValues(m.Snapshots) {
		if s.Complete && a.Keep.Unknown(s.UID) {
			w.CountEvent("OrphanedSnapshot")
		}
		switch {
		case a.Keep.Wants(s.UID) || mutant.On("SnapshotStays"):
			continue
		case !s.Complete: // a save that has not ended
			delete(m.Snapshots, s.UID)
			continue
		}
		Emit(w, SnapshotDeleting{m, s})
		m.Nix.SetRoots(SnapshotPrefix + s.UID)
		delete(m.Snapshots, s.UID)
		w.TraceText(m, "snapshot "+s.UID+" is removed")
		w.CountEvent("SnapshotRemoved")
	}
	var missing []string
	for _, uid := range a.Keep.UIDs {
		if s := m.Snapshots[uid]; s == nil || !s.Complete {
			missing = append(missing, uid)
		}
	}
	d.sendObservation(core.Observed{Kept: a.Keep.Revision, Missing: missing})
}

// ListsOrphan reports whether the machine's host lists a snapshot with its orphaned files. The
// snapshot stays in its place, as with a real host.
func (m *Machine) ListsOrphan(uid string) bool {
	return m.Daemon != nil && m.Daemon.keepList != nil && m.Daemon.keepList.Unknown(uid)
}

// removeIncompleteSnapshots cleans up after an earlier daemon.
func (m *Machine) removeIncompleteSnapshots() {
	for _, s := range SortedValues(m.Snapshots) {
		if !s.Complete {
			delete(m.Snapshots, s.UID)
		}
	}
}

// startLoad makes a new guest load the memory of a snapshot.
func (g *Guest) startLoad() {
	m := g.Machine
	g.MemoryMiB = g.Dir.FromSnapshot.memoryMiB
	g.loadContainers(g.Dir.FromSnapshot.containers)
	g.AwaitsResume = true
	g.Paused = true
	g.snapshotMemory = g.Dir.FromSnapshot.Memory
	g.pausedAt = m.w.Now
	m.w.push(queued{at: m.w.Now + chance.Uniform(m.Rand, 50*time.Millisecond, 2*time.Second), kind: evLoaded, m: m, owner: g.pid, ref: g})
}

func (g *Guest) finishLoad() {
	if g.awaitsTemplate {
		g.finishBootLoad()
		return
	}
	m := g.Machine
	w := g.Machine.w
	_, fails := w.DrawFailpoint("LoadFails", m.Place(), w.Rates.SnapshotFails, 0, 0)
	switch d := m.Daemon; {
	case g.Dying:
		return
	case d == nil || d.PID != g.Dir.loader:
		if m.Rand.IntN(2) == 0 {
			g.TerminateWith(shim.Status{Code: 1}) // the daemon that sent the memory has crashed
			return
		}
		g.Ready = true
	case d.Paused:
		w.push(queued{at: w.Now + int64(time.Second), kind: evLoaded, m: m, owner: g.pid, ref: g})
		return
	case fails:
		g.kill()
		return
	default:
		g.Ready = true
		if !g.Dir.keepPaused {
			g.Resume()
		}
	}
	m.NotifyChange(g.Dir)
}
