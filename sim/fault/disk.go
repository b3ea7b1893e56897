package fault

import (
	"time"

	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/disk"
)

// DiskSlow makes a disk Times slower.
type DiskSlow struct {
	Node  world.Number
	Times int
	For   time.Duration
}

func (DiskSlow) draw(d drawer) Fault {
	return DiskSlow{d.drawNode(), 2 + d.IntN(100), d.drawDuration()}
}

func (f DiskSlow) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil {
		return false
	}
	d := m.Disk
	d.Slow = float64(f.Times)
	w.undoAfter(f, f.For, func() { d.Slow = 0 })
	return true
}

// SyncsSlow adds Delay to each write of a node's database, or with All to those of all nodes. It stands for cheap hardware, so
// it outlasts other faults.
type SyncsSlow struct {
	Node  world.Number
	All   bool
	Delay time.Duration
	For   time.Duration
}

func (SyncsSlow) draw(d drawer) Fault {
	return SyncsSlow{d.drawNode(), d.IntN(2) == 0, d.drawBetween(200*time.Millisecond, 2*time.Second), 4 * d.drawDuration()}
}

func (f SyncsSlow) inject(w *target) bool {
	var disks []*disk.Disk
	for _, m := range w.Machines {
		if (f.All || m == w.MachineAt(f.Node)) && m.Disk.SyncDelay == 0 {
			m.Disk.SyncDelay = int64(f.Delay)
			disks = append(disks, m.Disk)
		}
	}
	if len(disks) == 0 {
		return false
	}

	w.undoAfter(f, f.For, func() {
		for _, d := range disks {
			d.SyncDelay = 0
		}
	})
	return true
}

// DiskStall makes nothing durable for a while.
type DiskStall struct {
	Node world.Number
	For  time.Duration
}

func (DiskStall) draw(d drawer) Fault { return DiskStall{d.drawNode(), d.drawDuration() / 2} }

func (f DiskStall) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil {
		return false
	}
	m.Disk.StalledUntil = w.Now + int64(f.For)
	return true
}

// DiskError fails the next write.
type DiskError struct{ Node world.Number }

func (DiskError) draw(d drawer) Fault { return DiskError{d.drawNode()} }

func (f DiskError) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || m.Daemon == nil {
		return false
	}
	m.Disk.Broken = true
	return true
}

// DiskFull fails every write for a while.
type DiskFull struct {
	Node world.Number
	For  time.Duration
}

func (DiskFull) draw(d drawer) Fault { return DiskFull{d.drawNode(), d.drawDuration() / 2} }

func (f DiskFull) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || m.Disk.Full {
		return false
	}
	d := m.Disk
	d.Full = true
	w.undoAfter(f, f.For, func() { d.Full = false })
	return true
}
