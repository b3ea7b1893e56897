package cluster

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// smallHostsScene returns a cluster with the named hosts, all of the same size.
func smallHostsScene(t testingT, names ...string) *scene {
	s := singleNodeScene(t)
	for _, name := range names {
		if s.NodeByName(name) == nil {
			s.request(&logv1.AddNodeOp{Name: name, Address: "a", Host: true, MaxClusterVersion: MaxClusterVersion})
		}
		n := s.NodeByName(name)
		s.apply(&logv1.HostBootOp{NodeId: n.Id, BootId: "b", Epoch: n.Host.Epoch, Facts: defaultFacts()})
	}
	return s
}

// reportStartFailure reports the nth failed start of a VM.
func (s *scene) reportStartFailure(name string, n uint32) {
	vm := s.VM(name)
	o := observationOf(vm, logv1.Phase_PHASE_FAILED)
	o.Reason = "StartFailed"
	o.Message = "no space left on device"
	o.Failures = n
	o.Attempt = n
	o.NeverRun = true
	s.sendReport(vm.Placement.Node, o)
}

func (s *scene) reportLeft(name string) {
	vm := s.VM(name)
	o := observationOf(vm, logv1.Phase_PHASE_DELETING)
	o.Removed = true
	o.NeverRun = true
	s.sendReport(vm.Placement.Node, o)
}

// failAndLeave reports that web has never started on its host, and that the host has removed it.
func (s *scene) failAndLeave() {
	s.reportStartFailure("web", startTries)
	s.reportLeft("web")
}

// lastHostScene returns a scene in which web has failed to start on ant and bee, and is placed on cat.
func lastHostScene(t *testing.T) *scene {
	s := newScene(t, "ant", "bee", "cat")
	s.addVM("web", statefulSpec())
	s.failAndLeave()
	s.failAndLeave()
	return s
}

func TestVMThatNeverStartedIsTriedOnOtherHosts(t *testing.T) {
	s := newScene(t, "ant", "bee", "cat")
	s.addVM("web", statefulSpec())
	s.wantHost("web", "ant")

	for _, next := range []string{"bee", "cat"} {
		s.failAndLeave()
		s.wantHost("web", next)
		s.wantNewDisk("data", next)
	}
}

func TestVMLeavesItsHostAfterTheSecondFailedStart(t *testing.T) {
	s := newScene(t, "ant", "bee")
	spec := s.addVM("web", statefulSpec()).Spec
	s.reportStartFailure("web", 1)
	s.wantVM("web", fields{"Placement.Leaving": false})

	s.reportStartFailure("web", 2)
	s.wantVM("web", fields{"Placement.Leaving": true})

	// The assignment keeps the spec, because the VM stays if it starts after all.
	wantFields(t, s.wantAssigned("web"), fields{"Remove": true, "UnlessRun": true, "Spec": spec})
}

func TestExplainNamesEachHostOnWhichAVMDidNotStart(t *testing.T) {
	const why = "did not start the VM (StartFailed: no space left on device)"
	s := lastHostScene(t)
	wantWords(t, s.explanation("web").Summary, "did not start on bee")
	wantWords(t, s.explanation("web").Summary, "no space left on device")

	s.wantReasons("web", 0, why) // ant
	s.wantReasons("web", 1, why) // bee
	s.wantReasons("web", 2)      // cat
}

func TestVMThatStartsNowhereStaysOnTheLastHost(t *testing.T) {
	s := lastHostScene(t)
	s.reportStartFailure("web", startTries)
	s.wantVM("web", fields{"Placement.Node": "cat", "Placement.Leaving": false, "Status.Phase": vmFailed})
}

// A VM that starts before its host receives the request to leave stays there.
func TestVMThatStartsAfterAllStays(t *testing.T) {
	s := smallHostsScene(t, "n1", "n2")
	s.request(createOp("a", 300, blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED))
	s.reportStartFailure("a", 2)
	vm := s.VM("a")
	s.sendReport(vm.Placement.Node, observationOf(vm, logv1.Phase_PHASE_RUNNING))
	now := s.VM("a")
	if now.Placement.Leaving || now.Status.Phase != logv1.Phase_PHASE_RUNNING || now.AssignmentRevision == vm.AssignmentRevision {
		t.Errorf("%v, %v", now.Placement, now.Status)
	}
}

