package cluster

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	lock1 = "1111111111111111111111111111111111111111111111111111111111111111"
	lock2 = "2222222222222222222222222222222222222222222222222222222222222222"
)

// nixScene returns a cluster with three hosts that have Nix, and two lock files.
func nixScene(t *testing.T) *scene {
	s := singleNodeScene(t)
	for _, name := range []string{"n2", "n3"} {
		s.request(&logv1.AddNodeOp{Name: name, Address: name + ":1", Host: true, MaxClusterVersion: MaxClusterVersion})
	}
	s.Nodes(func(n *logv1.Node) bool {
		f := defaultFacts()
		f.Nix = true
		s.apply(&logv1.HostBootOp{NodeId: n.Id, BootId: "b", Facts: f})
		return true
	})
	for _, digest := range []string{lock1, lock2} {
		s.accept(&logv1.AnnounceArtifactOp{Digest: digest, Size: 9, NodeId: 1})
	}
	return s
}

func inlineSpec(inline string, memory uint64) *blixardv1.VMSpec {
	return &blixardv1.VMSpec{MemoryBytes: memory * blixardv1.MiB, Interfaces: noInterfaces(), Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{
		Modules: []*blixardv1.NixosModule{{Source: &blixardv1.NixosModule_Inline{Inline: inline}}},
	}}}
}

func createCmd(name string, spec *blixardv1.VMSpec) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: spec}}}
}

func updateCmd(name string, spec *blixardv1.VMSpec) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: name, Spec: spec}}}
}

func rollbackCmd(name string, to uint32) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_RollbackVm{RollbackVm: &logv1.RollbackVMOp{Name: name, SpecGeneration: to}}}
}

func pinsCmd(digest string) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_SetPins{SetPins: &logv1.SetPinsOp{Pins: &logv1.Pins{
		Nixpkgs: "github:NixOS/nixpkgs/x", Lock: &blixardv1.ImageRef{Digest: digest, SizeBytes: 9},
	}}}}
}

// reportBuilt reports the newest spec as built and running.
func (s *scene) reportBuilt(vm *logv1.VM, path string) *logv1.VM {
	o := observationOf(vm, logv1.Phase_PHASE_RUNNING)
	o.SpecGeneration = vm.SpecGeneration
	o.BuiltGeneration = vm.SpecGeneration
	o.Runner = &logv1.Runner{StorePath: path, ClosureBytes: 7, Hypervisor: blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR}
	s.sendReport(vm.Placement.Node, o)
	return s.VM(vm.Name)
}

func (s *scene) referenceCount(digest string) uint32 { return s.Artifact(digest).References }

// The next host fetches a recorded runner instead of building it again.
func TestRunnerIsRecordedAndMoves(t *testing.T) {
	s := nixScene(t)
	s.accept(pinsCmd(lock1))
	vm := s.accept(createCmd("web", inlineSpec("{ }", 100))).GetVm()
	if vm.Pins.GetLock().GetDigest() != lock1 || vm.SpecGeneration != 1 {
		t.Fatal(vm)
	}
	vm = s.reportBuilt(vm, "/nix/store/a")
	home := vm.Placement.NodeId
	if vm.Runner.GetStorePath() != "/nix/store/a" || !s.Holds(home, "/nix/store/a") {
		t.Fatal(vm.Runner)
	}
	n := s.Node(home)
	s.reportRoots(s.nameOf(vm.PreparedNodes[0]))
	s.apply(&logv1.FenceOp{WaitedNs: math.MaxInt64, NodeId: home, Epoch: n.Host.Epoch, Term: s.term})
	vm = s.VM("web")
	if vm.Placement == nil || vm.Placement.NodeId == home {
		t.Fatal("it was not placed again", vm)
	}
	_, list := s.Assignments(vm.Placement.NodeId, 0)
	if a := list[0]; a.Runner.GetStorePath() != "/nix/store/a" || !s.Holds(vm.Placement.NodeId, "/nix/store/a") {
		t.Fatal("the new host does not have the runner", a)
	}
	// The host that comes back after another loss is preferred: it has the runner.
	vm = s.reportBuilt(vm, "/nix/store/a")
	second := vm.Placement.NodeId
	s.bootHost(s.nameOf(home))
	f := defaultFacts()
	f.Nix = true
	s.reportFrom(s.nameOf(home), &logv1.HostReportOp{Facts: f})
	s.apply(&logv1.FenceOp{WaitedNs: math.MaxInt64, NodeId: second, Epoch: s.Node(second).Host.Epoch, Term: s.term})
	if got := s.VM("web").GetPlacement().GetNodeId(); got != home {
		t.Errorf("placed on node %d, and node %d has the runner", got, home)
	}
}

