package world

import (
	"context"
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage"
)

// Snapshot is a snapshot on a machine's disk. Memory and disks are each modelled as one number, which
// changes at every moment that the guest runs.
//
// Taking a snapshot may be slow, or fail on a full disk. A daemon crash leaves a paused guest and an
// incomplete snapshot, which the next daemon removes. Loading may also fail. After a daemon crash
// during the load, the guest exits or stays paused, as real hypervisors differ. A complete snapshot
// is never lost, even at a power loss. The store has its disks, and decides whether it exists.
type Snapshot struct {
	UID          string
	Complete     bool
	Memory, Disk uint64
	Runner       string            // of a VM that Nix builds
	HasLostRoot  bool              // the machine has lost its Nix store since
	WhyNoMemory  string            // Memory is then only the moment of the pause
	data         map[string]uint64 // by disk: the content that its volume has had
	memoryMiB    uint64            // after ballooning
	containers   []Container
	kernel       string // that runs in the memory
}

// DataOf returns the content that a snapshot has for a disk.
func (s *Snapshot) DataOf(disk string) uint64 { return s.data[disk] }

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

	// The number depends on the last moment at which the guest has run.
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
func (d *Daemon) takeSnapshot(actions *actionQueue, a vmm.Action, dir *Dir) {
	m := d.Machine
	w := m.w
	if existing := m.Snapshots[a.Snapshot]; existing != nil && existing.Complete {
		d.reportSnapshot(actions, a, existing, "")
		return
	}
	if err := whyNoSnapshot(dir, a); err != "" {
		d.reportSnapshot(actions, a, nil, err)
		return
	}
	if _, fails := w.DrawFailpoint("SnapshotFails", m.Place(), w.Rates.SnapshotFails, 0, 0); fails {
		d.reportSnapshot(actions, a, nil, "the disk is full")
		return
	}

	guest := dir.Guest
	save := &snapshotSave{
		action:      a,
		actions:     actions,
		guest:       guest,
		wasPaused:   guest.Paused && !guest.DiskFull,
		wasDiskFull: guest.DiskFull,
	}
	if !mutant.On("SnapshotWhileRunning") {
		guest.Pause()
	}
	save.memory = guest.CurrentData()
	save.saved = guest.newSnapshot(a)

	m.Snapshots[a.Snapshot] = save.saved
	d.snapshotSaves[a.Instance.UID] = save
	duration := chance.Uniform(m.Rand, 50*time.Millisecond, 5*time.Second)
	w.push(queued{at: w.Now + duration, kind: evSaved, m: m, owner: d.PID, ref: save})
}

// whyNoSnapshot returns why the guest of an action can't be saved now, or "". The directory may be nil.
func whyNoSnapshot(dir *Dir, a vmm.Action) string {
	hasGuest := dir != nil && dir.Guest != nil && dir.Guest.Instance == a.Instance
	if !hasGuest || dir.Guest.Dying || !dir.Guest.Ready {
		return "the VM does not run"
	}

	isSending := dir.Guest.Outgoing != nil && dir.Guest.Outgoing.failed == ""
	if isSending || dir.HandedOver != 0 {
		return "the VM is being moved"
	}
	return ""
}

// newSnapshot returns an incomplete snapshot of a guest.
func (g *Guest) newSnapshot(a vmm.Action) *Snapshot {
	snapshot := &Snapshot{
		UID:        a.Snapshot,
		Runner:     g.Dir.Nix.Active(),
		data:       map[string]uint64{},
		memoryMiB:  g.MemoryMiB,
		containers: slices.Clone(g.Containers),
		kernel:     g.Dir.KernelID,
	}
	lacksQEMU := nixBuilt(a.Assignment) && a.Assignment.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_QEMU
	if lacksQEMU || g.Spec.GetFlake().GetConfig().GetSharesStore() {
		snapshot.WhyNoMemory = "the runner can't save memory"
	}
	return snapshot
}

// cancelSaves aborts a VM's running snapshot, which a later action has made useless.
func (d *Daemon) cancelSaves(uid string) {
	if s := d.snapshotSaves[uid]; s != nil {
		d.finishSnapshot(s, errCanceled)
	}
}

const errCanceled = "the snapshot is not wanted any more"

// finishSnapshot completes a snapshot, or discards it if err is set, and resumes the guest.
func (d *Daemon) finishSnapshot(save *snapshotSave, err string) {
	m := d.Machine
	w := d.Machine.w
	uid := save.action.Instance.UID
	if d.snapshotSaves[uid] != save {
		return
	}

	guest := save.guest
	isFrozen := guest.Suspended && guest.Dir.Guest == guest
	if err == "" && isFrozen {
		w.push(queued{at: w.Now + frozenPoll, kind: evSaved, m: m, owner: d.PID, ref: save})
		return
	}

	if err == "" && m.crashesAt(crashpoint.SnapshotSaved.Before) {
		return
	}
	delete(d.snapshotSaves, uid)
	defer m.crashesAt(crashpoint.SnapshotSaved.After)

	hasEnded := guest.Dir.Guest != guest || guest.Dying
	switch {
	case err != "":
	case hasEnded:
		err = "the VM has ended meanwhile"
	default:
		err = textOf(d.writeSnapshot(save))
	}
	if m.Daemon != d {
		return
	}

	if err != "" {
		delete(m.Snapshots, save.saved.UID)
		m.releaseSnapshotRunners()
	}

	if !hasEnded && !save.wasPaused {
		guest.Resume()
		if save.wasDiskFull {
			m.NotifyChange(guest.Dir)
		}
	}
	d.reportSnapshot(save.actions, save.action, save.saved, err)
}

