// Package clock has the clocks of a simulated machine, and the queue of future events. Times are nanoseconds.
package clock

import (
	"math"
	"time"
)

// A Clock is one machine's CLOCK_BOOTTIME and wall clock. BOOTTIME never goes
// back within a boot, and its rate, drawn once a boot, is within the drift bound
// of the settings, the bound included. The wall clock may be wrong by years and
// may jump either way; nothing may depend on it.
type Clock struct {
	Booted int64 // real time at which BOOTTIME was Start
	Start  int64
	Rate   float64
	Wall   int64 // offset from the true Unix time
}

// Epoch is the true Unix time at which every simulation starts.
const Epoch = 1_800_000_000 * int64(time.Second)

// BootTime returns BOOTTIME at a real time.
func (c *Clock) BootTime(real int64) int64 {
	return c.Start + int64(float64(real-c.Booted)*c.Rate)
}

// RealTimeOf returns the first real time at which BOOTTIME is at least boot.
func (c *Clock) RealTimeOf(boot int64) int64 {
	real := c.Booted + int64(math.Ceil(float64(boot-c.Start)/c.Rate))
	for c.BootTime(real) < boot {
		real++
	}
	return real
}

// WallTime returns the Unix time that the machine shows at a real time.
func (c *Clock) WallTime(real int64) int64 { return Epoch + real + c.Wall }