// secondGenerationScene returns a scene in which web was built as /nix/store/a, with 500 MiB and the
// pins lock1. The cluster's pins then became lock2, and generation 2 changed only the priority, to 7.
func secondGenerationScene(t *testing.T) *scene {
	s := nixScene(t)
	s.accept(pinsCmd(lock1))
	s.accept(createCmd("web", inlineSpec("{ a = 1; }", 500)))
	vm := s.reportBuilt(s.VM("web"), "/nix/store/a")

	s.accept(pinsCmd(lock2))
	s.accept(updateCmd("web", edited(vmspec.AsRequest(clone(vm.Spec)), fields{"Priority": 7})))
	return s
}

// thirdGenerationScene continues with another system, which has 1000 MiB and is not built yet.
func thirdGenerationScene(t *testing.T) *scene {
	s := secondGenerationScene(t)
	s.accept(updateCmd("web", inlineSpec("{ a = 2; }", 1000)))
	return s
}

// rolledBackScene continues with the build of generation 3 as /nix/store/b, and a rollback.
func rolledBackScene(t *testing.T) *scene {
	s := thirdGenerationScene(t)
	s.reportBuilt(s.VM("web"), "/nix/store/b")
	s.accept(&logv1.RollbackVMOp{Name: "web"})
	return s
}

func TestUpdateThatNeedsNoBuildKeepsRunnerAndPins(t *testing.T) {
	s := nixScene(t)
	s.accept(pinsCmd(lock1))
	s.accept(createCmd("web", inlineSpec("{ a = 1; }", 500)))
	vm := s.reportBuilt(s.VM("web"), "/nix/store/a")
	s.accept(pinsCmd(lock2))

	// The priority is not an input of the build.
	s.accept(updateCmd("web", edited(vmspec.AsRequest(clone(vm.Spec)), fields{"Priority": 7})))

	s.wantVM("web", fields{"SpecGeneration": 2, "Runner.StorePath": "/nix/store/a", "Pins.Lock.Digest": lock1})
}

func TestChangedSystemIsBuiltWithTheCurrentPins(t *testing.T) {
	s := thirdGenerationScene(t)
	s.wantVM("web", fields{"SpecGeneration": 3, "Runner": nil, "Pins.Lock.Digest": lock2})
}

func TestHostGetsThePreviousBuildAsAFallback(t *testing.T) {
	s := thirdGenerationScene(t)
	wantFields(t, s.wantAssigned("web"), fields{"Fallback.SpecGeneration": 2, "Fallback.Runner.StorePath": "/nix/store/a"})
}

func TestLargerSpecReservesItsMemoryAtOnce(t *testing.T) {
	s := thirdGenerationScene(t)
	s.wantReservedMemory(s.VM("web").Placement.Node, 1000)
}

func TestEachGenerationKeepsItsLockFile(t *testing.T) {
	s := thirdGenerationScene(t)
	wantThat(t, "the number of references to lock1 (generations 1 and 2)", s.referenceCount(lock1), 2)
	wantThat(t, "the number of references to lock2 (generation 3 and the cluster)", s.referenceCount(lock2), 2)
}

func TestRollbackReturnsToThePreviousSpecAndBuild(t *testing.T) {
	s := rolledBackScene(t)
	s.wantVM("web", fields{"SpecGeneration": 4, "Spec.Priority": 7, "Runner.StorePath": "/nix/store/a"})
}

func TestRollbackToASmallerSpecReleasesMemoryOnceItRuns(t *testing.T) {
	s := rolledBackScene(t)
	host := s.VM("web").Placement.Node
	s.wantReservedMemory(host, 1000)

	s.reportBuilt(s.VM("web"), "/nix/store/a")
	s.wantReservedMemory(host, 500)
	s.wantVM("web", fields{"Placement.MemoryMib": 500})
}

func TestGenerationThatReturnsLeavesTheHistory(t *testing.T) {
	s := rolledBackScene(t)
	s.reportBuilt(s.VM("web"), "/nix/store/a")

	var generations []uint32
	for _, g := range s.History("web") {
		generations = append(generations, g.SpecGeneration)
	}
	wantValues(t, generations, 1, 3)
	s.refuseWith(rollbackCmd("web", 2), "spec generation 2 of the VM web does not exist")
}

func TestHistoryExceedsItsLimitOnlyByTheRunningAndTheLastBuiltGeneration(t *testing.T) {
	s := rolledBackScene(t)
	s.reportBuilt(s.VM("web"), "/nix/store/a")

	// The rollbacks end at a generation that is built, but never runs. No later one is built.
	for range 9 {
		s.accept(&logv1.RollbackVMOp{Name: "web"})
	}
	for i := range 9 {
		s.accept(updateCmd("web", inlineSpec(fmt.Sprintf("{ b = %d; }", i), 500)))
	}
	wantThat(t, "the length of the history", len(s.History("web")), record.CurrentLimits().Generations+2)
}

