package mutants

import (
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/check/refusals"
)

// requestBugs leave the records consistent. Only a comparison with the requests, or with what was possible, shows them.
var requestBugs = []Mutant{
	{Name: "RestoreUncordons", What: "a restore ends all cordons and drains", Caught: []string{check.RestoresOrders}, Harder: hastyRestores},
	{Name: "KeepDisksIgnored", What: "a VM is deleted with its disks despite keep_disks", Caught: []string{check.ChangesOnRequest}, Harder: sim.Exploring},
	{Name: "NewLabelsNotIndexed", What: "a list finds a VM by its first labels", Caught: []string{check.ReadsOptions}, Harder: sim.Exploring},
	{Name: "OperatorUpdates", What: "the role operator may change specs", Caught: []string{check.WithinRights}, Harder: busyUsers},
	{
		Name: "TokenOutlivesCreator", What: "a demoted admin keeps the tokens that it has created",
		Caught: []string{check.OnlyMembers, check.SpentOnce}, Harder: manyTokens,
	},
	{
		Name: "KeysSkipReview", What: "the users and nodes of a backup work before their review",
		Caught: []string{check.OnlyRestorer, check.OnlyMembers}, Harder: sim.Resuming,
	},
	{Name: "TokensSkipReview", What: "the tokens of a backup work before their review", Caught: []string{check.OnlyRestorer}, Harder: sim.Resuming},
	{Name: "VolumesOnTwoHosts", What: "a spec may have volumes on different hosts", Caught: []string{refusals.Refused}, Harder: sim.Contended},
	{
		Name: "RebootNeedsConfirmation", What: "a rebooted host needs confirm-off even after the long lease", Caught: []string{atRest},
		Harder: frugalPowerLosses,
	},
	{
		Name: "RebootedHostIsSuspect", What: "a host is suspect just after its reboot", Caught: []string{check.NotBlamed},
		Harder: func(c *sim.Config) { only(c, "Reboot") },
	},
	{
		Name: "ReplanIsLate", What: "the leader acts on waiting work only every ten seconds", Caught: []string{check.PlacedPromptly},
		Story: deletePortOwners, Config: cautious(twoHosts),
	},
	{Name: "ProgressNotRecorded", What: "the reported progress of a move is dropped", Caught: []string{check.FollowsEntry}, Harder: sim.Migrations},
	{Name: "AllowedPortPublished", What: "a VM publishes a port that a network may connect to", Caught: []string{check.AnswersTrials}},
	{Name: "PublishedPortAllowed", What: "a network may connect to a port that a VM publishes", Caught: []string{check.AnswersTrials}},
	{Name: "EditorPublishesLowPort", What: "an editor publishes a privileged port", Caught: []string{check.AnswersTrials}},
	{Name: "RetiredKeyAccepted", What: "a secret is stored under a key that was replaced", Caught: []string{check.AnswersTrials}, Harder: sim.Intruders},
	{Name: "RebindToAnyPage", What: "a shim moves its timer to the lease page of another host", Caught: []string{check.ShimRules}},
	{Name: "ForwardAtEachTick", What: "a server forwards an open request at each tick", Caught: []string{check.NodeRules}, Harder: sim.LossyNetwork},
}

// only makes one fault frequent, and disables the others.
func only(c *sim.Config, fault string) {
	c.Mix.Weights = map[string]int{fault: 1}
	c.Mix.Every = 10 * time.Second
}

func frugalPowerLosses(c *sim.Config) {
	only(c, "PowerLoss")
	c.Mix.Frugal = true
}

func haste(c *sim.Config) { only(c, "Haste") }

func hastyRestores(c *sim.Config) {
	haste(c)
	sim.Resuming(c)
}

func busyUsers(c *sim.Config) {
	sim.Containers(c)
	c.Mix.Intruders = true
}

func manyTokens(c *sim.Config) {
	m := c.Mix
	c.Servers = 1
	m.Intruders = true
	m.Clients = 1
	m.Think = time.Minute
	m.Every = 0
	m.Safety = 20 * time.Minute
}
