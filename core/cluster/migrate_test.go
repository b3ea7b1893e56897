package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// moves is the test's own model of live migrations.
type moves struct {
	right  map[string]uint64 // incarnation index with the right to run, by uid
	handed map[uint64]bool   // migrations that were handed over, in time
	loaded map[uint64]bool
}

// setUp sets up two hosts with a VM that could move.
func (m *moves) setUp(t *rapid.T, s *scene) {
	s.request(&logv1.AddNodeOp{Name: "h", Address: "a", Host: true, MaxClusterVersion: MaxClusterVersion})
	s.bootHost("h")
	s.createRunning("a", 500)
}

// createRunning creates an image VM and reports it as running.
func (s *scene) createRunning(name string, memory uint64) {
	spec := imageSpec()
	spec.MemoryBytes = memory * blixardv1.MiB
	spec.OnHostLoss = 1
	s.accept(&logv1.CreateVMOp{Name: name, Spec: spec})
	s.observe(name)
}

// reportStep reports a migration step from the source or the target.
func (s *scene) reportStep(vm *logv1.VM, source bool, step logv1.MigrationStep) {
	node, o := s.sideObservation(vm, source)
	o.Migration = &logv1.MigrationReport{Id: vm.Migration.Id, Step: step, Message: "for a reason"}
	s.sendReport(s.nameOf(node), o)
}

// sideObservation returns the host and a default observation for the VM's active placement (source)
// or standby placement.
func (s *scene) sideObservation(vm *logv1.VM, source bool) (node uint64, o *logv1.Observation) {
	if source {
		o := observationOf(vm, logv1.Phase_PHASE_RUNNING)
		o.SpecGeneration = vm.SpecGeneration
		return vm.Placement.NodeId, o
	}
	p := vm.Migration.Other
	return p.NodeId, &logv1.Observation{
		Uid: vm.Uid, Incarnation: p.Incarnation, Attempt: 1, Phase: logv1.Phase_PHASE_STARTING,
		Lease: p.TargetLease, LeaseMs: p.TargetLeaseMs, AssignmentRevision: vm.Migration.AssignmentRevision,
	}
}

func (s *scene) sendSwitch(vm *logv1.VM, id, term uint64) *logv1.Response {
	return s.apply(&logv1.SwitchoverOp{
		Name: vm.GetName(), Id: id, Term: term,
		SourceEpoch: s.Node(vm.GetPlacement().GetNodeId()).GetHost().GetEpoch(), TargetEpoch: s.Node(vm.GetMigration().GetOther().GetNodeId()).GetHost().GetEpoch(),
	})
}

// moveStep applies one random migration command, and returns the kind of release that it may cause.
func (s *scene) moveStep(t *rapid.T, kind string, vm *logv1.VM) (released string) {
	if s.moves.handed == nil {
		s.moves.handed = map[uint64]bool{}
		s.moves.loaded = map[uint64]bool{}
	}
	m := vm.GetMigration()
	switch {
	case vm == nil:
	case kind == "migrate":
		if p := vm.Placement; p != nil && rapid.Bool().Draw(t, "runs") {
			// A report of disks would set Created in the assignment without a new revision.
			s.observeWithout(vm.Name, []string{vmspec.Directory})
		}
		op := &logv1.MigrateVMOp{Name: vm.Name, Offline: rapid.IntRange(0, 3).Draw(t, "offline") == 0, ValidateOnly: rapid.IntRange(0, 5).Draw(t, "validate") == 0}
		s.request(op)
	case kind == "cancel":
		s.request(&logv1.CancelMigrationOp{Name: vm.Name, Expired: rapid.Bool().Draw(t, "expired")})
	case kind == "switch":
		id := m.GetId() - uint64(rapid.IntRange(0, 1).Draw(t, "old"))
		term := s.term - uint64(rapid.IntRange(0, 1).Draw(t, "term"))
		before := vm.Placement.GetIncarnation().GetIndex()
		s.sendSwitch(vm, id, term)
		if now := s.VM(vm.Name).Placement.GetIncarnation().GetIndex(); now != before && (id != m.GetId() || term != s.term || !s.moves.handed[id] || !s.moves.loaded[id]) {
			t.Fatalf("%s was switched by what switches nothing", vm.Name)
		}
	case kind == "move" && m.GetOther() != nil:
		source := rapid.Bool().Draw(t, "source") && vm.Placement != nil
		node, o := s.sideObservation(vm, source)
		was := m.State
		step := rapid.SampledFrom([]logv1.MigrationStep{0, 1, 2, 3, 4, 5}).Draw(t, "step")
		o.Migration = &logv1.MigrationReport{Id: m.Id - uint64(rapid.IntRange(0, 4).Draw(t, "id")/4), Step: step}
		if !source && step == 0 {
			o.Removed = true
			released = "ack"
		}
		if n := s.Node(node); o.Migration.Id == m.Id && record.IsMigrating(vm) && n.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE &&
			was != logv1.MigrationState_MIGRATION_STATE_CANCELLING {
			s.moves.handed[m.Id] = s.moves.handed[m.Id] || (source && step == logv1.MigrationStep_MIGRATION_STEP_HANDED_OVER)
			s.moves.loaded[m.Id] = s.moves.loaded[m.Id] || (!source && step == logv1.MigrationStep_MIGRATION_STEP_LOADED)
		}
		if o.Removed && record.IsMigrating(vm) {
			released = "" // an unrequested removal releases nothing
		}
		s.sendReport(s.nameOf(node), o)
	}
	return released
}

