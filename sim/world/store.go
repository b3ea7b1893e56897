package world

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage"
)

// Each daemon runs the real storage.Store on the strict file system of its machine, and calls it as vmm/executor does.
//
// A call takes no time, so one that would wait fails. The daemon may be slow with a list of volumes, find no space for a
// new volume (VolumeFull), and be killed at any change of a file. Package sim/files/stores also makes single calls fail.

const (
	stateDir     = "/state"
	volumesDir   = stateDir + "/volumes/"
	snapshotsDir = stateDir + "/snapshots/"
	newSuffix    = ".new"
)

// Replicator runs the block servers of replicated volumes: see package mirrors.
type Replicator interface {
	// NewSupervisor returns the block servers of a new daemon.
	NewSupervisor(*Daemon) storage.BlockServers
	// WriteCopies precedes each call of a store, and ReadCopy follows each change that it has made to a volume.
	WriteCopies(*Machine)
	ReadCopy(m *Machine, v *Volume, isReplaced bool)
	// DrawLosses lets failpoints destroy copies.
	DrawLosses(*Machine)
	// AbandonWrites is blocks.Ledger.Reset for a volume, also if no file with Blocks is left of it.
	AbandonWrites(uid string, epoch *logv1.Incarnation)
	// CloneFiles gives the volumes that a clone has got from its original their own Blocks.
	CloneFiles(original, clone *Machine)
	// Follow is called after each change of a machine's power, daemon, store or guests.
	Follow(*Machine)
	// IsWaiting flushes the disks of a guest, and reports whether one is not open or has not answered yet.
	IsWaiting(*Guest) bool
	// HasReplicationSession reports whether a block server runs for a guest.
	HasReplicationSession(*Guest) bool
}

// followCopies calls Replicator.Follow. A world that runs no VM needs no Replicator.
func (m *Machine) followCopies() {
	if r := m.w.Replicator; r != nil {
		r.Follow(m)
	}
}

// hostSystem is the storage.System of a daemon, with the faults of its machine.
type hostSystem struct {
	strictfs.System
	machine *Machine

	// These fields describe the present call of the store.
	hasChanges, crashes bool
	restartDelay        time.Duration
}

func (m *Machine) newSystem() *hostSystem {
	s := &hostSystem{machine: m}
	s.Process = m.vmDisk.Start(strictfs.Faults{HasReflinks: true}, nil)
	s.Date = m.date
	s.Monotonic = func() time.Duration { return time.Duration(m.BootTime()) }
	s.Keys = m.fileRand
	return s
}

func (m *Machine) date() time.Time { return time.Unix(0, m.Clock.WallTime(m.w.Now)).UTC() }

// Space has more than the capacity of any machine, unless a fault has nearly filled the disk.
func (s *hostSystem) Space(path string) (vfs.Space, error) {
	space, err := s.System.Space(path)
	if shortage := s.machine.diskShortage(); shortage != nil {
		space.Free = int64(shortage.FreeMib) << 20
	}
	return space, err
}

// Mkdir may find no space for a new volume.
func (s *hostSystem) Mkdir(path string, mode fs.FileMode) error {
	m := s.machine
	if strings.HasPrefix(path, volumesDir) && strings.HasSuffix(path, newSuffix) {
		if _, isFull := m.w.DrawFailpoint("VolumeFull", m.Place(), m.w.Rates.VolumeFull, 0, 0); isFull {
			return &fs.PathError{Op: "mkdir", Path: path, Err: syscall.ENOSPC}
		}
	}
	return s.System.Mkdir(path, mode)
}

// beforeChange decides at the first change of a call whether the daemon survives that call.
func (s *hostSystem) beforeChange(path string) {
	s.machine.noteChange(path)
	if s.hasChanges || s.machine.Daemon == nil { // a Stopper has no crash points
		return
	}
	s.hasChanges = true

	s.restartDelay, s.crashes = s.machine.drawCrash(crashpoint.Storage.Before)
	if s.crashes {
		// The step follows from the delay, because a transcript has only that. Calls have from 2 to over 32 steps.
		delay := int(s.restartDelay)
		s.Faults.KillAt = s.Steps + 1 + delay/4%(4<<(delay%4))
	}
}

// noteChange records which files readChanges must read.
func (m *Machine) noteChange(path string) {
	below, isOfVolume := strings.CutPrefix(path, volumesDir)
	if uid, _, _ := strings.Cut(below, "/"); isOfVolume && !strings.HasSuffix(uid, newSuffix) {
		m.changedVolumes[uid] = true
	}
	if strings.HasPrefix(path, snapshotsDir) {
		m.hasChangedSnapshots = true
	}
}

// hasEnded reports whether the daemon was killed, or has exited.
func (d *Daemon) hasEnded() bool { return d.Machine.Executor() != d }

