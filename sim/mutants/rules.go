package mutants

import (
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client/deployer"
)

// ruleBugs each break one documented rule that rarely leads to a visible failure. The seeds of a soak must find them.
var ruleBugs = []Mutant{
	{
		Name: "HistoryStaysIndexed", What: "the secrets of expired specs stay in their index",
		Caught: []string{check.IndexesFollow}, Harder: inProfile("secrets"),
	},
	{
		Name: "FinishedRunIsNotSent", What: "a host is not told that the end of a job is recorded",
		Caught: []string{check.HostsGetNews}, Harder: inProfile("pods"),
	},
	{
		Name: "RecoveredPeerStaysAvoided", What: "a router does not plan again when a suspect host responds",
		Caught: []string{check.PlanFollowsRows}, Harder: inProfile("networks"),
	},
	{
		Name: "ReleasedPortIsChosen", What: "a deleted replica keeps its published ports",
		Caught: []string{check.OnlyHealthyReplicas}, Harder: inProfile("networks"),
	},
	{
		Name: "AliasLeadsToReplica", What: "an alias has the address of one replica",
		Caught: []string{check.NamesLeadToOwners}, Harder: inProfile("networks"),
	},
	{
		Name: "HostLeadsIntoNetworks", What: "a guest reaches other networks with the address of its host",
		Caught: []string{check.GuestsAreConfined}, Harder: inProfile("networks"),
	},
	{
		Name: "AbsentVoterCounts", What: "a rehearsal counts the vote of a server that is away",
		Caught: []string{check.ForecastIsSound}, Harder: inProfile("voting"),
	},
	{
		Name: "WindowOfOrderedLease", What: "a window shrinks before the instance has the shorter lease",
		Caught: []string{check.WindowCoversLeases}, Harder: inProfile("leases"),
	},
	{
		Name: "KilledVMHasUsualLease", What: "a VM that is killed at the end of its lease gets no longer one",
		Caught: []string{check.LeaseAsSpecified}, Harder: inProfile("leases"),
	},
	{
		Name: "RebindKeepsMargin", What: "a shim freezes by the length of its first lease",
		Caught: []string{check.FreezesOnTime}, Harder: inProfile("leases"),
	},
	{
		Name: "HalfIsQuorum", What: "half of the voters stop without longer leases",
		Caught: []string{check.StopIsAnnounced}, Harder: inProfile("leases"),
	},
	{
		Name: "CompleteBackupIsPruned", What: "only incomplete backups of a VM remain",
		Caught: []string{check.KeepsRetention}, Harder: inProfile("backups"),
	},
	{
		Name: "StateIsNotSavedAfterVM", What: "a backup does not make the cluster's state due",
		Caught: []string{check.FollowsSchedule}, Harder: inProfile("backups"),
	},
	{
		Name: "FirstBackupTrustsTracking", What: "a backup without a checked parent skips pieces",
		Caught: []string{check.FollowsSchedule}, Harder: inProfile("backups"),
	},
	{
		Name: "RestoredJobRunsAgain", What: "a finished job is restored as one that must run",
		Caught: []string{check.ReturnsAsSaved}, Harder: inProfile("returning"),
	},
	{
		Name: "TargetLacksGrowth", What: "the target of a move counts only the reservation of a VM",
		Caught: []string{asked}, Harder: inProfile("migrating"),
	},
	{
		Name: "RunningSpecFreesSecret", What: "the secret of the running spec can be deleted after an update",
		Caught: []string{check.SecretExists}, Harder: inProfile("secrets"),
	},
	{
		Name: "RangeHidesPort", What: "only the first port of a range is compared with those of projects",
		Caught: []string{check.AnswersTrials, withinRights}, Harder: inProfile("deploys"),
	},
	{
		Name: "BootingDependencyIsReady", What: "a replica that does not listen counts as started",
		Caught: []string{check.StartsInOrder}, Harder: inProfile("networks"),
	},
	{
		Name: "ThirdCopyIsOverwritten", What: "a recovery catches up a complete copy that may be newer",
		Caught: []string{"a recovery keeps the old writer's file"}, Harder: inProfile("copies"),
	},
	{
		Name: "AddedReplicaLosesData", What: "a failed deploy deletes an added replica with a volume",
		Caught: []string{deployer.InOrder}, Harder: inProfile("deploys"),
	},
	{
		Name: "MonitorIsSkipped", What: "a deploy restarts the next replica without the monitor time",
		Caught: []string{deployer.InOrder}, Harder: inProfile("deploys"),
	},
	{
		Name: "RollbackKeepsAddedReplica", What: "a rollback leaves the replicas that the deploy has added",
		Caught: []string{deployer.Complete}, Harder: inProfile("deploys"),
	},
}

// inProfile returns a change that replaces a world by that of a profile.
func inProfile(name string) func(*sim.Config) {
	return func(c *sim.Config) {
		config, err := sim.Profile(name, c.Seed)
		if err != nil {
			panic(err)
		}
		*c = config
	}
}
