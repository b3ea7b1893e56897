package cluster

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// wantOnlyMove checks the forecast for the only VM of a drain.
func wantOnlyMove(t *testing.T, moves []*logv1.DrainMove, step logv1.DrainStep, needsRestart bool, words string) {
	t.Helper()
	wantEqual(t, len(moves), 1)
	wantFields(t, moves[0], fields{"Step": step, "NeedsRestart": needsRestart})
	if !strings.Contains(moves[0].Message, words) {
		t.Errorf("%q lacks %q", moves[0].Message, words)
	}
}

func TestDrainCopiesDisksOfVMThatCannotMoveLive(t *testing.T) {
	s := mixedCPUsScene(t)
	s.runVM("web", withDisks(open, "data"))
	s.reportInventory("ant", 9)
	wantOnlyMove(t, s.DrainMoves(false, s.node("ant")), stepNext, true, "bee has another CPU than ant")
	wantOnlyMove(t, s.DrainMoves(true, s.node("ant")), stepStopping, false, "until 'blixard node uncordon ant'")

	s.accept(&logv1.DrainOp{Name: "ant", LiveOnly: true})
	s.wantVM("web", fields{"Migration": nil})
	s.wantNode("ant", fields{"Drain.Done": false})
	wantOnlyMove(t, s.DrainProgress(s.node("ant")), stepStays, true, "blixard node drain --yes ant")

	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantVM("web", fields{"Migration.Offline": true, "Migration.To": "bee"})
	s.advanceTo(done)
	s.wantVM("web", fields{"Placement.Node": "bee"})
	s.wantNode("ant", fields{"Drain.Done": true, "Drain.Moved": 1})
}

func TestDrainRestartsVMsUnlessRequestHasLiveOnly(t *testing.T) {
	s := webScene(t, createOp("web", 64, open).GetCreateVm().Spec)
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantVM("web", fields{"Migration.Offline": true, "Migration.To": "bee"})
}

func TestVMWithDisksAndNoTargetAwaitsNoConsent(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("web", createOp("web", 64, open).GetCreateVm().Spec)
	wantOnlyMove(t, s.DrainMoves(false, s.node("ant")), stepStays, false, "no host can take it with its disks")

	s.accept(&logv1.DrainOp{Name: "ant", LiveOnly: true})
	s.wantNode("ant", fields{"Drain.Done": true})

	s.addHost("bee")
	s.wantVM("web", fields{"Migration": nil})
	wantOnlyMove(t, s.DrainProgress(s.node("ant")), stepStays, true, "blixard node drain --yes ant")
}

func TestDrainWaitsForStartOfVMWithDisks(t *testing.T) {
	s := webScene(t, withDisks(open, "data"))
	s.reportInventory("ant", 9)
	s.observe("web", fields{"Phase": vmStarting})

	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantVM("web", fields{"Migration": nil})
	s.wantNode("ant", fields{"Drain.Done": false})
	wantOnlyMove(t, s.DrainProgress(s.node("ant")), stepNext, false, "is starting")

	s.observe("web")
	s.wantVM("web", fields{"Migration.Offline": false, "Migration.To": "bee"})
}

func TestDrainTriesOfflineMoveOnce(t *testing.T) {
	s := webScene(t, createOp("web", 64, open).GetCreateVm().Spec)
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.reportStep(s.VM("web"), false, broken)
	s.finishMove("web")

	s.wantVM("web", fields{"Migration.State": failed, "Placement.Node": "ant"})
	s.wantNode("ant", fields{"Drain.Done": true})
	wantOnlyMove(t, s.DrainProgress(s.node("ant")), stepStays, false, "its move has failed, and 'blixard vm get")
}

func TestFailedLiveMoveEndsInRestartOnlyWithConsent(t *testing.T) {
	s := webScene(t, edited(imageSpec(), fields{"OnHostLoss": replace}))
	wantOnlyMove(t, s.DrainMoves(false, s.node("ant")), stepNext, false, "while running")

	s.accept(&logv1.DrainOp{Name: "ant", LiveOnly: true})
	s.reportStep(s.VM("web"), false, broken)
	s.observeOther("web", asRemoved)
	s.wantVM("web", fields{"Placement.Leaving": false})
	wantOnlyMove(t, s.DrainProgress(s.node("ant")), stepStays, true, "its move has failed")

	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantVM("web", fields{"Placement.Leaving": true})
}

func TestDrainCopiesDisksOfOneReplicaAtATime(t *testing.T) {
	s := newScene(t, "ant")
	for _, name := range []string{"web-1", "web-2"} {
		s.runReplica(name, fields{"OnHostLoss": open, "Source": withDisks(open, "data").Source})
	}
	s.reportInventory("ant", 9)
	s.addHost("bee")

	s.accept(&logv1.DrainOp{Name: "ant"})
	s.wantVM("web-1", fields{"Migration.Offline": true})
	s.wantVM("web-2", fields{"Migration": nil})
}
