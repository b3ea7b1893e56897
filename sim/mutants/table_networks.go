package mutants

import (
	"time"

	"github.com/blixard/blixard/sim"
)

// networkBugs are the bugs of routed networks.
var networkBugs = []Mutant{
	{
		Name: "MoveIsNotRouted", What: "the table keeps a VM on the host that it has left",
		Caught: []string{cutOff, atRest},
	},
	{
		Name: "EndpointIsKept", What: "hosts are not told that a VM was deleted",
		Caught: []string{cutOff, addressed, atRest},
	},
	{
		Name: "LostHostStaysPeer", What: "a host that was removed as lost keeps its tunnel",
		Caught: []string{cutOff}, Harder: withFaults("Evict", "Replace"),
	},
	{
		Name: "LostPageIsIgnored", What: "a host applies a change of the table although it lacks an earlier one",
		Caught: []string{cutOff, addressed, atRest}, Harder: sim.LossyNetwork,
	},
	{
		Name: "PortPublishedTwice", What: "a VM publishes a port that another VM has published",
		Caught: []string{ports}, Harder: sim.Exploring,
	},
	{
		Name: "NetworkIsSeparated", What: "a VM is placed on a host that can't reach the other VMs of its network",
		Caught: []string{together}, Harder: withFaults("BlockTunnel"),
	},
}

// withFaults returns a world in which only faults of some kinds occur, and often.
func withFaults(kinds ...string) func(*sim.Config) {
	return func(c *sim.Config) {
		c.Mix.Weights, c.Mix.Every = map[string]int{}, 5*time.Second
		for _, kind := range kinds {
			c.Mix.Weights[kind] = 1
		}
	}
}