// checkRightToRun checks that a target gets the right to run only after hand-over and loading, and
// that at most one host has it.
func (s *scene) checkRightToRun(t *rapid.T) {
	right := map[string]uint64{}
	s.VMs("", func(vm *logv1.VM) bool {
		at := vm.Placement.GetIncarnation().GetIndex()
		m := vm.Migration
		right[vm.Uid] = at
		if was := s.moves.right[vm.Uid]; at != was && at == m.GetId() && m.GetId() != 0 && (!s.moves.handed[at] || !s.moves.loaded[at]) {
			t.Fatalf("%s has the right to run as %d, which was not handed over and loaded", vm.Name, at)
		}
		mayRun := 0
		s.Nodes(func(n *logv1.Node) bool {
			_, list := s.Assignments(n.Id, 0)
			for _, a := range list {
				if a.Uid != vm.Uid || a.Remove {
					continue
				}
				mayRun++
				if a.Migration.GetRole() == logv1.MigrationRole_MIGRATION_ROLE_TARGET {
					mayRun--
					if a.Run || a.Incarnation.Index != a.Migration.Id {
						t.Fatalf("the target of %s may run: %v", vm.Name, a)
					}
				}
			}
			return true
		})
		if mayRun > 1 {
			t.Fatalf("%s may run on %d hosts", vm.Name, mayRun)
		}
		p := vm.Placement
		o := m.GetOther()
		if p != nil && o != nil && p.NodeId == o.NodeId {
			t.Fatalf("%s has two placements on %s", vm.Name, p.Node)
		}
		if !record.IsMigrating(vm) && m.GetOther() == nil && m.GetState() == logv1.MigrationState_MIGRATION_STATE_CANCELLING {
			t.Fatalf("the move of %s has nothing left, and does not end", vm.Name)
		}
		return true
	})
	s.moves.right = right
}

// migratingScene returns a cluster of three hosts, in which the VM web is migrating from n1 to
// n2.
func migratingScene(t *testing.T) (*scene, *logv1.VM) {
	s := singleNodeScene(t)
	s.bootHost("n1")
	for _, name := range []string{"n2", "n3"} {
		s.request(&logv1.AddNodeOp{Name: name, Address: name + ":1", Host: true, MaxClusterVersion: MaxClusterVersion})
		s.bootHost(name)
	}
	s.apply(&logv1.AnnounceArtifactOp{Digest: aKernel.Digest, Size: 1, NodeId: 1})
	for _, n := range []string{"n2", "n3"} {
		s.request(&logv1.CordonOp{Name: n, Cordoned: true})
	}
	s.createRunning("web", 500)
	for _, n := range []string{"n2", "n3"} {
		s.request(&logv1.CordonOp{Name: n, Cordoned: false})
	}
	s.accept(&logv1.MigrateVMOp{Name: "web", To: "n2"})
	return s, s.VM("web")
}

func (s *scene) wantMigration(on string, state logv1.MigrationState) *logv1.VM {
	s.t.Helper()
	vm := s.VM("web")
	if vm.GetPlacement().GetNode() != on || vm.GetMigration().GetState() != state {
		s.t.Fatalf("it is on %q, %v: %s; want on %q, %v", vm.GetPlacement().GetNode(), vm.GetMigration().GetState(), vm.GetMigration().GetMessage(), on, state)
	}
	return vm
}

const (
	preparing  = logv1.MigrationState_MIGRATION_STATE_PREPARING
	sending    = logv1.MigrationState_MIGRATION_STATE_SENDING
	handedOver = logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
	switched   = logv1.MigrationState_MIGRATION_STATE_SWITCHED
	done       = logv1.MigrationState_MIGRATION_STATE_DONE
	cancelling = logv1.MigrationState_MIGRATION_STATE_CANCELLING
	failed     = logv1.MigrationState_MIGRATION_STATE_FAILED

	listening = logv1.MigrationStep_MIGRATION_STEP_LISTENING
	loaded    = logv1.MigrationStep_MIGRATION_STEP_LOADED
	handed    = logv1.MigrationStep_MIGRATION_STEP_HANDED_OVER
	broken    = logv1.MigrationStep_MIGRATION_STEP_FAILED
)

func TestMigratingVMReservesMemoryOnBothHostsUntilTheSourceHasRemovedIt(t *testing.T) {
	s, _ := migratingScene(t)
	s.wantReservedMemory("n1", 500)
	s.wantReservedMemory("n2", 500)

	s.advanceTo(switched)
	s.observe("web")
	s.wantMigration("n2", switched)
	s.wantReservedMemory("n1", 500)

	s.observeOther("web", asRemoved)
	s.wantMigration("n2", done)
	s.wantReservedMemory("n1", 0)
	s.wantReservedMemory("n2", 500)
}

func TestSwitchPassesTheRightToRunToTheTarget(t *testing.T) {
	s, vm := migratingScene(t)
	wantFields(t, s.assigned("n1", "web"), fields{"Run": true, "Remove": false})
	wantFields(t, s.assigned("n2", "web"), fields{"Run": false, "Remove": false})

	s.advanceTo(switched)
	wantFields(t, s.assigned("n1", "web"), fields{"Remove": true})
	wantFields(t, s.assigned("n2", "web"), fields{"Run": true, "Migration": nil, "Incarnation.Index": vm.Migration.Id})
}

func TestSwitchOfALaterTermIsIgnored(t *testing.T) {
	s, _ := migratingScene(t)
	s.advanceTo(handedOver)
	s.observeOther("web", s.atStep(loaded))

	s.apply(edited(s.switchOp(), fields{"Term": s.term + 1}))
	s.wantMigration("n1", handedOver)

	s.apply(s.switchOp())
	s.wantMigration("n2", switched)
}

// resizedMoveScene returns a scene in which web has begun to move from ant to bee. It still runs with
// generation 1, which has 3 vCPUs and 300 MiB. Generation 2 has 4 vCPUs and 200 MiB.
func resizedMoveScene(t *testing.T) *scene {
	s := webScene(t, statelessSpec())
	s.accept(updateCmd("web", statelessSpec(fields{"Vcpus": 4, "MemoryBytes": 200 << 20})))
	s.accept(&logv1.MigrateVMOp{Name: "web", To: "bee"})
	return s
}

func TestResizedVMMigratesWithRunningSize(t *testing.T) {
	s := resizedMoveScene(t)
	wantFields(t, s.assigned("bee", "web"), fields{"SpecGeneration": 1, "Spec.Vcpus": 3, "Spec.MemoryMiB": 300})
	wantFields(t, s.assigned("ant", "web"), fields{"SpecGeneration": 2, "Spec.Vcpus": 4, "Spec.MemoryMiB": 200})
}

