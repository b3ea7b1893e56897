package sim

import (
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// volumeMigrationStory is migrationStory for a VM with a volume.
func volumeMigrationStory(t *testing.T) (s *story, memory uint64, from *world.Machine) {
	s = newStory(t, Config{})
	s.MustDo(client.Announce, client.FileName(0), nil)
	s.MustDo(client.CreateVolume, client.VolumeNames[0]+":1024", nil)
	s.MustDo(client.Create, "a", VolumeVM())
	_, from = s.AwaitRunning("a")
	s.AwaitVolume()
	memory = s.Memory("a")
	s.MustDo(client.MigrateVM, "a", nil)
	return s, memory, from
}

// volumeHosts returns the machines that have a copy of the volume.
func (s *story) volumeHosts() (list []string) {
	uid := s.Newest.Volumes[client.VolumeNames[0]].Uid
	for _, m := range s.Machines {
		if m.Volumes[uid] != nil {
			list = append(list, m.Name)
		}
	}
	return list
}

// A volume migrates with its VM and keeps its data. The source deletes its copy.
func TestVolumeMigratesWithVM(t *testing.T) {
	s, memory, from := volumeMigrationStory(t)
	s.awaitMigration("a", doneState)
	_, to := s.AwaitRunning("a")
	if s.Memory("a") != memory || to == from {
		t.Errorf("it runs on %s with memory %d; before on %s with %d", to.Name, s.Memory("a"), from.Name, memory)
	}
	s.Until("nothing of it is left there", time.Minute, func() bool { return len(s.volumeHosts()) == 1 })
	if v := s.View().Volume(client.VolumeNames[0]); v.NodeId != to.ID || to.Volumes[v.Uid] == nil {
		t.Errorf("it is on node %d of the state; %v have it", v.NodeId, s.volumeHosts())
	}
	// Migrate again after a restart on the target.
	s.KillVM(to, "a")
	s.Wait(20 * time.Second)
	s.AwaitRunning("a")
	s.MustDo(client.MigrateVM, "a", nil)
	s.Until("it has left", 3*time.Minute, func() bool {
		_, host := s.Running("a")
		return host != nil && host != to && s.View().VM("a").Migration.State == doneState
	})
	s.Heal()
	s.CheckEnd()
	if len(s.volumeHosts()) != 1 {
		t.Errorf("%v have it", s.volumeHosts())
	}
}

// After any failure before the handover, the volume stays on the source, and the partial copy is
// deleted.
func TestFailedMigrationKeepsVolume(t *testing.T) {
	target := func(s *story) *world.Machine { return s.ByID(s.View().VM("a").Migration.Other.NodeId) }
	for name, disturb := range map[string]func(*story, *world.Machine){
		"the stream breaks": func(s *story, from *world.Machine) { s.Inject(fault.Failpoint{Name: "StreamBreaks", At: from.Place()}) },
		"at its end": func(s *story, from *world.Machine) {
			s.Inject(fault.Failpoint{Name: "LastPieceLost", At: from.Place()})
		},
		"its user cancels": func(s *story, from *world.Machine) { s.MustDo(client.CancelMigration, "a", nil) },
		"its target goes down": func(s *story, from *world.Machine) {
			s.Inject(fault.PowerLoss{Node: world.Number(target(s).Index), For: 20 * time.Second})
		},
		"the disk there fills": func(s *story, from *world.Machine) {
			s.Inject(fault.Failpoint{Name: "MirrorFull", At: target(s).Place()})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, memory, from := volumeMigrationStory(t)
			s.awaitMigration("a", sendingState)
			disturb(s, from)
			s.awaitMigration("a", failedState)
			if _, host := s.AwaitRunning("a"); s.Memory("a") != memory || host != from {
				t.Errorf("it runs on %s with memory %d; before on %s with %d", host.Name, s.Memory("a"), from.Name, memory)
			}
			s.Heal()
			s.CheckEnd()
			if v := s.View().Volume(client.VolumeNames[0]); v.NodeId != from.ID || len(s.volumeHosts()) != 1 {
				t.Errorf("it is on node %d of the state; %v have it", v.NodeId, s.volumeHosts())
			}
		})
	}
}

// The target loses power just after the switch. The VM stays on that host, and finds all its data
// there.
func TestMigratedVolumeSurvivesPowerLoss(t *testing.T) {
	s, _, from := volumeMigrationStory(t)
	s.Until("it is there", 3*time.Minute, func() bool {
		v := s.View()
		return v != nil && v.VM("a").GetMigration().GetState() >= logv1.MigrationState_MIGRATION_STATE_SWITCHED &&
			v.Volume(client.VolumeNames[0]).NodeId != from.ID
	})
	to := s.ByID(s.View().Volume(client.VolumeNames[0]).NodeId)
	to.PowerOff()
	s.Wait(2 * time.Minute)
	s.Heal()
	s.CheckEnd()
	if _, host := s.AwaitRunning("a"); host != to {
		t.Errorf("it runs on %s", host.Name)
	}
}

// A drain can migrate a VM with on_host_loss wait live, with its volume.
func TestDrainMigratesVolume(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Announce, client.FileName(0), nil)
	s.MustDo(client.CreateVolume, client.VolumeNames[0]+":1024", nil)
	s.MustDo(client.Create, "a", VolumeVM())
	_, from := s.AwaitRunning("a")
	s.AwaitVolume()
	memory := s.Memory("a")
	s.Do(&client.Operation{Verb: client.Drain, Name: from.NodeName, Drain: &logv1.DrainOp{Name: from.NodeName, StopLocal: true}})
	s.Until("a runs elsewhere", 2*time.Minute, func() bool {
		_, host := s.Running("a")
		return host != nil && host != from
	})
	if s.Memory("a") != memory {
		t.Error("the VM was restarted")
	}
	s.Heal()
	s.CheckEnd()
}

