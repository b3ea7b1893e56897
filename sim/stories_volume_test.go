package sim

import (
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// volumeMigrationStory is migrationStory for a VM with a volume.
func volumeMigrationStory(t *testing.T) (s *story, memory uint64, from *Machine) {
	s = newStory(t, Config{})
	s.Order(Announce, fileName(0), nil)
	s.Order(AddVolume, theVolumes[0]+":1024", nil)
	s.Order(Create, "a", VolumeVM())
	_, from = s.AwaitRunning("a")
	s.AwaitVolume()
	memory = s.Memory("a")
	s.Order(MoveVM, "a", nil)
	return s, memory, from
}

// volumeHosts returns the machines that have a copy of the volume.
func (s *story) volumeHosts() (list []string) {
	for _, m := range s.machines {
		if len(m.volumes) > 0 {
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
	if v := s.View().Volume(theVolumes[0]); v.NodeId != to.id || to.volumes[v.Uid] == nil {
		t.Errorf("it is on node %d of the state; %v have it", v.NodeId, s.volumeHosts())
	}
	// Migrate again after a restart on the target.
	s.KillVM(to, "a")
	s.Pass(20 * time.Second)
	s.AwaitRunning("a")
	s.Order(MoveVM, "a", nil)
	s.Until("it has left", 3*time.Minute, func() bool {
		_, host := s.Running("a")
		return host != nil && host != to && s.View().VM("a").Migration.State == doneState
	})
	s.Heal()
	s.Rest()
	if len(s.volumeHosts()) != 1 {
		t.Errorf("%v have it", s.volumeHosts())
	}
}

// After any failure before the handover, the volume stays on the source, and the partial copy is
// deleted.
func TestFailedMigrationKeepsVolume(t *testing.T) {
	target := func(s *story) *Machine { return s.byID(s.View().VM("a").Migration.Other.NodeId) }
	for name, strike := range map[string]func(*story, *Machine){
		"the stream breaks":    func(s *story, from *Machine) { s.Strike(Mishap{Name: "StreamBreaks", At: from.asPlace()}) },
		"at its end":           func(s *story, from *Machine) { s.Strike(Mishap{Name: "LastPieceLost", At: from.asPlace()}) },
		"its user cancels":     func(s *story, from *Machine) { s.Order(StayVM, "a", nil) },
		"its target goes down": func(s *story, from *Machine) { s.Strike(PowerLoss{N(target(s).Index), 20 * time.Second}) },
		"the disk there fills": func(s *story, from *Machine) { s.Strike(Mishap{Name: "MirrorFull", At: target(s).asPlace()}) },
	} {
		t.Run(name, func(t *testing.T) {
			s, memory, from := volumeMigrationStory(t)
			s.awaitMigration("a", sendingState)
			strike(s, from)
			s.awaitMigration("a", failedState)
			if _, host := s.AwaitRunning("a"); s.Memory("a") != memory || host != from {
				t.Errorf("it runs on %s with memory %d; before on %s with %d", host.Name, s.Memory("a"), from.Name, memory)
			}
			s.Heal()
			s.Rest()
			if v := s.View().Volume(theVolumes[0]); v.NodeId != from.id || len(s.volumeHosts()) != 1 {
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
		return v != nil && v.VM("a").GetMigration().GetState() >= logv1.MigrationState_MIGRATION_STATE_SWITCHED && v.Volume(theVolumes[0]).NodeId != from.id
	})
	to := s.byID(s.View().Volume(theVolumes[0]).NodeId)
	to.powerOff()
	s.Pass(2 * time.Minute)
	s.Heal()
	s.Rest()
	if _, host := s.AwaitRunning("a"); host != to {
		t.Errorf("it runs on %s", host.Name)
	}
}

// A drain can migrate a VM with on_host_loss wait live, with its volume.
func TestDrainMigratesVolume(t *testing.T) {
	s := newStory(t, Config{})
	s.Order(Announce, fileName(0), nil)
	s.Order(AddVolume, theVolumes[0]+":1024", nil)
	s.Order(Create, "a", VolumeVM())
	_, from := s.AwaitRunning("a")
	s.AwaitVolume()
	memory := s.Memory("a")
	s.Do(&Operation{Verb: Drain, Name: from.nodeName, drain: &logv1.DrainOp{Name: from.nodeName, StopLocal: true}})
	s.Until("a runs elsewhere", 2*time.Minute, func() bool {
		_, host := s.Running("a")
		return host != nil && host != from
	})
	if s.Memory("a") != memory {
		t.Error("it was started anew")
	}
	s.Heal()
	s.Rest()
}
