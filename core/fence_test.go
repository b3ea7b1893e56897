package core

import (
	"fmt"
	"testing"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// failoverCluster is a cluster with three servers that take no VMs, and three hosts. The VM web runs on one of those.
type failoverCluster struct {
	*testCluster
	servers []uint64
	home    uint64   // the host of web
	others  []uint64 // the other hosts
}

func newFailoverCluster(t *testing.T) *failoverCluster {
	s := &failoverCluster{testCluster: newThreeNodes(t)}
	s.servers = s.nodeIDs()
	for _, id := range s.servers {
		s.doCommand(1, &logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: s.nodes[id].node.id.Name, Cordoned: true}}})
	}

	var hosts []uint64
	for i := range 3 {
		name := fmt.Sprint("h", i)
		op := &logv1.AddNodeOp{Name: name, Address: name, Host: true, MaxClusterVersion: cluster.MaxClusterVersion}
		id := s.doCommand(1, &logv1.Command{Op: &logv1.Command_AddNode{AddNode: op}}).GetNode().Id
		batch, err := Join(Identity{ClusterID: "c", Generation: 1, ID: id, Name: name, Address: name, Host: true}, s.nodes[1].node.Status().Servers)
		if err != nil {
			t.Fatal(err)
		}
		s.addNode(id, batch)
		hosts = append(hosts, id)
	}
	s.runFor(2 * second)

	s.home = s.createVM(1, "web").Placement.NodeId
	for _, id := range hosts {
		if id != s.home {
			s.others = append(s.others, id)
		}
	}
	s.runFor(2 * second)
	return s
}

func (s *failoverCluster) setCut(isCut bool, ids ...uint64) {
	for _, id := range ids {
		s.cut[id] = isCut
	}
}

// leaderID returns a leader that is not cut off.
func (s *failoverCluster) leaderID() uint64 {
	s.t.Helper()
	for _, id := range s.servers {
		if !s.cut[id] && s.nodes[id].node.Leads() != 0 {
			return id
		}
	}
	s.t.Fatal("there is no leader")
	return 0
}

func (s *failoverCluster) state() *cluster.State { return s.nodes[s.leaderID()].node.State() }

// wantHomeUnfencedFor lets time pass, after which web must still be placed on its host, in the first epoch.
func (s *failoverCluster) wantHomeUnfencedFor(d int64) {
	s.t.Helper()
	s.runFor(d)
	if home := s.state().Node(s.home); !hasActiveEpoch(home) || home.Host.Epoch != 1 {
		s.t.Fatalf("the host was fenced: %v", home)
	}
}

func (s *failoverCluster) wantFailoverWithin(d int64) {
	s.t.Helper()
	s.runFor(d)
	if at := s.state().VM("web").GetPlacement().GetNodeId(); at == s.home || at == 0 {
		s.logEvents()
		s.t.Fatalf("the VM has no new host: %v", s.state().VM("web"))
	}
}

func (s *failoverCluster) logEvents() {
	s.state().Events(0, func(e *logv1.Event) bool {
		s.t.Logf("%.1f s: %s %s %s", float64(e.LoggedTime)/second, e.Type, e.Node, e.Vm)
		return true
	})
}

func (s *failoverCluster) wantLeaseAtHome() {
	s.t.Helper()
	if status := s.nodes[s.home].node.Status(); !status.Granted || status.Epoch != 1 {
		s.t.Fatalf("the host has no lease of its first epoch: %+v", status)
	}
}

func TestFailoverFollowsTheWindow(t *testing.T) {
	s := newFailoverCluster(t)
	s.setCut(true, s.home)
	s.wantHomeUnfencedFor(5 * second)
	s.wantFailoverWithin(1200 * milli)
}

func TestOrdinaryElectionDelaysFailoverOnlyByItself(t *testing.T) {
	s := newFailoverCluster(t)
	s.setCut(true, s.home, s.leaderID())
	s.wantHomeUnfencedFor(6 * second)
	s.wantFailoverWithin(5 * second)
}

func TestHostIsNotFencedWhileItsVMCanStartNowhereElse(t *testing.T) {
	s := newFailoverCluster(t)
	s.setCut(true, s.home, s.others[0], s.others[1])
	s.wantHomeUnfencedFor(120 * second)

	s.setCut(false, s.home)
	s.runFor(second)
	s.wantLeaseAtHome()
}

func TestLeaderWaitsForTheOthersWhenOneHostReturns(t *testing.T) {
	s := newFailoverCluster(t)
	s.setCut(true, s.home, s.others[0], s.others[1])
	s.runFor(60 * second)

	s.setCut(false, s.others...)
	s.wantHomeUnfencedFor(29 * second)
	s.wantFailoverWithin(4 * second)
}

func TestEarlierReturnOfAnotherHostDelaysNoFailover(t *testing.T) {
	s := newFailoverCluster(t)
	s.setCut(true, s.others...)
	s.runFor(10 * second)
	s.setCut(false, s.others...)
	s.runFor(2 * second)

	s.setCut(true, s.home)
	s.wantFailoverWithin(6200 * milli)
}