func TestDeletedVMReleasesItsHistoryAndLockFiles(t *testing.T) {
	s := rolledBackScene(t)
	s.deleteAndAck("web")

	wantEqual(t, s.VM("web"), nil)
	wantList(t, s.History("web"))
	wantThat(t, "the number of references to lock1", s.referenceCount(lock1), 0)
	wantThat(t, "the number of references to lock2 (the cluster)", s.referenceCount(lock2), 1)
}

func TestInvalidUpdateChangesNothing(t *testing.T) {
	s := nixScene(t)
	s.refuseWith(updateCmd("web", inlineSpec("{ }", 500)), "found no VM")
	spec := inlineSpec("{ }", 500)
	spec.GetNixos().Disks = []*blixardv1.NixosDisk{{MountPoint: "/", SizeBytes: 100 << 20}}
	s.accept(createCmd("web", spec))
	before := proto.Clone(s.VM("web"))
	smaller := clone(spec)
	smaller.GetNixos().Disks[0].SizeBytes = 80 << 20
	wantEqual(t, s.ignore(updateCmd("web", smaller)).Error.GetReason(), text.DiskShrinks.Name)
	s.refuseWith(updateCmd("web", createOp("web", 100, 1).GetCreateVm().Spec), "can't change the kind")
	s.refuseWith(updateCmd("web", inlineSpec("{ }", 5000)), "2048 MiB of free memory, and 5000 MiB are needed")
	s.refuseWith(rollbackCmd("web", 0), "has no earlier spec")
	s.refuseWith(pinsCmd(strings.Repeat("3", 64)), "does not have the file")
	if !proto.Equal(before, s.VM("web")) {
		t.Fatal("a refusal changed the VM")
	}
	s.accept(createOp("p", 100, 1))
	s.refuseWith(&logv1.BuildVMOp{Name: "p"}, "is not built by Nix")
}

func TestPrebuildPreparesOtherHosts(t *testing.T) {
	s := nixScene(t)
	spec := inlineSpec("{ }", 100)
	spec.Prebuild = 5
	vm := s.reportBuilt(s.accept(createCmd("web", spec)).GetVm(), "/nix/store/a")
	if len(vm.PreparedNodes) != 2 {
		t.Fatal("two other hosts could hold it ready", vm.PreparedNodes)
	}
	for _, id := range vm.PreparedNodes {
		s.reportRoots(s.nameOf(id))
	}
	wantEqual(t, len(s.Holders("/nix/store/a")), 3)

	vm = s.accept(&logv1.BuildVMOp{Name: "web", Prebuild: new(uint32(0))}).GetVm()
	wantEqual(t, len(vm.PreparedNodes), 1)
	wantEqual(t, len(s.Holders("/nix/store/a")), 2)

	// A refresh builds again with the current pins.
	vm = s.accept(&logv1.BuildVMOp{Name: "web", Refresh: true}).GetVm()
	if !vm.Fresh || vm.Runner != nil || vm.SpecGeneration != 2 {
		t.Fatal(vm)
	}
	if vm = s.reportBuilt(vm, "/nix/store/b"); vm.Fresh {
		t.Fatal("it would be built again on the next host")
	}
}

// Two clients update the same generation. The second is refused, and overwrites nothing.
func TestStaleUpdateIsRefused(t *testing.T) {
	s := nixScene(t)
	vm := s.accept(createCmd("web", inlineSpec("{ }", 100))).GetVm()
	change := func(memory uint64, uid string, generation uint32) *logv1.Command {
		cmd := updateCmd("web", inlineSpec("{ }", memory))
		cmd.GetUpdateVm().Uid = uid
		cmd.GetUpdateVm().SpecGeneration = generation
		return cmd
	}
	s.accept(change(200, vm.Uid, vm.SpecGeneration))
	s.refuseWith(change(300, vm.Uid, vm.SpecGeneration), "has spec generation 2 now")
	s.refuseWith(change(300, "1-999", 0), "was deleted and created again")
	if m := s.VM("web").Spec.MemoryMiB(); m != 200 {
		t.Fatal("it was overwritten:", m)
	}
	s.accept(change(300, vm.Uid, 2))
}

func TestUpdateCanLimitADisk(t *testing.T) {
	disk := func(l *blixardv1.DiskLimit) *blixardv1.VMSpec {
		return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Disks: []*blixardv1.Disk{{Name: "a", SizeBytes: 1 << 20, Limit: l}}}}}
	}
	if err := vmspec.CheckDisksKept(disk(nil), disk(&blixardv1.DiskLimit{OpsPerSecond: 9})); err != nil {
		t.Error(err)
	}
}

