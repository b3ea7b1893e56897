package cluster

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

const (
	stepMoving   = logv1.DrainStep_DRAIN_STEP_MOVING
	stepNext     = logv1.DrainStep_DRAIN_STEP_NEXT
	stepWaits    = logv1.DrainStep_DRAIN_STEP_WAITS
	stepStays    = logv1.DrainStep_DRAIN_STEP_STAYS
	stepStopping = logv1.DrainStep_DRAIN_STEP_STOPPING
	stepStopped  = logv1.DrainStep_DRAIN_STEP_STOPPED
)

type planned struct {
	vm          string
	step        logv1.DrainStep
	to, message string
}

func (s *scene) wantPlan(host string, stopLocal bool, want ...planned) {
	s.t.Helper()
	got := s.DrainMoves(stopLocal, s.NodeByName(host))
	wantEqual(s.t, len(got), len(want))
	for i, p := range want {
		got[i].NeedsRestart = false // see wantOnlyMove
		wantProto(s.t, got[i], &logv1.DrainMove{Vm: p.vm, Step: p.step, From: host, Node: p.to, Message: text.Sentence(p.message)})
	}
}

func TestRepeatedDrainOnlyChangesOptions(t *testing.T) {
	s := newScene(t, "ant")
	s.refuse(&logv1.DrainOp{Name: "cat"}, codeNotFound, text.NodeNotFound, "cat")
	s.refuse(&logv1.DrainOp{Name: "server"}, codePrecondition, text.DrainNotHost, "server")
	s.refuseField(&logv1.DrainOp{Name: "ant", Parallel: 1001}, codeInvalid, "parallel", text.ParallelOutOfRange, 1001, 1000)
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantEvents(event{"NodeDraining", "", "ant", text.NodeDraining.With(2)}, event{"NodeDrained", "", "ant", text.NodeDrained.With(0)})
	want := &logv1.Drain{Parallel: 1000, StopLocal: true, StartTime: s.wallTime(), Begun: s.index, Done: true}
	s.accept(&logv1.DrainOp{Name: "ant", Parallel: 1000, StopLocal: true})
	s.wantEvents()
	wantProto(t, s.ignore(&logv1.DrainOp{Name: "ant"}).GetNode().GetDrain(), want)
	wantEqual(t, s.Meta().DrainMore, false)

	uncordon := &logv1.CordonOp{Name: "ant"}
	s.suspect("ant", true)
	wantFields(t, s.accept(uncordon).GetNode(), fields{"Drain": nil, "Cordoned": false})
	s.wantEvents(event{"NodeUncordoned", "", "ant", text.DrainEndedSilent.With()})
	wantProto(t, s.ignore(uncordon).GetNode(), s.NodeByName("ant"))
}

func TestManyDrainsWaitForPlaceOp(t *testing.T) {
	s := newScene(t, "ant")
	s.addVM("web", statelessSpec())
	s.addVM("db", statelessSpec())
	s.addHost("bee")
	s.retention.Drains = 0
	s.accept(&logv1.DrainOp{Name: "ant", Parallel: 1})
	s.wantVM("web", fields{"Placement.Leaving": true})
	s.observe("web", fields{"Removed": true})
	wantEqual(t, s.NeedsPlaceOp(), true)
	s.wantVM("db", fields{"Placement.Leaving": false})
	s.accept(&logv1.PlaceOp{})
	s.wantVM("db", fields{"Placement.Leaving": true})
	wantEqual(t, s.NeedsPlaceOp(), false)
}

func TestShutdownDoesNotWaitForPlaceOp(t *testing.T) {
	s := newScene(t, "ant")
	s.addVM("web", statelessSpec())
	s.addHost("bee")
	s.retention.Drains = 0
	s.editVM("web", fields{"Status.Phase": logv1.Phase_PHASE_PENDING, "Status.Reason": vocab.HostShutdown})
	ant := s.NodeByName("ant")
	s.accept(&logv1.HostReportOp{NodeId: ant.Id, BootId: ant.Host.BootId, Epoch: ant.Host.Epoch, Shutdown: &logv1.Shutdown{}})
	s.wantVM("web", fields{"Placement.Evacuated": true})
}

