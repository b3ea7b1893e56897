package sim

import "time"

// Suspend stops a whole machine, including its guests, while BOOTTIME continues. The machine never
// sleeps past the deadline of a VM, because production inhibits sleep.
type Suspend struct {
	Node N
	For  time.Duration
}

func (Suspend) drawRandom(d dice) Fault { return Suspend{d.drawNode(), d.drawDuration() / 2} }

func (f Suspend) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || !m.on || m.asleepUntil > w.now {
		return false
	}
	until := w.now + int64(f.For)
	m.dirs.Scan(func(_ string, d *vmDir) bool {
		if s := d.shim; s != nil && s.timer != 0 {
			until = min(until, m.clock.realTimeOf(int64(s.timer))-int64(time.Millisecond))
		}
		return true
	})
	if until < w.now+int64(100*time.Millisecond) {
		return false
	}
	m.asleepUntil = until
	w.recordPause(m, until)
	return true
}

// Reboot is a planned restart of a machine: its daemon hands its leadership over,
// then everything ends and starts again, in another boot, with the disk as it was.
type Reboot struct {
	Node N
	For  time.Duration
}

func (Reboot) drawRandom(d dice) Fault { return Reboot{d.drawNode(), d.drawDuration() / 4} }

func (f Reboot) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || !m.on || m.daemon == nil || m.daemon.paused {
		return false
	}
	m.daemon.node.Resign()
	boots := m.boots
	m.runLater(int64(500*time.Millisecond), func() {
		if m.on && m.boots == boots && w.phase == safety {
			m.powerOff()
			w.undoAfter(f, f.For, m.powerOn)
		}
	})
	return true
}
