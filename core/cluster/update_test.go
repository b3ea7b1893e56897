package cluster

import (
	"math"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const lock1, lock2 = "1111111111111111111111111111111111111111111111111111111111111111", "2222222222222222222222222222222222222222222222222222222222222222"

// newFleet returns a cluster with three hosts that have Nix, and two lock files.
func newFleet(t *testing.T) *driver {
	d := newDriver()
	for _, name := range []string{"n2", "n3"} {
		d.sendRequest(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: name, Address: name + ":1", Host: true, Level: 1}}})
	}
	d.Nodes(func(n *logv1.Node) bool {
		f := defaultFacts()
		f.Nix = true
		d.applyNext(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{NodeId: n.Id, BootId: "b", Facts: f}}})
		return true
	})
	for _, digest := range []string{lock1, lock2} {
		d.must(t, &logv1.Command{Op: &logv1.Command_Announce{Announce: &logv1.AnnounceOp{Digest: digest, Size: 9, NodeId: 1}}})
	}
	return d
}

func (d *driver) must(t *testing.T, cmd *logv1.Command) *logv1.VM {
	t.Helper()
	r := d.sendRequest(cmd)
	if r.Error != nil {
		t.Fatal(r.Error.Message)
	}
	return r.GetVm()
}

func (d *driver) mustRefuse(t *testing.T, cmd *logv1.Command, words string) {
	t.Helper()
	r := d.sendRequest(cmd)
	if !strings.Contains(r.GetError().GetMessage(), words) {
		t.Fatalf("answered %v, not a refusal with %q", r, words)
	}
}

func inlineSpec(inline string, memory uint64) *logv1.VMSpec {
	return &logv1.VMSpec{MemoryMib: memory, Source: &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{
		Modules: []*logv1.NixosModule{{Source: &logv1.NixosModule_Inline{Inline: inline}}},
	}}}
}

func createCmd(name string, spec *logv1.VMSpec) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: spec}}}
}

func updateCmd(name string, spec *logv1.VMSpec) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: name, Spec: spec}}}
}

func rollbackCmd(name string, to uint32) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_RollbackVm{RollbackVm: &logv1.RollbackVMOp{Name: name, SpecGeneration: to}}}
}

func pinsCmd(digest string) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_SetPins{SetPins: &logv1.SetPinsOp{Pins: &logv1.Pins{
		Nixpkgs: "github:NixOS/nixpkgs/x", Lock: &logv1.Artifact{Digest: digest, Size: 9},
	}}}}
}

// reportBuilt reports the newest spec as built and running.
func (d *driver) reportBuilt(vm *logv1.VM, path string) *logv1.VM {
	o := observationOf(vm, logv1.Phase_PHASE_RUNNING)
	o.SpecGeneration, o.BuiltGeneration = vm.SpecGeneration, vm.SpecGeneration
	o.Runner = &logv1.Runner{StorePath: path, ClosureBytes: 7, Hypervisor: logv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR}
	d.sendReport(vm.Placement.NodeId, o)
	return d.VM(vm.Name)
}

func (d *driver) referenceCount(digest string) uint32 { return d.Artifact(digest).References }

// The next host fetches a recorded runner instead of building it again.
func TestRunnerIsRecordedAndMoves(t *testing.T) {
	d := newFleet(t)
	d.must(t, pinsCmd(lock1))
	vm := d.must(t, createCmd("web", inlineSpec("{ }", 100)))
	if vm.Pins.GetLock().GetDigest() != lock1 || vm.SpecGeneration != 1 {
		t.Fatal(vm)
	}
	vm = d.reportBuilt(vm, "/nix/store/a")
	home := vm.Placement.NodeId
	if vm.Runner.GetStorePath() != "/nix/store/a" || len(vm.Runner.Nodes) != 1 || vm.Runner.Nodes[0] != home {
		t.Fatal(vm.Runner)
	}
	n := d.Node(home)
	d.applyNext(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{WaitedNs: math.MaxInt64, NodeId: home, Epoch: n.Host.Epoch, Term: d.term}}})
	vm = d.VM("web")
	if vm.Placement == nil || vm.Placement.NodeId == home {
		t.Fatal("it was not placed again", vm)
	}
	_, list := d.Assignments(vm.Placement.NodeId, 0)
	if a := list[0]; a.Runner.GetStorePath() != "/nix/store/a" || len(a.RunnerAddresses) != 1 || a.RunnerAddresses[0] != n.Address {
		t.Fatal("the new host is not told where the runner is", a)
	}
	// The host that comes back after another loss is preferred: it has the runner.
	vm = d.reportBuilt(vm, "/nix/store/a")
	second := vm.Placement.NodeId
	d.bootHost(home)
	f := defaultFacts()
	f.Nix = true
	d.applyNext(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: home, BootId: "b", Epoch: d.Node(home).Host.Epoch, Facts: f}}})
	d.applyNext(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{WaitedNs: math.MaxInt64, NodeId: second, Epoch: d.Node(second).Host.Epoch, Term: d.term}}})
	if got := d.VM("web").GetPlacement().GetNodeId(); got != home {
		t.Errorf("placed on node %d, and node %d has the runner", got, home)
	}
}

