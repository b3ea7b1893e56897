package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestBlockedDrainEndsWithRemedy(t *testing.T) {
	move := &blixardv1.DrainMove{Vm: "web-2", Step: blixardv1.DrainStep_DRAIN_STEP_BLOCKED, AwaitedReplica: "web-1"}
	drain := &blixardv1.NodeDrainStatus{Moves: []*blixardv1.DrainMove{move}}
	node := &blixardv1.Node{Name: "ant", Status: &blixardv1.NodeStatus{Drain: drain}}

	if !isFinalStep(move.Step) {
		t.Error("the command waits for a broken replica")
	}
	want := "0 of 1 VM moved; waiting for the health of web-1"
	if got := drainText(node); got != want {
		t.Errorf("the progress is %q, want %q", got, want)
	}

	err := checkDrained(node)
	if err == nil {
		t.Fatal("the command succeeds, although web-2 still runs")
	}
	if f := failure.AsFailure(err); f.Code != failure.ExitPartial || !strings.Contains(f.Next, "blixard vm stop web-1") {
		t.Errorf("the command fails with code %v and the remedy %q", f.Code, f.Next)
	}
}
