package sim

import (
	"fmt"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The target copies the build without an evaluation. Both hosts have a GC root during the migration,
// and the source releases its root afterwards.
func TestNixMigrationMovesGCRoot(t *testing.T) {
	s := newStory(t, Config{})
	s.Order(Announce, fileName(0), nil)
	s.Order(Create, "a", MigratableNixVM())
	uid, from := s.AwaitRunning("a")
	memory, evaluations := s.Memory("a"), s.counts["Evaluated"]
	dir, _ := from.dirs.Get(uid)
	runner := dir.guest.runner
	s.Order(MoveVM, "a", nil)
	s.awaitMigration("a", sendingState)
	to := s.byID(s.View().VM("a").Migration.Other.NodeId)
	for _, m := range []*Machine{from, to} {
		s.Strike(NixCollect{m.N()})
		if !m.nix.paths[runner] || len(m.nix.roots[uid]) == 0 {
			t.Errorf("%s does not hold what its side of the move needs", m.Name)
		}
	}
	s.awaitMigration("a", doneState)
	if _, now := s.AwaitRunning("a"); now != to || s.Memory("a") != memory {
		t.Errorf("it runs on %s with memory %d; it went to %s with %d", now.Name, s.Memory("a"), to.Name, memory)
	}
	s.Strike(NixCollect{from.N()})
	s.Strike(NixCollect{to.N()})
	if from.nix.paths[runner] || !to.nix.paths[runner] {
		t.Errorf("after the move the source has it: %t; the target: %t", from.nix.paths[runner], to.nix.paths[runner])
	}
	if s.counts["Evaluated"] != evaluations {
		t.Errorf("%d evaluations, and %d before the move", s.counts["Evaluated"], evaluations)
	}
	s.Heal()
	s.Rest()
}

// moveOffline returns a story in which the VM a is shutting down for a move with its disk.
func moveOffline(t *testing.T) (s *story, from, to *Machine) {
	s, spec := newStory(t, Config{}), nixVMWithDisk()
	s.Order(Announce, fileName(0), nil)
	s.Order(Create, "a", spec)
	_, from = s.AwaitRunning("a")
	s.Order(LeaveVM, "a", nil)
	s.awaitMigration("a", sendingState)
	return s, from, s.byID(s.View().VM("a").Migration.Other.NodeId)
}

// judgeDisks compares the disks at each start with what the VM wrote last.
func TestOfflineMoveKeepsDisksWhateverFails(t *testing.T) {
	const copying, switched = logv1.MigrationState_MIGRATION_STATE_HANDED_OVER, logv1.MigrationState_MIGRATION_STATE_SWITCHED
	for name, disturb := range map[string]func(s *story, from, to *Machine){
		"nothing":               func(*story, *Machine, *Machine) {},
		"cancel":                func(s *story, _, _ *Machine) { s.Do(&Operation{Verb: StayVM, Name: "a"}) },
		"stop and start":        func(s *story, _, _ *Machine) { s.Order(Stop, "a", nil); s.Order(Start, "a", nil) },
		"crash of the source":   func(s *story, from, _ *Machine) { s.Strike(Crash{from.N(), time.Second}) },
		"crash of the target":   func(s *story, _, to *Machine) { s.Strike(Crash{to.N(), time.Second}) },
		"the source is cut off": func(s *story, from, _ *Machine) { s.Strike(Isolate{from.N(), 40 * time.Second}) },
		"the target is cut off": func(s *story, _, to *Machine) { s.Strike(Isolate{to.N(), 40 * time.Second}) },
	} {
		for _, state := range []logv1.MigrationState{sendingState, copying, switched} {
			t.Run(fmt.Sprint(name, " ", stepNames[state]), func(t *testing.T) {
				s, from, to := moveOffline(t)
				disk := s.View().VM("a").Disks[0].Uid
				s.awaitMigration("a", state)
				disturb(s, from, to)
				s.Until("the move ends", 20*time.Minute, func() bool { v := s.View(); return v != nil && v.VM("a").Migration.Other == nil })
				_, host := s.AwaitRunning("a")
				vm := s.View().VM("a")
				moved := vm.Migration.State == doneState
				if moved != (host == to) || vm.Disks[0].Uid != disk || !moved && (name == "nothing" || state == switched) || moved && name == "cancel" && state == sendingState {
					t.Errorf("the VM runs on %s with %v after %v", host.Name, vm.Disks, vm.Migration)
				}
				s.Heal()
				s.Rest()
			})
		}
	}
}

// The source keeps its disks until the target reports them, which a deleted VM never does.
func TestDeleteRightAfterTheSwitchRemovesBothCopies(t *testing.T) {
	s, _, to := moveOffline(t)
	s.awaitMigration("a", logv1.MigrationState_MIGRATION_STATE_SWITCHED)
	s.Strike(Crash{to.N(), 10 * time.Second})
	s.Order(Delete, "a", nil)
	s.Heal()
	s.Rest()
}

func TestOfflineMoveReleasesMemoryOfReplacedSpec(t *testing.T) {
	s, spec := newStory(t, Config{}), nixVMWithDisk()
	spec.MemoryMib = 1024
	s.Order(Announce, fileName(0), nil)
	s.Order(Create, "a", spec)
	s.AwaitRunning("a")
	s.Order(Update, "a", nixVMWithDisk())
	s.Until("the smaller spec is built", 5*time.Minute, func() bool { return s.View().VM("a").Status.BuiltGeneration == 2 })
	s.Order(LeaveVM, "a", nil)
	s.Strike(Crash{s.MigrationPeer("a").N(), 8 * time.Second})
	s.KillVM(s.byID(s.View().VM("a").Placement.NodeId), "a") // the source restarts the VM with the smaller spec
	s.Until("the move ends", 5*time.Minute, func() bool { return s.Move("a").GetState() == doneState })
	s.AwaitRunning("a")
	if got, want := s.View().VM("a").Placement.MemoryMib, nixVMWithDisk().MemoryMib; got != want {
		t.Errorf("the target reserves %d MiB, want %d", got, want)
	}
}

func nixVMWithDisk() *logv1.VMSpec {
	spec := MigratableNixVM()
	spec.Hypervisor, spec.OnHostLoss = logv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR, logv1.OnHostLoss_ON_HOST_LOSS_WAIT
	spec.GetNixos().Volumes = []*logv1.Volume{{Kind: &logv1.Volume_Root{Root: &logv1.RootVolume{SizeMib: 64}}}}
	return spec
}
