package clock

import (
	"testing"

	"pgregory.net/rapid"
)

func TestRealTimeOfInvertsClock(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := Clock{
			Booted: rapid.Int64Range(0, 1e15).Draw(t, "booted"), Start: rapid.Int64Range(0, 1e11).Draw(t, "start"),
			Rate: rapid.Float64Range(0.9, 1.1).Draw(t, "rate"),
		}
		boot := c.Start + rapid.Int64Range(0, 1e13).Draw(t, "boot")
		at := c.RealTimeOf(boot)
		if c.BootTime(at) < boot {
			t.Fatalf("at %d the clock shows %d, not %d", at, c.BootTime(at), boot)
		}
		if before := c.BootTime(at - 3); before > boot {
			t.Fatalf("3 ns before %d the clock shows %d, after %d already", at, before, boot)
		}
	})
}
