package sim

import (
	"time"

	"github.com/blixard/blixard/sim/drill"
	"github.com/blixard/blixard/sim/seed/chance"
)

// overloadProfile has daemons whose steps take time, so that their inputs queue and form batches. Each run ends
// with the drill that overloads the servers.
func overloadProfile(seed uint64) Config {
	c := baseProfile(seed)
	c.Mix.Safety = 20 * time.Second
	c.Mix.WorkTime = drawDuration(chance.Stream(seed, "overload"), 5*time.Microsecond, 100*time.Microsecond)
	c.Mix.Drill = drill.Overload
	return c
}
