package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func asOneOff(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	return edited(spec, fields{"OneOff": true, "RestartPolicy": blixardv1.RestartPolicy_RESTART_POLICY_NEVER})
}

func TestRestoreDeletesOnlyTemporaryOneOffs(t *testing.T) {
	temporary := edited(asOneOff(statelessSpec()), fields{"DeleteAfterEnd": true})
	old := newScene(t, "ant")
	old.runVM("kept", asOneOff(statelessSpec()))
	old.runVM("running", temporary)
	old.addVM("unreported", temporary)

	s := old.restored()
	s.wantStatus("kept", vmFailed, "Interrupted", text.OneOffInterrupted.With(text.ClusterWasRestored.With()))
	wantEqual(t, s.VM("running"), nil)
	wantEqual(t, s.VM("unreported"), nil)
}

func TestDrainForecastsTheEndOfAOneOff(t *testing.T) {
	const ends = "the one-off would be stopped, and would not start again by itself"
	t.Run("without disks", func(t *testing.T) {
		s := mixedCPUsScene(t)
		s.runVM("web", asOneOff(statelessSpec()))
		if moves := s.DrainMoves(false, s.node("ant")); !strings.Contains(moves[0].Message, ends) {
			t.Errorf("the forecast is %v", moves)
		}
	})
	t.Run("with disks", func(t *testing.T) {
		s := mixedCPUsScene(t)
		s.runVM("web", asOneOff(withDisks(open, "data")))
		s.reportInventory("ant", 9)
		wantOnlyMove(t, s.DrainMoves(false, s.node("ant")), stepNext, true, ends)
		wantOnlyMove(t, s.DrainMoves(true, s.node("ant")), stepStopping, false, "the one-off is stopped, and does not start again by itself")
	})
}

func TestHeldOneOffIsNotPromisedAStart(t *testing.T) {
	s := newScene(t, "ant")
	s.runVM("job", asOneOff(statefulSpec()))
	s.accept(&logv1.DrainOp{Name: "ant", StopLocal: true})
	s.observe("job", fields{"Phase": vmStopped})
	s.wantStatus("job", vmStopped, "HostDrained", text.OneOffInterrupted.With(text.VMHeld.With()))

	s.accept(&logv1.CordonOp{Name: "ant"})
	s.wantVM("job", fields{"Placement.Held": false, "Placement.Starts": 0})
}

// The cluster can't tell whether the host has acted on a request before it was told to remove the VM.
func TestOneOffThatLeavesBeforeItsBootIsNotSaidToHaveRun(t *testing.T) {
	s := newScene(t, "ant")
	s.addVM("job", asOneOff(statelessSpec()))
	s.addHost("bee")
	s.accept(&logv1.DrainOp{Name: "ant"})
	s.observe("job", fields{"Removed": true})

	status := s.VM("job").Status
	if message := text.Sentence(status.Message); status.Reason != "Interrupted" || !strings.Contains(message, "whether or not it had begun") {
		t.Errorf("the status is %s: %s", status.Reason, message)
	}
}