// A VM with disks that were there before never leaves them because of a failure.
func TestVMWithDisksStaysThoughItFails(t *testing.T) {
	s := smallHostsScene(t, "n1", "n2")
	s.request(createOp("a", 300, blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED))
	vm := s.VM("a")
	o := observationOf(vm, logv1.Phase_PHASE_RUNNING)
	s.sendReport(vm.Placement.Node, o)
	o = observationOf(s.VM("a"), logv1.Phase_PHASE_FAILED)
	o.Failures = 5
	s.sendReport(vm.Placement.Node, o)
	if s.VM("a").Placement.Leaving {
		t.Error("it has run there, and leaves")
	}
}

// A VM whose disk is missing fails each start, and is not tried elsewhere with a new disk.
func TestVMWithMissingDiskStays(t *testing.T) {
	s := smallHostsScene(t, "n1", "n2")
	s.request(createOp("a", 300, blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED))
	vm := s.VM("a")
	o := observationOf(vm, logv1.Phase_PHASE_FAILED)
	o.Reason = "DiskMissing"
	o.Failures = 2
	o.NeverRun = true
	s.sendReport(vm.Placement.Node, o)
	if now := s.VM("a"); now.Placement.Leaving || len(vm.Volumes) == 0 {
		t.Errorf("it leaves the host that should have its disk: %v", now.Status)
	}
}

// A host whose disk is nearly full gets no new VM, and its status gives the reason.
func TestFullHostGetsNoNewVM(t *testing.T) {
	s := smallHostsScene(t, "n1", "n2")
	says := func(shortage *logv1.DiskShortage) {
		f := clone(s.Node(1).Host.Facts)
		f.DiskShortage = shortage
		s.reportFrom("n1", &logv1.HostReportOp{Facts: f})
	}
	says(&logv1.DiskShortage{FreeMib: 100, NeededMib: 300})
	for _, name := range []string{"a", "b", "c"} {
		s.request(createOp(name, 300, blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED))
		if p := s.VM(name).Placement; p.GetNode() != "n2" {
			t.Errorf("%s is placed on %v", name, p)
		}
	}
	if why := text.Sentence(s.Unready(s.Node(1))); !strings.Contains(text.Sentence(why), "nearly full") || !strings.Contains(why, "300 MiB") {
		t.Error(why)
	}
	if e, _ := s.Explain("a", 0); !strings.Contains(strings.Join(e.Verdicts[0].Reasons, "; "), "nearly full disk") {
		t.Error(e.Verdicts)
	}
	says(nil)
	s.request(createOp("d", 300, blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED))
	if p := s.VM("d").Placement; p.GetNode() != "n1" || s.Unready(s.Node(1)) != "" {
		t.Errorf("the shortage has ended, and d is placed on %v", p)
	}
}

// After a failover, and after a return, the lost host is named.
func TestExplainNamesTheLostHost(t *testing.T) {
	for _, policy := range []blixardv1.OnHostLoss{blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE, blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT} {
		s := smallHostsScene(t, "n1", "n2", "n3")
		s.wall = 86400e9
		s.wallStopped = true
		s.request(createOp("a", 300, policy))
		vm := s.VM("a")
		s.sendReport(vm.Placement.Node, observationOf(vm, logv1.Phase_PHASE_RUNNING))
		n := s.Node(vm.Placement.NodeId)
		s.apply(&logv1.SuspectOp{NodeId: n.Id, Epoch: 1, Suspect: true})
		s.apply(&logv1.FenceOp{WaitedNs: 1 << 60, NodeId: n.Id, Epoch: 1, Term: s.term})
		named := false
		s.Events(0, func(e *logv1.Event) bool {
			named = named || (e.Vm == "a" && e.Node == n.Name && strings.Contains(text.Sentence(e.Message), "lost"))
			return true
		})
		if !named {
			t.Errorf("%v: no event of the VM names the loss of its host", policy)
		}
		if policy == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT {
			s.apply(&logv1.HostBootOp{NodeId: n.Id, BootId: "b", Epoch: 1, Facts: defaultFacts()})
		}
		vm = s.VM("a")
		s.sendReport(vm.Placement.Node, observationOf(vm, logv1.Phase_PHASE_RUNNING))
		want := "the earlier host " + n.Name + " was lost at 1970-01-01 23:59:51 UTC"
		if policy == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT {
			want = "the host was lost at 1970-01-01 23:59:51 UTC, and has restarted the VM after its return"
		}
		if e, _ := s.Explain("a", 0); !strings.Contains(e.Summary, want) {
			t.Errorf("%v: %s", policy, e.Summary)
		}
	}
}

var notStarted = fields{"Phase": vmFailed, "Reason": "StartFailed", "Message": "no space\nmore", "Failures": startTries, "NeverRun": true}

