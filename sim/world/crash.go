package world

import (
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
)

// crashesAt may kill the daemon at a crash point, and reports whether it did.
func (m *Machine) crashesAt(name string) bool {
	if name == "" || m.Daemon == nil {
		return false
	}

	restartDelay, crashes := m.drawCrash(name)
	if crashes {
		m.crashDaemon(name, restartDelay)
	}
	return crashes
}

func (m *Machine) crashDaemon(point string, restartDelay time.Duration) {
	m.w.TraceText(m, point)
	m.StopDaemon(true)
	m.RestartDaemon(int64(restartDelay))
}

// crashesAt may kill the shim at a crash point, and reports whether it did.
func (s *Shim) crashesAt(name string) bool {
	if name == "" || s.Dir.Shim != s {
		return false
	}

	_, crashes := s.Machine.drawCrash(name)
	if crashes {
		s.Machine.w.TraceText(s.Machine, name)
		s.Kill()
	}
	return crashes
}

// drawCrash decides whether a process crashes at a point, and returns the delay of its restart.
func (m *Machine) drawCrash(name string) (time.Duration, bool) {
	w := m.w
	if w.Phase != Safety {
		return 0, false
	}

	Emit(w, CrashPointPassed{m, name})
	restartDelay, crashes := w.DrawFailpoint(name, m.Place(), m.crashChance(name), 100*time.Millisecond, 5*time.Second)
	if crashes && crashpoint.Busy[name] {
		m.beginCrashGap()
	}
	return restartDelay, crashes
}

// beginCrashGap disables the busy crash points of a machine for a random time.
func (m *Machine) beginCrashGap() {
	w := m.w
	m.noCrashUntil = w.Now + chance.Exponential(w.failpointRand, w.Rates.CrashGap, 10*w.Rates.CrashGap)
}

// crashChance returns the probability of a crash at a point. Busy points are disabled for a while
// after a crash, so that the node makes progress.
func (m *Machine) crashChance(name string) float64 {
	w := m.w
	mayRepeat, isEnabled := w.Rates.Points[name]
	switch {
	case !isEnabled:
		return 0
	case !mayRepeat && w.Counts[name] > 0:
		return 0
	case crashpoint.Rare[name] && w.Counts[name] == 0:
		return 0.5 // with more, few runs would reach the next point
	case !crashpoint.Busy[name]:
		return 0.25
	case m.noCrashUntil == 0:
		m.beginCrashGap()
		return 0
	case w.Now < m.noCrashUntil:
		return 0
	}
	return 0.25
}
