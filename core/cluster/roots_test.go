package cluster

import (
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// reportRoots reports that a host holds all its desired roots, except the missing ones.
func (s *scene) reportRoots(host string, missing ...*logv1.MissingRoot) {
	s.reportFrom(host, &logv1.HostReportOp{Roots: &logv1.RootReport{Revision: s.node(host).Host.RootRevision, Missing: missing}})
}

// followHosts applies the standbys that the leader must propose within a second. Nothing may be due afterwards.
func (s *scene) followHosts() {
	s.t.Helper()
	names, _ := s.DueStandbys("")
	s.apply(&logv1.PlaceOp{StandbysOf: names})
	names, _ = s.DueStandbys("")
	wantEqual(s.t, len(names), 0)
}

func (s *scene) wantHosts(ids []uint64, want []string) {
	s.t.Helper()
	var names []string
	for _, id := range ids {
		names = append(names, s.nameOf(id))
	}
	wantEqual(s.t, strings.Join(names, " "), strings.Join(want, " "))
}

func (s *scene) wantStandbys(vm string, hosts ...string) {
	s.t.Helper()
	s.wantHosts(s.VM(vm).PreparedNodes, hosts)
}

func (s *scene) wantHolders(path string, hosts ...string) {
	s.t.Helper()
	s.wantHosts(s.Holders(path), hosts)
}

// wantRoots compares the desired roots of a host with the names of paths in the store.
func (s *scene) wantRoots(host string, want ...string) {
	s.t.Helper()
	var names []string
	for _, root := range s.DesiredRoots(s.id(host)) {
		names = append(names, strings.TrimPrefix(root.StorePath, "/nix/store/"))
	}
	wantEqual(s.t, strings.Join(names, " "), strings.Join(want, " "))
}

// movableFlake returns a flake that fails over without copies. Its system is /nix/store/VERSION.
func movableFlake(version, source string) *blixardv1.VMSpec {
	spec := flakeWithPorts(1, 100, 0)
	spec.OnHostLoss = replace
	flake := spec.GetFlake()
	flake.StorePath = "/nix/store/" + version
	flake.Derivation = flake.StorePath + ".drv"
	flake.SourceNode = source
	return spec
}

// build reports that web's host has built its newest flake, and runs a generation.
func (s *scene) build(running uint32) {
	s.observe("web", fields{"Runner.StorePath": s.VM("web").Spec.GetFlake().StorePath, "SpecGeneration": running})
}

// keptScene has web with the system v1 on ant, which its standby bee holds too.
func keptScene(t *testing.T, hosts ...string) *scene {
	s := newScene(t, append([]string{"ant", "bee"}, hosts...)...)
	s.addVM("web", movableFlake("v1", "ant"))
	s.build(1)
	s.reportRoots("bee")
	return s
}

func TestStandbyKeepsEachNamedSystem(t *testing.T) {
	s := keptScene(t)
	s.wantRoots("bee", "v1")

	// The system that runs stays while an update is built, and afterwards for a rollback.
	s.accept(updateCmd("web", movableFlake("v2", "ant")))
	s.wantRoots("bee", "v1", "v2", "v2.drv")
	s.build(2)
	s.wantRoots("bee", "v1", "v2")
	s.wantRoots("ant", "v1", "v2")

	for _, version := range []string{"v3", "v4", "v5", "v6", "v7"} {
		s.accept(updateCmd("web", movableFlake(version, "ant")))
		s.build(s.VM("web").SpecGeneration)
	}
	s.wantRoots("bee", "v2", "v3", "v4", "v5", "v6", "v7")

	s.accept(&logv1.DeleteVMOp{Name: "web"})
	s.observe("web", asRemoved)
	s.wantRoots("ant")
	s.wantRoots("bee")
}

func TestUnbuiltUpdatesKeepTheLastBuiltSystem(t *testing.T) {
	s := keptScene(t)
	s.fence("ant", epochFenced) // bee has not reported yet which generation it starts
	for _, version := range []string{"v2", "v3", "v4", "v5", "v6", "v7", "v8"} {
		s.accept(updateCmd("web", movableFlake(version, "bee")))
	}
	wantEqual(t, s.assigned("bee", "web").Fallback.GetRunner().GetStorePath(), "/nix/store/v1")
	wantEqual(t, s.Holds(s.id("bee"), "/nix/store/v1"), true)
}

func TestSnapshotKeepsItsSystem(t *testing.T) {
	s := keptScene(t)
	s.accept(&logv1.CreateSnapshotOp{Name: "before", Vm: "web"})
	s.observe("web", fields{"Runner.StorePath": "/nix/store/v1", "Snapshots": []*logv1.SnapshotResult{{Uid: s.newUID(), Image: &logv1.SnapshotImage{}}}})
	for _, version := range []string{"v2", "v3", "v4", "v5", "v6", "v7"} {
		s.accept(updateCmd("web", movableFlake(version, "ant")))
		s.build(s.VM("web").SpecGeneration)
	}
	wantEqual(t, s.Root(s.id("bee"), "/nix/store/v1").GetUsers(), 1)

	s.accept(&logv1.DeleteVMOp{Name: "web"})
	s.observe("web", asRemoved)
	s.wantRoots("ant", "v1")
	s.wantRoots("bee", "v1")
}

func TestSourceNodeKeepsTheDerivationUntilOthersHaveIt(t *testing.T) {
	s := keptScene(t, "cat")
	unbuilt := &logv1.MissingRoot{StorePath: "/nix/store/v2"}
	s.accept(updateCmd("web", movableFlake("v2", "cat")))
	s.wantRoots("cat", "v2.drv")
	wantFields(t, s.assigned("ant", "web"), fields{"SourceAddress": "cat:1"})

	s.apply(&logv1.SetAddressOp{NodeId: s.id("cat"), Address: "cat:2"})
	wantFields(t, s.assigned("ant", "web"), fields{"SourceAddress": "cat:2", "Revision": s.index})

	s.reportRoots("cat")
	s.reportRoots("ant", unbuilt)
	s.wantRoots("cat", "v2.drv")
	s.reportRoots("bee", unbuilt)
	s.wantRoots("cat")
}

func TestHostMayCopyOnlyWhatItLacks(t *testing.T) {
	s := keptScene(t, "cat")
	s.accept(updateCmd("web", movableFlake("v2", "cat")))
	s.reportRoots("cat")
	mayCopy := func(host, from, name string) bool {
		return s.hostNeeds(s.id(host), s.id(from), access.TicketUse{Purpose: logv1.Purpose_PURPOSE_BUILD, Object: "/nix/store/" + name})
	}

	wantEqual(t, mayCopy("ant", "cat", "v2.drv"), true)
	wantEqual(t, mayCopy("bee", "cat", "v2.drv"), true)
	wantEqual(t, mayCopy("bee", "ant", "v2.drv"), false)
	wantEqual(t, mayCopy("cat", "ant", "v1"), false)
	wantEqual(t, mayCopy("ant", "cat", "other"), false)
}

func TestFormerKeeperReleasesOnlyAfterTheHandOver(t *testing.T) {
	s := keptScene(t, "cat")
	s.accept(&logv1.DrainOp{Name: "bee"})
	s.followHosts()
	s.wantStandbys("web", "cat")
	s.wantRoots("bee", "v1")
	wantValues(t, s.DesiredRoots(s.id("cat"))[0].Addresses, "ant:1", "bee:1")

	s.reportRoots("cat")
	s.wantRoots("bee")
	s.wantNode("bee", fields{"Host.RootRevision": s.index})
}

func TestDrainWaitsForTheHandOverOfSystems(t *testing.T) {
	s := keptScene(t, "cat")
	s.accept(updateCmd("web", movableFlake("v2", "ant")))
	s.build(2)
	s.reportRoots("bee")
	wantDone := func(isDone bool) {
		t.Helper()
		if isNeeded, _ := s.NeedsReplan(nil); isNeeded {
			s.apply(&logv1.PlaceOp{Replan: true})
		}
		wantEqual(t, s.node("bee").Drain.Done, isDone)
	}

	// The next standby is not even chosen yet.
	s.accept(&logv1.DrainOp{Name: "bee"})
	wantDone(false)

	// A rollback needs the earlier system too.
	s.followHosts()
	s.reportRoots("cat", &logv1.MissingRoot{StorePath: "/nix/store/v1"})
	wantDone(false)

	s.reportRoots("cat")
	wantDone(true)
}

func TestDrainEndsIfNoHostCanTakeASystem(t *testing.T) {
	s := keptScene(t)
	s.accept(&logv1.DrainOp{Name: "bee"})
	s.wantNode("bee", fields{"Drain.Done": true})
}

func TestStandbysFollowTheHosts(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("web", systemSpec())
	s.wantStandbys("web")

	s.addHost("bee")
	s.followHosts()
	s.wantStandbys("web", "bee")

	s.addHost("cat")
	s.suspect("bee", true)
	s.followHosts()
	s.wantStandbys("web", "cat")

	s.loseHost("cat")
	s.suspect("bee", false)
	s.followHosts()
	s.wantStandbys("web", "bee")
}

func TestHostThatCannotRunAVMIsItsLastResort(t *testing.T) {
	s := newScene(t, "ant", "bee", "cat")
	s.changeFacts("bee", fields{"Nix": false})
	s.runVM("web", edited(systemSpec(), onlyOn("ant"), fields{"Prebuild": 2}))
	s.wantStandbys("web", "cat")
}

func TestOnlyHostKeepsTheSystemOfAVMThatItHasLost(t *testing.T) {
	s := keptScene(t)
	s.loseHost("bee")
	s.fence("ant", epochFenced, epochOff)
	s.wantHost("web", "")
	s.wantRoots("ant", "v1")
}

func TestHostThatHasLostAPathFetchesItAgain(t *testing.T) {
	s := keptScene(t)
	s.reportRoots("ant", &logv1.MissingRoot{StorePath: "/nix/store/v1"})
	s.wantHolders("/nix/store/v1", "bee")
	wantFields(t, s.assigned("ant", "web"), fields{"RunnerAddresses": []string{"bee:1"}, "Revision": s.index})

	// The host keeps repeating the runner of its last build.
	s.build(1)
	s.wantHolders("/nix/store/v1", "bee")
}

func TestReportCountsOnlyForThePathsOfItsList(t *testing.T) {
	s := keptScene(t)
	earlier := &logv1.RootReport{Revision: s.node("bee").Host.RootRevision}
	s.accept(updateCmd("web", movableFlake("v2", "ant")))
	wantEqual(t, s.IsNewRootReport(s.id("bee"), earlier), false)
	wantEqual(t, s.IsNewRootReport(s.id("bee"), &logv1.RootReport{Revision: s.index + 1}), false)
	wantEqual(t, s.IsNewRootReport(s.id("bee"), &logv1.RootReport{Revision: s.index}), true)
}

func TestFailingStandbyGetsAHelper(t *testing.T) {
	s := newScene(t, "ant", "bee", "cat")
	s.runVM("web", systemSpec())
	s.reportRoots("bee", &logv1.MissingRoot{StorePath: "/nix/store/web", Error: "no space"})
	s.followHosts()
	s.wantStandbys("web", "bee", "cat")

	s.reportRoots("cat")
	s.followHosts()
	s.wantStandbys("web", "cat")
	s.wantRoots("bee")
}

func TestLastHolderIsNotRemoved(t *testing.T) {
	s := keptScene(t)
	s.reportRoots("ant", &logv1.MissingRoot{StorePath: "/nix/store/v1"})
	s.refuse(&logv1.RemoveNodeOp{Name: "bee"}, codePrecondition, text.NodeHasLastSystem, "bee", "web")

	s.reportRoots("ant")
	bee := s.id("bee")
	s.accept(&logv1.RemoveNodeOp{Name: "bee"})
	wantEqual(t, len(s.DesiredRoots(bee)), 0)
}

func TestFailoverBeforeAnUpdateIsCopied(t *testing.T) {
	for name, c := range map[string]struct {
		running   uint32
		fallsBack bool
	}{
		"an update that has never run gives way to the system that ran": {running: 1, fallsBack: true},
		"an update that has run is never undone":                        {running: 2},
	} {
		t.Run(name, func(t *testing.T) {
			s := keptScene(t)
			s.accept(updateCmd("web", movableFlake("v2", "ant")))
			s.build(c.running)
			wantEqual(t, s.HostLossRisk(s.VM("web")) == copies.NoSystem, !c.fallsBack)

			s.fence("ant", epochFenced)
			wantEqual(t, s.assigned("bee", "web").Fallback.GetRunner().GetStorePath() == "/nix/store/v1", c.fallsBack)
			wantEqual(t, slices.Contains(s.Holders("/nix/store/v2"), s.id("ant")), true)
		})
	}
}

func TestOverlongStorePathGetsNoRecord(t *testing.T) {
	s := webScene(t, systemSpec())
	s.observe("web", fields{"Runner.StorePath": "/" + strings.Repeat("a", 40_000)})
	s.wantRoots("ant")
}
