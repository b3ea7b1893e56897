package fault

import (
	"math"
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

	until := min(w.Now+int64(f.For), w.latestWakeUp(m))
	if until < w.Now+int64(100*time.Millisecond) {
		return false
	}

	m.AsleepUntil = until
	w.RecordPause(m, until)
	return true
}

// latestWakeUp returns the real time until which a machine can sleep without missing the deadline of a VM.
func (w *target) latestWakeUp(m *world.Machine) int64 {
	latest := int64(math.MaxInt64)
	for _, dir := range m.Dirs.Scan {
		// The deadline may just have killed the shim, and the guest has not ended yet.
		if dir.Shim == nil && dir.Guest != nil && dir.Guest.Executes() {
			return w.Now
		}

		if dir.Shim != nil && dir.Shim.Timer != 0 {
			deadline := m.Clock.RealTimeOf(int64(dir.Shim.Timer))
			latest = min(latest, deadline-int64(time.Millisecond))
		}
	}
	return latest
}
