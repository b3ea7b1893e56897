package cluster

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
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
func (s *scene) wantReasons(vm string, n int, want ...string) {
	s.t.Helper()
	e, _ := s.Explain(vm, 0)
	wantEqual(s.t, text.Sentence(clauses(e.Verdicts[n].Reasons...)), text.Sentence(clauses(want...)))
	wantEqual(s.t, e.Verdicts[n].Fits, len(want) == 0)
}

func TestDisksOnUnresponsiveHostRuleOutOthers(t *testing.T) {
	for spec, want := range map[*blixardv1.VMSpec][]string{
		withDisks(wait, "data"): {text.LocalElsewhere.With("disks", "ant")}, withDisks(replace, "data"): nil, withDisks(wait): nil,
	} {
		s := webScene(t, spec)
		s.suspect("ant", true)
		s.wantReasons("web", 0, text.HostNotResponding.With())
		s.wantReasons("web", 1, want...)
		s.loseHost("ant")
		s.addVM("db", statelessSpec(onlyOn("cat")))
		s.wantSummary("db", "the VM waits for a host; 0 of 1 are suitable now")
	}
}

func TestSummaryNamesMostImportantCondition(t *testing.T) {
	s := webScene(t, statelessSpec())
	placed := placedOnEmptiest("ant")
	crash := &logv1.Failure{Attempt: 3, Reason: "Crashed", Message: "first\nsecond", Time: &timestamppb.Timestamp{Seconds: 60}}
	const minute = "1970-01-01 00:01:00 UTC"
	for _, c := range []struct {
		more fields
		want string
	}{
		{fields{"Status.LastFailure": crash, "Status.Attempt": 3}, ""},
		{fields{"Status.Attempt": 4, "Paused": true}, "the VM is paused until 'blixard vm resume web'"},
		{fields{"Paused": false}, fmt.Sprintf("the VM was restarted at %s, because attempt 3 had ended: Crashed: first", minute)},
		{fields{"Status.LastFailure.Reason": "Unhealthy", "HostLoss.Time.Seconds": 59}, fmt.Sprintf("the VM was restarted at %s, because attempt 3 had ended: first", minute)},
		{fields{"HostLoss.Node": "bee", "HostLoss.Time.Seconds": 60}, "the earlier host bee was lost at " + minute},
		{fields{"HostLoss.Node": "ant", "Status.Failures": 2}, fmt.Sprintf("the host was lost at %s, and has restarted the VM after its return", minute)},
		{fields{"Status.Failures": 3, "Status.ExitCode": 9, "Run": false}, ""},
		{fields{"Run": true}, "the VM is in a crash loop: it has failed 3 times in a row, each time within a minute, " +
			"so the delay before each restart grows to at most 5 minutes; the last time it ended with exit code 9; " +
			"'blixard vm get web' shows the failure, and 'blixard logs web' its last output"},
		{fields{"Status.Reason": vocab.DiskFull, "Status.Message": "full"}, "the VM is paused: full"},
		{fields{"Placement.Held": true}, "this host is drained, and the VM stays stopped there until 'blixard node uncordon ant'"},
		{fields{"Placement.Leaving": true}, "the VM is leaving this host, which is being drained, and starts on another one"},
		{fields{"Placement.UnlessRun": true}, "the VM did not start there, and another host tries"},
		{fields{"Migration.State": logv1.MigrationState_MIGRATION_STATE_LEAVING}, "the VM is leaving this host, and starts on another one"},
	} {
		s.editVM("web", c.more)
		s.wantSummary("web", strings.TrimSuffix(clauses(placed, c.want), "; "))
	}
	s.editVM("web", fields{"Placement": nil, "HostLoss.Time": nil, "Status": nil})
	s.editNode("ant", fields{"Cordoned": true})
	s.wantSummary("web", "the VM waits for a host; 1 of 2 are suitable now", "the earlier host ant was lost")
}

func TestSummaryNamesDataThatDecidesTheHost(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.request(volumeOp("store", 30, "bee"))
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: true})
	what := s.vmNeed(s.addVM("web", specWithVolumes("store"))).Local[0].What
	s.wantSummary("web", fmt.Sprintf("the VM waits for bee, which has its %s; 0 of 2 hosts are suitable now", what))
	s.request(&logv1.CordonOp{Name: "bee", Cordoned: false})
	s.wantSummary("web", fmt.Sprintf("the VM was placed on bee, which has its %s", what))
}

// placedOnEmptiest returns the usual beginning of the summary of a placed VM.
func placedOnEmptiest(host string) string {
	return fmt.Sprintf("the VM was placed on %s, the suitable host with the most free resources", host)
}
