package world

import (
	"math"
	"time"
)

// A Clock is one machine's CLOCK_BOOTTIME and wall clock. BOOTTIME never goes
// back within a boot, and its rate, drawn once a boot, is within the drift bound
// of the settings, the bound included. The wall clock may be wrong by years and
// may jump either way; nothing may depend on it.
type Clock struct {
	booted int64 // real time at which BOOTTIME was start
	start  int64
	Rate   float64
	Wall   int64 // offset from the true Unix time
}

// Epoch is the true Unix time at which every simulation starts.
const Epoch = 1_800_000_000 * int64(time.Second)

func (c *Clock) bootTime(real int64) int64 {
	return c.start + int64(float64(real-c.booted)*c.Rate)
}

// RealTimeOf returns the first real time at which BOOTTIME is at least boot.
func (c *Clock) RealTimeOf(boot int64) int64 {
	real := c.booted + int64(math.Ceil(float64(boot-c.start)/c.Rate))
	for c.bootTime(real) < boot {
		real++
	}
	return real
}

func (c *Clock) wallTime(real int64) int64 { return Epoch + real + c.Wall }
