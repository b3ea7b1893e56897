package fault

import (
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/sim/world/newest"
)

// The faults of this file strike the disk under one copy of a replicated volume, the writer's or a mirror's.
// File is an index into the files that are in the situation While, modulo their number. Some situations are short, so a
// fault waits a while for one.

// The situations of a volume.
const (
	// Stopped is a volume without a replication session.
	Stopped = "stopped"
	// Running is a volume whose guest has a session.
	Running = "running"
	// CatchingUp is a volume whose session has an out-of-sync mirror.
	CatchingUp = "catching-up"
	// Moving is a volume whose VM migrates, or that retires a mirror.
	Moving = "moving"
)

const (
	situationWait = 10 * time.Second
	situationPoll = 25 * time.Millisecond
)

// CopyShrinks truncates a file to so many Sectors.
type CopyShrinks struct {
	File    int
	While   string
	Sectors int
}

func (CopyShrinks) draw(d drawer) Fault {
	return CopyShrinks{d.drawFile(), d.drawSituation(), chance.Pick(d.Rand, 0, d.IntN(blocks.MaxSectors))}
}

func (f CopyShrinks) inject(w *target) bool {
	return w.strikeCopy(f.File, f.While, func(d mirrors.Disk) { d.Shrink(f.Sectors) })
}

// CopyGoesBack saves a file with its label now, and puts both back in the situation While, at least After later.
type CopyGoesBack struct {
	File  int
	While string
	After time.Duration
}

func (CopyGoesBack) draw(d drawer) Fault {
	longest := chance.Pick(d.Rand, 3*time.Second, 30*time.Second, 30*time.Second)
	after := d.drawBetween(100*time.Millisecond, longest)
	return CopyGoesBack{d.drawFile(), d.drawSituation(), after}
}

func (f CopyGoesBack) inject(w *target) bool {
	disks := mirrors.Disks(w.World)
	if len(disks) == 0 {
		return false
	}

	disk := disks[f.File%len(disks)]
	putBack := disk.Snapshot()

	// If the situation doesn't arise, the poll after the deadline puts the file back anyway.
	deadline := w.Now + int64(f.After+situationWait)
	w.pollUntil(f.After, deadline+int64(situationPoll), func() bool {
		if !disk.Exists() {
			return true
		}
		if w.Now < deadline && !w.isIn(f.While, disk) {
			return false
		}
		putBack()
		return true
	})
	return true
}

// CopyRots changes the value of a sector.
type CopyRots struct {
	File   int
	While  string
	Sector int
}

func (CopyRots) draw(d drawer) Fault {
	return CopyRots{d.drawFile(), d.drawSituation(), d.drawSector()}
}

func (f CopyRots) inject(w *target) bool {
	return w.strikeCopy(f.File, f.While, func(d mirrors.Disk) { d.Rot(f.Sector) })
}

// BadBlock makes a sector unreadable for a while, or until it is written.
type BadBlock struct {
	File   int
	While  string
	Sector int
	For    time.Duration
}

func (BadBlock) draw(d drawer) Fault {
	return BadBlock{d.drawFile(), d.drawSituation(), d.drawSector(), 4 * d.drawDuration()}
}

func (f BadBlock) inject(w *target) bool {
	return w.strikeCopy(f.File, f.While, func(d mirrors.Disk) {
		if mend := d.BreakSector(f.Sector); mend != nil {
			w.undoAfter(f, f.For, mend)
		}
	})
}

// CopySlow makes the disk of a file take Delay for each request.
type CopySlow struct {
	File       int
	While      string
	Delay, For time.Duration
}

func (CopySlow) draw(d drawer) Fault {
	longest := chance.Pick(d.Rand, 300*time.Millisecond, 4*time.Second)
	delay := d.drawBetween(20*time.Millisecond, longest)
	return CopySlow{d.drawFile(), d.drawSituation(), delay, d.drawDuration()}
}

func (f CopySlow) inject(w *target) bool {
	return w.strikeCopy(f.File, f.While, func(d mirrors.Disk) {
		d.SetDelay(f.Delay)
		w.undoAfter(f, f.For, func() { d.SetDelay(0) })
	})
}