func TestUpdateRefusals(t *testing.T) {
	s := equippedScene(t)
	refuseAll := func(code logv1.ErrorCode, reason *text.Template, args ...any) {
		t.Helper()
		for _, op := range []proto.Message{updateCmd("web", imageSpec()), &logv1.UpdateVMOp{Name: "web", Merge: true}, rollbackCmd("web", 0), &logv1.BuildVMOp{Name: "web"}} {
			s.refuse(op, code, reason, args...)
		}
	}
	refuseAll(codeNotFound, text.VMNotFound, "web")
	s.runVM("web", imageSpec())
	s.refuse(rollbackCmd("web", 0), codePrecondition, text.NoEarlierSpec, "web")
	s.refuse(&logv1.BuildVMOp{Name: "web"}, codePrecondition, text.NotBuiltByNix, "web")
	s.refuseField(updateCmd("web", inlineSpec("{ }", 100)), codeInvalid, "spec", text.KindChanged)
	s.refuseInvalid(&logv1.UpdateVMOp{Name: "web", Merge: true, Spec: &blixardv1.VMSpec{Vcpus: 1 << 20}}, "spec.vcpus")
	s.refuseInvalid(&logv1.UpdateVMOp{Name: "web", Merge: true, Fields: []string{"colour"}}, "update_mask")
	s.refuseField(&logv1.UpdateVMOp{Name: "web", Merge: true, Fields: []string{"*"}}, codeInvalid, "revision", text.RevisionMissing)
	renew := s.Settings().RenewMs
	s.refuse(&logv1.UpdateVMOp{Name: "web", Merge: true, Spec: &blixardv1.VMSpec{Lease: blixardv1.Milliseconds(3*renew - 1)}}, codeInvalid, text.LeaseTooShort, 3*renew-1, renew, 3*renew)
	s.accept(updateCmd("web", imageSpec(defaultInterface())))
	s.refuse(&logv1.UpdateVMOp{Name: "web", Merge: true, Uid: "3-4"}, codePrecondition, text.VMRecreated, "web")
	s.refuse(&logv1.UpdateVMOp{Name: "web", Merge: true, SpecGeneration: 5}, codePrecondition, text.VMSpecChanged, "web", 2, 5)
	s.refuse(rollbackCmd("web", 5), codeNotFound, text.GenerationNotFound, "web", 5)

	s.observe("web")
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	refuseAll(codePrecondition, text.VMMoving, "web")
	s.accept(&logv1.CancelMigrationOp{Name: "web"})
	s.refuse(updateCmd("web", specWithVolumes("data")), codePrecondition, text.VMMoveIsEnding, "web")
	s.accept(updateCmd("web", imageSpec()))
	s.observeOther("web", asRemoved)
	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
	s.refuse(updateCmd("web", snapshotSpec()), codePrecondition, text.VMLeaving, "web")
	s.accept(updateCmd("web", imageSpec(defaultInterface())))
	s.accept(&logv1.DeleteVMOp{Name: "web"})
	refuseAll(codePrecondition, text.VMDeleting, "web")
}

func TestEachNewGenerationIsRecordedAndAssigned(t *testing.T) {
	for _, c := range []struct {
		asked  bool
		policy blixardv1.OnUpdate
	}{{}, {asked: true}, {policy: blixardv1.OnUpdate_ON_UPDATE_RESTART}} {
		s := equippedScene(t)
		newPins := func(digit string) *logv1.Pins {
			s.accept(pinsCmd(s.addFile(digit).Digest))
			return s.Meta().Pins
		}
		small := inlineSpec("{ }", 100)
		large := inlineSpec("{ }", 200)
		small.OnUpdate = c.policy
		large.OnUpdate = c.policy
		oldPins := newPins("1")
		s.accept(createCmd("web", small))
		pins := newPins("2")
		for i, step := range []struct {
			op    proto.Message
			event string
			spec  *blixardv1.VMSpec
			pins  *logv1.Pins
		}{
			{&logv1.UpdateVMOp{Name: "web", Merge: true, Spec: &blixardv1.VMSpec{MemoryBytes: 200 << 20}, Restart: c.asked}, "VMUpdated", large, pins},
			{&logv1.BuildVMOp{Name: "web", Refresh: true, Restart: c.asked}, "VMRefreshed", large, pins},
			{&logv1.RollbackVMOp{Name: "web", SpecGeneration: 1, Restart: c.asked}, "VMRolledBack", small, oldPins},
			{&logv1.BuildVMOp{Name: "web", Refresh: true, Restart: c.asked}, "VMRefreshed", small, pins},
			{&logv1.RollbackVMOp{Name: "web", Restart: c.asked}, "VMRolledBack", small, oldPins},
		} {
			old := s.reportBuilt(s.VM("web"), fmt.Sprint("/nix/store/", i))
			vm := s.accept(step.op).GetVm()
			wantFields(t, vm, fields{"WrittenSpec": step.spec, "SpecRevision": s.index})
			wantFields(t, s.wantAssigned("web"), fields{
				"Spec": s.withDefaults(step.spec), "SpecGeneration": i + 2, "Pins": step.pins,
				"Fresh": step.event == "VMRefreshed", "RestartWhenBuilt": c.asked || c.policy != 0,
			})
			s.wantEvents(event{step.event, "web", "ant", text.SpecGeneration.With(i + 2)})
			history := s.History("web")
			wantProto(t, history[len(history)-1], &logv1.Generation{
				SpecGeneration: old.SpecGeneration, Spec: old.Spec, WrittenSpec: old.WrittenSpec, Pins: old.Pins, Runner: old.Runner, CreateTime: s.wallTime(),
			})
		}
		wantEqual(t, len(s.History("web")), 3) // a generation that returns leaves the history
	}
}

