package cluster

import (
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestAdviceOfRehearsalBeginsWithAbsentNodes(t *testing.T) {
	absent := []string{"n1"}
	advice := lossAdvice([]*blixardv1.Loss{{Name: "n2", AbsentNodes: absent}, {Name: "n3", AbsentNodes: absent}})
	if !strings.HasPrefix(advice, "bring back n1; ") {
		t.Errorf("the advice is %q", advice)
	}
}

func TestSurvivedLossNamesVMsThatLoseTheirNetwork(t *testing.T) {
	const restarts = blixardv1.LossOutcome_LOSS_OUTCOME_RESTARTS
	loss := &blixardv1.Loss{Name: "n1", Vms: []*blixardv1.LossVM{
		{Vm: "app", Outcome: restarts, Target: "n2", Ties: []*blixardv1.HostTie{{Subject: "vm-app"}}},
		{Vm: "web", Outcome: restarts, Target: "n2"},
	}}
	if got := survivalText([]*blixardv1.Loss{loss}); !strings.HasSuffix(got, "(see --move-tap): app") {
		t.Error(got)
	}
}
