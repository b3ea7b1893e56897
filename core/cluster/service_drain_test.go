package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

const stepBlocked = logv1.DrainStep_DRAIN_STEP_BLOCKED

var restartsOnBee = "the VM would be stopped, and started on bee" + notLive(text.RunsOlderSpec.With())

var (
	asDownReplica     = fields{"Replica": logv1.ReplicaState_REPLICA_STATE_DOWN}
	asStartingReplica = fields{"Replica": logv1.ReplicaState_REPLICA_STATE_STARTING}
	boundToHost       = fields{"OnHostLoss": blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT}
)

// runReplica starts a healthy replica of web that can't move live, because it runs an older spec.
func (s *scene) runReplica(name string, change fields) {
	s.addVM(name, edited(replicaSpec("web"), change))
	s.observe(name, asServing)
	s.accept(updateCmd(name, edited(edited(replicaSpec("web"), change), fields{"Priority": 1})))
}

// replicasOnAnt returns a scene with such replicas on ant, and the empty host bee.
func replicasOnAnt(t *testing.T, names ...string) *scene {
	s := newScene(t, "ant")
	for _, name := range names {
		s.runReplica(name, nil)
	}
	s.addHost("bee")
	return s
}

func (s *scene) wantLeaving(vm string, want bool) {
	s.t.Helper()
	s.wantVM(vm, fields{"Placement.Leaving": want})
}

// wantMove checks the plan for a VM in a drain of its host with stop_local.
func (s *scene) wantMove(vm string, want fields) {
	s.t.Helper()
	for _, move := range s.DrainMoves(true, s.Node(s.VM(vm).Placement.NodeId)) {
		if move.Vm == vm {
			wantFields(s.t, move, want)
			return
		}
	}
	s.t.Fatalf("the plan lacks %s", vm)
}

func TestDrainRestartsOnlyReplicaAndAnnouncesIt(t *testing.T) {
	s := replicasOnAnt(t, "web")
	s.wantPlan("ant", false, planned{"web", stepNext, "bee", restartsOnBee + "; " + text.DrainInterruptsService.With("web")})

	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantLeaving("web", true)
}

func TestDrainRestartsOneReplicaAtATime(t *testing.T) {
	s := replicasOnAnt(t, "web-1", "web-2", "web-3")
	s.wantMove("web-1", fields{"Message": text.Sentence(restartsOnBee)})
	s.wantMove("web-2", fields{"Message": text.Sentence(restartsOnBee + "; " + text.DrainAwaitsReplica.With("web-1"))})

	s.accept(&logv1.DrainOp{Name: "ant", Parallel: 3})
	s.wantLeaving("web-1", true)
	s.wantLeaving("web-2", false)

	s.observe("web-1", asRemoved)
	s.observe("web-1", asServing)
	s.wantLeaving("web-2", true)
	s.wantLeaving("web-3", false)
}

func TestDrainsOfSeveralHostsTakeTurns(t *testing.T) {
	s := newScene(t, "ant", "bee", "cat")
	for _, name := range []string{"web-1", "web-2", "web-3"} {
		s.runReplica(name, nil)
	}
	plan := s.DrainMoves(false, s.node("ant"), s.node("bee"))
	wantFields(t, plan[1], fields{"Vm": "web-2", "From": "bee", "AwaitedReplica": "web-1"})

	s.accept(&logv1.DrainOp{Name: "ant"})
	s.accept(&logv1.DrainOp{Name: "bee"})
	s.observe("web-1", asRemoved)
	s.wantLeaving("web-2", false)

	s.observe("web-1", asServing)
	s.wantLeaving("web-2", true)
}

func TestDrainNamesReplicaThatItWaitsFor(t *testing.T) {
	for _, c := range []struct {
		name   string
		report fields
		want   logv1.DrainStep
	}{
		{"starting", nil, stepNext},
		{"listening, but not checked yet", fields{"Replica": logv1.ReplicaState_REPLICA_STATE_UNCHECKED}, stepNext},
		{"unhealthy", asDownReplica, stepBlocked},
		{"starting after a crash", fields{"Failures": 1}, stepBlocked},
		{"hanging in its boot", fields{"Reason": vocab.BootOverdue}, stepBlocked},
		{"paused by a full disk", fields{"Reason": vocab.DiskFull}, stepBlocked},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := replicasOnAnt(t, "web-1", "web-2")
			s.accept(&logv1.DrainOp{Name: "ant"})
			s.observe("web-1", asRemoved)
			s.observe("web-1", asStartingReplica, c.report)

			s.wantMove("web-2", fields{"Step": c.want, "AwaitedReplica": "web-1"})
			s.wantNode("ant", fields{"Drain.Done": false})
		})
	}
}