// HostileDelay is the pace of a hostile mirror: each answer comes just before the writer would give up.
const HostileDelay = 3500 * time.Millisecond

// CopyHostile makes a mirror answer as slowly as it can, and resist its Drop with false reports.
type CopyHostile struct {
	File int
	For  time.Duration
}

func (CopyHostile) draw(d drawer) Fault { return CopyHostile{d.drawFile(), d.drawDuration()} }

func (f CopyHostile) inject(w *target) bool {
	return w.strikeCopy(f.File, Running, func(d mirrors.Disk) {
		d.SetDelay(HostileDelay)
		d.SetHostile(true)
		w.undoAfter(f, f.For, func() {
			d.SetDelay(0)
			d.SetHostile(false)
		})
	})
}

func (d drawer) drawFile() int { return d.IntN(60) }

func (d drawer) drawSituation() string {
	return chance.Pick(d.Rand, Stopped, Running, Running, CatchingUp, Moving)
}

// drawSector prefers the first sectors, which may be cold: see world.Hardware.
func (d drawer) drawSector() int {
	return d.IntN(chance.Pick(d.Rand, world.ColdSectors, world.ColdSectors, blocks.MaxSectors))
}

// strikeCopy calls strike as soon as a file is in a situation, and reports whether the world has any files.
func (w *target) strikeCopy(file int, situation string, strike func(mirrors.Disk)) bool {
	if len(mirrors.Disks(w.World)) == 0 {
		return false
	}

	w.pollUntil(0, w.Now+int64(situationWait), func() bool {
		disks := slices.DeleteFunc(mirrors.Disks(w.World), func(d mirrors.Disk) bool { return !w.isIn(situation, d) })
		if len(disks) == 0 {
			return false
		}
		w.CountEvent("CopyStruck:" + situation)
		strike(disks[file%len(disks)])
		return true
	})
	return true
}

// pollUntil calls try after a delay, and then repeatedly, until it returns true, the deadline passes, or the faults end.
func (w *target) pollUntil(delay time.Duration, deadline int64, try func() bool) {
	healedAt := w.HealedAt
	w.ScheduleFault(int64(delay), func() {
		haveFaultsEnded := w.Phase != world.Safety || w.HealedAt != healedAt
		if haveFaultsEnded || w.Now > deadline {
			return
		}
		if isDone := try(); !isDone {
			w.pollUntil(situationPoll, deadline, try)
		}
	})
}

// isIn reports whether the volume of a file is in a situation.
func (w *target) isIn(situation string, d mirrors.Disk) bool {
	record := w.Newest.Volumes[d.Volume().Name]
	if record.GetUid() != d.Volume().UID {
		return false
	}

	session := w.replicationSessionOf(record)
	switch situation {
	case Stopped:
		return session == nil
	case Running:
		return session != nil && session.Guest != nil
	case CatchingUp:
		isOutside := func(c *logv1.VolumeCopy) bool { return c.GetMirror().IsCreated() && !c.GetMirror().IsInSync() }
		return session != nil && slices.ContainsFunc(record.Copies, isOutside)
	}
	return w.isMoving(record)
}

// replicationSessionOf returns the replication session on the host of a volume's writer, or nil.
func (w *target) replicationSessionOf(record *logv1.ClusterVolume) *blocks.ReplicationSession {
	writer := w.ByID(record.NodeId)
	if writer == nil {
		return nil
	}
	volume := writer.Volumes[record.Uid]
	if volume == nil || volume.Blocks == nil {
		return nil
	}
	return volume.Blocks.Session
}

func (w *target) isMoving(v *logv1.ClusterVolume) bool {
	isRetiring := func(c *logv1.VolumeCopy) bool { return c.GetMirror().GetRetiring() }
	migrates := func(vm *logv1.VM) bool { return newest.Holds(vm, v) && vm.Migration.GetOther() != nil }
	return slices.ContainsFunc(v.Copies, isRetiring) || slices.ContainsFunc(world.SortedValues(w.Newest.VMs), migrates)
}
