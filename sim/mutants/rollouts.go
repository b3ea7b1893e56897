package mutants

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/sim/fault"
)

// earlyFence lets the deletion of a VM end while its host is off.
var earlyFence = sim.Config{Settings: &logv1.Settings{LongLeaseMs: 30_000, MaxVmLeaseMs: 30_000}}

var rolloutBugs = []Mutant{
	{Name: "MonitorNeverEnds", What: "a deploy with a monitor time times out", Caught: []string{deployer.Succeeds}, Harder: sim.Deploys},
	{Name: "StaleStatusEndsWait", What: "a database counts as healthy while its host is off", Caught: []string{check.StartsInOrder}, Harder: sim.Dependencies},
	{Name: "EndedSessionChanges", What: "a deploy continues after it has lost its lock", Caught: []string{check.NoMix}, Story: deployWakesUp},
	{Name: "AllReplicasAtOnce", What: "an update restarts all replicas together", Caught: []string{check.OneAtATime}, Story: releaseVersions},
	{Name: "FailureIsNotUndone", What: "a failed deploy rolls nothing back", Caught: []string{deployer.Undone}, Story: releaseVersions},
	{Name: "DataAreRolledBack", What: "a failed deploy rolls a database back", Caught: []string{deployer.KeepsData}, Story: releaseVersions},
	{Name: "SurplusReplicaStays", What: "a lower number of replicas deletes none", Caught: []string{deployer.Complete}, Story: releaseVersions},
	{Name: "DownDeletesVolumes", What: "--down deletes volumes", Caught: []string{deployer.KeepsData}, Story: releaseVersions, Config: earlyFence},
	{
		Name: "LostHostDeletesKeptDisks", What: "a host that returns deletes the disks that a deploy has kept", Caught: []string{keepsBytes},
		Story: releaseVersions, Config: earlyFence,
	},
}

func awaitDeploy(s *sim.Story, u *deployer.User, d *deployer.Deploy) {
	u.Begin(d)
	s.Until("the deploy ends", 10*time.Minute, func() bool { return d.Ended })
}

// A project gets good and broken versions, and is deleted while the host of its NixOS VM is off.
func releaseVersions(s *sim.Story) {
	versions := []deployer.Source{
		{Replicas: 3, Nix: 1},
		{Replicas: 3, Web: 1},
		{Replicas: 3, Web: deployer.BrokenVersion},
		{Replicas: 2},
		{Replicas: 2, DB: deployer.BrokenVersion},
	}
	user := deployer.NewUser(s.World, s.Clients, 0)
	for _, source := range versions {
		awaitDeploy(s, user, &deployer.Deploy{Source: source})
	}

	_, host := s.AwaitRunning(deployer.Nix)
	s.Inject(fault.PowerLoss{Node: host.Number(), For: 10 * time.Minute})
	s.Wait(3 * time.Minute)
	awaitDeploy(s, user, &deployer.Deploy{Options: rollout.Options{Down: true}})
	s.Heal()
	s.CheckEnd()
}

// The machine of one user sleeps before it adds a replica. Another user deploys meanwhile.
func deployWakesUp(s *sim.Story) {
	first := deployer.NewUser(s.World, s.Clients, 0)
	second := deployer.NewUser(s.World, s.Clients, 1)
	awaitDeploy(s, first, &deployer.Deploy{Source: deployer.Source{Replicas: 1}})

	first.Begin(&deployer.Deploy{Source: deployer.Source{Replicas: 2}, StallAt: 1})
	s.Wait(30 * time.Second)
	awaitDeploy(s, second, &deployer.Deploy{Source: deployer.Source{Replicas: 1, Web: 1}})
	s.Wait(time.Minute)
	s.CheckEnd()
}