func TestTargetOfAResizedVMReservesEnoughForBothSizes(t *testing.T) {
	s := resizedMoveScene(t)
	s.wantReserved("bee", 4, 300)
}

func TestTargetOfAResizedVMGetsTheNewestSpecAfterTheSwitch(t *testing.T) {
	s := resizedMoveScene(t)
	s.advanceTo(sending)
	s.observe("web", s.atStep(handed), fields{"SpecGeneration": 1})
	s.advanceTo(switched)
	wantFields(t, s.assigned("bee", "web"), fields{"SpecGeneration": 2, "Spec.Vcpus": 4, "Spec.MemoryMiB": 200})
}

// sendingScene returns a scene in which n1 is sending the memory of web to n2.
func sendingScene(t *testing.T) *scene {
	s, _ := migratingScene(t)
	s.advanceTo(sending)
	return s
}

// afterEachCancellation runs a check for each cause that cancels the migration of sendingScene.
// The check gets the host on which web must be afterwards.
func afterEachCancellation(t *testing.T, check func(t *testing.T, s *scene, host string)) {
	for _, c := range []struct {
		name  string
		cause func(*scene)
		host  string
	}{
		{"a user cancels it", func(s *scene) { s.accept(&logv1.CancelMigrationOp{Name: "web"}) }, "n1"},
		{"its deadline passes", func(s *scene) {
			s.setNextTime(s.VM("web").Migration.Deadline + 1e9)
			s.accept(&logv1.CancelMigrationOp{Name: "web", Expired: true})
		}, "n1"},
		{"the source reports a failure", func(s *scene) { s.observe("web", s.atStep(broken)) }, "n1"},
		{"the target reports a failure", func(s *scene) { s.observeOther("web", s.atStep(broken)) }, "n1"},
		{"the source is fenced and the VM fails over", func(s *scene) { s.fence("n1", epochFenced) }, "n3"},
		{"the VM is stopped", func(s *scene) { s.accept(&logv1.PowerOp{Name: "web"}) }, "n1"},
		{"the VM is restarted", func(s *scene) { s.accept(&logv1.PowerOp{Name: "web", Run: true, Restart: true}) }, "n1"},
		{"the target is drained", func(s *scene) { s.accept(&logv1.DrainOp{Name: "n2"}) }, "n1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := sendingScene(t)
			c.cause(s)
			check(t, s, c.host)
		})
	}
}

func TestMigrationIsCancelledBeforeHandOver(t *testing.T) {
	afterEachCancellation(t, func(t *testing.T, s *scene, host string) {
		s.wantMigration(host, cancelling)
		wantFields(t, s.assigned("n2", "web"), fields{"Remove": true})
		wantFields(t, s.assigned(host, "web"), fields{"Remove": false, "Migration": nil})
	})
}

func TestCancelledMigrationIgnoresItsSwitch(t *testing.T) {
	afterEachCancellation(t, func(_ *testing.T, s *scene, host string) {
		s.apply(s.switchOp())
		s.wantMigration(host, cancelling)
	})
}

func TestCancelledMigrationReservesTheTargetUntilItConfirmsTheRemoval(t *testing.T) {
	afterEachCancellation(t, func(_ *testing.T, s *scene, host string) {
		s.wantReservedMemory("n2", 500)

		s.observeOther("web", asRemoved)
		s.wantMigration(host, failed)
		s.wantReservedMemory("n2", 0)
	})
}

func TestFenceOfTheTargetEndsAMigrationAtOnce(t *testing.T) {
	s := sendingScene(t)
	s.fence("n2", epochFenced)
	s.wantMigration("n1", failed)
}

func TestMigrationContinuesAfterAHarmlessRequest(t *testing.T) {
	for _, c := range []struct {
		name string
		op   proto.Message
	}{
		{"an expiry before the deadline cancels nothing", &logv1.CancelMigrationOp{Name: "web", Expired: true}},
		{"a start of the running VM cancels nothing", startOp("web")},
		{"a drain of the source cancels nothing", &logv1.DrainOp{Name: "n1"}},
		{"a cordon of the target cancels nothing", &logv1.CordonOp{Name: "n2", Cordoned: true}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := sendingScene(t)
			s.request(c.op)
			s.wantMigration("n1", sending)
		})
	}
}

// A failure of the target after the hand-over cancels the migration, and a later switch is ignored.
func TestTargetFailureCancelsHandOver(t *testing.T) {
	s, vm := migratingScene(t)
	s.reportStep(vm, false, listening)
	s.reportStep(s.VM("web"), true, handed)
	s.reportStep(s.VM("web"), true, broken) // ignored, because the source has handed over
	s.wantMigration("n1", handedOver)
	s.reportStep(s.VM("web"), false, loaded)
	s.reportStep(s.VM("web"), false, broken)
	vm = s.wantMigration("n1", cancelling)
	s.sendSwitch(vm, vm.Migration.Id, s.term)
	s.wantMigration("n1", cancelling)
}

// A VM that is deleted during a migration disappears when both hosts have removed it, in either
// order.
func TestDeleteDuringMigrationWaitsForBothHosts(t *testing.T) {
	for _, first := range []string{"target", "source"} {
		t.Run(first, func(t *testing.T) {
			s, _ := migratingScene(t)
			s.request(&logv1.DeleteVMOp{Name: "web"})
			vm := s.wantMigration("n1", cancelling)
			source := observationOf(vm, logv1.Phase_PHASE_DELETING)
			source.Removed = true
			at := vm.Placement.NodeId
			if first == "target" {
				s.observeOther("web", asRemoved)
			} else {
				s.sendReport(s.nameOf(at), source)
			}
			if s.VM("web") == nil {
				t.Fatal("gone while something of it is left")
			}
			if first == "target" {
				s.sendReport(s.nameOf(at), source)
			} else {
				s.observeOther("web", asRemoved)
			}
			if s.VM("web") != nil {
				t.Fatal("nothing of it is left, and it is there")
			}
		})
	}
}

