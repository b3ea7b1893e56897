package sim

import (
	"fmt"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// The target copies the build without an evaluation. Both hosts have a GC root during the migration,
// and the source releases its root afterwards.
func TestNixMigrationMovesGCRoot(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Announce, client.FileName(0), nil)
	s.MustDo(client.Create, "a", MigratableNixVM())
	uid, from := s.AwaitRunning("a")
	memory := s.Memory("a")
	evaluations := s.Counts["Evaluated"]
	dir, _ := from.Dirs.Get(uid)
	runner := dir.Guest.Runner
	s.MustDo(client.MigrateVM, "a", nil)
	s.awaitMigration("a", sendingState)
	to := s.ByID(s.View().VM("a").Migration.Other.NodeId)
	for _, m := range []*world.Machine{from, to} {
		s.Inject(fault.NixCollect{Node: m.Number()})
		if !m.Nix.Paths[runner] || len(m.Nix.Roots[uid]) == 0 {
			t.Errorf("%s does not hold what its side of the move needs", m.Name)
		}
	}
	s.awaitMigration("a", doneState)
	if _, now := s.AwaitRunning("a"); now != to || s.Memory("a") != memory {
		t.Errorf("it runs on %s with memory %d; it went to %s with %d", now.Name, s.Memory("a"), to.Name, memory)
	}
	s.Inject(fault.NixCollect{Node: from.Number()})
	s.Inject(fault.NixCollect{Node: to.Number()})
	if len(from.Nix.Roots[uid]) > 0 || !to.Nix.Paths[runner] {
		t.Errorf("after the move the source has the roots %v, and the target has the runner: %t", from.Nix.Roots[uid], to.Nix.Paths[runner])
	}
	if s.Counts["Evaluated"] != evaluations {
		t.Errorf("%d evaluations, and %d before the move", s.Counts["Evaluated"], evaluations)
	}
	s.Heal()
	s.CheckEnd()
}

// migrateOffline returns a story in which the VM a is shutting down for a move with its disk.
func migrateOffline(t *testing.T) (s *story, from, to *world.Machine) {
	s = newStory(t, Config{})
	spec := nixVMWithDisk()
	s.MustDo(client.Announce, client.FileName(0), nil)
	s.MustDo(client.Create, "a", spec)
	_, from = s.AwaitRunning("a")
	s.MustDo(client.MigrateOffline, "a", nil)
	s.awaitMigration("a", sendingState)
	return s, from, s.ByID(s.View().VM("a").Migration.Other.NodeId)
}

// volumesChecker compares the disks at each start with what the VM wrote last.
func TestOfflineMigrationKeepsDisksWhateverFails(t *testing.T) {
	const (
		copying  = logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
		switched = logv1.MigrationState_MIGRATION_STATE_SWITCHED
	)
	for name, disturb := range map[string]func(s *story, from, to *world.Machine){
		"nothing":             func(*story, *world.Machine, *world.Machine) {},
		"cancel":              func(s *story, _, _ *world.Machine) { s.Do(&client.Operation{Verb: client.CancelMigration, Name: "a"}) },
		"stop and start":      func(s *story, _, _ *world.Machine) { s.MustDo(client.Stop, "a", nil); s.MustDo(client.Start, "a", nil) },
		"crash of the source": func(s *story, from, _ *world.Machine) { s.Inject(fault.Crash{Node: from.Number(), After: time.Second}) },
		"crash of the target": func(s *story, _, to *world.Machine) { s.Inject(fault.Crash{Node: to.Number(), After: time.Second}) },
		"the source is cut off": func(s *story, from, _ *world.Machine) {
			s.Inject(fault.Isolate{Node: from.Number(), For: 40 * time.Second})
		},
		"the target is cut off": func(s *story, _, to *world.Machine) {
			s.Inject(fault.Isolate{Node: to.Number(), For: 40 * time.Second})
		},
	} {
		for _, state := range []logv1.MigrationState{sendingState, copying, switched} {
			t.Run(fmt.Sprint(name, " ", check.StepNames[state]), func(t *testing.T) {
				s, from, to := migrateOffline(t)
				disk := s.View().VM("a").Volumes[0].Uid
				s.awaitMigration("a", state)
				disturb(s, from, to)
				s.Until("the move ends", 20*time.Minute, func() bool { v := s.View(); return v != nil && v.VM("a").Migration.Other == nil })
				_, host := s.AwaitRunning("a")
				vm := s.View().VM("a")
				moved := vm.Migration.State == doneState
				if moved != (host == to) || vm.Volumes[0].Uid != disk || (!moved && (name == "nothing" || state == switched)) ||
					(moved && name == "cancel" && state == sendingState) {
					t.Errorf("the VM runs on %s with %v after %v", host.Name, vm.Volumes, vm.Migration)
				}
				s.Heal()
				s.CheckEnd()
			})
		}
	}
}

