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
		m.StopDaemon(true)
		m.PowerOff()
		w.undoAfter(f, f.For, m.PowerOn)
	})
}

// shutDown begins the shutdown of a machine, if it can, and calls done when the shutdown has finished.
// Healing the world cancels the shutdown.
func (w *target) shutDown(m *world.Machine, done func()) bool {
	if m == nil || !m.On || !m.IsMember || m.ShuttingDown {
		return false
	}
	m.BeginShutdown()
	boots := m.Boots
	var poll func()
	poll = func() {
		switch {
		case !m.ShuttingDown || m.Boots != boots:
		case w.Phase != world.Safety:
			m.CancelShutdown()
		case m.HasShutDown() && done != nil:
			done()
		default:
			m.RunLater(int64(100*time.Millisecond), poll)
		}
	}
	poll()
	return true
}

// BrokenShutdown is a shutdown that is disturbed after a while, in one of these ways:
//   - cut: the machine loses its power.
//   - crash: the daemon is restarted, and the reboot continues.
//   - cancel: the machine stays on.
//   - cancel+crash: the machine stays on, and the daemon is restarted.
type BrokenShutdown struct {
	Node  world.Number
	After time.Duration
	How   string
}

func (BrokenShutdown) draw(d drawer) Fault {
	after := time.Duration(chance.Uniform(d.Rand, time.Millisecond, 7*time.Second)).Truncate(time.Millisecond)
	return BrokenShutdown{d.drawNode(), after, chance.Pick(d.Rand, "cut", "crash", "cancel", "cancel+crash")}
}

func (f BrokenShutdown) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if f.How == "crash" && !(Reboot{f.Node, f.After}).inject(w) || f.How != "crash" && !w.shutDown(m, nil) {
		return false
	}
	boots := m.Boots
	m.RunLater(int64(f.After), func() {
		if !m.ShuttingDown || m.Boots != boots || w.Phase != world.Safety {
			return
		}
		if f.How == "cancel" || f.How == "cancel+crash" {
			m.CancelShutdown()
		}
		if f.How == "crash" || f.How == "cancel+crash" {
			Crash{f.Node, time.Second}.inject(w)
		}
		if f.How == "cut" {
			PowerLoss{f.Node, f.After}.inject(w)
		}
	})
	return true
}