func TestMigrationRefusalHasReasonAndAdvice(t *testing.T) {
	for _, c := range []struct {
		name      string
		change    func(*scene)
		wantWords string
	}{
		{"a paused VM stays", func(s *scene) { s.accept(pauseCmd("web", true)) }, "the VM is paused"},
		{"a stopped VM stays", func(s *scene) { s.accept(&logv1.PowerOp{Name: "web"}) }, "the VM is stopped"},
		{"a failed VM stays", func(s *scene) { s.observe("web", fields{"Phase": vmFailed}) }, "the VM is not running, but failed"},
		{
			"the target must not be cordoned",
			func(s *scene) { s.accept(&logv1.CordonOp{Name: "bee", Cordoned: true}) },
			"bee can't run the VM web: it is cordoned",
		},
		{
			"the target needs the source's version of QEMU",
			func(s *scene) { s.changeFacts("bee", fields{"Hypervisors.1.Version": "8"}) },
			"has QEMU 8, and ant has ",
		},
		{
			"the target's QEMU must support migration",
			func(s *scene) { s.changeFacts("bee", bootOnly) },
			"has QEMU, but without support for migrate",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := webScene(t, replaceableImageSpec())
			c.change(s)

			refusal := s.ignore(&logv1.MigrateVMOp{Name: "web", To: "bee"})
			wantRefused(t, refusal, c.wantWords)
			wantRule(t, "the refusal has an advice", refusal.Error.Advice != "", true)
		})
	}
}

func TestProcessVMDoesNotMigrateLive(t *testing.T) {
	s := webScene(t, processSpec())
	s.refuseWith(&logv1.MigrateVMOp{Name: "web"}, "process does not support migrate")
}

func TestMigrationReservesAWritableDiskOnTheTarget(t *testing.T) {
	s := webScene(t, specWithDisks(&blixardv1.Disk{Name: "data", SizeBytes: 20 << 20}))
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.wantReservedDisk("bee", 20)
}

// An offline move uses the requested host if it still fits, and otherwise another one.
func TestOfflineMovePrefersRequestedHost(t *testing.T) {
	for _, full := range []bool{false, true} {
		t.Run(fmt.Sprint(full), func(t *testing.T) {
			s, _ := migratingScene(t)
			s.request(&logv1.CancelMigrationOp{Name: "web"})
			s.observeOther("web", asRemoved)
			r := s.request(&logv1.MigrateVMOp{Name: "web", To: "n3", Offline: true})
			if r.Error != nil {
				t.Fatal(r.Error)
			}
			s.wantMigration("n1", logv1.MigrationState_MIGRATION_STATE_LEAVING)
			want := "n3"
			if full {
				s.request(&logv1.CordonOp{Name: "n3", Cordoned: true})
				want = "n2"
			}
			vm := s.VM("web")
			o := observationOf(vm, logv1.Phase_PHASE_DELETING)
			o.Removed = true
			s.sendReport(vm.Placement.Node, o)
			if vm = s.wantMigration(want, done); vm.Migration.To != want {
				t.Fatalf("it says that it went to %s", vm.Migration.To)
			}
		})
	}
}

// A drain stops a VM only after its live migration has failed.
func TestDrainPrefersLiveMigration(t *testing.T) {
	s, _ := migratingScene(t)
	s.request(&logv1.CancelMigrationOp{Name: "web"})
	s.observeOther("web", asRemoved)
	s.observe("web")
	s.request(&logv1.DrainOp{Name: "n1"})
	vm := s.wantMigration(s.VM("web").Placement.Node, preparing)
	if vm.Placement.Leaving {
		t.Fatal("the VM is stopped")
	}
	if m := s.DrainMoves(false, s.NodeByName("n1")); len(m) != 1 || m[0].Step != logv1.DrainStep_DRAIN_STEP_MOVING || m[0].Node != vm.Migration.To {
		t.Fatalf("it shows %v", m)
	}
	s.reportStep(vm, false, broken)
	s.observeOther("web", asRemoved)
	if vm = s.wantMigration("n1", failed); !vm.Placement.Leaving {
		t.Fatal("it does not leave after its live move has failed")
	}
}

// Draining the target does not discard a guest that was handed over. The migration completes, and
// the drain then includes the VM.
func TestDrainOfTargetKeepsHandedOverGuest(t *testing.T) {
	s, vm := migratingScene(t)
	s.reportStep(vm, false, listening)
	s.reportStep(s.VM("web"), true, handed)
	s.request(&logv1.DrainOp{Name: "n2"})
	vm = s.wantMigration("n1", handedOver)
	if s.NodeByName("n2").Drain.Done {
		t.Error("the drain is done, and a guest is on its way there")
	}
	s.reportStep(vm, false, loaded)
	vm = s.VM("web")
	s.sendSwitch(vm, vm.Migration.Id, s.term)
	s.wantMigration("n2", switched)
	if s.NodeByName("n2").Drain.Done {
		t.Error("the drain is done, and the guest is there")
	}
}

// A target that listens again after loading has lost the guest.
func TestTargetLosingGuestCancelsMigration(t *testing.T) {
	s, vm := migratingScene(t)
	s.reportStep(vm, false, listening)
	s.reportStep(s.VM("web"), false, loaded)
	s.reportStep(s.VM("web"), false, listening)
	s.wantMigration("n1", cancelling)
}

func TestStopEndsOfflineMove(t *testing.T) {
	s, _ := migratingScene(t)
	s.request(&logv1.CancelMigrationOp{Name: "web"})
	s.observeOther("web", asRemoved)
	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
	for _, n := range []string{"n1", "n2", "n3"} {
		s.request(&logv1.CordonOp{Name: n, Cordoned: true})
	}
	vm := s.VM("web")
	o := observationOf(vm, logv1.Phase_PHASE_DELETING)
	o.Removed = true
	s.sendReport(vm.Placement.Node, o)
	s.wantMigration("", logv1.MigrationState_MIGRATION_STATE_LEAVING)
	s.accept(&logv1.PowerOp{Name: "web"})
	if record.IsMigratingOffline(s.VM("web")) {
		t.Error("the VM is stopped, and still on its way")
	}
}

