package fault

import (
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// Reboot shuts a machine down in order, and boots it again after a while.
type Reboot struct {
	Node world.Number
	For  time.Duration
}

func (Reboot) draw(d drawer) Fault { return Reboot{d.drawNode(), d.drawDuration() / 2} }

func (f Reboot) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	return w.shutDown(m, func() {
		killDaemon(m)
		m.PowerOff()
		w.undoAfter(f, f.For, m.PowerOn)
	})
}

// shutDown begins the shutdown of a machine, if it can, and calls done when the shutdown has finished.
// Healing the world cancels the shutdown.
func (w *target) shutDown(m *world.Machine, done func()) bool {
	if m == nil || !m.On {
		return false
	}
	if !m.IsMember || m.ShuttingDown {
		return false
	}

	m.BeginShutdown()
	w.pollShutdown(m, m.Boots, done)
	return true
}

// pollShutdown follows the shutdown that has begun in a boot. If done is nil, the machine stays in its shutdown.
func (w *target) pollShutdown(m *world.Machine, boot uint64, done func()) {
	if !isShuttingDown(m, boot) {
		return
	}

	switch {
	case w.Phase != world.Safety:
		m.CancelShutdown()
	case m.HasShutDown() && done != nil:
		done()
	default:
		m.RunLater(int64(100*time.Millisecond), func() { w.pollShutdown(m, boot, done) })
	}
}

// isShuttingDown reports whether a machine is shutting down, and still in the given boot.
func isShuttingDown(m *world.Machine, boot uint64) bool { return m.ShuttingDown && m.Boots == boot }

// BrokenShutdown is a shutdown that is disturbed after a while, in one of these ways:
//   - cut: the machine loses its power.
//   - crash: the daemon is restarted, and the reboot continues.
//   - cancel: the machine stays on.
//   - cancel+crash: the machine stays on, and the daemon is restarted.
//   - again: the shutdown is cancelled, and a reboot begins a moment later.
type BrokenShutdown struct {
	Node  world.Number
	After time.Duration
	How   string
}

func (BrokenShutdown) draw(d drawer) Fault {
	after := d.drawBetween(time.Millisecond, 7*time.Second)
	return BrokenShutdown{d.drawNode(), after, chance.Pick(d.Rand, "cut", "crash", "cancel", "cancel+crash", "again")}
}

func (f BrokenShutdown) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	var hasBegun bool
	if f.How == "crash" {
		hasBegun = Reboot{f.Node, f.After}.inject(w)
	} else {
		hasBegun = w.shutDown(m, nil)
	}
	if !hasBegun {
		return false
	}

	boot := m.Boots
	m.RunLater(int64(f.After), func() {
		if isShuttingDown(m, boot) && w.Phase == world.Safety {
			f.disturb(w, m)
		}
	})
	return true
}

func (f BrokenShutdown) disturb(w *target, m *world.Machine) {
	switch f.How {
	case "cut":
		PowerLoss{f.Node, f.After}.inject(w)
	case "crash":
		Crash{f.Node, time.Second}.inject(w)
	case "cancel":
		m.CancelShutdown()
	case "again":
		m.CancelShutdown()
		m.RunLater(int64(f.After/10), func() {
			if w.Phase == world.Safety {
				Reboot{f.Node, f.After}.inject(w)
			}
		})
	case "cancel+crash":
		m.CancelShutdown()
		Crash{f.Node, time.Second}.inject(w)
	}
}
