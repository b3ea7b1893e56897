package mirrors

import (
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
)

// The events of disks that misbehave. Each precedes its change of the file.
type (
	// Shrinking has a file that loses its end.
	Shrinking struct {
		world.External
		Volume *world.Volume
	}
	// GoingBack has a file that returns, with its label, to its state at the time To.
	GoingBack struct {
		world.External
		Volume *world.Volume
		To     int64
	}
	// SectorFailing has a sector that changes its value, or becomes unreadable.
	SectorFailing struct {
		world.External
		Volume *world.Volume
		Sector int
	}
	// Cloned follows the copy of a file to the clone of its host.
	Cloned struct {
		world.External
		Original, Clone Disk
	}
)

// lieInterval is the time between two reports of a hostile host. A proposal takes longer to commit.
const lieInterval = 5 * time.Millisecond

// Disk is the file of one copy, as a target of faults.
type Disk struct{ file *file }

// Disks returns the files that have the content of a replicated volume, in a stable order.
func Disks(w *world.World) (disks []Disk) {
	k := w.Replicator.(*keeper)
	for _, m := range w.Machines {
		for _, f := range k.files[m] {
			if !f.isRemoved() && f.volume.HasReplicationSessions {
				disks = append(disks, Disk{f})
			}
		}
	}
	return disks
}

// Machine returns the machine that has the file.
func (d Disk) Machine() *world.Machine { return d.file.machine }

// Volume returns the file.
func (d Disk) Volume() *world.Volume { return d.file.volume }

// Exists reports whether the machine still has the file.
func (d Disk) Exists() bool { return d.file != nil && !d.file.isRemoved() }

// Shrink truncates the file to a number of sectors, modulo its recorded size. Its block servers continue.
// Shrink returns false if no size is recorded yet, because nothing could notice the loss.
func (d Disk) Shrink(sectors int) bool {
	c := d.file.volume.Blocks
	recorded := int(c.Label.GetSizeBytes() / blocks.SectorBytes)
	if recorded == 0 {
		return false
	}

	d.trace("shrinks to %d sectors", sectors%recorded)
	world.Emit(d.file.w, Shrinking{Volume: d.file.volume})
	c.Shrink(sectors % recorded)
	d.file.watchForOrphan()
	return true
}

// Snapshot saves the file and its label. The result puts both back, which ends the block servers of the file.
func (d Disk) Snapshot() (putBack func()) {
	w := d.file.w
	c := d.file.volume.Blocks
	image := c.TakeImage()
	takenAt := w.Now

	return func() {
		d.trace("goes back by %v", time.Duration(w.Now-takenAt))
		world.Emit(w, GoingBack{Volume: d.file.volume, To: takenAt})
		c.PutBack(image)
		d.file.watchForOrphan()
	}
}

// Rot changes the value of a sector, modulo the size of the file. Nothing reports that.
func (d Disk) Rot(sector int) bool {
	c := d.file.volume.Blocks
	if c.FileSectors() == 0 {
		return false
	}

	sector %= c.FileSectors()
	d.trace("rots in sector %d", sector)
	world.Emit(d.file.w, SectorFailing{Volume: d.file.volume, Sector: sector})
	c.Rot(sector)
	return true
}

// BreakSector makes a sector unreadable, modulo the size of the file, until it is written or mend is called.
// The result is nil if the file is empty.
func (d Disk) BreakSector(sector int) (mend func()) {
	c := d.file.volume.Blocks
	if c.FileSectors() == 0 {
		return nil
	}

	sector %= c.FileSectors()
	d.trace("can't read sector %d", sector)
	world.Emit(d.file.w, SectorFailing{Volume: d.file.volume, Sector: sector})
	c.SetUnreadable(sector, true)
	return func() { c.SetUnreadable(sector, false) }
}

// SetDelay sets the time that the disk takes for each message of a stream, and for each sync of a session.
func (d Disk) SetDelay(delay time.Duration) {
	d.trace("takes %v for each request", delay)
	d.file.volume.Blocks.Delay = delay
}