// callStore runs calls of the daemon's store. The result is strictfs.ErrKilled if the daemon has ended.
func (d *Daemon) callStore(call func() error) error {
	m := d.Machine
	if d.hasEnded() {
		return strictfs.ErrKilled
	}
	if len(m.Volumes) > 0 {
		m.w.Replicator.WriteCopies(m)
	}

	d.system.hasChanges = false
	err := call()
	if d.system.crashes {
		m.crashDaemon(crashpoint.Storage.Before, d.system.restartDelay)
		return strictfs.ErrKilled
	}

	m.readChanges()
	m.followCopies()
	if d.system.hasChanges && m.crashesAt(crashpoint.Storage.After) {
		return strictfs.ErrKilled
	}
	return err
}

// runInStore is callStore for calls without a result.
func (d *Daemon) runInStore(call func()) {
	_ = d.callStore(func() error { // all that a killed daemon still does is dropped
		call()
		return nil
	})
}

// textOf returns the text of an error, or "" for nil.
func textOf(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

// openStore recovers the files and the volumes of VMs for a new daemon. It returns the inventory, or nil if the daemon has ended.
func (d *Daemon) openStore() (inventory *logv1.VolumeInventory) {
	m := d.Machine
	d.system = m.newSystem()
	d.system.BeforeChange = d.system.beforeChange
	d.store = storage.New(storage.Config{
		System:      d.system,
		Dir:         stateDir,
		Log:         slog.New(slog.DiscardHandler),
		OnInventory: func(inventory *logv1.VolumeInventory) { d.sendObservation(core.Observed{Volumes: inventory}) },
		OnKept: func(revision uint64, missing []string) {
			d.sendObservation(core.Observed{Kept: revision, Missing: missing})
		},
	})
	if r := m.w.Replicator; r != nil {
		d.store.Volumes.UseServers(r.NewSupervisor(d))
	}

	recoverErr := d.callStore(func() error { return errors.Join(d.store.EmptyGarbage(), d.store.Recover()) })
	adoptErr := d.adoptVolumes()
	listErr := d.callStore(func() (err error) {
		inventory, err = d.store.Volumes.Inventory()
		return err
	})
	if d.hasEnded() {
		return nil
	}
	if err := errors.Join(recoverErr, adoptErr, listErr); err != nil {
		m.w.FailRun("a node opens what its disk holds", "%s: %v", m.Name, err)
	}

	m.listed = nil
	d.scanLater(storage.ScanInterval)
	return inventory
}

// queueVolumeWork runs a function of the daemon after a delay in nanoseconds, and not while its disk hangs.
func (d *Daemon) queueVolumeWork(after int64, work func()) {
	d.scheduleAt(d.Machine.w.Now+after, queued{kind: evReconcile, ref: work})
}

// scanLater schedules the periodic work of the store that is due at an age of the daemon, and all later work.
func (d *Daemon) scanLater(age time.Duration) {
	d.queueVolumeWork(int64(storage.ScanInterval), func() {
		d.runInStore(func() {
			d.system.RunBackground()
			d.store.Volumes.Rescan()
			d.store.Orphans.SweepTrash(d.Machine.IsDiskFull())
		})
		if age%storage.RetryInterval == 0 {
			d.RetryReconcile()
		}
		d.scanLater(age + storage.ScanInterval)
	})
}

// RetryReconcile makes the store read and reconcile all volumes.
func (d *Daemon) RetryReconcile() {
	d.disturbVolumes()
	d.runInStore(d.store.Volumes.RetryReconcile)
	d.beginUploads()
}

// RefreshCopies makes the store report the changes of its block servers.
func (d *Daemon) RefreshCopies() { d.runInStore(d.store.Volumes.Refresh) }

// setDesiredVolumes passes a list of volumes to the store after a delay, unless a newer one arrives first.
func (d *Daemon) setDesiredVolumes(a vmm.Action) {
	m := d.Machine
	if a.Revision < d.desiredVolumes.Revision {
		return
	}
	d.desiredVolumes = a

	// A guest may wait for the desired state of a copy, so only a faulty host is sometimes slow with it.
	after := chance.Uniform(m.Rand, time.Millisecond, 2*time.Second)
	hasCopies := slices.ContainsFunc(a.Volumes, func(o *logv1.DesiredVolume) bool { return o.Replication != nil })
	isSlow := after%8 == 0 && m.w.Phase != Healed
	if hasCopies && !isSlow {
		after /= 40
	}

	d.queueVolumeWork(after, func() {
		if a.ID != d.desiredVolumes.ID {
			return
		}
		m.listed = a.Volumes
		d.disturbVolumes()
		d.runInStore(func() { d.store.Volumes.SetDesired(a.Volumes, a.Revision) })
		d.beginUploads()
	})
}

// listedVolume returns the desired state of a volume in the last list of the store, or nil.
func (m *Machine) listedVolume(uid string) *logv1.DesiredVolume {
	if i := slices.IndexFunc(m.listed, func(o *logv1.DesiredVolume) bool { return o.Uid == uid }); i >= 0 {
		return m.listed[i]
	}
	return nil
}

// createBlank creates a volume without content, unless it has existed.
func (d *Daemon) createBlank(desired *logv1.DesiredVolume) error {
	return d.store.Volumes.Create(desired, storage.FillBlank(context.Background(), desired))
}