func TestFailedStartMovesVMAndAvoidsHost(t *testing.T) {
	const why = "StartFailed: no space"
	s := newScene(t, "ant", "bee")
	disk := s.addVM("web", statefulSpec()).Volumes[0].Uid
	s.observe("web", notStarted, fields{"Failures": 1})
	s.observe("web", notStarted)
	s.wantStatus("web", vmPending, "NotStarted", text.DidNotStartOn.With("ant", why))
	s.wantEvents(event{"VMNotStarted", "web", "ant", text.TriedElsewhereBecause.With(why)})
	s.wantVM("web", fields{"StartFailures": []*logv1.StartFailure{{NodeId: s.id("ant"), Node: "ant", Message: why, LoggedTime: s.now}}})
	wantFields(t, s.assigned("ant", "web"), fields{"Remove": true, "UnlessRun": true, "Volumes.0.Volume.Uid": disk})
	retry := s.now + retryHostAfter

	deleted := s.fork()
	deleted.accept(&logv1.DeleteVMOp{Name: "web"})
	wantFields(t, deleted.assigned("ant", "web"), fields{"Remove": true, "UnlessRun": false, "Volumes": nil})

	s.observe("web", fields{"Phase": vmDeleting, "NeverRun": true})
	s.wantStatus("web", vmStopping, "Moving", text.Leaves.With("ant"))
	s.observe("web", asRemoved)
	s.wantEvents(event{"VMReleased", "web", "ant", text.HasLeftAfterFailure.With("ant")}, event{"VMPlaced", "web", "bee", text.VMPlaced.With("bee")})
	s.wantNewDisk("data", "bee")
	wantFields(t, s.VolumeByUID(disk), fields{"IsDeleting": true, "Node": "ant"})
	placed := placedOnEmptiest("bee")
	before := fmt.Sprintf("the VM did not start on ant before (%s)", why)

	s.now = retry - 1e9 - 1
	s.observe("web", notStarted)
	s.wantSummary("web", placed, before)
	s.wantReasons("web", 0, fmt.Sprintf("did not start the VM (%s)", why))
	s.wantReasons("web", 1)
	s.now = retry - 1e9
	s.observe("web", notStarted)
	s.wantSummary("web", placed, "the VM did not start there, and another host tries", before)
	s.wantReasons("web", 0)
	s.accept(&logv1.DeleteVMOp{Name: "web"})
	s.wantSummary("web", "the VM is being deleted: "+text.HostIsStoppingIt.With("bee"))
}

func TestFailedStartLeavesOtherVMsInPlace(t *testing.T) {
	base := newScene(t, "ant", "bee")
	base.addVM("web", statefulSpec())
	for _, c := range []struct{ seen, vm, node fields }{
		{seen: fields{"NeverRun": false}},
		{seen: fields{"Phase": vmStarting}},
		{seen: fields{"Failures": startTries - 1}},
		{seen: fields{"AssignmentRevision": base.index - 1}},
		{seen: fields{"Reason": "DiskMissing"}},
		{vm: fields{"Run": false}},
		{vm: fields{"Placement.Leaving": true}},
		{vm: fields{"Placement.Held": true}},
		{vm: fields{"Placement.HasDisks": true}},
		{vm: fields{"Restore.Index": 5}},
		{vm: fields{"Migration.Other.NodeId": 99}},
		{vm: fields{"Spec.Require": map[string]string{"host": "ant"}}},
		{node: fields{"Drain.Parallel": 1}},
	} {
		s := base.fork()
		s.editVM("web", c.vm)
		s.editNode("ant", c.node)
		s.observe("web", notStarted, c.seen)
		if s.VM("web").Placement.UnlessRun {
			t.Errorf("the VM leaves with %+v", c)
		}
	}
}

func TestNewestStartFailureOfEachHostIsKept(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.addVM("web", statefulSpec())
	var old []*logv1.StartFailure
	for i := range uint64(record.CurrentLimits().StartFailures) {
		old = append(old, &logv1.StartFailure{NodeId: 50 + i})
	}
	s.editVM("web", fields{"StartFailures": old})

	// A further failure would displace a recent one, and the VM would go round all hosts without a pause.
	s.observe("web", notStarted)
	s.wantVM("web", fields{"Placement.Leaving": false, "StartFailures": old})

	s.setNextTime(retryHostAfter)
	for range 2 {
		s.observe("web", notStarted)
		s.wantVM("web", fields{"StartFailures.0.NodeId": 51, fmt.Sprintf("StartFailures.%d.LoggedTime", record.CurrentLimits().StartFailures-1): s.now})
		s.observe("web")
		s.wantVM("web", fields{"Placement.Leaving": false, "Placement.UnlessRun": false, "AssignmentRevision": s.index})
	}
}