// atStep is the change of an observation that reports a step of the migration of web.
func (s *scene) atStep(step logv1.MigrationStep) fields {
	return fields{"Migration": &logv1.MigrationReport{Id: s.VM("web").Migration.Id, Step: step, Message: "broken pipe"}}
}

func (s *scene) switchOp() *logv1.SwitchoverOp {
	vm := s.VM("web")
	return &logv1.SwitchoverOp{Name: "web", Id: vm.Migration.Id, Term: s.term, SourceEpoch: vm.Placement.Epoch, TargetEpoch: vm.Migration.Other.Epoch}
}

// advanceTo continues the migration of web up to a state.
func (s *scene) advanceTo(state logv1.MigrationState) {
	s.t.Helper()
	for next := s.VM("web").Migration.State + 1; next <= state; next++ {
		switch next {
		case sending:
			s.observeOther("web", s.atStep(listening))
		case handedOver:
			s.observe("web", s.atStep(handed))
		case switched:
			s.observeOther("web", s.atStep(loaded))
			s.apply(s.switchOp())
		case done:
			s.finishMove("web")
		}
	}
	s.wantVM("web", fields{"Migration.State": state})
}

func TestLiveMigrationRecordsEachStep(t *testing.T) {
	s := webScene(t, statelessSpec())
	source := s.VM("web").Placement
	wantFields(t, s.ignore(&logv1.MigrateVMOp{Name: "web", ValidateOnly: true}).GetVm(), fields{"Migration.To": "bee"})
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	id := s.index
	target := edited(source, fields{"NodeId": s.id("bee"), "Node": "bee", "Epoch": 3, "Incarnation.Index": s.index})
	m := &logv1.Migration{Id: id, From: "ant", To: "bee", Attempt: 4, Principal: "alice", StartTime: s.wallTime(), Deadline: s.now + 600e9}
	wantStep := func(change fields, events ...event) {
		t.Helper()
		m = edited(m, change)
		wantProto(t, s.VM("web").Migration, m)
		s.wantEvents(events...)
	}
	wantTasks := func(send bool) {
		t.Helper()
		wantFields(t, s.assigned("ant", "web"), fields{"Run": true, "Migration": &logv1.MigrationTask{
			Id: id, Role: logv1.MigrationRole_MIGRATION_ROLE_SOURCE, PeerNodeId: s.id("bee"), PeerAddress: "bee:1", Attempt: 4, Send: send,
		}})
		wantFields(t, s.assigned("bee", "web"), fields{"Run": false, "Revision": id, "Migration": &logv1.MigrationTask{
			Id: id, Role: logv1.MigrationRole_MIGRATION_ROLE_TARGET, PeerNodeId: s.id("ant"), PeerAddress: "ant:1",
		}})
	}
	wantStep(fields{"State": preparing, "Other": target, "AssignmentRevision": id, "Message": text.TargetPrepares.With("bee")}, event{"VMMigrating", "web", "ant", text.VMMigratingLive.With("bee")})
	wantTasks(false)
	s.wantSummary("web", placedOnEmptiest("ant"), fmt.Sprintf("the VM is being moved %s: %s", text.LiveFromTo.With("ant", "bee"), m.Message))
	wantEqual(t, len(slices.Collect(s.Migrating)), 1)

	s.advanceTo(sending)
	wantStep(fields{"State": sending, "Message": text.TargetWaits.With("bee")})
	wantTasks(true)
	s.observe("web", s.atStep(logv1.MigrationStep_MIGRATION_STEP_SENDING), fields{"Migration.Progress.SentBytes": 77})
	wantStep(fields{"Progress.SentBytes": 77, "Message": text.CopyingMemory.With()})

	s.advanceTo(handedOver)
	wantStep(fields{"State": handedOver, "HandedOverAt": s.now, "Message": text.SwitchingTo.With("ant", "bee")}, event{"VMHandedOver", "web", "ant", text.VMHandedOver.With()})
	wantTasks(true)

	s.editVM("web", fields{"Status.LastFailure": &logv1.Failure{Attempt: 2, Reason: "Crashed"}}) // would hide that of the target's attempt 2
	s.advanceTo(switched)
	wantStep(fields{"State": switched, "Loaded": true, "Other": source, "AssignmentRevision": s.index, "Message": text.SourceCleansUp.With("ant")}, event{"VMSwitched", "web", "bee", text.VMSwitched.With("bee", "ant")})
	s.wantStatus("web", vmStarting, "Switched", text.ResumesOn.With("bee"))
	s.wantVM("web", fields{"Placement": target, "Status.Attempt": 1, "Status.Sequence": 0, "Status.LastFailure": nil})
	s.observe("web", fields{"Phase": vmStarting})
	s.observe("web") // four entries after the hand-over
	wantStep(fields{"DowntimeMs": 4000}, event{"VMMigrated", "web", "bee", text.VMMigrated.With("bee", 4000)})
	s.observe("web")
	s.observeOther("web", asRemoved, fields{"AssignmentRevision": m.AssignmentRevision - 1})

	s.advanceTo(done)
	wantStep(fields{"State": done, "Other": nil, "EndTime": s.wallTime(), "Message": ""}, event{"VMReleased", "web", "ant", text.HostDeletedIt.With()})
	s.wantSummary("web", "the VM was moved from ant to bee while running")
}