// writeSnapshot stores the memory and the disks of a save.
func (d *Daemon) writeSnapshot(save *snapshotSave) error {
	m := d.Machine
	guest := save.guest
	snapshot := save.saved
	snapshot.Memory = save.memory
	snapshot.Disk = guest.CurrentData()
	guest.flushDisks()
	m.rootSnapshotRunner(snapshot)

	fill := func(ctx context.Context, dir string) error {
		for _, open := range guest.Dir.volumes {
			if file := m.Volumes[open.Volume]; file != nil {
				snapshot.data[open.Disk] = file.Data
			}
		}
		if err := d.store.Volumes.SaveDisks(ctx, dir, guest.Dir.volumes); err != nil {
			return err
		}
		return (&storage.Manifest{Instance: guest.Instance}).Finalize(ctx, d.system, dir)
	}
	return d.callStore(func() error {
		_, err := d.store.Snapshots.Create(context.Background(), snapshot.UID, fill)
		return err
	})
}

// readSnapshots completes the snapshots that have got a directory, and forgets those that have lost it.
func (m *Machine) readSnapshots() {
	m.hasChangedSnapshots = false
	for _, s := range SortedValues(m.Snapshots) {
		switch exists := m.Files.Find(snapshotsDir+s.UID) == nil; {
		case exists && !s.Complete:
			s.Complete = true
			m.w.TraceText(m, "snapshot "+s.UID+" is taken")
			m.w.CountEvent("SnapshotTaken")
			Emit(m.w, SnapshotTaken{m, s})
			Emit(m.w, RootsChanged{m})
		case !exists && s.Complete:
			Emit(m.w, SnapshotDeleting{m, s})
			delete(m.Snapshots, s.UID)
			m.w.TraceText(m, "snapshot "+s.UID+" is removed")
			m.w.CountEvent("SnapshotRemoved")
		}
	}
}

// reportSnapshot finishes a Snapshot action.
func (d *Daemon) reportSnapshot(actions *actionQueue, a vmm.Action, s *Snapshot, err string) {
	if err == "" {
		d.image = s.toImage()
	}
	d.finishAction(actions.uid, a.ID, err)
	d.image = nil
}

func (s *Snapshot) toImage() *logv1.SnapshotImage {
	return &logv1.SnapshotImage{
		SizeBytes:   1 << 20,
		Sha256:      fmt.Sprintf("%x", s.Memory),
		Version:     "sim",
		Machine:     "sim",
		PausedMs:    7,
		WhyNoMemory: s.WhyNoMemory,
	}
}

// keepSnapshots schedules pruneSnapshots with a new keep list.
func (d *Daemon) keepSnapshots(a vmm.Action) {
	m := d.Machine
	after := chance.Uniform(m.Rand, time.Millisecond, time.Second)
	m.w.push(queued{at: m.w.Now + after, kind: evPrune, m: m, owner: d.PID, ref: a})
}

func (d *Daemon) pruneSnapshots(a vmm.Action) {
	m := d.Machine
	if m.crashesAt(crashpoint.Action[vmm.KeepSnapshots].Before) {
		return
	}
	defer m.crashesAt(crashpoint.Action[vmm.KeepSnapshots].After)

	if d.keepList == nil || a.Keep.Revision >= d.keepList.Revision {
		d.keepList = a.Keep
	}
	for _, save := range SortedValues(d.snapshotSaves) {
		if !d.keepList.Wants(save.saved.UID) {
			d.finishSnapshot(save, errCanceled)
		}
		if m.Daemon != d {
			return // crashed in finishSnapshot
		}
	}

	for _, snapshot := range SortedValues(m.Snapshots) {
		if snapshot.Complete && a.Keep.Unknown(snapshot.UID) {
			m.w.CountEvent("OrphanedSnapshot")
		}
	}

	d.runInStore(func() { d.store.Snapshots.Reconcile(d.keepList) })
	m.releaseSnapshotRunners()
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
	Emit(m.w, MemoryLoaded{g, g.Dir.FromSnapshot.kernel})
	g.AwaitsResume = true
	g.Paused = true
	g.snapshotMemory = g.Dir.FromSnapshot.Memory
	g.pausedAt = m.w.Now

	duration := chance.Uniform(m.Rand, 50*time.Millisecond, 2*time.Second)
	m.w.push(queued{at: m.w.Now + duration, kind: evLoaded, m: m, owner: g.pid, ref: g})
}

func (g *Guest) finishLoad() {
	if g.awaitsTemplate {
		g.finishBootLoad()
		return
	}

	m := g.Machine
	w := g.Machine.w
	_, fails := w.DrawFailpoint("LoadFails", m.Place(), w.Rates.SnapshotFails, 0, 0)
	hasLoaderCrashed := m.Daemon == nil || m.Daemon.PID != g.Dir.loader

	switch {
	case g.Dying:
		return
	case hasLoaderCrashed: // some hypervisors exit, and others stay paused
		if m.Rand.IntN(2) == 0 {
			g.TerminateWith(shim.Status{Code: 1})
			return
		}
		g.Ready = true
	case m.Daemon.Paused:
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
