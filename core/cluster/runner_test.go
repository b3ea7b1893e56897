package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The runner includes its QEMU, so the versions on the hosts don't matter.
func TestMigratableNixRunnerMigratesLive(t *testing.T) {
	s := webScene(t, systemSpec())
	s.changeFacts("ant", fields{"Hypervisors.1.Version": "8"})
	s.changeFacts("bee", fields{"Hypervisors.1.Version": "9"})

	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.wantVM("web", fields{"Migration.To": "bee", "Migration.State": preparing})
}

func TestLiveMigrationPrefersAHostThatNeedNotFetchTheRunner(t *testing.T) {
	s := newScene(t, "ant", "bee", "cat")
	s.runVM("web", edited(systemSpec(), fields{"Prebuild": 2}))
	s.reportRoots("cat") // bee has not fetched the runner yet

	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.wantVM("web", fields{"Migration.To": "cat"})
	wantFields(t, s.assigned("cat", "web"), fields{"Runner.StorePath": "/nix/store/web", "RunnerAddresses": nil})
}

func TestReportedRunnerCanPreventALiveMigration(t *testing.T) {
	for _, c := range []struct {
		name                  string
		reported              fields
		wantWords, wantAdvice string
	}{
		{"a VM without a runner stays", withoutBuild, "the VM is being built", "shows when"},
		{"a runner that is tied to its host stays", fields{"Runner.Stays": "it uses devices of its host"}, "it uses devices of its host", "--offline"},
		{"a runner with Firecracker stays although the spec names QEMU", fields{"Runner.Hypervisor": kindFirecracker}, "Firecracker", "--offline"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newScene(t, "ant", "bee")
			s.accept(createCmd("web", systemSpec()))
			s.observe("web", c.reported)

			refusal := s.ignore(&logv1.MigrateVMOp{Name: "web"})
			wantRefused(t, refusal, c.wantWords)
			wantWords(t, refusal.Error.Advice, c.wantAdvice)
		})
	}
}

func TestNixRunnerDoesNotMigrateFromKVMToEmulation(t *testing.T) {
	s := webScene(t, systemSpec())
	s.changeFacts("ant", fields{"Kvm.Usable": true})
	s.changeFacts("bee", fields{"Kvm.Usable": false})
	s.refuseWith(&logv1.MigrateVMOp{Name: "web"}, "whether KVM is usable")
}

func TestReadOnlyFileOfTheHostPreventsALiveMigration(t *testing.T) {
	spec := systemSpec()
	spec.GetNixos().Disks = []*blixardv1.NixosDisk{{Path: "/srv/golden.raw", ReadOnly: true}}

	why, _ := vmspec.WhyNixNotLive(&logv1.VM{Spec: spec, Runner: &logv1.Runner{}})
	wantWords(t, why, "/srv/golden.raw")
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