func TestBrokenReplicaBlocksDrainUntilUserActs(t *testing.T) {
	for _, c := range []struct {
		name   string
		remedy func(*scene)
	}{
		{"repaired", func(s *scene) { s.observe("web-2", asServing) }},
		{"stopped", func(s *scene) { s.accept(&logv1.PowerOp{Name: "web-2"}) }},
		{"deleted", func(s *scene) { s.accept(&logv1.DeleteVMOp{Name: "web-2"}) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := replicasOnAnt(t, "web-1")
			s.addVM("web-2", replicaSpec("web"))
			s.observe("web-2", asDownReplica)
			s.accept(&logv1.DrainOp{Name: "ant"})
			s.wantMove("web-1", fields{"Step": stepBlocked, "Message": text.Sentence(text.DrainBlockedByReplica.With("web-2"))})

			c.remedy(s)
			s.wantLeaving("web-1", true)
		})
	}
}

func TestReplicaWithoutHostBlocksDrain(t *testing.T) {
	s := replicasOnAnt(t, "web-1")
	s.addVM("web-2", edited(replicaSpec("web"), onlyOn("cat")))
	s.wantMove("web-1", fields{"Step": stepBlocked, "AwaitedReplica": "web-2"})
}

// Other hosts avoid such a replica, although its own reports still arrive.
func TestDrainWaitsForReplicaWhoseHostGetsNoLease(t *testing.T) {
	s := replicasOnAnt(t, "web-1")
	s.runReplica("web-2", boundToHost)
	s.addHost("cat")
	s.suspectLapsed("bee")

	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantLeaving("web-1", false)
	s.wantMove("web-1", fields{"Step": stepBlocked, "AwaitedReplica": "web-2"})

	s.suspect("bee", false)
	s.wantLeaving("web-1", true)
}

func TestDrainMovesBrokenReplicasFirst(t *testing.T) {
	s := replicasOnAnt(t, "web-1", "web-2", "web-3")
	for _, name := range []string{"web-2", "web-3"} {
		s.observe(name, asDownReplica, fields{"SpecGeneration": 1})
	}
	s.wantMove("web-1", fields{"Step": stepNext, "AwaitedReplica": "web-2"})

	s.accept(&logv1.DrainOp{Name: "ant", Parallel: 3})
	s.wantLeaving("web-1", false)
	s.wantLeaving("web-2", true)
	s.wantLeaving("web-3", true)
}

func TestDrainMovesReplicaLiveWithoutWaiting(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.addVM("web-1", replicaSpec("web"))
	s.addVM("web-2", replicaSpec("web"))
	s.observe("web-1", asServing)
	s.observe("web-2", asDownReplica)

	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantVM("web-1", fields{"Migration.To": "bee"})
}

func TestDrainStopsLocalReplicaAfterAnotherHasStarted(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.runReplica("web-1", boundToHost)
	s.addVM("web-2", replicaSpec("web"))
	s.accept(&logv1.DrainOp{Name: "ant", StopLocal: true})
	s.wantVM("web-1", fields{"Placement.Held": false})

	s.observe("web-2", asServing)
	s.wantVM("web-1", fields{"Placement.Held": true})
}

// The guest may have continued under a long lease.
func TestDrainTreatsUnreportedReplicaOfReturnedHostAsHealthy(t *testing.T) {
	s := replicasOnAnt(t, "web-1")
	s.addVM("web-2", replicaSpec("web"))
	s.editVM("web-1", fields{"Status.Phase": logv1.Phase_PHASE_PENDING, "Status.Reason": "HostReturned"})
	s.wantMove("web-1", fields{"AwaitedReplica": "web-2"})
}

// Seed 1227199: the dry run counted a replica as healthy that the same drain stops first.
func TestDryRunCountsReplicasThatItStops(t *testing.T) {
	s := newScene(t, "ant")
	s.runReplica("web-1", boundToHost)
	s.runReplica("web-2", nil)
	s.addHost("bee")
	s.wantMove("web-2", fields{"Message": text.Sentence(restartsOnBee + "; " + text.DrainInterruptsService.With("web"))})
}