func TestDrainMovesVMsByPriorityWithinItsLimit(t *testing.T) {
	s := newScene(t, "ant")
	s.addVM("pinned", statelessSpec(onlyOn("ant"), fields{"Priority": 9}))
	s.addVM("old", statelessSpec())
	s.addVM("young", statelessSpec())
	placed := placedOnEmptiest("ant")
	s.runVM("web", statelessSpec(fields{"Priority": 5}))
	s.addHost("bee")
	moving := func(vm string) event { return event{"VMMoving", vm, "ant", text.VMDrained.With()} }
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantEvents(event{"NodeDraining", "", "ant", text.NodeDraining.With(2)}, event{"VMMigrating", "web", "ant", text.VMMigratingLive.With("bee")}, moving("old"))
	s.observe("old", fields{"Phase": vmDeleting})
	s.wantStatus("old", vmStopping, "Moving", text.LeavesDrained.With("ant"))
	s.wantSummary("young", placed, "this host is being drained; the VM leaves when it is next and another host has enough free resources")
	s.wantPlan("ant", false,
		planned{"pinned", stepWaits, "", "bee " + text.HostHasOtherLabel.With("host", "bee", "ant")},
		planned{"web", stepMoving, "bee", "the VM is moving to bee while running"},
		planned{"old", stepMoving, "", "the VM is being stopped there"},
		planned{"young", stepNext, "bee", "the VM would be stopped, and started on bee" + notLive(text.IsNotRunning.With("pending"))})
	s.wantPlan("bee", false, planned{"web", stepMoving, "", "what is left of it there is being deleted"})
	s.advanceTo(switched)
	s.wantPlan("bee", false, planned{"web", stepMoving, "", text.SourceCleansUp.With("ant")})
	s.advanceTo(done)
	s.wantEvents(event{"VMReleased", "web", "ant", text.HostDeletedIt.With()}, moving("young"))
	s.observe("old", asRemoved)
	s.observe("young", asRemoved)
	s.wantNode("ant", fields{"Drain.Moved": 3, "Drain.Done": false})
	s.accept(&logv1.PowerOp{Name: "pinned"}) // a stopped VM needs no other host
	s.observe("pinned", asRemoved)
	s.wantEvent("NodeDrained", "", "ant", text.NodeDrained.With(4))
}

func TestDrainTriesLiveMigrationOnce(t *testing.T) {
	s := webScene(t, statelessSpec())
	for _, op := range []proto.Message{&logv1.MigrateVMOp{Name: "web"}, &logv1.DrainOp{Name: "ant"}} {
		s.wantPlan("ant", false, planned{"web", stepNext, "bee", "the VM would move to bee while running"})
		s.accept(op)
		s.accept(&logv1.CancelMigrationOp{Name: "web"})
		s.observeOther("web", asRemoved)
	}
	s.wantVM("web", fields{"Placement.Leaving": true})
	s.wantNode("ant", fields{"Drain.Done": false, "Drain.Moved": 0})
}

func TestDrainWaitsForSnapshotAndForHost(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.addVM("db", statefulSpec(onlyOn("ant")))
	busy := s.fork()
	busy.accept(&logv1.CreateSnapshotOp{Name: "monday", Vm: "web"})
	busy.accept(&logv1.DrainOp{Name: "ant", StopLocal: true})
	busy.wantVM("web", fields{"Placement.Leaving": false, "Migration": nil})
	busy.wantVM("db", fields{"Placement.Held": true})

	s.suspect("ant", true)
	s.accept(&logv1.DrainOp{Name: "ant", StopLocal: true})
	s.wantEvents(event{"NodeDraining", "", "ant", text.NodeDraining.With(2)})
	silent := "; the host has not responded" + s.since("ant")
	s.wantPlan("ant", false, planned{"web", stepNext, "bee", "the VM would be stopped, and started on bee" + silent},
		planned{"db", stepStopping, "", stopsOnAnt + notLive(text.IsNotRunning.With("pending")) + silent})
	s.fence("ant", epochFenced)
	s.wantEvent("NodeDrained", "", "ant", text.NodeDrained.With(0))
}

func notLive(why string) string { return "; the VM can't move while running: " + why }