func TestIdenticalSpecCreatesNoGeneration(t *testing.T) {
	s := equippedScene(t)
	vm := s.runVM("web", imageSpec(defaultInterface()))
	wantProto(t, s.ignore(&logv1.UpdateVMOp{Name: "web", Spec: imageSpec(defaultInterface()), Restart: true}).GetVm(), vm)
	wantAccepted(t, s.ignore(&logv1.UpdateVMOp{Name: "web", Spec: vm.Spec, ValidateOnly: true}))
	s.accept(updateCmd("web", vm.Spec))
	wantFields(t, s.VM("web"), fields{"WrittenSpec": vm.Spec, "SpecGeneration": 1, "AssignmentRevision": vm.AssignmentRevision})

	// A repeated update can add the restart for a spec that does not run yet.
	s.accept(updateCmd("web", snapshotSpec()))
	wantAccepted(t, s.ignore(updateCmd("web", snapshotSpec())))
	wantAccepted(t, s.ignore(&logv1.UpdateVMOp{Name: "web", Spec: snapshotSpec(), Restart: true, ValidateOnly: true}))
	s.accept(&logv1.UpdateVMOp{Name: "web", Spec: snapshotSpec(), Restart: true})
	wantFields(t, s.wantAssigned("web"), fields{"SpecGeneration": 2, "RestartWhenBuilt": true})
}

func TestUpdatePlacesOnlyAVMThatShouldRun(t *testing.T) {
	for _, run := range []bool{true, false} {
		s := equippedScene(t)
		s.accept(createCmd("web", onHost("cat", imageSpec())))
		s.accept(&logv1.PowerOp{Name: "web", Run: run})
		s.accept(updateCmd("web", imageSpec()))
		wantEqual(t, s.VM("web").SpecGeneration, 2)
		wantEqual(t, s.VM("web").Placement != nil, run)
	}
}

func TestUpdateMayUseTheWholeHost(t *testing.T) {
	s := equippedScene(t)
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{VcpuOvercommitMilli: 1000}})
	sized := func(vcpus uint32, memory, disk uint64) *blixardv1.VMSpec {
		spec := specWithDisks(&blixardv1.Disk{Name: "root", SizeBytes: disk * blixardv1.MiB})
		spec.Vcpus = vcpus
		spec.MemoryBytes = memory * blixardv1.MiB
		spec.Interfaces = []*blixardv1.Interface{defaultInterface(8080)}
		return spec
	}
	s.runVM("web", sized(3, 500, 70))
	s.runVM("db", onHost("ant", snapshotSpec()))
	s.addVolume("data", 1, "")
	// These states prevent only new placements.
	s.accept(&logv1.CordonOp{Name: "ant", Cordoned: true})
	s.suspect("ant", true)
	const (
		vcpus  = 8 - 1
		memory = 8192 - 64
		disk   = 50000 - 53
	)
	withVolume := sized(vcpus, memory, disk)
	withVolume.Volumes = specWithVolumes("data").Volumes
	for _, spec := range []*blixardv1.VMSpec{sized(vcpus+1, memory, disk), sized(vcpus, memory+1, disk)} {
		wantFields(t, s.ignore(updateCmd("web", spec)).Error, fields{"Reason": text.UpdateDoesNotFit.Name, "Args.0": "ant", "Args.1": "web"})
	}
	for _, spec := range []*blixardv1.VMSpec{sized(vcpus, memory, disk+1), withVolume} {
		wantFields(t, s.ignore(updateCmd("web", spec)).Error, fields{"Reason": text.NotEnoughDisk.Name, "Args.0": "ant"})
	}
	wantFields(t, s.accept(updateCmd("web", sized(vcpus, memory, disk))).GetVm().Placement, fields{"Vcpus": vcpus, "MemoryMib": memory})
	wantEqual(t, s.node("ant").Host.Allocated.DiskMib, 50000)
	s.fence("ant", epochFenced)
	s.accept(updateCmd("web", sized(2, memory, disk)))
}

