package mutants

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm"
)

var podSituations = []Situation{
	reaches(bootAfterFinishedJob, twoHosts, "pods: a container waits for the dependency of a finished job"),
	reaches(stopRequiredJob, twoHosts, "pods: a required job is stopped before its success"),
	reaches(failAtPowerButton, twoHosts, "pods: a container fails while its VM powers off"),
}

// startChainedPod returns the guest of the new pod a, in which web waits for a job, and the job for db.
func startChainedPod(s *sim.Story) *world.Guest {
	deployFirst(s, deployer.Source{Replicas: 1}) // for its image and its kernel
	container := func(name string, after ...*blixardv1.Dependency) *blixardv1.Container {
		return &blixardv1.Container{
			Name:          name,
			Source:        &blixardv1.Container_Image{Image: &blixardv1.ContainerImage{Reference: "forum:0", SizeBytes: 256 * blixardv1.MiB}},
			MemoryBytes:   64 * blixardv1.MiB,
			RestartPolicy: blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE,
			StartAfter:    after,
		}
	}
	pod := &blixardv1.Pod{Containers: []*blixardv1.Container{
		container("db"),
		container(world.JobPrefix, &blixardv1.Dependency{Name: "db"}),
		container("web", &blixardv1.Dependency{Name: world.JobPrefix, Condition: blixardv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED}),
	}}

	s.MustDo(client.Create, "a", &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Pod{Pod: pod}})
	return awaitGuest(s)
}

// awaitGuest returns the guest of the VM a, as soon as it has one.
func awaitGuest(s *sim.Story) *world.Guest {
	uid := s.Newest.VMs["a"].Uid
	s.Until("the VM has a guest", time.Minute, func() bool { return len(s.RunningGuests[uid]) > 0 })
	return s.RunningGuests[uid][0]
}

func awaitContainer(s *sim.Story, guest *world.Guest, name string) {
	s.Until(name+" starts", time.Minute, func() bool { return guest.Container(name).IsAlive() })
}

// A pod boots again after its job has finished. The web server still needs the database.
func bootAfterFinishedJob(s *sim.Story) {
	awaitContainer(s, startChainedPod(s), "web")
	s.Wait(5 * time.Second)
	stopVM(s)
	s.MustDo(client.Start, "a", nil)

	guest := awaitGuest(s)
	awaitContainer(s, guest, "web")
	require(s, "the database is ready first", guest.Container("db").Ready)
	require(s, "the job does not run again", guest.Container(world.JobPrefix).Attempt == 0)
}

// A user stops a job in the middle, so the container that needs its success must not start.
func stopRequiredJob(s *sim.Story) {
	guest := startChainedPod(s)
	awaitContainer(s, guest, "db")
	s.ArmFailpointFor(guest.Machine, "ContainerFails", time.Minute) // so the job lasts
	awaitContainer(s, guest, world.JobPrefix)
	mustSend(s, &logv1.PowerOp{Name: "a", Container: world.JobPrefix})

	s.Wait(30 * time.Second)
	require(s, "the web server has not started", guest.Container("web").Attempt == 0)
}

// A program fails while the power button of its pod is being pressed. It must run again after the next boot.
func failAtPowerButton(s *sim.Story) {
	guest := startChainedPod(s)
	awaitContainer(s, guest, "web")
	s.Wait(5 * time.Second)

	world.Observe(s.World, func(e world.ActionIssued) {
		if e.Action.Verb == vmm.Stop && e.Action.Instance == guest.Instance {
			guest.Container("web").Exit = vmm.ProgramExit(1)
		}
	})
	stopVM(s)

	s.MustDo(client.Start, "a", nil)
	awaitContainer(s, awaitGuest(s), "web")
}