func TestSwitchNeedsBothReportsInCurrentEpochs(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.editVM("web", fields{"HostLoss.Node": "cat", "Placement.Starts": 6})
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.advanceTo(sending)
	early := s.fork()
	early.observeOther("web", s.atStep(loaded))
	early.ignore(s.switchOp())
	s.advanceTo(handedOver)
	m := s.VM("web").Migration
	for _, late := range []logv1.MigrationStep{broken, handed, logv1.MigrationStep_MIGRATION_STEP_SENDING} {
		s.observe("web", s.atStep(late))
	}
	s.observeOther("web", s.atStep(listening))
	s.observeOther("web", s.atStep(loaded), fields{"Migration.Id": 5})
	s.observeOther("web", asRemoved)
	s.ignore(s.switchOp())
	s.wantVM("web", fields{"Migration": m})
	s.observeOther("web", s.atStep(loaded))
	for _, wrong := range []fields{{"Name": "db"}, {"Id": 5}, {"Term": 8}, {"SourceEpoch": 3}, {"TargetEpoch": 2}} {
		s.ignore(edited(s.switchOp(), wrong))
	}
	s.refuse(&logv1.CancelMigrationOp{Name: "web"}, codePrecondition, text.MoveTooLate, "web", "ant", "bee")
	wantFields(t, s.apply(s.switchOp()).GetVm(), fields{"Placement.Node": "bee", "Placement.Starts": 6, "HostLoss": nil})
}

func TestAbortedMigrationNamesItsCause(t *testing.T) {
	base := webScene(t, statefulSpec())
	base.refuse(&logv1.CancelMigrationOp{Name: "db"}, codeNotFound, text.VMNotFound, "db")
	base.refuse(&logv1.CancelMigrationOp{Name: "web"}, codePrecondition, text.NotMoving, "web")
	id := base.accept(&logv1.MigrateVMOp{Name: "web", TimeoutMs: 5000}).Revision
	base.advanceTo(sending)
	base.refuse(&logv1.CancelMigrationOp{Name: "web", Id: 1}, codePrecondition, text.MoveEnded, "web")
	base.observe("web", base.atStep(broken), fields{"Migration.Id": 5})
	base.ignore(&logv1.CancelMigrationOp{Name: "web", Expired: true}) // a second before the deadline
	for _, c := range []struct {
		why   string
		cause func(*scene)
	}{
		{text.MoveTimedOut.With(), func(s *scene) { s.request(&logv1.CancelMigrationOp{Name: "web", Expired: true}) }},
		{text.CancelledByUser.With(), func(s *scene) {
			wantProto(t, s.accept(&logv1.CancelMigrationOp{Name: "web", Id: id}).GetVm(), s.VM("web"))
		}},
		{text.WasStopped.With(), func(s *scene) { s.accept(&logv1.PowerOp{Name: "web"}) }},
		{text.WasRestarted.With(), func(s *scene) { s.accept(&logv1.PowerOp{Name: "web", Run: true, Restart: true}) }},
		{text.WasDeleted.With(), func(s *scene) { s.accept(&logv1.DeleteVMOp{Name: "web"}) }},
		{text.IsDrained.With("bee"), func(s *scene) { s.accept(&logv1.DrainOp{Name: "bee"}) }},
		{text.WasLost.With("bee"), func(s *scene) { s.fence("bee", epochFenced) }},
		{text.RemovedAsLost.With("bee-lost"), func(s *scene) { s.loseHost("bee") }},
		{"broken pipe", func(s *scene) { s.observe("web", s.atStep(broken)) }},
		{"broken pipe", func(s *scene) { s.observeOther("web", s.atStep(broken)) }},
		{text.GuestGoneFromTarget.With("bee"), func(s *scene) {
			s.observeOther("web", s.atStep(loaded))
			s.observeOther("web", s.atStep(listening))
		}},
	} {
		s := base.fork()
		c.cause(s)
		s.wantEvent("VMNotMigrated", "web", "ant", text.VMNotMigrated.With("bee", c.why))
		target := s.VM("web").Migration.Other
		wantFields(t, s.assigned(target.Node, "web"), fields{"Remove": true})
		s.observe("web", s.atStep(handed))
		s.observeOther("web", s.atStep(broken))
		s.wantVM("web", fields{"Migration.State": cancelling, "Migration.Message": c.why, "Placement.Starts": 0})
	}
}

func TestStandbyIsReleasedLikeAnyPlacement(t *testing.T) {
	base := webScene(t, statefulSpec())
	base.accept(&logv1.MigrateVMOp{Name: "web"})
	base.addVM("db", statefulSpec(onlyOn("bee")))
	base.fence("bee", epochFenced)
	s := base.fork()
	s.fence("bee", epochFencedLong)
	s.wantEvent("VMReleased", "web", "bee", text.HostLost.With("bee"))

	s = base.fork()
	s.loseHost("bee")
	s.fence("bee-lost", epochFencedLong)
	s.wantEvent("VMReleased", "web", "bee-lost", text.GoneWithHost.With("bee-lost"))
	s.wantHost("web", "ant")
	s.wantHost("db", "")

	s = base.fork()
	s.apply(s.bootOf("bee", "boot-bee"))
	s.wantVM("web", fields{"Migration.Other.Epoch": 4, "Migration.AssignmentRevision": s.index, "Status.Phase": vmRunning})
	s.wantVM("db", fields{"Placement.Epoch": 4})
	s.accept(&logv1.DeleteVMOp{Name: "web"})
	s.finishMove("web")
	s.wantVM("web", fields{"Migration.State": failed, "Migration.Message": text.WasLost.With("bee")})
}

func TestMigrationRequestIsValidated(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.refuse(&logv1.MigrateVMOp{Name: "db"}, codeNotFound, text.VMNotFound, "db")
	s.refuse(&logv1.MigrateVMOp{Name: "web", To: "cat"}, codeNotFound, text.NodeNotFound, "cat")
	s.refuse(&logv1.MigrateVMOp{Name: "web", To: "server"}, codePrecondition, text.TargetNotHost, "server")
	s.refuse(&logv1.MigrateVMOp{Name: "web", To: "ant"}, codePrecondition, text.AlreadyThere, "web", "ant")
	for _, ms := range []uint32{1, 999, 86_400_001} {
		s.refuseField(&logv1.MigrateVMOp{Name: "web", TimeoutMs: ms}, codeInvalid, "timeout_ms", text.MoveTimeOutOfRange, ms, 1000, 86_400_000)
	}
	for _, ms := range []uint32{1000, 86_400_000} {
		s.accept(&logv1.MigrateVMOp{Name: "web", TimeoutMs: ms, ValidateOnly: true})
	}
	s.suspect("ant", true)
	s.refuseMoves(true, immobile{nil, text.HostSilent.With("ant", s.since("ant")), text.WaitForHost.With()})
	s.suspect("ant", false)
	s.accept(&logv1.CreateSnapshotOp{Name: "monday", Vm: "web"})
	s.refuse(&logv1.MigrateVMOp{Name: "web"}, codePrecondition, text.VMSnapshotting, "web")
}

