package sim

import (
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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
	for _, m := range s.Machines {
		if len(m.Volumes) > 0 {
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
