package mutants

import (
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// An update adds a disk, and a rollback follows.
func rollsBack(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.ImageVM())
	s.AwaitRunning("a")

	more := sim.ImageVM()
	more.GetBoot().Disks = append(more.GetBoot().Disks, &blixardv1.Disk{Name: "more", SizeBytes: 64 * blixardv1.MiB})
	s.MustDo(client.Update, "a", more)
	s.MustDo(client.Stop, "a", nil)
	s.Wait(30 * time.Second)

	s.MustDo(client.Rollback, "a", nil)
	s.Wait(time.Second)
}

// A disk is missing, and its VM does not start without it.
func loseDisk(s *sim.Story) *world.Machine {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.ImageVM())
	_, host := s.AwaitRunning("a")
	s.Wait(5 * time.Second) // let the host report the disk

	s.MustDo(client.Stop, "a", nil)
	s.ArmFailpoint(host, "DiskGone")
	s.MustDo(client.Start, "a", nil)
	s.Until("its disk is missing", time.Minute, func() bool {
		return len(s.Newest.MissingDisks(s.Newest.VMs["a"])) > 0
	})
	return host
}

// A missing disk reappears, and its owner has not given it up.
func diskReturns(s *sim.Story) {
	s.ArmFailpoint(loseDisk(s), "DiskBack")
	s.AwaitRunning("a")
}

// The owner of a VM adds a disk to the spec as the cluster shows it, and the VM's host is lost.
func addDiskThenLoseHost(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.OpenVM())
	s.AwaitRunning("a")

	spec := proto.CloneOf(s.View().VM("a").Spec)
	spec.GetBoot().Disks = sim.ImageVM().GetBoot().Disks
	s.MustDo(client.Update, "a", spec)
	s.MustDo(client.Restart, "a", nil)
	s.Wait(10 * time.Second)

	_, host := s.AwaitRunning("a")
	s.Inject(fault.Isolate{Node: host.Number(), For: 2 * time.Minute})
	s.Wait(2 * time.Minute)
}

// An update asks for a smaller disk.
func shrinkDisk(s *sim.Story) {
	s.UploadImage()
	vm := sim.ImageVM()
	vm.GetBoot().Disks[0].SizeBytes *= 2
	s.MustDo(client.Create, "a", vm)
	s.AwaitRunning("a")
	s.Submit(client.Update, "a", sim.ImageVM())
	s.Wait(5 * time.Second)
}

var uncontainedHost = sim.Config{
	Servers: 1, Hosts: 2, Settings: &logv1.Settings{LongLeaseMs: 30_000, MaxVmLeaseMs: 30_000},
	Mix: uncontainedMix(),
}

func uncontainedMix() *sim.Mix {
	mix := sim.CalmMix()
	mix.Uncontained = true
	return &mix
}

func createWaitingVM(s *sim.Story) {
	for _, m := range s.Machines {
		s.MustDo(client.Cordon, m.Name, nil)
	}
	s.MustDo(client.Create, "a", sim.ReplaceVM())
}

// startOrphan starts the waiting VM on n3, and kills the daemon and the shim there. The guest continues.
func startOrphan(s *sim.Story) {
	s.MustDo(client.Uncordon, "n3", nil)
	_, host := s.AwaitRunning("a")
	s.Phase = world.Safety // a healed world has no failpoints
	s.ArmFailpoint(host, "Orphan")
	s.Inject(fault.Crash{Node: host.Number(), After: time.Hour})
	s.Inject(fault.ShimKill{Node: host.Number()})
}

// A VM outlives its shim, and its host is removed as lost.
func orphanOnEvictedHost(s *sim.Story) {
	createWaitingVM(s)
	startOrphan(s)
	s.MustDo(client.Uncordon, "n1", nil)
	s.Do(&client.Operation{Verb: client.RemoveLostNode, Name: "n3", Evict: true})
	s.Wait(3 * time.Minute)
}

// A VM with on_host_loss replace loses its host, and can't start on the next. The first host returns.
func failoverWithoutStart(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Create, "a", sim.ImageVM())
	_, host := s.AwaitRunning("a")
	s.Wait(5 * time.Second)

	s.MustDo(client.Uncordon, "n1", nil)
	for range 10 {
		s.ArmFailpoint(s.Machines[0], "ForkFails")
	}
	s.Inject(fault.Isolate{Node: host.Number(), For: 27 * time.Second})
	s.Wait(time.Minute)
}

// A program without on_host_loss has written to its directory, and its host is lost.
func programLosesHost(s *sim.Story) {
	spec := sim.OpenVM()
	program := sim.ReplaceVM()
	spec.Hypervisor = program.Hypervisor
	spec.Source = program.Source
	host := s.Machines[2]
	runOnHost(s, host, "a", spec)
	runOnHost(s, host, "b", sim.ReplaceVM()) // the reason for a fence
	s.Inject(fault.Isolate{Node: host.Number(), For: 2 * time.Minute})
	s.Wait(2 * time.Minute)
}

// A stopped VM moves with its volume, and the target then loses its power.
func offlineTargetLosesPower(s *sim.Story) {
	s.UploadImage()
	s.CreateVolume()
	s.MustDo(client.Create, "a", sim.VolumeVM())
	s.AwaitRunning("a")
	s.MustDo(client.Stop, "a", nil)
	s.Wait(30 * time.Second)

	s.MustDo(client.MigrateOffline, "a", nil)
	s.Wait(time.Minute)
	target := s.ByID(s.Newest.VMs["a"].Placement.NodeId)
	s.Inject(fault.PowerLoss{Node: target.Number(), For: time.Second})
	s.Wait(time.Minute)

	s.MustDo(client.Start, "a", nil)
	s.AwaitRunning("a")
}
