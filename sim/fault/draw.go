package fault

import (
	"math/rand/v2"
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// A Schedule describes the random faults of a run.
type Schedule struct {
	// Every is the mean time between two faults; 0: none are drawn.
	Every time.Duration
	// Longest is how long a fault lasts at most.
	Longest time.Duration
	// Ambush is the probability that a fault strikes at a transition: see [world.World.AimAtTransitions].
	Ambush float64
	// Weights of the faults that are drawn, by name.
	Weights map[string]int
}

// drawFault draws one fault, or nil when the mix has none.
func drawFault(r *rand.Rand, mix *Schedule, machines int) Fault {
	total := 0
	for _, name := range Names {
		total += mix.Weights[name]
	}
	if total == 0 {
		return nil
	}

	draw := r.IntN(total)
	for i, name := range Names {
		draw -= mix.Weights[name]
		if draw < 0 {
			return kinds[i].draw(drawer{r, mix, machines})
		}
	}
	return nil
}

// drawer draws the parameters of faults.
type drawer struct {
	*rand.Rand
	schedule *Schedule
	machines int
}

// drawNode returns a random machine. In a large cluster, half of the draws are among the first
// eight, which include the servers.
func (d drawer) drawNode() world.Number {
	if d.machines > maxSideBits && d.IntN(2) == 0 {
		return world.Number(1 + d.IntN(8))
	}
	return world.Number(1 + d.IntN(d.machines))
}

// maxSideBits is the number of bits in the mask of a partition. In larger clusters, machines share
// bits.
const maxSideBits = 60

// drawSide returns the mask of a partition, which is not empty. Machines count from 1, so bit 0 is unused.
func (d drawer) drawSide() int {
	masks := 1 << min(d.machines, maxSideBits)
	mask := 1 + d.IntN(masks-1)
	return mask << 1
}

// sideOf returns a machine's side of a partition: 0 or 1.
func sideOf(side int, m *world.Machine) int {
	bit := 1 + (m.Index-1)%maxSideBits
	return (side >> bit) & 1
}

// drawVM returns a number that selects one of a machine's VMs: see someShim.
func (d drawer) drawVM() world.Number { return world.Number(d.IntN(20)) }

// drawDuration returns how long a fault lasts.
func (d drawer) drawDuration() time.Duration {
	return d.drawBetween(100*time.Millisecond, d.schedule.Longest)
}

// drawBetween returns a duration in whole milliseconds.
func (d drawer) drawBetween(least, most time.Duration) time.Duration {
	return time.Duration(chance.Uniform(d.Rand, least, most)).Truncate(time.Millisecond)
}

// drawSeconds returns a whole number of seconds in [least, most].
func (d drawer) drawSeconds(least, most int64) time.Duration {
	return time.Duration(least+d.Int64N(most-least+1)) * time.Second
}

// DrawFailpoint returns a random failpoint.
func DrawFailpoint(r *rand.Rand, mix *Schedule, machines int) Failpoint {
	d := drawer{r, mix, machines}
	f := Failpoint{Name: chance.Pick(d.Rand, world.FailpointNames...), At: world.Place{From: d.drawNode()}}
	switch f.Name {
	case "Drop", "Duplicate", "Late":
		f.At.To = d.drawNode()
	}

	f.For = d.drawDuration()
	return f
}

// DrawAny returns a random fault of any kind, whatever its weight.
func DrawAny(r *rand.Rand, mix *Schedule, machines int) Fault {
	return chance.Pick(r, kinds...).draw(drawer{r, mix, machines})
}

// DrawSettle returns a random change of the settings.
func DrawSettle(r *rand.Rand) Fault { return Settle{}.draw(drawer{Rand: r}) }