// The source keeps its disks until the target reports them, which a deleted VM never does.
func TestDeleteRightAfterTheSwitchRemovesBothCopies(t *testing.T) {
	s, _, to := migrateOffline(t)
	s.awaitMigration("a", logv1.MigrationState_MIGRATION_STATE_SWITCHED)
	s.Inject(fault.Crash{Node: to.Number(), After: 10 * time.Second})
	s.MustDo(client.Delete, "a", nil)
	s.Heal()
	s.CheckEnd()
}

func TestOfflineMigrationReleasesMemoryOfReplacedSpec(t *testing.T) {
	s := newStory(t, Config{})
	spec := nixVMWithDisk()
	spec.MemoryBytes = 1024 << 20
	s.MustDo(client.Announce, client.FileName(0), nil)
	s.MustDo(client.Create, "a", spec)
	s.AwaitRunning("a")
	s.MustDo(client.Update, "a", nixVMWithDisk())
	s.Until("the smaller spec is built", 5*time.Minute, func() bool { return s.View().VM("a").Status.BuiltGeneration == 2 })
	s.MustDo(client.MigrateOffline, "a", nil)
	s.Inject(fault.Crash{Node: s.MigrationPeer("a").Number(), After: 8 * time.Second})
	s.Until("a server leads", time.Minute, func() bool { return s.View() != nil })
	s.KillVM(s.ByID(s.View().VM("a").Placement.NodeId), "a") // the source restarts the VM with the smaller spec
	s.Until("the move ends", 5*time.Minute, func() bool { return s.Migration("a").GetState() == doneState })
	s.AwaitRunning("a")
	got := s.View().VM("a").Placement.MemoryMib
	want := nixVMWithDisk().MemoryMiB()
	if got != want {
		t.Errorf("the target reserves %d MiB, want %d", got, want)
	}
}

func nixVMWithDisk() *blixardv1.VMSpec {
	spec := MigratableNixVM()
	spec.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	spec.GetNixos().Disks = []*blixardv1.NixosDisk{{MountPoint: "/", SizeBytes: 64 << 20}}
	return spec
}

// Seed 4003209: the root of a snapshot outlived the identity of its host.
func TestRejoinedHostReleasesRunnerOfSnapshot(t *testing.T) {
	s := newStory(t, Config{Servers: 1, Hosts: 1})
	s.UploadImage()
	s.MustDo(client.Cordon, "n1", nil)
	s.MustDo(client.Create, "a", MigratableNixVM())
	_, host := s.AwaitRunning("a")

	s.MustDo(client.CreateSnapshot, "a", nil)
	root := world.SnapshotPrefix + s.Snapshot("a").GetUid()
	s.Until("the snapshot has a root", time.Minute, func() bool { return len(host.Nix.Roots[root]) > 0 })

	s.Inject(fault.DatabaseLost{Node: host.Number(), After: time.Second})
	s.Until("the root is released", 5*time.Minute, func() bool { return len(host.Nix.Roots[root]) == 0 })
}

// A guest under cloud-hypervisor keeps its memory, whenever the source's daemon crashes. The next daemon resumes a guest
// that it finds paused, or kills the process of one that was handed over.
func TestCloudHypervisorGuestSurvivesDaemonCrashInMigration(t *testing.T) {
	for name, isReached := range map[string]func(*world.Dir) bool{
		"while the guest runs": func(dir *world.Dir) bool { return dir.Guest.Outgoing != nil },
		"in the last pass":     func(dir *world.Dir) bool { return dir.Guest.Halted },
		"after the hand-over":  func(dir *world.Dir) bool { return dir.HandedOver != 0 },
	} {
		t.Run(name, func(t *testing.T) {
			s := newStory(t, Config{})
			s.UploadImage()
			s.MustDo(client.Create, "a", NixVM())
			uid, from := s.AwaitRunning("a")
			memory := s.Memory("a")
			dir, _ := from.Dirs.Get(uid)

			s.MustDo(client.MigrateVM, "a", nil)
			s.Until("the step is reached", 5*time.Minute, func() bool { return isReached(dir) })
			s.Inject(fault.Crash{Node: from.Number(), After: time.Second})
			s.Until("the move ends", 5*time.Minute, func() bool {
				state := s.Migration("a").GetState()
				return state == doneState || state == failedState
			})

			s.AwaitRunning("a")
			if s.Memory("a") != memory {
				t.Errorf("the VM runs with memory %d; before with %d", s.Memory("a"), memory)
			}
			s.Heal()
			s.CheckEnd()
		})
	}
}
