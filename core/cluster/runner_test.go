package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A VM built by Nix migrates live if its runner is migratable, preferably to a host that has the
// runner. The hosts' own hypervisor versions don't matter.
func TestMigratableNixRunnerMigratesLive(t *testing.T) {
	const qemu = blixardv1.Hypervisor_HYPERVISOR_QEMU
	s := nixScene(t)
	facts := func(n *logv1.Node, change func(*logv1.HostFacts)) {
		f := clone(n.Host.Facts)
		change(f)
		s.reportFrom(n.Name, &logv1.HostReportOp{Facts: f})
	}
	for _, name := range []string{"n1", "n2", "n3"} {
		facts(s.NodeByName(name), func(f *logv1.HostFacts) {
			f.Hypervisors = []*logv1.HypervisorFact{{Hypervisor: qemu, Version: "of " + name}}
		})
	}
	spec := inlineSpec("{ }", 500)
	spec.Hypervisor = qemu
	spec.OnHostLoss = 1
	s.accept(createCmd("web", spec))
	stays := func(words, advice string) {
		t.Helper()
		e := s.request(&logv1.MigrateVMOp{Name: "web"}).GetError()
		if !strings.Contains(e.GetMessage(), words) || !strings.Contains(e.GetAdvice(), advice) {
			t.Fatalf("%q, %q; want %q, %q", e.GetMessage(), e.GetAdvice(), words, advice)
		}
	}
	built := func(r *logv1.Runner) {
		vm := s.VM("web")
		o := observationOf(vm, logv1.Phase_PHASE_RUNNING)
		o.SpecGeneration = vm.SpecGeneration
		o.BuiltGeneration = vm.SpecGeneration
		o.Runner = r
		s.sendReport(vm.Placement.Node, o)
	}
	s.observe("web", withoutBuild)
	stays("the VM is being built", "shows when")
	built(&logv1.Runner{StorePath: "/nix/store/2", Hypervisor: qemu, Stays: "it uses devices of its host"})
	stays("it uses devices of its host", "--offline")
	built(&logv1.Runner{StorePath: "/nix/store/3", Hypervisor: blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER})
	stays("Firecracker", "--offline") // the runner's hypervisor takes precedence
	built(&logv1.Runner{StorePath: "/nix/store/4", Hypervisor: qemu})
	holder := s.Node(s.VM("web").PreparedNodes[0])
	s.reportRoots(holder.Name)
	if why, _ := s.whyNotLive(s.VM("web"), ""); why != "" {
		t.Fatal(why)
	}
	if r := s.request(&logv1.MigrateVMOp{Name: "web"}); r.Error != nil || r.GetVm().GetMigration().GetTo() != holder.Name {
		t.Fatalf("it goes to %s (%v), and %s has what was built", r.GetVm().GetMigration().GetTo(), r.Error, holder.Name)
	}
	a := s.assigned(holder.Name, "web")
	if a.GetRunner().GetStorePath() != "/nix/store/4" || len(a.RunnerAddresses) != 0 {
		t.Errorf("the target gets %v, with the sources %v", a.GetRunner(), a.RunnerAddresses)
	}
	s.request(&logv1.CancelMigrationOp{Name: "web"})
	s.observeOther("web", asRemoved)
	s.observe("web", withoutBuild)
	// KVM still depends on the host.
	for _, name := range []string{"n1", "n2", "n3"} {
		facts(s.NodeByName(name), func(f *logv1.HostFacts) {
			f.Kvm = &logv1.KVM{Usable: name == s.VM("web").Placement.Node}
		})
	}
	s.observe("web", withoutBuild)
	if e := s.request(&logv1.MigrateVMOp{Name: "web"}).GetError(); !strings.Contains(e.GetMessage(), "whether KVM is usable") {
		t.Errorf("%q", e.GetMessage())
	}
	// A volume that is a file of the host prevents the migration.
	own := inlineSpec("{ }", 500)
	own.Hypervisor = qemu
	own.GetNixos().Disks = []*blixardv1.NixosDisk{{Path: "/srv/golden.raw", ReadOnly: true}}
	vm := &logv1.VM{Spec: own, Runner: &logv1.Runner{}}
	if why, _ := vmspec.WhyNixNotLive(vm); !strings.Contains(why, "/srv/golden.raw") {
		t.Errorf("%q", why)
	}
}