// immobile is a condition of the VM web that prevents a move.
type immobile struct {
	vm          fields
	why, advice string
}

func (s *scene) refuseMoves(offline bool, list ...immobile) {
	s.t.Helper()
	for _, c := range list {
		s := s.fork()
		s.editVM("web", c.vm)
		s.refuse(&logv1.MigrateVMOp{Name: "web", Offline: offline}, codePrecondition, text.CannotMove, "web", map[bool]string{false: " live"}[offline], c.why, c.advice)
	}
}

func TestBusyOrStoppedVMDoesNotMove(t *testing.T) {
	s := webScene(t, statelessSpec())
	for _, offline := range []bool{false, true} {
		s.refuseMoves(offline, []immobile{
			{fields{"Placement": nil}, text.HasNoHost.With(), text.SeeExplain.With("web")},
			{fields{"Placement": nil, "Run": false}, text.IsStopped.With(), text.StartFirst.With("web")},
			{fields{"Run": false}, text.IsStopped.With(), text.StartFirst.With("web")},
			{fields{"Placement.Held": true}, text.IsHeldStopped.With("ant"), text.UncordonFirst.With("ant")},
		}...)
	}
}

func TestRefusalOfLiveMigrationNamesAlternative(t *testing.T) {
	s := webScene(t, statelessSpec(fields{"OnHostLoss": wait}))
	offline := text.MoveOffline.With("web")
	s.refuseMoves(false, []immobile{
		{fields{"Placement.Hypervisor": 99}, text.HypervisorUnknown.With(), offline},
		{fields{"Placement.Hypervisor": kindFirecracker}, hypervisor.Get(kindFirecracker).Why(logv1.Capability_CAPABILITY_MIGRATE), offline},
		{fields{"Placement.Devices": []*logv1.Device{{}}}, text.DevicesStay.With("ant"), offline},
		{fields{"Placement.Devices": []*logv1.Device{{}}, "Spec.Devices": []*blixardv1.DeviceRequest{{}}}, text.DevicesStay.With("ant"), offline},
		{fields{"Spec.Shares": []*blixardv1.Share{{ReadOnly: true}}}, text.SharesStay.With("ant"), offline},
		{fields{"Paused": true}, text.IsPaused.With(), text.ResumeFirst.With("web")},
		{fields{"Status.Phase": vmStarting}, text.IsNotRunning.With("starting"), text.WaitOr.With(offline)},
	}...)

	s = webScene(t, statefulSpec())
	for _, facts := range []fields{bootOnly, {"Hypervisors": nil}} {
		s.changeFacts("ant", facts)
		s.refuseMoves(false, immobile{nil, text.HostHypervisorCannot.With("QEMU", "ant"), offline})
	}

	const cloud = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
	for version, why := range map[string]string{
		"52.0": text.HostHypervisorIsOld.With("ant", "cloud-hypervisor", "52.0", "53"),
		"53.0": text.DiskNeedsCopies.With("cloud-hypervisor", "data"),
	} {
		s.changeFacts("ant", fields{"Hypervisors": []*logv1.HypervisorFact{{Hypervisor: cloud, Version: version, Kvm: true}}})
		s.refuseMoves(false, immobile{fields{"Placement.Hypervisor": cloud}, why, offline})
	}

	s = webScene(t, systemSpec("db.img"))
	s.refuseMoves(false, []immobile{
		{fields{"Fresh": true}, text.IsBeingBuilt.With(), text.WaitForBuild.With("web")},
		{fields{"Runner.Stays": "odd"}, "odd", offline},
		{fields{"Spec": systemSpec("/srv/db.img")}, text.VolumeIsHostFile.With("/srv/db.img"), offline},
		{fields{"Spec": flakeSpec(&blixardv1.MicrovmConfig{Mounts: []*blixardv1.MicrovmMount{{Source: "/srv"}}})}, text.UsesHostPath.With("/srv"), offline},
	}...)
}

func TestLiveTargetMustMatchSource(t *testing.T) {
	image := webScene(t, statelessSpec())
	system := webScene(t, systemSpec())
	image.accept(updateCmd("web", statelessSpec(fields{"Vcpus": 1, "MemoryBytes": 64 << 20}))) // the running size counts
	version := func(v string) fields { return fields{"Hypervisors.1.Version": v} }
	kvm := func(usable bool) fields { return fields{"Kvm.Usable": usable} }
	space := fields{"PortSpace": "one"}
	advice := clauses(text.FreeResources.With("web"), text.MoveOffline.With("web"))
	adviceForBee := clauses(text.FreeResources.With("web"), text.MoveOfflineTo.With("web", "bee"))
	for _, c := range []struct {
		base     *scene
		ant, bee fields
		why      string
	}{
		{image, version("8"), version("9"), text.VersionsDiffer.With("QEMU", "9", "ant", "8")},
		{image, nil, fields{"Hypervisors.1.Kvm": true}, text.KVMDiffers.With("ant")},
		{image, kvm(true), kvm(true), ""},
		{image, kvm(true), nil, ""},
		{image, nil, kvm(true), ""},
		{webScene(t, forwardingSpec(8080)), space, space, text.PortStillForwarded.With("ant", "8080/tcp")},
		{webScene(t, forwardingSpec(8080)), space, fields{"PortSpace": "two"}, ""},
		{image, nil, fields{"Hypervisors.1.Hypervisor": kindFirecracker}, text.HostHasNo.With("QEMU")},
		{image, nil, fields{"Capacity": &logv1.Resources{MemoryMib: 299, DiskMib: 69}}, text.HostCPUs.With(0, 3, "") + ", " + text.HostMemory.With(299, 300, "") + ", " + text.HostDisk.With(69, 70, "")},
		{webScene(t, statelessSpec()), nil, fields{"Hypervisors.1.Capabilities": vmspec.Wanted(statelessSpec()).List()}, text.HostHypervisorHasNo.With(hypervisor.Name(logv1.Capability_CAPABILITY_MIGRATE), "QEMU")},
		{webScene(t, imageSpec()), nil, fields{"Hypervisors": nil}, text.HostHasNo.With("QEMU")},
		{system, version("8"), fields{"Hypervisors.1.Kvm": true}, ""},
		{system, space, space, ""},
		{system, fields{"Hypervisors": nil, "Kvm.Usable": true}, kvm(false), text.KVMDiffers.With("ant")},
	} {
		s := c.base.fork()
		s.changeFacts("ant", c.ant)
		s.changeFacts("bee", c.bee)
		if c.why == "" {
			s.accept(&logv1.MigrateVMOp{Name: "web"})
			continue
		}
		s.refuse(&logv1.MigrateVMOp{Name: "web"}, codePrecondition, text.NoHostForMove, "web", "bee "+c.why, advice)
		s.refuse(&logv1.MigrateVMOp{Name: "web", To: "bee"}, codePrecondition, text.HostUnfitForMove, "bee", "web", c.why, adviceForBee)
	}
}

