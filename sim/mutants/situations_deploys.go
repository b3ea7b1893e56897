package mutants

import (
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/sim/world"
)

var deploySituations = []Situation{
	reaches(replicaFailsAfterPlan, twoHosts, "deploys: a replica has gone down since the plan, and restarts first"),
	reaches(rollBackAddedReplica, twoHosts, "deploys: a rollback deletes all VMs that store the last release"),
	reaches(changeAfterKilledDeploy, twoHosts, "deploys: a user has changed a VM of an unfinished deploy"),
	reaches(oldVersionFailsToo, twoHosts, "deploys: the recovery of a service fails"),
	reaches(splitOfPodFails, twoHosts, "pods: a deploy fails after it has deleted the earlier VM of a service"),
}

// deployFirst deploys a new project, and returns its user.
func deployFirst(s *sim.Story, source deployer.Source) *deployer.User {
	user := deployer.NewUser(s.World, s.Clients, 0)
	awaitDeploy(s, user, &deployer.Deploy{Source: source})
	return user
}

// killDeploy kills a deploy after its first change, and waits until its lock has expired.
func killDeploy(s *sim.Story, user *deployer.User, source deployer.Source) {
	awaitDeploy(s, user, &deployer.Deploy{Source: source, KillAt: 2})
	s.Wait(30 * time.Second)
}

func webReplica(s *sim.Story, number int) *logv1.VM {
	return s.Newest.VMs[fmt.Sprint(deployer.Web, "-", number)]
}

// sickenGuests makes each later guest unhealthy whose VM matches.
func sickenGuests(s *sim.Story, matches func(*logv1.VM) bool) {
	world.Observe(s.World, func(e world.GuestStarted) {
		if matches(s.Newest.VMByUID(e.Guest.Dir.UID)) {
			e.Guest.Unhealthy = true
			e.Guest.Dir.Unhealthy = true
		}
	})
}

// The second replica fails while the deploy updates the database. The first one must serve until the second is back.
func replicaFailsAfterPlan(s *sim.Story) {
	user := deployFirst(s, deployer.Source{Replicas: 2})
	first := webReplica(s, 1)
	second := webReplica(s, 2)
	user.Begin(&deployer.Deploy{Source: deployer.Source{Replicas: 2, Web: 1, DB: 1}})
	s.Wait(200 * time.Millisecond)

	sickenGuests(s, func(vm *logv1.VM) bool { return vm.Uid == second.Uid && vm.SpecGeneration == second.SpecGeneration })
	s.KillVM(s.ByID(second.Placement.NodeId), second.Name)
	s.Until("the second replica is updated", 5*time.Minute, func() bool { return webReplica(s, 2).SpecGeneration > second.SpecGeneration })
	require(s, "the first replica still has its old spec", webReplica(s, 1).SpecGeneration == first.SpecGeneration)
}

// A killed deploy has only added a replica, and is rolled back.
func rollBackAddedReplica(s *sim.Story) {
	user := deployFirst(s, deployer.Source{Replicas: 1})
	killDeploy(s, user, deployer.Source{Replicas: 2})
	release := rollout.RecordOf(webReplica(s, 2).Tags.GetAnnotations()).Release.Number

	awaitDeploy(s, user, &deployer.Deploy{Options: rollout.Options{Rollback: true}})
	require(s, "the added replica is deleted", webReplica(s, 2) == nil)
	hasNumber := func(vm *logv1.VM) bool { return rollout.RecordOf(vm.Tags.GetAnnotations()).Release.Number >= release }
	require(s, "the number of the release is not used again", slices.ContainsFunc(world.SortedValues(s.Newest.VMs), hasNumber))
}

// A user changes the replica that a killed deploy has updated. The next deploy must still complete the project.
func changeAfterKilledDeploy(s *sim.Story) {
	user := deployFirst(s, deployer.Source{Replicas: 2})
	next := deployer.Source{Replicas: 2, Web: 1}
	killDeploy(s, user, next)
	mustSend(s, &logv1.UpdateVMOp{Name: webReplica(s, 1).Name, Merge: true, Fields: []string{"vcpus"}, Spec: &blixardv1.VMSpec{Vcpus: 2}})

	again := &deployer.Deploy{Source: next}
	awaitDeploy(s, user, again)
	require(s, "the deploy succeeds", again.Finished && again.Failure == nil)
}

// A replica fails with the new version, and then with the old one. The other replica must stay as it is.
func oldVersionFailsToo(s *sim.Story) {
	user := deployFirst(s, deployer.Source{Replicas: 2})
	other := webReplica(s, 2).Name
	memory := s.Memory(other)

	sickenGuests(s, deployer.IsOfProject)
	awaitDeploy(s, user, &deployer.Deploy{Source: deployer.Source{Replicas: 2, Web: deployer.BrokenVersion}})
	require(s, "the other replica keeps running", s.Memory(other) == memory)
}

// A deploy splits a pod, and another user takes the name of its first successor. The second service must still get its VM.
func splitOfPodFails(s *sim.Story) {
	const (
		mail = "app-mail"
		php  = "app-php"
	)
	user := deployFirst(s, deployer.Source{Replicas: 1, Sharing: deployer.Sharing{Mail: mail, PHP: mail}})

	split := &deployer.Deploy{Source: deployer.Source{Replicas: 1, Sharing: deployer.Sharing{Mail: mail, PHP: php}}}
	user.Begin(split)
	s.Wait(500 * time.Millisecond)
	mustSend(s, &logv1.CreateVMOp{Name: mail, Spec: sim.ReplaceVM()})

	s.Until("the deploy ends", 10*time.Minute, func() bool { return split.Ended })
	require(s, "the deploy fails", split.Failure != nil)
	s.AwaitRunning(php)
}