// SetHostile begins or ends false reports about a mirror: while its writer waits for a proposal, each has another key
// and error. The cluster gives each new key a new version of the list of in-sync copies.
func (d Disk) SetHostile(isHostile bool) {
	d.trace("is hostile: %t", isHostile)
	wasHostile := d.file.isHostile
	d.file.isHostile = isHostile
	if !wasHostile {
		d.file.keepLying()
	}
}

func (d Disk) trace(format string, args ...any) {
	v := d.file.volume
	d.file.w.TraceText(d.file.machine, fmt.Sprintf("copy %d of volume %s (%s) ", v.CopyID, v.Name, v.UID)+fmt.Sprintf(format, args...))
}

// watchForOrphan lets a user delete a damaged file, if it is an orphaned disk after the faults have ended. Its host gets no
// new copy before that, so a VM with other data there would wait (docs/spec/copies.md).
func (f *file) watchForOrphan() {
	if f.isWatched || f.isRemoved() {
		return
	}

	f.isWatched = true
	f.w.RunLater(int64(10*time.Second), func() {
		f.isWatched = false
		if f.w.Phase == world.Healed && f.isOrphaned() {
			Disk{f}.trace("is deleted by a user")
			f.w.CountEvent("DamagedCopyDeleted")
			f.machine.DestroyVolume(f.volume.UID)
		}
		f.watchForOrphan()
	})
}

// isOrphaned reports whether 'disk list --orphaned' shows the file, and its volume has a writer or is deleted.
func (f *file) isOrphaned() bool {
	m := f.machine
	v := f.volume
	if f.isRemoved() || m.Daemon == nil || f.isOpen() {
		return false
	}
	if record := f.w.Newest.Volumes[v.Name]; record.GetLocating() != nil {
		return false
	}

	orphans := f.w.Newest.Nodes[m.ID].GetHost().GetOrphanVolumes()
	return slices.ContainsFunc(orphans, func(r *logv1.VolumeReport) bool { return r.Uid == v.UID && r.CopyId == v.CopyID })
}

// keepLying reports the file again and again, until its host is not hostile any more.
func (f *file) keepLying() {
	isLying := f.isHostile && f.hasDropProposal()
	if isLying || f.isLying {
		f.isLying = isLying
		f.Changed()
	}
	if !f.isHostile || f.isRemoved() {
		return
	}

	pause := 100 * time.Millisecond
	if isLying {
		pause = lieInterval
	}
	f.w.RunLater(int64(pause), f.keepLying)
}

// hasDropProposal reports whether a session waits to drop this mirror.
func (f *file) hasDropProposal() bool {
	return slices.ContainsFunc(f.w.Machines, func(m *world.Machine) bool {
		v := m.Volumes[f.volume.UID]
		if v == nil || v.Blocks == nil || m.Daemon == nil {
			return false
		}
		change := v.Blocks.Report().Change
		return change.GetKind() == logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP && change.Ref.NodeId == f.machine.ID
	})
}

// falsify replaces the key in the report of a mirror, and returns a false error.
func (f *file) falsify(r *logv1.ReplicationReport) (message string) {
	r.Key = slices.Clone(r.Key)
	r.Key[0] = byte(f.rand.Uint32())
	return chance.Pick(f.rand, "", "a lie")
}

// CloneFiles gives the clone of a simulated machine its own content and label for each copy on the original.
func (k *keeper) CloneFiles(original, clone *world.Machine) {
	for _, f := range k.files[original] {
		if f.isRemoved() {
			continue
		}

		twin := k.addFile(clone, clone.Volumes[f.volume.UID])
		twin.volume.Blocks = f.volume.Blocks.CloneTo(twin)
		twin.stored = f.stored
		twin.largestMiB = f.largestMiB
		twin.watchForOrphan()
		k.w.CountEvent("CopyCloned")
		world.Emit(k.w, Cloned{Original: Disk{f}, Clone: Disk{twin}})
	}
}
