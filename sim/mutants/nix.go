package mutants

import (
	"time"

	"github.com/blixard/blixard/core/rehearse"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// flakeWithImage returns a flake whose hypervisor can't save memory.
func flakeWithImage(name string) *blixardv1.VMSpec {
	config := &blixardv1.MicrovmConfig{
		Hypervisor:  blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR,
		Vcpus:       1,
		MemoryBytes: 256 << 20,
		DiskBytes:   64 << 20,
		Volumes:     []*blixardv1.MicrovmVolume{{Image: "var.img", SizeBytes: 64 << 20}},
	}
	return &blixardv1.VMSpec{
		OnUpdate: blixardv1.OnUpdate_ON_UPDATE_RESTART,
		Source:   &blixardv1.VMSpec_Flake{Flake: world.NewFlake(name, config)},
	}
}

// An update of a flake is undone by a revert, and the snapshot is cloned.
func revertFlake(s *sim.Story) {
	s.MustDo(client.Create, "db", flakeWithImage("infra/0"))
	s.AwaitRunning("db")
	s.MustDo(client.CreateSnapshot, "db", nil)
	s.Wait(10 * time.Second)
	s.MustDo(client.Update, "db", flakeWithImage("infra/1"))
	s.Wait(time.Minute)

	revert := &logv1.RestoreSnapshotOp{Name: client.SnapshotName("db")}
	requireAnswer(s, revert, "")
	s.Wait(time.Minute)

	requireAnswer(s, &logv1.CloneSnapshotOp{Name: revert.Name, Vm: "twin", Memory: true}, text.NixCloneWithMemory.Name)
	requireAnswer(s, &logv1.CloneSnapshotOp{Name: revert.Name, Vm: "twin"}, "")
	s.AwaitRunning("twin")
	s.CheckEnd()
}

// A package becomes a flake with a configuration, and its user tries to return.
func listImageOfFlake(s *sim.Story) {
	asPackage := flakeWithImage("infra/0")
	asPackage.GetFlake().Config = nil
	s.MustDo(client.Create, "db", asPackage)
	s.AwaitRunning("db")
	s.MustDo(client.Update, "db", flakeWithImage("infra/1"))
	s.Wait(2 * time.Minute)

	requireAnswer(s, &logv1.RollbackVMOp{Name: "db"}, text.ImageWouldBeHidden.Name)
	s.CheckEnd()
}

// twoNixHosts has a server that takes no VMs once it is cordoned, so the loss of a host never ends the quorum.
var twoNixHosts = sim.Config{Servers: 1, Hosts: 2}

// statelessFlake returns a flake that starts on another host when its own is lost.
func statelessFlake(name string) *blixardv1.VMSpec {
	config := &blixardv1.MicrovmConfig{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Vcpus: 1, MemoryBytes: 256 << 20}
	return &blixardv1.VMSpec{
		OnHostLoss: blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE,
		Source:     &blixardv1.VMSpec_Flake{Flake: world.NewFlake(name, config)},
	}
}

// runProtectedFlake starts the VM web, and returns its host when the standby has its system.
func runProtectedFlake(s *sim.Story) (host, standby *world.Machine) {
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Create, "web", statelessFlake("infra/0"))
	_, host = s.AwaitRunning("web")
	s.Until("the standby has the system", time.Minute, func() bool { return s.View().HostLossRisk(s.View().VM("web")) == "" })
	s.Wait(5 * time.Minute) // the upload is no root any more
	return host, s.ByID(s.View().VM("web").PreparedNodes[0])
}

// collectEverywhere runs the garbage collector on all machines.
func collectEverywhere(s *sim.Story) {
	for _, m := range s.Machines {
		s.Inject(fault.NixCollect{Node: m.Number()})
	}
}

// The host is lost while it builds an update. The standby still has the system that ran, also after a garbage collection.
func loseHostDuringBuild(s *sim.Story) {
	host, standby := runProtectedFlake(s)
	s.ArmFailpointFor(host, "BuildSlow", 10*time.Minute)
	s.MustDo(client.Update, "web", statelessFlake("infra/1"))
	s.Wait(30 * time.Second)
	collectEverywhere(s)

	s.ArmFailpointFor(standby, "BuildSlow", 10*time.Minute)
	s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Hour})
	s.Until("web runs on the standby", 2*time.Minute, func() bool {
		vm := s.View().VM("web")
		return vm.Placement.GetNodeId() == standby.ID && vm.Status.Phase == logv1.Phase_PHASE_RUNNING && vm.Status.SpecGeneration == 1
	})
}

// The standby loses its store, and can't copy the system again at once. The forecast must not promise a failover meanwhile.
func loseStoreOfStandby(s *sim.Story) {
	host, standby := runProtectedFlake(s)
	system := s.View().VM("web").Runner.StorePath
	s.Inject(fault.NixWipe{Node: standby.Number()})
	s.Until("the loss is reported", time.Minute, func() bool { return !s.View().Holds(standby.ID, system) })

	view := s.View()
	if told := rehearse.NewBaseline(view).Lose(view.Node(host.ID)).VMs[0]; told.Reason != rehearse.NoSystem {
		s.Fail(storyContinues, "only %s has the system, and the forecast is %+v", host.Name, told)
	}

	s.Until("the standby has the system again", time.Minute, func() bool { return s.View().Holds(standby.ID, system) })
	s.Heal()
	s.CheckEnd()
}

// The host is lost between the build of an update and its copy. The update has never run, so the standby starts the earlier system.
func loseHostAfterBuild(s *sim.Story) {
	host, standby := runProtectedFlake(s)
	s.MustDo(client.Update, "web", statelessFlake("infra/1"))
	s.Until("the update is built", time.Minute, func() bool { return s.View().VM("web").Runner != nil })

	s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Hour})
	s.Until("web runs on the standby", 2*time.Minute, func() bool {
		vm := s.View().VM("web")
		return vm.Placement.GetNodeId() == standby.ID && vm.Status.Phase == logv1.Phase_PHASE_RUNNING
	})
	s.Heal()
	s.CheckEnd()
}