func TestPlacementCoversBothSpecsUntilTheNewOneRuns(t *testing.T) {
	s := equippedScene(t)
	large := flakeSpec(&blixardv1.MicrovmConfig{DiskBytes: 70 << 20, Ports: []*blixardv1.PortForward{{HostPort: 90, GuestPort: 22}}})
	small := flakeSpec(&blixardv1.MicrovmConfig{DiskBytes: 40 << 20, Ports: []*blixardv1.PortForward{{HostPort: 80, GuestPort: 22}}})
	large.GetFlake().Config.Vcpus = 3
	large.GetFlake().Config.MemoryBytes = 500 << 20
	s.addVM("web", large)
	s.observe("web", withoutBuild)
	wantFields(t, s.accept(updateCmd("web", small)).GetVm().Placement, fields{"Vcpus": 3, "MemoryMib": 500, "Ports.0.Port": 80, "Ports.1.Port": 90})
	s.observe("web", withoutBuild)
	wantFields(t, s.VM("web").Placement, fields{"Vcpus": 1, "MemoryMib": 96, "Ports": record.HostPorts(small)})
}

func TestLowerOvercommitDoesNotGrowAReservation(t *testing.T) {
	s := containerScene(t)
	spec := containerSpec(&blixardv1.ContainerImage{Reference: "web", SizeBytes: 2000 << 20})
	s.accept(createCmd("app", spec))
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{DiskOvercommitMilli: 1000}})
	s.observe("app")
	wantEqual(t, record.VolumeMiB(s.ownVolume(s.VM("app"), bootspec.WritableLayerDisk)), 200)
	wantEqual(t, record.VolumeMiB(s.ownVolume(s.runVM("next", spec), bootspec.WritableLayerDisk)), 2000)
}

func TestUpdateChangesTheLease(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", imageSpec())
	s.accept(&logv1.UpdateVMOp{Name: "web", Merge: true, Spec: &blixardv1.VMSpec{Lease: blixardv1.Milliseconds(77_000)}})
	wantEqual(t, s.wantAssigned("web").LeaseMs, 77_000)
}

func TestUpdateLetsADrainContinue(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", onHost("ant", imageSpec()))
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.accept(updateCmd("web", imageSpec()))
	wantEqual(t, s.VM("web").Placement.Leaving || record.IsMigrating(s.VM("web")), true)
}

func TestOnlySomeFieldsAffectTheBuild(t *testing.T) {
	for field, same := range map[string]bool{
		`"hypervisor":1`: false, `"vcpus":2`: false, `"memoryBytes":2097152`: false, `"nixos":{}`: false,
		`"interfaces":[{}]`: true, `"devices":[{}]`: true, `"shares":[{}]`: true, `"lease":"0.002s"`: true, `"priority":2`: true, `"prebuild":2`: true,
	} {
		if vmspec.SameBuild(&blixardv1.VMSpec{}, specOf(t, "{"+field+"}")) != same {
			t.Errorf("%s: the build stays the same: want %t", field, same)
		}
	}
}

func TestUpdateNamesTheDiskThatItWouldDamage(t *testing.T) {
	s := equippedScene(t)
	disk := func(name string, mib uint64) *blixardv1.Disk {
		return &blixardv1.Disk{Name: name, SizeBytes: mib * blixardv1.MiB}
	}
	s.runVM("web", specWithDisks(disk("a", 20), disk("b", 30)))
	for _, b := range []*blixardv1.Disk{disk("c", 30), {Name: "b", SizeBytes: 30 << 20, Source: aKernel}} {
		s.refuseField(updateCmd("web", specWithDisks(disk("a", 20), b)), codeInvalid, "spec.boot.disks", text.DiskChanged, "b")
	}
	s.refuseField(updateCmd("web", specWithDisks(disk("b", 30), disk("a", 19))), codeInvalid, "spec.boot.disks[1].size_bytes", text.DiskShrinks, "a", 20, 19)
	all := []*blixardv1.Disk{disk("a", 20), disk("b", 30), disk("c", 5), disk("d", 6)}
	s.accept(updateCmd("web", specWithDisks(all[2], all[1], all[3], all[0])))
	vm := s.accept(rollbackCmd("web", 0)).GetVm()
	wantList(t, vm.Spec.GetBoot().Disks, all...)
	wantList(t, vm.WrittenSpec.GetBoot().Disks, all...)
	s.accept(updateCmd("web", specWithDisks(all[0], disk("b", 31), all[2], all[3])))
	s.refuseField(rollbackCmd("web", 0), codeInvalid, "spec.boot.disks[1].size_bytes", text.DiskShrinks, "b", 31, 30)

	nixos := func(volumes string) *blixardv1.VMSpec { return specOf(t, `{"nixos":{"disks":[`+volumes+`]}}`) }
	const (
		root = `{"mountPoint":"/","sizeBytes":104857600}`
		data = `{"path":"data.img","mountPoint":"/data","sizeBytes":%d}`
	)
	s.addVM("db", nixos(root))
	s.observe("db", withoutBuild)
	s.accept(updateCmd("db", nixos(fmt.Sprintf(data+","+root, 70<<20))))
	s.accept(updateCmd("db", nixos(fmt.Sprintf(root+","+data, 70<<20))))
	s.accept(updateCmd("db", nixos(fmt.Sprintf(root+","+data, 71<<20))))
	wantEqual(t, s.ownVolume(s.VM("db"), "data.img").Spec.SizeMib, 71)
}

