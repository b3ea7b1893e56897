package mutants

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/sim/fault"
)

// earlyFence lets the deletion of a VM end while its host is off.
var earlyFence = sim.Config{Settings: &logv1.Settings{LongLeaseMs: 30_000, MaxVmLeaseMs: 30_000}}

func awaitDeploy(s *sim.Story, u *deployer.User, d *deployer.Deploy) {
	u.Begin(d)
	s.Until("the deploy ends", 10*time.Minute, func() bool { return d.Ended })
}

// A project gets good and broken versions, and is deleted while the host of its NixOS VM is off.
func releaseVersions(s *sim.Story) {
	versions := []deployer.Source{
		{Replicas: 3, Nix: deployer.PreStartVersion}, // with one copy, the VM stays on its lost host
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
