package cluster

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestVerdictsIgnoreOwnReservation(t *testing.T) {
	spec := flakeWithPorts(3, 300, 100, 8080)
	s := webScene(t, spec)
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{VcpuOvercommitMilli: 1000}})
	s.addVM("db", statefulSpec(onlyOn("ant")))
	s.changeFacts("ant", fields{"Capacity": &logv1.Resources{Vcpus: 6, MemoryMib: 600, DiskMib: 200}})
	e, _ := s.Explain("web", 0)
	wantFields(t, e, fields{"Vm": s.VM("web"), "Revision": s.index, "Verdicts": []*logv1.Verdict{
		{NodeId: s.id("ant"), Node: "ant", Fits: true, Chosen: true, Load: 1e6}, {NodeId: s.id("bee"), Node: "bee", Fits: true},
	}})
	s.changeFacts("ant", fields{"Capacity": &logv1.Resources{Vcpus: 5, MemoryMib: 599, DiskMib: 199}})
	s.wantReasons("web", 0, text.HostCPUs.With(2, 3, ""), text.HostMemory.With(299, 300, ""), text.HostDisk.With(99, 100, ""))
	s.addVM("proxy", spec)
	s.changeFacts("bee", fields{"Capacity.MemoryMib": 400})
	s.wantReasons("web", 1, text.HostPortTaken.With("8080/tcp", "proxy"), text.HostMemory.With(100, 300, ""))
	_, err := s.Explain("none", 0)
	wantProto(t, err, text.Error(codeNotFound, "", text.VMNotFound, "none"))
}

// wantReasons checks the verdict on the nth host.
func (s scene) wantReasons(vm string, n int, want ...string) {
	s.t.Helper()
	e, _ := s.Explain(vm, 0)
	wantEqual(s.t, text.Sentence(clauses(e.Verdicts[n].Reasons...)), text.Sentence(clauses(want...)))
	wantEqual(s.t, e.Verdicts[n].Fits, len(want) == 0)
}

func TestDisksOnUnresponsiveHostRuleOutOthers(t *testing.T) {
	for spec, want := range map[*logv1.VMSpec][]string{
		withDisks(wait, "data"): {text.LocalElsewhere.With("disks", "ant")}, withDisks(replace, "data"): nil, withDisks(wait): nil,
	} {
		s := webScene(t, spec)
		s.suspect("ant", true)
		s.wantReasons("web", 0, text.HostNotHeard.With())
		s.wantReasons("web", 1, want...)
		s.loseHost("ant")
		s.addVM("db", statelessSpec(onlyOn("cat")))
		s.wantSummary("db", text.WaitsForHost.With(0, 1))
	}
}

func TestSummaryNamesMostImportantCondition(t *testing.T) {
	s := webScene(t, statelessSpec())
	placed := text.PlacedMostFree.With("ant", s.VM("web").Placement.Incarnation.Index)
	crash := &logv1.Failure{Attempt: 3, Reason: "Crashed", Message: "first\nsecond", Time: &timestamppb.Timestamp{Seconds: 60}}
	const minute = "1970-01-01 00:01:00 UTC"
	for _, c := range []struct {
		more fields
		want string
	}{
		{fields{"Status.LastFailure": crash, "Status.Attempt": 3}, ""},
		{fields{"Status.Attempt": 4, "Paused": true}, text.PausedUntilResume.With("web")},
		{fields{"PauseSession": 5}, text.PausedWhileBackedUp.With()},
		{fields{"Paused": false, "PauseSession": 0}, text.RestartedBecause.With(minute, 3, "Crashed: first")},
		{fields{"Status.LastFailure.Reason": "Unhealthy", "HostLoss.Time.Seconds": 59}, text.RestartedBecause.With(minute, 3, "first")},
		{fields{"HostLoss.Node": "bee", "HostLoss.Time.Seconds": 60}, text.EarlierHostLost.With("bee", " at "+minute)},
		{fields{"HostLoss.Node": "ant", "Status.Failures": 2}, text.HostReturnedRestarted.With(" at " + minute)},
		{fields{"Status.Failures": 3, "Status.ExitCode": 9, "Run": false}, ""},
		{fields{"Run": true}, text.InCrashLoop.With(3, text.WithExitCode.With(9), "web")},
		{fields{"Status.Reason": diskFull, "Status.Message": "full"}, text.PausedBecause.With("full")},
		{fields{"Placement.Held": true}, text.StoppedUntilRestore.With("ant")},
		{fields{"Placement.Leaving": true}, text.LeavesItDrained.With()},
		{fields{"Placement.UnlessRun": true}, text.TriedElsewhere.With()},
		{fields{"Migration.State": logv1.MigrationState_MIGRATION_STATE_LEAVING}, text.LeavesIt.With()},
	} {
		s.editVM("web", c.more)
		s.wantSummary("web", strings.TrimSuffix(clauses(placed, c.want), "; "))
	}
	s.editVM("web", fields{"Placement": nil, "HostLoss.Time": nil, "Status": nil})
	s.editNode("ant", fields{"Cordoned": true})
	s.wantSummary("web", text.WaitsForHost.With(1, 2), text.EarlierHostLost.With("ant", ""))
}

func TestSummaryNamesDataThatDecidesTheHost(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.requestVolume("store", 30, "bee")
	s.requestCordon("bee", true)
	what := s.vmNeed(s.addVM("web", specWithVolumes("store"))).Local[0].What
	s.wantSummary("web", text.WaitsForHostWith.With("bee", what, 0, 2))
	s.requestCordon("bee", false)
	s.wantSummary("web", text.PlacedForLocal.With("bee", s.index, what))
}