func TestBuildSetsPrebuildWithoutANewGeneration(t *testing.T) {
	s := equippedScene(t)
	s.reportBuilt(s.accept(createCmd("web", inlineSpec("{ }", 100))).GetVm(), "/nix/store/a")
	s.refuseInvalid(&logv1.BuildVMOp{Name: "web", Prebuild: proto.Uint32(1 << 20)}, "spec.prebuild")
	for _, prebuild := range []*uint32{proto.Uint32(2), nil} {
		s.accept(&logv1.BuildVMOp{Name: "web", Prebuild: prebuild})
		wantFields(t, s.VM("web"), fields{"Spec.Prebuild": 2, "WrittenSpec.Prebuild": 2, "SpecGeneration": 1, "PreparedNodes": []uint64{s.id("bee")}})
	}
	wantValues(t, s.accept(updateCmd("web", inlineSpec("{ }", 100))).GetVm().PreparedNodes, s.id("bee"))

	s.accept(createCmd("db", flakeSpec(&blixardv1.MicrovmConfig{})))
	s.refuse(&logv1.BuildVMOp{Name: "db", Refresh: true}, codePrecondition, text.FlakeNotRefreshed, "db")
}

func TestFallbackIsTheNewestBuiltGeneration(t *testing.T) {
	s := equippedScene(t)
	wantFallback := func(vm *logv1.VM, generation uint32) {
		t.Helper()
		wantEqual(t, s.fallbackGeneration(vm).GetSpecGeneration(), generation)
	}
	resize := func(memory uint64) *logv1.VM {
		return s.accept(updateCmd("web", onHost("ant", inlineSpec("{ }", memory)))).GetVm()
	}
	s.reportBuilt(s.accept(createCmd("web", inlineSpec("{ }", 100))).GetVm(), "/nix/store/a")
	wantFallback(resize(100), 0) // the runner stays
	wantFallback(resize(200), 2)
	wantFallback(resize(300), 2)
	s.observe("web", withoutBuild)
	wantFallback(s.VM("web"), 0)
	s.fence("ant", epochFenced, epochFencedLong)
	wantFallback(s.VM("web"), 2)
}

// The written spec of a container has neither disks nor files, and other specs omit sizes.
func TestUpdatesWorkWithTheEffectiveSpec(t *testing.T) {
	s := containerScene(t)
	layer := func(mib uint64) *blixardv1.VMSpec {
		return containerSpec(&blixardv1.ContainerImage{Reference: "web", SizeBytes: mib * blixardv1.MiB})
	}
	first := s.runVM("app", layer(200)).Spec
	s.accept(&logv1.UpdateVMOp{Name: "app", Merge: true, Spec: &blixardv1.VMSpec{Vcpus: 2}})
	wantFields(t, s.accept(rollbackCmd("app", 0)).GetVm(), fields{"Spec": first, "WrittenSpec": layer(200)})
	s.setFreeDisk("ant", 10)
	wantEqual(t, s.ignore(updateCmd("app", layer(310))).Error.GetReason(), text.NotEnoughDisk.Name)
	s.accept(updateCmd("app", layer(300)))
	wantEqual(t, record.VolumeMiB(s.ownVolume(s.VM("app"), bootspec.WritableLayerDisk)), 30)
	for _, cmd := range []*logv1.Command{updateCmd("app", layer(200)), rollbackCmd("app", 0)} {
		s.refuseField(cmd, codeInvalid, "spec.boot.disks[1].size_bytes", text.DiskShrinks, bootspec.WritableLayerDisk, 300, 200)
	}
	s.observe("app")
	wantFields(t, s.VM("app").Placement, fields{"Vcpus": 1, "MemoryMib": 640})
}

func TestHistoryKeepsTheRunningSpec(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("web", statelessSpec())
	update := func(priority int) {
		s.accept(&logv1.UpdateVMOp{Name: "web", Spec: statelessSpec(fields{"Priority": priority})})
	}
	wantHistory := func(want ...uint32) {
		var got []uint32
		for _, g := range s.History("web") {
			got = append(got, g.SpecGeneration)
		}
		wantValues(t, got, want...)
	}
	update(1)
	s.accept(&logv1.RollbackVMOp{Name: "web"})
	for i := range 6 {
		update(2 + i)
	}
	wantHistory(1, 4, 5, 6, 7, 8)
	s.observe("web")
	update(9)
	wantHistory(5, 6, 7, 8, 9)
}

