package mutants

import (
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/drill"
)

// apiBugs are the bugs of the gate, the handlers and the daemon's loop.
var apiBugs = []Mutant{
	{Name: "ViewerExecs", What: "the gate lets a viewer run programs in VMs", Caught: []string{check.WithinRights}},
	{
		Name: "GateKeepsOldRights", What: "the gate's copy of the state outlasts a revocation",
		Caught: []string{check.WithinRights}, Harder: withProfile("intruded"),
	},
	{
		Name: "AnyoneSignsTickets", What: "a host accepts a ticket that another host has signed",
		Caught: []string{"a host gets only the tickets that its VMs need"}, Harder: withProfile("intruded"),
	},
	{Name: "HandlerDropsKeepDisks", What: "DeleteVM leaves keep_disks out of its command", Caught: []string{check.SubmitsRequest}},
	{Name: "DryRunRecovers", What: "RecoverVolume ignores validate_only", Caught: []string{check.SubmitsRequest}},
	{Name: "OperatorReadsVariables", What: "an operator reads the values of variables", Caught: []string{check.HidesValues}},
	{Name: "PageSkipsItem", What: "a page begins one item too late", Caught: []string{check.ReadsOptions, check.AnswersTruly}},
	{Name: "LaggingCopyShownInSync", What: "the API shows a copy that catches up as in sync", Caught: []string{check.AnswersTruly}, Harder: withProfile("copies")},
}

// overloadBugs cause work that keeps servers behind.
var overloadBugs = []Mutant{
	{
		Name: "AppendForEachHeartbeat", What: "a slow follower gets the same entries for each heartbeat that it answers",
		Caught: []string{drill.OverloadEnds}, Harder: withProfile("overload"),
	},
}

// withProfile returns the world of a profile, with clients that use the public API.
func withProfile(name string) func(*sim.Config) {
	return func(c *sim.Config) {
		*c, _ = sim.Profile(name, c.Seed) // fails only for an unknown name
		c.Mix.PublicAPI = true
	}
}
