package fault

import (
	"time"

	"github.com/blixard/blixard/sim/world"
)

// Suspend stops a whole machine, including its guests, while BOOTTIME continues. The machine never
// sleeps past the deadline of a VM, because production inhibits sleep.
type Suspend struct {
	Node world.Number
	For  time.Duration
}

func (Suspend) draw(d drawer) Fault { return Suspend{d.drawNode(), d.drawDuration() / 2} }

func (f Suspend) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || !m.On || m.AsleepUntil > w.Now {
		return false
	}
	until := w.Now + int64(f.For)
	m.Dirs.Scan(func(_ string, d *world.Dir) bool {
		if s := d.Shim; s != nil && s.Timer != 0 {
			until = min(until, m.Clock.RealTimeOf(int64(s.Timer))-int64(time.Millisecond))
		}
		// The deadline may just have killed the shim, and the guest has not ended yet.
		if d.Shim == nil && d.Guest != nil && d.Guest.MayRunCode() {
			until = w.Now
		}
		return true
	})
	if until < w.Now+int64(100*time.Millisecond) {
		return false
	}
	m.AsleepUntil = until
	w.RecordPause(m, until)
	return true
}
