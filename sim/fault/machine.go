package fault

import (
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// Crash kills a daemon, and restarts it after a delay.
type Crash struct {
	Node  world.Number
	After time.Duration
}

func (Crash) draw(d drawer) Fault { return Crash{d.drawNode(), d.drawDuration() / 5} }

func (f Crash) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || m.Daemon == nil {
		return false
	}
	killDaemon(m)
	m.RestartDaemon(int64(f.After))
	return true
}

// Restart ends a daemon in order, and starts it again after a delay.
type Restart struct {
	Node  world.Number
	After time.Duration
}

func (Restart) draw(d drawer) Fault { return Restart{d.drawNode(), d.drawDuration() / 3} }

func (f Restart) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || m.Daemon == nil {
		return false
	}
	m.Daemon.RestartAsPlanned(f.After)
	return true
}

// Pause stops a daemon (SIGSTOP) for a while.
type Pause struct {
	Node world.Number
	For  time.Duration
}

func (Pause) draw(d drawer) Fault { return Pause{d.drawNode(), d.drawDuration()} }

func (f Pause) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || m.Daemon == nil || m.Daemon.Paused {
		return false
	}

	daemon := m.Daemon
	daemon.Pause()
	w.undoAfter(f, f.For, func() {
		w.RecordPause(m, w.Now)
		if m.Daemon == daemon {
			daemon.Resume()
		}
	})
	return true
}

// Freeze pauses the daemon and the shims of a machine while its guests keep running. This is the
// worst case of an overloaded machine.
type Freeze struct {
	Node world.Number
	For  time.Duration
}

func (Freeze) draw(d drawer) Fault { return Freeze{d.drawNode(), d.drawDuration()} }

func (f Freeze) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || !m.On {
		return false
	}
	if !Pause(f).inject(w) {
		return false
	}

	m.Dirs.Scan(func(_ string, d *world.Dir) bool {
		if s := d.Shim; s != nil && !s.Paused {
			s.Paused = true
			w.undoAfter(f, f.For, s.Resume)
		}
		return true
	})
	return true
}

// PowerLoss switches a machine off for a while.
type PowerLoss struct {
	Node world.Number
	For  time.Duration
}

func (PowerLoss) draw(d drawer) Fault { return PowerLoss{d.drawNode(), d.drawDuration()} }

func (f PowerLoss) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || !m.On {
		return false
	}
	m.PowerOff()
	w.undoAfter(f, f.For, m.PowerOn)
	return true
}

// WallJump moves a wall clock.
type WallJump struct {
	Node world.Number
	By   time.Duration
}

func (WallJump) draw(d drawer) Fault {
	node := d.drawNode()
	limit := chance.Pick(d.Rand, time.Hour, 1000*time.Hour) // servers accept a stored time that is only a little ahead
	by := time.Duration(chance.Uniform(d.Rand, -limit, limit))
	return WallJump{node, by.Truncate(time.Second)}
}

func (f WallJump) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil {
		return false
	}
	m.Clock.Wall += int64(f.By)
	return true
}
