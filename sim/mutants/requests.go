package mutants

import (
	"time"

	"github.com/blixard/blixard/sim"
)

// only makes one fault frequent, and disables the others.
func only(c *sim.Config, fault string) {
	c.Mix.Weights = map[string]int{fault: 1}
	c.Mix.Every = 10 * time.Second
}

func busyUsers(c *sim.Config) {
	sim.Containers(c)
	c.Mix.Intruders = true
}

// carefulClients gives each change of a VM a condition and a label.
func carefulClients(c *sim.Config) {
	sim.Exploring(c)
	c.Mix.Explorers = 0
	c.Mix.Conditional = 100
	c.Mix.Safety = 20 * time.Second
}

// briefExploring is for a bug that only shows in the totals of many runs.
func briefExploring(c *sim.Config) {
	sim.Exploring(c)
	c.Until = 20 * time.Second
}