func TestHostWithRunnerNeedsFreePort(t *testing.T) {
	s := nixScene(t)
	spec := flakeWithPorts(1, 100, 0, 80)
	s.runVM("first", spec)
	taken := s.VM("first").Placement.NodeId
	second := &logv1.VM{Uid: "1-99", Spec: s.VM("first").Spec, Runner: s.VM("first").Runner}
	if id, _, ok := s.chooseHost(second, s.specNeed(second.Spec)); !ok || id == taken {
		t.Errorf("chose host %d, and the port is in use on host %d", id, taken)
	}
}

func TestRunnerOfCurrentSpecIsRecorded(t *testing.T) {
	s := webScene(t, systemSpec())
	s.accept(&logv1.BuildVMOp{Name: "web", Refresh: true})
	s.observe("web", fields{"BuiltGeneration": 1})
	s.observe("web", fields{"Runner.StorePath": ""})
	s.wantVM("web", fields{"Runner": nil, "Fresh": true})
	s.observe("web", fields{"Runner.StorePath": "/nix/store/other"})
	s.wantVM("web", fields{"Runner.StorePath": "/nix/store/other", "Fresh": false})
	s.wantHolders("/nix/store/other", "ant")
}

func TestPrebuildHostsAreSuitableAndStable(t *testing.T) {
	s := newScene(t, "ant", "bee", "cat", "dog", "eel")
	s.changeFacts("bee", fields{"Nix": false})
	s.addVM("load", statelessSpec(onlyOn("cat")))
	s.runVM("web", systemSpec())
	prebuild := func(n uint32) { s.accept(&logv1.BuildVMOp{Name: "web", Prebuild: &n}) }
	s.wantStandbys("web", "dog")

	prebuild(4)
	s.wantStandbys("web", "cat", "dog", "eel")
	s.accept(&logv1.RemoveNodeOp{Name: "dog"})
	prebuild(2)
	s.wantStandbys("web", "cat", "eel")

	// Of too many standbys, the one that has the system stays.
	s.reportRoots("eel")
	prebuild(1)
	s.wantStandbys("web", "eel")

	s.fence("ant", epochFenced)
	s.wantHost("web", "eel")
	s.wantStandbys("web", "cat")
}

func TestEmptiestHostWithRunnerIsPreferred(t *testing.T) {
	for loaded, want := range map[string]string{"cat": "dog", "dog": "cat"} {
		s := newScene(t, "ant", "bee", "cat", "dog")
		s.runVM("web", edited(systemSpec(), fields{"Prebuild": 3}))
		s.addVM("load", statelessSpec(onlyOn(loaded)))
		s.reportRoots(loaded)
		wantEqual(t, s.DrainMoves(false, s.NodeByName("ant"))[0].Node, loaded)
		s.reportRoots(want)
		wantFields(t, s.fork().accept(&logv1.MigrateVMOp{Name: "web", To: "bee"}).GetVm(), fields{"Migration.To": "bee"})
		s.observe("web", fields{"Phase": vmStarting})
		wantEqual(t, s.DrainMoves(false, s.NodeByName("ant"))[0].Node, want)
		s.fence("ant", epochFenced)
		s.wantHost("web", want)
	}
}

func TestPinsApplyToNewSystems(t *testing.T) {
	s := newScene(t, "ant")
	bad := &logv1.Pins{Nixpkgs: "\n"}
	pins := &logv1.Pins{Lock: aKernel}
	wantProto(t, s.ignore(&logv1.SetPinsOp{Pins: bad}).Error, vmspec.ValidatePins(bad))
	wantEqual(t, s.ignore(pinsCmd(lock1)).Error != nil, true)
	s.accept(&logv1.SetPinsOp{Pins: pins})
	s.wantEvents(event{"PinsSet", "", "", text.PinsSet.With()})
	wantFields(t, s.addVM("image", statelessSpec()), fields{"Pins": nil})
	s.addVM("web", systemSpec())
	s.accept(&logv1.SetPinsOp{Pins: &logv1.Pins{}})
	wantFields(t, s.assigned("ant", "web"), fields{"Pins": pins, "Artifacts.0": aKernel})
}