func TestUpdateAndRollback(t *testing.T) {
	d := newFleet(t)
	d.must(t, pinsCmd(lock1))
	vm := d.reportBuilt(d.must(t, createCmd("web", inlineSpec("{ a = 1; }", 500))), "/nix/store/a")
	d.must(t, pinsCmd(lock2))
	if vm.Pins.Lock.Digest != lock1 {
		t.Fatal("new pins changed a VM that is there")
	}

	// An update that does not affect the build keeps the runner and the pins.
	labelled := clone(vm.Spec)
	labelled.Labels = map[string]string{"a": "b"}
	vm = d.must(t, updateCmd("web", labelled))
	if vm.SpecGeneration != 2 || vm.Runner.GetStorePath() != "/nix/store/a" || vm.Pins.Lock.Digest != lock1 {
		t.Fatal(vm)
	}

	vm = d.must(t, updateCmd("web", inlineSpec("{ a = 2; }", 1000)))
	node := d.Node(vm.Placement.NodeId)
	if vm.SpecGeneration != 3 || vm.Runner != nil || vm.Pins.Lock.Digest != lock2 || node.Host.Allocated.MemoryMib != 1000 {
		t.Fatal(vm, node)
	}
	_, list := d.Assignments(node.Id, 0)
	if f := list[0].Fallback; f.GetSpecGeneration() != 2 || f.Runner.GetStorePath() != "/nix/store/a" {
		t.Fatal("there is nothing to fall back on", list[0])
	}
	if d.referenceCount(lock1) != 2 || d.referenceCount(lock2) != 2 { // lock1: two old generations; lock2: the current spec and the pins
		t.Fatal(d.referenceCount(lock1), d.referenceCount(lock2))
	}
	d.reportBuilt(vm, "/nix/store/b")

	// After a rollback to a smaller spec, the larger reservation stays until that spec runs.
	vm = d.must(t, rollbackCmd("web", 0))
	node = d.Node(vm.Placement.NodeId)
	if vm.SpecGeneration != 4 || vm.Runner.GetStorePath() != "/nix/store/a" || vm.Spec.Labels["a"] != "b" || node.Host.Allocated.MemoryMib != 1000 {
		t.Fatal(vm, node)
	}
	vm = d.reportBuilt(vm, "/nix/store/a")
	if m := d.Node(vm.Placement.NodeId).Host.Allocated.MemoryMib; m != 500 || vm.Placement.MemoryMib != 500 {
		t.Fatal("the memory of the spec before is still held:", m)
	}
	if h := d.History("web"); len(h) != 2 || h[0].SpecGeneration != 1 || h[1].SpecGeneration != 3 {
		t.Fatal(h)
	}
	d.mustRefuse(t, rollbackCmd("web", 2), "spec generation 2 of the VM web does not exist")

	for range 9 {
		vm = d.must(t, rollbackCmd("web", 0))
	}
	for i := range 9 {
		vm = d.must(t, updateCmd("web", inlineSpec("{ b = "+string(rune('0'+i))+"; }", 500)))
	}
	if h := d.History("web"); len(h) != keptGenerations {
		t.Fatal(len(h))
	}
	d.must(t, &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "web"}}})
	o := observationOf(d.VM("web"), 0)
	o.Removed = true
	d.sendReport(vm.Placement.NodeId, o)
	if d.VM("web") != nil || len(d.History("web")) != 0 || d.referenceCount(lock1) != 0 || d.referenceCount(lock2) != 1 {
		t.Fatal("a deleted VM left something", d.referenceCount(lock1), d.referenceCount(lock2))
	}
}

func TestInvalidUpdateChangesNothing(t *testing.T) {
	d := newFleet(t)
	d.mustRefuse(t, updateCmd("web", inlineSpec("{ }", 500)), "found no VM")
	spec := inlineSpec("{ }", 500)
	spec.GetNixos().Volumes = []*logv1.Volume{{Kind: &logv1.Volume_Root{Root: &logv1.RootVolume{SizeMib: 100}}}}
	d.must(t, createCmd("web", spec))
	before := proto.Clone(d.VM("web"))
	larger := clone(spec)
	larger.GetNixos().Volumes[0].GetRoot().SizeMib = 200
	d.mustRefuse(t, updateCmd("web", larger), "can't be changed")
	d.mustRefuse(t, updateCmd("web", createOp("web", 100, 1).GetCreateVm().Spec), "can't change the kind")
	d.mustRefuse(t, updateCmd("web", inlineSpec("{ }", 5000)), "2048 MiB of free memory, and 5000 are needed")
	d.mustRefuse(t, rollbackCmd("web", 0), "has no earlier spec")
	d.mustRefuse(t, pinsCmd(strings.Repeat("3", 64)), "does not have the file")
	if !proto.Equal(before, d.VM("web")) {
		t.Fatal("a refusal changed the VM")
	}
	d.must(t, createOp("p", 100, 1))
	d.mustRefuse(t, &logv1.Command{Op: &logv1.Command_BuildVm{BuildVm: &logv1.BuildVMOp{Name: "p"}}}, "is not built by Nix")
}