func TestLiveMoveNeedsPortsOfUndoneUpdate(t *testing.T) {
	s := webScene(t, forwardingSpec(8080))
	s.accept(updateCmd("web", forwardingSpec(8081)))
	s.accept(updateCmd("web", forwardingSpec(8080)))
	s.observe("web", fields{"SpecGeneration": 1})
	s.addVM("db", forwardingSpec(8081))
	advice := text.FreeResources.With("web") + "; " + text.MoveOfflineTo.With("web", "bee")
	s.refuse(&logv1.MigrateVMOp{Name: "web", To: "bee"}, codePrecondition, text.HostUnfitForMove, "bee", "web", text.HostPortTaken.With("8081/tcp", "db"), advice)
}

func TestOfflineMoveEndsOnBestRemainingHost(t *testing.T) {
	base := newScene(t, "ant", "bee", "cat")
	base.runVM("web", forwardingSpec(8080))
	wantFields(t, base.ignore(&logv1.MigrateVMOp{Name: "web", To: "cat", Offline: true, ValidateOnly: true}).GetVm(), fields{"Migration.To": "cat"})
	for _, c := range []struct{ to, taken, host, message string }{
		{"", "", "bee", ""},
		{"cat", "", "cat", ""},
		{"cat", "cat", "bee", text.TargetFull.With()},
		{"", "bee cat", "ant", ""},
	} {
		s := base.fork()
		m := s.accept(&logv1.MigrateVMOp{Name: "web", To: c.to, Offline: true}).GetVm().Migration
		wantProto(t, m, &logv1.Migration{
			Id: s.index, State: logv1.MigrationState_MIGRATION_STATE_LEAVING, Offline: true, From: "ant", Wanted: s.NodeByName(c.to).GetId(),
			Principal: "alice", StartTime: s.wallTime(), Message: text.StoppingOn.With("ant"),
		})
		s.wantEvents(event{"VMMigrating", "web", "ant", text.VMMigratingOffline.With()})
		for host := range strings.FieldsSeq(c.taken) {
			s.addVM("on-"+host, edited(forwardingSpec(8080), onlyOn(host)))
		}
		s.observe("web", asRemoved)
		s.wantEvent("VMReleased", "web", "ant", text.HasLeftToMove.With("ant"))
		s.wantVM("web", fields{"HostLoss": nil, "Migration": edited(m, fields{"State": done, "To": c.host, "Message": c.message, "EndTime": s.wallTime()})})
	}
}

func TestLeavingVMClaimsCapacityUntilItIsStopped(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("web", statelessSpec())
	s.runVM("db", statelessSpec())
	s.addHost("bee", fields{"Capacity.MemoryMib": 500})
	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
	s.observe("web", fields{"Phase": vmDeleting})
	s.wantStatus("web", vmStopping, "Moving", text.Leaves.With("ant"))
	s.refuse(&logv1.CancelMigrationOp{Name: "web"}, codePrecondition, text.MoveTooLateOffline, "web", "ant")
	s.refuse(&logv1.MigrateVMOp{Name: "web", Offline: true}, codePrecondition, text.VMLeaving, "web")
	second := &logv1.MigrateVMOp{Name: "db", To: "bee", Offline: true}
	s.refuse(second, codePrecondition, text.HostUnfitForMove, "bee", "db", text.RoomReserved.With(), text.FreeResources.With("db"))
	s.accept(&logv1.PowerOp{Name: "web"})
	s.accept(second)
	s.observe("web", asRemoved)
	ended := fields{"Migration.State": failed, "Migration.Message": text.StoppedMeanwhile.With()}
	s.wantVM("web", ended)
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.fence("ant", epochOff)
	s.accept(&logv1.PowerOp{Name: "db"})
	s.wantVM("db", ended)
}

func TestDowntimeIsAtLeastOneMillisecond(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.advanceTo(handedOver)
	s.now = 0 // the logged time stands until this clock has caught up
	s.advanceTo(switched)
	s.observe("web")
	s.wantVM("web", fields{"Migration.DowntimeMs": 1})
}

func TestDowntimeIsRecordedAfterTheSourceHasCleanedUp(t *testing.T) {
	for _, c := range []struct {
		name         string
		attempt      int
		wantRecorded bool
	}{
		{name: "the moved guest continues", attempt: 1, wantRecorded: true},
		{name: "a later guest starts", attempt: 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := webScene(t, statelessSpec())
			s.accept(&logv1.MigrateVMOp{Name: "web"})
			s.advanceTo(switched)
			s.observeOther("web", asRemoved)
			s.wantVM("web", fields{"Migration.State": done, "Migration.DowntimeMs": 0})

			s.observe("web", fields{"Attempt": c.attempt})
			wantEqual(t, s.VM("web").Migration.DowntimeMs != 0, c.wantRecorded)
		})
	}
}