func TestVMWithDisksIsHeldUntilNodeIsUncordoned(t *testing.T) {
	s := newScene(t, "ant")
	s.addVM("idle", statefulSpec())
	s.accept(&logv1.PowerOp{Name: "idle"})
	s.runVM("web", statefulSpec())
	idle := planned{"idle", stepStays, "", staysOnHost}
	why := notLive(text.NoOtherHost.With())
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantNode("ant", fields{"Drain.Done": true})
	s.wantPlan("ant", false, idle, planned{"web", stepStays, "", staysOnHost + why})
	s.wantPlan("ant", true, idle, planned{"web", stepStopping, "", stopsOnAnt + why})
	s.accept(&logv1.DrainOp{Name: "ant", StopLocal: true})
	s.wantEvents(event{"VMHeld", "web", "ant", text.VMHeld.With()})
	wantFields(t, s.assigned("ant", "web"), fields{"Run": false, "Remove": false})
	s.observe("web", fields{"Phase": vmStopping})
	s.wantStatus("web", vmStopping, "", "")
	s.observe("web", fields{"Phase": vmStopped})
	s.wantStatus("web", vmStopped, "HostDrained", text.HeldByDrain.With("ant"))
	s.addVM("new", statelessSpec())

	stopped := s.fork()
	stopped.accept(&logv1.PowerOp{Name: "web"})
	stopped.observe("web", fields{"Phase": vmStopped})
	stopped.accept(&logv1.CordonOp{Name: "ant"})
	stopped.wantVM("web", fields{"Placement.Held": false, "Placement.Starts": 0, "Status.Reason": ""})

	s.accept(&logv1.CordonOp{Name: "ant"})
	s.wantEvents(event{"NodeUncordoned", "", "ant", text.DrainEnded.With()}, event{"VMPlaced", "new", "ant", text.VMPlaced.With("ant")})
	s.wantStatus("web", vmPending, "Uncordoned", text.StartedAfterDrain.With())
	wantFields(t, s.assigned("ant", "web"), fields{"Run": true, "RunGeneration": 2})
}

func TestDrainResumesWhenVMCanMigrate(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.addVM("web", statefulSpec())
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantSummary("web", placedOnEmptiest("ant"))
	s.observe("web", fields{"Phase": vmStarting})
	s.observe("web")
	s.wantEvents(event{"VMMigrating", "web", "ant", text.VMMigratingLive.With("bee")})
	s.wantNode("ant", fields{"Drain.Done": false})
	s.accept(&logv1.CordonOp{Name: "ant"})
	s.wantVM("web", fields{"Placement.Starts": 0, "Migration.State": preparing})
}

func TestPlanDependsOnStateOfVM(t *testing.T) {
	base := webScene(t, statelessSpec())
	base.observe("web", fields{"Phase": vmStopped})
	restarts := planned{"web", stepNext, "bee", "the VM would be stopped, and started on bee"}
	moves := restarts
	moves.message += notLive(text.IsNotRunning.With("stopped"))
	ended := planned{"web", stepStopped, "", "the VM has ended, and its restart policy does not start it again"}
	held := planned{"web", stepStopped, "", "the disks keep the VM on its host, and it is stopped"}
	for _, c := range []struct {
		vm   fields
		want planned
	}{
		{nil, moves},
		{fields{"FinishedRun": 1}, ended},
		{fields{"FinishedRun": 1, "RunGeneration": 2}, moves},
		{fields{"Placement.Held": true}, restarts},
		{fields{"FinishedRun": 1, "Run": false}, planned{"web", stepNext, "", "the VM is stopped, and gets a new host when it is started"}},
		{fields{"Deleting": true}, planned{"web", stepMoving, "", "the VM is being deleted"}},
		{fields{"Spec.OnHostLoss": wait}, planned{"web", stepStays, "", staysOnHost + notLive(text.IsNotRunning.With("stopped"))}},
		{fields{"Spec.OnHostLoss": wait, "Run": false}, held},
		{fields{"Spec.OnHostLoss": wait, "Placement.Held": true}, held},
		{fields{"Spec.OnHostLoss": wait, "Placement.Held": true, "Status.Phase": vmStopping}, planned{"web", stepStopping, "", stopsOnAnt}},
	} {
		s := base.fork()
		s.editVM("web", c.vm)
		s.wantPlan("ant", false, c.want)
	}
}

