package mutants

import (
	"time"

	"github.com/blixard/blixard/sim"
)

// networkBugs are the bugs of routed networks.
var networkBugs = []Mutant{
	{
		Name: "FullTableKeepsRows", What: "a router keeps the rows that a complete table lacks",
		Caught: []string{cutOff, addressed, atRest},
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
		Name: "NetworkIsSeparated", What: "a VM is placed on a host that can't reach the other VMs of its network",
		Caught: []string{together}, Harder: withFaults("BlockTunnel"),
	},
	{
		Name: "ClaimedAddressCounts", What: "all hosts close an address that one of them has merely reported",
		Caught: []string{"a new address of a node counts only after it is accepted"}, Harder: withFaults("ClaimAddress"),
	},
}

// withFaults returns a world in which only faults of some kinds occur, and often.
func withFaults(kinds ...string) func(*sim.Config) {
	return func(c *sim.Config) {
		c.Mix.Weights = map[string]int{}
		c.Mix.Every = 5 * time.Second
		for _, kind := range kinds {
			c.Mix.Weights[kind] = 1
		}
	}
}
