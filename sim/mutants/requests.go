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