// volumesChecker compares the volumes at each start with what the VM wrote last.
func TestEachKindOfVMMovesOffline(t *testing.T) {
	reader := VolumeVM()
	reader.Volumes[0].ReadOnly = true
	copied := VolumeVM()
	copied.Copies = 2

	kinds := map[string]*blixardv1.VMSpec{
		"a process": WaitVM(), "a NixOS system": nixVMWithDisk(), "a disk and a volume": VolumeVM(), "a read-only volume": reader, "two copies": copied,
	}
	for kind, spec := range kinds {
		t.Run(kind+", running", func(t *testing.T) { moveOffline(t, spec, false) })
		t.Run(kind+", stopped", func(t *testing.T) { moveOffline(t, spec, true) })
	}
}

func moveOffline(t *testing.T, spec *blixardv1.VMSpec, isStopped bool) {
	s := newStory(t, Config{})
	s.UploadImage()
	s.CreateVolume()
	s.MustDo(client.Create, "a", spec)
	_, source := s.AwaitRunning("a")
	holds := s.Newest.VMs["a"].Volumes
	if isStopped {
		s.MustDo(client.Stop, "a", nil)
	}
	s.Wait(30 * time.Second)

	s.MustDo(client.MigrateOffline, "a", nil)
	s.awaitMigration("a", doneState)
	s.MustDo(client.Start, "a", nil)

	_, target := s.AwaitRunning("a")
	if target == source {
		t.Errorf("the VM still runs on %s", source.Name)
	}
	for _, hold := range holds {
		if target.Volumes[hold.Uid] == nil {
			t.Errorf("%s lacks the volume %s", target.Name, hold.Volume)
		}
	}

	s.Heal()
	s.CheckEnd()
}

func TestDiskThatReturnsAfterItWasGivenUpIsOrphaned(t *testing.T) {
	s := newStory(t, Config{})
	s.UploadImage()
	s.MustDo(client.Create, "a", ImageVM())
	_, host := s.AwaitRunning("a")
	old := s.Newest.VMs["a"].Volumes[0].Uid
	s.Wait(5 * time.Second)

	s.ArmFailpoint(host, "DiskGone")
	s.MustDo(client.Restart, "a", nil)
	s.Until("the disk is missing", time.Minute, func() bool { return len(s.Newest.MissingDisks(s.Newest.VMs["a"])) > 0 })
	s.MustDo(client.Stop, "a", nil)
	s.Until("the host has confirmed the stop", time.Minute, func() bool { return s.Newest.VMs["a"].Deallocated })

	s.ArmFailpoint(host, "DiskBack")
	s.MustDo(client.Start, "a", nil) // gives the disk up
	s.AwaitRunning("a")
	s.Heal()
	s.CheckEnd()

	orphans := s.Newest.Nodes[host.ID].Host.OrphanVolumes
	if len(orphans) != 1 || orphans[0].Uid != old {
		t.Errorf("the orphans are %v, want the volume %s", orphans, old)
	}
}

// Seed 4000414: a VM fails to start with its new disk, and a user moves it back to the host that has the old one.
func TestReplacedDiskSurvivesAMoveBackToItsHost(t *testing.T) {
	s := newStory(t, Config{Servers: 3})
	s.UploadImage()
	spec := ImageVM()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	s.MustDo(client.Create, "a", spec)
	_, home := s.AwaitRunning("a")
	disk := s.Newest.VMs["a"].Volumes[0].Uid
	s.Wait(30 * time.Second)

	other := s.Another(home)
	s.MustDo(client.Cordon, s.Another(home, other).Name, nil)
	for range 10 {
		s.ArmFailpoint(other, "ForkFails")
	}
	s.Inject(fault.Isolate{Node: home.Number(), For: 2 * time.Minute})
	s.Until("its start fails", 2*time.Minute, func() bool {
		vm := s.Newest.VMs["a"]
		return vm.Placement.GetNodeId() == other.ID && vm.Status.GetPhase() == logv1.Phase_PHASE_FAILED
	})
	s.MustDo(client.Stop, "a", nil)
	s.Wait(3 * time.Minute)

	s.MustDo(client.MigrateOffline, "a", nil)
	s.awaitMigration("a", doneState)
	s.MustDo(client.Start, "a", nil)
	s.AwaitRunning("a")
	s.Wait(30 * time.Second)

	if home.Volumes[disk] == nil {
		t.Errorf("%s has deleted the volume %s", home.Name, disk)
	}
}

func TestStoppedVMKeepsItsDiskThroughAFence(t *testing.T) {
	s := newStory(t, Config{})
	s.UploadImage()
	spec := ImageVM()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	s.MustDo(client.Create, "a", spec)
	_, host := s.AwaitRunning("a")
	disk := s.Newest.VMs["a"].Volumes[0].Uid
	s.MustDo(client.Stop, "a", nil)
	s.Wait(30 * time.Second)

	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	s.Wait(90 * time.Second)
	s.MustDo(client.Start, "a", nil)
	s.AwaitRunning("a")

	if now := s.Newest.VMs["a"].Volumes[0].Uid; now != disk {
		t.Errorf("the VM runs with the volume %s, want %s", now, disk)
	}
}