func TestPrebuildPreparesOtherHosts(t *testing.T) {
	d := newFleet(t)
	spec := inlineSpec("{ }", 100)
	spec.Prebuild = 5
	vm := d.reportBuilt(d.must(t, createCmd("web", spec)), "/nix/store/a")
	if len(vm.PreparedNodes) != 2 {
		t.Fatal("two other hosts could hold it ready", vm.PreparedNodes)
	}
	for _, id := range vm.PreparedNodes {
		p := d.Preparations(id)
		if len(p) != 1 || p[0].Uid != vm.Uid || len(p[0].Addresses) == 0 || d.Node(id).Host.PrepareRevision == 0 {
			t.Fatal(p)
		}
		held := []*logv1.Prepared{{Uid: vm.Uid, StorePath: "/nix/store/a"}}
		if len(d.Unrecorded(id, held)) != 1 {
			t.Fatal("it is news")
		}
		n := d.Node(id)
		d.applyNext(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: id, BootId: n.Host.BootId, Epoch: n.Host.Epoch, Prepared: held}}})
		if len(d.Unrecorded(id, held)) != 0 {
			t.Fatal("it was recorded")
		}
	}
	if len(d.VM("web").Runner.Nodes) != 3 {
		t.Fatal(d.VM("web").Runner)
	}
	none := uint32(0)
	ready := vm.PreparedNodes
	vm = d.must(t, &logv1.Command{Op: &logv1.Command_BuildVm{BuildVm: &logv1.BuildVMOp{Name: "web", Prebuild: &none}}})
	if len(vm.PreparedNodes) != 0 || len(d.Preparations(ready[0])) != 0 || d.Node(ready[0]).Host.PrepareRevision != d.Revision() {
		t.Fatal("they still hold it", vm)
	}
	// A refresh builds again with the current pins.
	vm = d.must(t, &logv1.Command{Op: &logv1.Command_BuildVm{BuildVm: &logv1.BuildVMOp{Name: "web", Refresh: true}}})
	if !vm.Fresh || vm.Runner != nil || vm.SpecGeneration != 2 {
		t.Fatal(vm)
	}
	if vm = d.reportBuilt(vm, "/nix/store/b"); vm.Fresh {
		t.Fatal("it would be built again on the next host")
	}
}

// Updating a stopped, unplaced VM releases its prebuilt runners immediately, not at the next build.
func TestUpdateReleasesPrebuiltRunners(t *testing.T) {
	d := newFleet(t)
	spec := inlineSpec("{ }", 100)
	spec.Prebuild = 1
	vm := d.reportBuilt(d.must(t, createCmd("web", spec)), "/nix/store/a")
	ready := vm.PreparedNodes[0]
	d.must(t, &logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "web"}}})
	d.fenceHost(vm.Placement.NodeId, false)
	if vm = d.VM("web"); vm.Placement != nil || len(d.Preparations(ready)) != 1 {
		t.Fatal("it should have no host, and be held ready", vm)
	}
	next := inlineSpec("{ x = 1; }", 100)
	next.Prebuild = 1
	d.must(t, updateCmd("web", next))
	if len(d.Preparations(ready)) != 0 || d.Node(ready).Host.PrepareRevision != d.Revision() {
		t.Fatal("the host is not told that its list is another", d.Preparations(ready))
	}
}

// Two clients update the same generation. The second is refused, and overwrites nothing.
func TestStaleUpdateIsRefused(t *testing.T) {
	d := newFleet(t)
	vm := d.must(t, createCmd("web", inlineSpec("{ }", 100)))
	change := func(memory uint64, uid string, generation uint32) *logv1.Command {
		cmd := updateCmd("web", inlineSpec("{ }", memory))
		cmd.GetUpdateVm().Uid, cmd.GetUpdateVm().SpecGeneration = uid, generation
		return cmd
	}
	d.must(t, change(200, vm.Uid, vm.SpecGeneration))
	d.mustRefuse(t, change(300, vm.Uid, vm.SpecGeneration), "has spec generation 2 now")
	d.mustRefuse(t, change(300, "1-999", 0), "was deleted and created again")
	if m := d.VM("web").Spec.MemoryMib; m != 200 {
		t.Fatal("it was overwritten:", m)
	}
	d.must(t, change(300, vm.Uid, 2))
}

func TestUpdateCanLimitADisk(t *testing.T) {
	disk := func(l *logv1.DiskLimit) *logv1.VMSpec {
		return &logv1.VMSpec{Source: &logv1.VMSpec_Image{Image: &logv1.Image{Disks: []*logv1.Disk{{Name: "a", SizeMib: 1, Limit: l}}}}}
	}
	if err := checkDisksKept(disk(nil), disk(&logv1.DiskLimit{OpsPerSecond: 9})); err != nil {
		t.Error(err)
	}
}