func TestTakingAwayRequiresRestart(t *testing.T) {
	s := copiesScene(t)
	without := clone(s.VM("db").WrittenSpec)
	without.Volumes = nil
	s.refuse(updateCmd("db", without), codePrecondition, text.ChangeNeedsRestart, "db", text.VolumeNamed.With("data"))
	s.accept(&logv1.UpdateVMOp{Name: "db", Spec: without, Restart: true})

	// Another update does not cancel that restart.
	s.accept(&logv1.UpdateVMOp{Name: "db", Merge: true, Spec: &blixardv1.VMSpec{Vcpus: 2}})
	wantEqual(t, s.VM("db").RestartWhenBuilt, true)
	s.observe("db")

	s.accept(&logv1.RollbackVMOp{Name: "db", SpecGeneration: 1})
	s.refuse(&logv1.RollbackVMOp{Name: "db"}, codePrecondition, text.ChangeNeedsRestart, "db", text.VolumeNamed.With("data"))
	s.accept(&logv1.PowerOp{Name: "db"})
	s.accept(&logv1.RollbackVMOp{Name: "db"})
}

func TestRollbackCreatesNoDisk(t *testing.T) {
	s := equippedScene(t)
	s.accept(&logv1.CreateVMOp{Name: "db", Stopped: true, Spec: specOf(t, `{"nixos":{"disks":[{"path":"a.img","sizeBytes":67108864}]}}`)})
	disk := s.ownVolume(s.VM("db"), "a.img")
	s.accept(updateCmd("db", specOf(t, `{"nixos":{}}`)))

	s.accept(&logv1.DeleteVolumeOp{Name: disk.Name})
	s.refuse(&logv1.RollbackVMOp{Name: "db"}, codePrecondition, text.RollbackWithoutDisk, "db", "a.img")
}

func TestUpdateCannotChangeTheHypervisorOfAPlacedVM(t *testing.T) {
	const firecracker = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
	s := equippedScene(t)
	s.runVM("web", edited(imageSpec(), fields{"Hypervisor": kindQEMU}))
	s.changeFacts(s.VM("web").Placement.Node, fields{
		"Hypervisors": []*logv1.HypervisorFact{{Hypervisor: kindQEMU, Kvm: true}, {Hypervisor: firecracker, Kvm: true}},
	})

	s.refuse(updateCmd("web", edited(imageSpec(), fields{"Hypervisor": firecracker})), codePrecondition, text.HypervisorChanged, "web", "QEMU")

	// A spec that leaves the choice to Blixard suits the present one.
	s.accept(updateCmd("web", edited(imageSpec(), fields{"Hypervisor": blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED})))
}

func TestUpdateReplacesReadOnlyDisk(t *testing.T) {
	data := &blixardv1.Disk{Name: "data", SizeBytes: 20 * blixardv1.MiB}
	seed := &blixardv1.Disk{Name: "seed", Source: aKernel, SizeBytes: 9 * blixardv1.MiB, ReadOnly: true}
	writableSeed := &blixardv1.Disk{Name: "seed", SizeBytes: 5 * blixardv1.MiB}
	for name, c := range map[string]struct{ updated, rolledBack []*blixardv1.Disk }{
		"a smaller one": {
			updated:    []*blixardv1.Disk{{Name: "seed", Source: aKernel, SizeBytes: 8 * blixardv1.MiB, ReadOnly: true}, data},
			rolledBack: []*blixardv1.Disk{seed, data},
		},
		"none": {
			updated:    []*blixardv1.Disk{data},
			rolledBack: []*blixardv1.Disk{seed, data},
		},
		"one with another name, which the rollback removes": {
			updated:    []*blixardv1.Disk{{Name: "other", Source: aKernel, SizeBytes: 9 * blixardv1.MiB, ReadOnly: true}, data},
			rolledBack: []*blixardv1.Disk{seed, data},
		},
		"a writable one, which the rollback keeps": {
			updated:    []*blixardv1.Disk{writableSeed, data},
			rolledBack: []*blixardv1.Disk{writableSeed, data},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := equippedScene(t)
			s.runVM("web", specWithDisks(seed, data))
			wantList(t, s.accept(updateCmd("web", specWithDisks(c.updated...))).GetVm().Spec.GetBoot().Disks, c.updated...)
			wantList(t, s.accept(rollbackCmd("web", 0)).GetVm().Spec.GetBoot().Disks, c.rolledBack...)
		})
	}
}

// An update could replace the disk afterwards.
func TestUpdateCannotMakeDiskReadOnly(t *testing.T) {
	s := equippedScene(t)
	s.runVM("web", specWithDisks(&blixardv1.Disk{Name: "root", Source: aKernel}))
	readOnly := specWithDisks(&blixardv1.Disk{Name: "root", Source: aKernel, ReadOnly: true})
	s.refuseField(updateCmd("web", readOnly), codeInvalid, "spec.boot.disks", text.DiskChanged, "root")
}