func TestDrainsDoNotClaimResourceTwice(t *testing.T) {
	var gpus []*logv1.Device
	for i := range 5 {
		gpus = append(gpus, &logv1.Device{Kind: "gpu", Address: fmt.Sprintf("0000:0%d:00.0", i)})
	}
	for why, spec := range map[string]*blixardv1.VMSpec{
		text.HostMemory.With(3192, 5000, ""):       statelessSpec(fields{"MemoryBytes": 5000 << 20}),
		text.HostPortTaken.With("8080/tcp", "web"): forwardingSpec(8080),
		text.HostDevices.With(2, 3, "gpu"):         withDevices(statelessSpec(), "gpu=3"),
	} {
		s := newScene(t)
		for _, host := range []string{"ant", "bee", "cat"} {
			s.addHost(host, fields{"Devices": gpus})
		}
		s.addVM("web", spec)
		s.addVM("db", spec)
		s.request(&logv1.CordonOp{Name: "cat", Cordoned: true})
		s.addVM("small", withDevices(imageSpec(), "gpu=1"))
		s.accept(&logv1.DeleteVMOp{Name: "small"})
		s.request(&logv1.DrainOp{Name: "ant"})
		s.request(&logv1.DrainOp{Name: "bee"})
		s.request(&logv1.CordonOp{Name: "cat", Cordoned: false})
		s.wantEvents(event{"NodeUncordoned", "", "cat", text.NodeUncordoned.With()}, event{"VMMoving", "web", "ant", text.VMDrained.With()})
		wantFields(t, s.DrainMoves(false, s.NodeByName("bee"), s.NodeByName("ant"))[0], fields{"Step": stepWaits, "Message": text.Sentence("cat " + why)})
	}
}

func TestPlanPredictsPlacement(t *testing.T) {
	s := newScene(t, "ant")
	for i, mib := range []int{2000, 500, 1000, 500, 700, 300, 900} {
		s.addVM(fmt.Sprint("vm", i), edited(imageSpec(), fields{"MemoryBytes": mib << 20}))
	}
	for _, host := range []string{"bee", "cat", "dog"} {
		s.addHost(host)
	}
	plan := s.DrainMoves(false, s.NodeByName("ant"))
	s.accept(&logv1.DrainOp{Name: "ant"})
	for _, m := range plan {
		s.observe(m.Vm, asRemoved)
		s.wantHost(m.Vm, m.Node)
	}
}

func TestPlanNamesThreeUnfitHosts(t *testing.T) {
	s := newScene(t, "ant", "bee", "cat", "dog", "eel", "fox")
	s.runVM("web", statelessSpec())
	s.addVM("db", statefulSpec(onlyOn("fox")))
	var why []string
	for _, host := range []string{"bee", "cat", "dog", "eel", "fox"} {
		s.request(&logv1.CordonOp{Name: host, Cordoned: true})
		why = append(why, host+" "+text.HostCordoned.With())
	}
	s.wantPlan("ant", false, planned{"web", stepWaits, "", clauses(why[0], why[1], why[2], text.AndMoreHosts.With(2))})
	s.loseHost("fox")
	s.wantPlan("ant", false, planned{"web", stepWaits, "", clauses(why[0], why[1], why[2], text.AndMoreHosts.With(1))})
}

func TestVMThatArrivesOnDrainedHostLeavesAgain(t *testing.T) {
	s := webScene(t, statefulSpec())
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.advanceTo(handedOver)
	s.accept(&logv1.DrainOp{Name: "bee"})
	s.advanceTo(switched)
	s.finishMove("web")
	s.wantVM("web", fields{"Migration.From": "bee", "Migration.To": "ant"})
}

// The plans for a VM whose disks keep it on a drained host.
const (
	staysOnHost = "the disks keep the VM on its host (on_host_loss: wait), so it continues to run there; --stop-local stops it"
	stopsOnAnt  = "the disks keep the VM on its host, so it is stopped until 'blixard node uncordon ant'"
)

func TestFailedMoveToLostHostDoesNotStallDrain(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.accept(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.addVM("idle", statelessSpec())
	s.accept(&logv1.PowerOp{Name: "idle"})
	s.accept(&logv1.CordonOp{Name: "bee"})

	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.accept(&logv1.DrainOp{Name: "ant", Parallel: 1})
	s.wantVM("idle", fields{"Placement.Leaving": false})

	s.accept(&logv1.CancelMigrationOp{Name: "web"})
	s.suspect("bee", true)
	s.wantVM("idle", fields{"Placement.Leaving": true})
}