func TestPrebuildHostHasFreeInterfacesAndPorts(t *testing.T) {
	tap := systemSpec()
	tap.Interfaces = []*blixardv1.Interface{{Kind: &blixardv1.Interface_Tap{Tap: &blixardv1.TapInterface{Name: "tap0"}}}}
	for _, spec := range []*blixardv1.VMSpec{tap, forwardingSpec(80)} {
		s := newScene(t, "ant", "bee", "cat")
		for _, host := range []string{"ant", "cat"} { // the VM's own port is not a conflict
			s.changeFacts(host, fields{"PortSpace": "shared"})
		}
		s.addVM("rival", edited(spec, onlyOn("bee")))
		s.runVM("web", edited(spec, fields{"Prebuild": 2}))
		s.wantVM("web", fields{"PreparedNodes": []uint64{s.id("cat")}})
	}
}

func TestUnplacedVMKeepsItsSystemOnTwoHosts(t *testing.T) {
	s := newScene(t, "ant", "bee", "cat")
	s.runVM("web", edited(systemSpec(), fields{"OnHostLoss": replace}))
	s.accept(&logv1.PowerOp{Name: "web"})
	s.fence("ant", epochFenced)
	s.wantHost("web", "")
	s.wantStandbys("web", "bee", "cat")
}

func TestPrebuildHostGetsNewAddressOfHolder(t *testing.T) {
	s := webScene(t, edited(systemSpec(), fields{"Prebuild": 1}))
	s.apply(&logv1.SetAddressOp{NodeId: s.id("ant"), Address: "ant:2"})
	s.wantNode("bee", fields{"Host.RootRevision": s.index})
	wantValues(t, s.DesiredRoots(s.id("bee"))[0].Addresses, "ant:2")

	s.apply(&logv1.RestoreOp{NodeId: FirstID, Node: &logv1.AddNodeOp{Name: "server", Address: "server:1", Server: true, MaxClusterVersion: MaxClusterVersion}})
	s.wantNode("bee", fields{"Host.RootRevision": s.index})
}

func TestRunnerHypervisorAppliesWithoutWrittenSpec(t *testing.T) {
	s := webScene(t, systemSpec())
	s.editVM("web", fields{"WrittenSpec": nil})
	s.observe("web", fields{"Runner.StorePath": "/nix/store/other", "Runner.Hypervisor": blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER})
	if e := s.request(&logv1.MigrateVMOp{Name: "web"}).GetError(); !strings.Contains(e.GetMessage(), "Firecracker") {
		t.Errorf("got %v, want a refusal that names Firecracker", e)
	}
}

func TestSourceOfAMoveBecomesAPrebuildHost(t *testing.T) {
	s := webScene(t, systemSpec())
	s.accept(&logv1.MigrateVMOp{Name: "web", To: "bee"})
	s.advanceTo(switched)
	s.wantStandbys("web", "ant")
}

// Seed 2015708: the VM stayed on the list of its own host.
func TestPlacementForAMoveChoosesPrebuildHosts(t *testing.T) {
	spec := edited(flakeWithVolumes(0, "a.img"), fields{"OnHostLoss": replace, "Prebuild": 1})
	s := webScene(t, spec)
	s.stopVM("web")
	s.fence("ant", epochFenced)
	s.apply(s.bootOf("ant", "boot-ant", "dmi:ant"))
	s.wantHost("web", "")
	s.followHosts()
	s.wantStandbys("web", "ant", "bee")

	s.accept(&logv1.MigrateVMOp{Name: "web", To: "bee", Offline: true})
	s.wantStandbys("web", "bee")
}