func TestLeaderWaitsForHostsWhenTheQuorumReturns(t *testing.T) {
	s := newFailoverCluster(t)
	s.setCut(true, s.nodeIDs()...)
	s.runFor(60 * second)

	s.setCut(false, s.servers...)
	s.setCut(false, s.others...)
	s.wantHomeUnfencedFor(10 * second)

	// The wait is in the state, so it outlasts its leader. The logged time loses the 8 s since the last entry.
	s.setCut(true, s.leaderID())
	s.wantHomeUnfencedFor(20 * second)
	s.wantFailoverWithin(16 * second)
}

func TestLeaderWaitsLongerWhileTheMachineAnswers(t *testing.T) {
	s := newFailoverCluster(t)
	s.nodes[s.home].node = nil
	s.wantHomeUnfencedFor(22 * second)
	s.wantFailoverWithin(2500 * milli)
}

func TestLongerWaitEndsWhenTheMachineFallsSilent(t *testing.T) {
	s := newFailoverCluster(t)
	s.nodes[s.home].node = nil
	s.wantHomeUnfencedFor(10 * second)
	s.setCut(true, s.home)
	s.wantFailoverWithin(3 * second)
}

func TestHostThatGetsNoGrantsIsFencedInTheEnd(t *testing.T) {
	s := newFailoverCluster(t)
	s.missesGrants[s.home] = true
	s.wantHomeUnfencedFor(25 * second)
	s.wantFailoverWithin(12 * second)
}

func TestPlannedRestartTakesLongerLeaseAndReturnsIt(t *testing.T) {
	s := newFailoverCluster(t)
	wantLease := func(ms uint32) {
		t.Helper()
		web := s.state().VM("web")
		if instance := s.nodes[s.home].vms[web.Uid]; web.Placement.LeaseMs != ms || instance.LeaseMs != ms {
			t.Fatalf("the state has %d ms, and the instance %d ms; want %d", web.Placement.LeaseMs, instance.LeaseMs, ms)
		}
	}

	s.stepNode(s.home, Restart{})
	for !s.nodes[s.home].node.Status().Restart.Ready {
		s.runFor(100 * milli)
	}
	wantLease(record.RestartLeaseMs)

	s.nodes[s.home].node = nil
	s.wantHomeUnfencedFor(28 * second)
	s.openNode(s.home)
	s.runFor(3 * second)
	wantLease(record.DefaultLeaseMs)
}

func TestAllHostsTakeLongerLeaseBeforeTheQuorumStops(t *testing.T) {
	s := newFailoverCluster(t)
	wantLease := func(ms uint32) {
		t.Helper()
		web := s.state().VM("web")
		if instance := s.nodes[s.home].vms[web.Uid]; web.Placement.LeaseMs != ms || instance.LeaseMs != ms {
			t.Fatalf("the state has %d ms, and the instance %d ms; want %d", web.Placement.LeaseMs, instance.LeaseMs, ms)
		}
	}
	shutDown := func(id uint64) {
		s.stepNode(id, Shutdown{})
		for !s.nodes[id].node.Status().Shutdown.Done {
			s.runFor(100 * milli)
		}
	}

	// The quorum remains without the first server.
	shutDown(s.servers[1])
	s.runFor(2 * second)
	wantLease(record.DefaultLeaseMs)

	shutDown(s.servers[2])
	wantLease(record.RestartLeaseMs)

	s.stepNode(s.servers[2], Shutdown{Cancel: true})
	s.runFor(5 * second)
	wantLease(record.DefaultLeaseMs)
}

func TestRestartWithoutQuorumWaitsOnlyBriefly(t *testing.T) {
	s := newFailoverCluster(t)
	s.setCut(true, s.home)
	s.stepNode(s.home, Restart{})
	if s.nodes[s.home].node.Status().Restart.Ready {
		t.Fatal("the host has not waited for its longer lease")
	}
	s.runFor(record.DefaultLeaseMs * milli)
	if !s.nodes[s.home].node.Status().Restart.Ready {
		t.Fatal("the host still waits, although its lease has ended")
	}
}

func TestOnePlaceToGoFencesOnlyOneHost(t *testing.T) {
	s := newFailoverCluster(t)
	for _, name := range []string{"a", "b"} { // each fills one of the other hosts
		spec := &blixardv1.VMSpec{MemoryBytes: 3600 << 20, Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/true"}}}}
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
		s.doCommand(1, &logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: spec}}})
	}
	s.doCommand(1, &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "web"}}})
	s.runFor(2 * second)

	// After an election, the windows of both hosts end in the same tick.
	s.setCut(true, s.others[0], s.others[1], s.leaderID())
	s.runFor(20 * second)
	isFenced := func(id uint64) bool { return !hasActiveEpoch(s.state().Node(id)) }
	if isFenced(s.others[0]) == isFenced(s.others[1]) {
		s.logEvents()
		t.Fatal("not exactly one host is fenced")
	}
}

func TestTickBeforeTheFirstWriteOfALeaderDoesNotHideTheOutage(t *testing.T) {
	r := newRig(t).follow().tick().wait(60 * second)
	r.node.server.leadership.observe(r.now, true)
	r.wait(100 * milli).campaign().commit().tick()

	want := &logv1.SuspectOp{NodeId: hostID, Epoch: rigEpoch, Suspect: true, UnknownOutage: true, AfterOutage: true}
	r.expectAfter(silentAfterRenewals*renewMs*milli, r.tickProposals, want)
}
